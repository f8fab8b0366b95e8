"""Routes of the game records that are kept for each generation, and of the games for the viewer."""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from typing import Final

from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.schema import Field
from ringraft.data import whole_files
from ringraft.games import viewer
from ringraft.games.arguments import CONTENT
from ringraft.requests.runs import (
    RUN_IN_PATH,
    RecordsQuery,
)
from ringraft.responses.play import GameRecords, ViewerFile
from ringraft.state.training import generations
from ringraft.training.history.play import sample_view
from ringraft.training.requests import variants

PAGE_GENERATIONS: Final = 200


async def list_records(call: Call) -> GameRecords:
    tables = call.node.replica.machine.tables
    key = variants.used_key(tables, call.params["config"], variants.Use.READ)
    query, numbers = call.query_as(RecordsQuery), [0, *generations.numbers(tables, key)]
    start = bisect_left(numbers, query.first)
    end = bisect_left(numbers, query.last + 1)
    page_end = min(end, start + PAGE_GENERATIONS)
    items = []
    for number in numbers[start:page_end]:
        if (key, number) in tables.samples:
            items += sample_view(tables, tables.samples[key, number])
    return {"config": key, "items": items, "next": numbers[page_end] if page_end < end else None}


async def read_viewer_file(call: Call) -> ViewerFile:
    sha256 = call.params["sha256"]
    try:
        async with asyncio.timeout(call.left_s()):
            content = await whole_files.read(call.node.transfers, call.node.objects, sha256, viewer.BYTES_MAX + 1)
    except whole_files.FAULTS as fault:
        cause = str(fault) or "it did not arrive in time"
        raise Problem("not_found", f"the file {sha256} cannot be read ({cause}); try 'ringraft data get'") from None
    return await asyncio.to_thread(viewer.parse, content)


def routes() -> list[Route]:
    return [
        Route(
            "GET",
            "/models/{config}/records",
            list_records,
            (Role.READER,),
            "List the game records that are kept",
            "training",
            answers=[Answer(200, "Oldest first. `next` is the next page's `first`.", GameRecords)],
            problems=("not_found",),
            path_fields=RUN_IN_PATH,
            consistency=Consistency.LINEARIZABLE,
            query=RecordsQuery.schema(),
        ),
        Route(
            "GET",
            "/training/viewer/{sha256}",
            read_viewer_file,
            (Role.READER,),
            "Read a file of games for the viewer",
            "training",
            answers=[Answer(200, "The games before the file's first fault.", ViewerFile)],
            problems=("not_found",),
            path_fields={"sha256": Field(CONTENT, "The file.")},
            consistency=Consistency.STALE,
        ),
    ]
