"""The route that shows who beats whom among a run's generations."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.training.progress import line_of
from ringraft.auth.principals import Role
from ringraft.auth.problems import problem_from_faults
from ringraft.base.schema import NAME, Fault, Field, Integer
from ringraft.responses.matrix import Matrix
from ringraft.run_key import RunKey
from ringraft.state.training import generations
from ringraft.training.history.matrix import AGENTS_MAX, matrix_of
from ringraft.training.requests import variants

SIZE_DEFAULT: Final = 10
SIZE_MAX: Final = 50
"""A full matrix of this size is 300 kB."""
GENERATION_MAX: Final = 1 << 40


async def get_matrix(call: Call) -> Matrix:
    first, last = call.query.get("first", 1), call.query.get("last", GENERATION_MAX)
    if last < first:
        raise problem_from_faults([Fault("?last", f"is {last}, which is before first ({first}); swap the two")])
    tables = call.node.replica.machine.tables
    key = variants.used_key(tables, call.query["config"], variants.Use.READ)
    line = await line_of(call, key)
    size = call.query.get("size", SIZE_DEFAULT)
    tables = call.node.replica.machine.tables
    run_of = partial(generations.first_owner, tables, generations.runs_of(tables, RunKey.of(key).variant))
    return await asyncio.to_thread(matrix_of, key, line, range(first, last + 1), size, run_of)


def routes() -> list[Route]:
    return [
        Route(
            "GET",
            "/training/matrix",
            get_matrix,
            (Role.READER,),
            "Get the head-to-head results of a run's generations",
            "training",
            problems=("not_found", "rate_limited"),
            consistency=Consistency.STALE,
            doc="A cell sums the matches and tournaments of its row against its column, including gates. Excluded "
            "results and abandoned models are left out. Where a group of generations meets itself, the cell has the "
            "newer models against the older ones. With more than two players, the row had one seat and the column "
            "all others, or both took part in a game among several, which the one that finished ahead has won. "
            f"Up to {AGENTS_MAX} named agents get a column, and as many other runs, each for all its models.",
            query={
                "config": Field(NAME, variants.WHAT, required=True),
                "first": Field(Integer(1, GENERATION_MAX), "The first generation. Default: 1."),
                "last": Field(Integer(1, GENERATION_MAX), "The last generation. Default: the newest."),
                "size": Field(
                    Integer(1, SIZE_MAX), f"The most rows. More generations are grouped. Default: {SIZE_DEFAULT}."
                ),
            },
            answers=[Answer(200, "The rows and columns, and the cells that have games.", Matrix)],
        ),
    ]
