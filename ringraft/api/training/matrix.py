"""The route that shows who beats whom among a run's generations."""

from __future__ import annotations

import asyncio
from functools import partial

from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.training.progress import line_of
from ringraft.auth.principals import Role
from ringraft.auth.problems import problem_from_faults
from ringraft.base.schema import Fault
from ringraft.requests.ratings import MatrixQuery
from ringraft.responses.matrix import Matrix
from ringraft.run_key import RunKey
from ringraft.state.training import generations
from ringraft.training.history.matrix import AGENTS_MAX, matrix_of
from ringraft.training.requests import variants


async def get_matrix(call: Call) -> Matrix:
    query = call.query_as(MatrixQuery)
    first, last = query.first, query.last
    if last < first:
        raise problem_from_faults([Fault("?last", f"is {last}, which is before first ({first}); swap the two")])
    tables = call.node.replica.machine.tables
    key = variants.used_key(tables, query.config, variants.Use.READ)
    line = await line_of(call, key)
    tables = call.node.replica.machine.tables
    run_of = partial(generations.first_owner, tables, generations.runs_of(tables, RunKey.of(key).variant))
    return await asyncio.to_thread(matrix_of, key, line, range(first, last + 1), query.size, run_of)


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
            query=MatrixQuery.schema(),
            answers=[Answer(200, "The rows and columns, and the cells that have games.", Matrix)],
        ),
    ]
