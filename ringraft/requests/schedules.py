"""Requests about schedules."""

from typing import Annotated, get_args

from ringraft.base.schema import ID, NAME, Choice, Field, Nullable, Number, String
from ringraft.bounds import EVERY_MIN_MS, SPAN_MAX_MS
from ringraft.requests.base import AT_RUN_TIME, Request
from ringraft.responses.parts import Json
from ringraft.responses.scheduling import Overlap

CRON = String(200, 1, what="a cron expression")
SPAN_MAX_S = SPAN_MAX_MS / 1000


class NewSchedule(Request, kw_only=True):
    ONE_OF = ("cron", "every_s")

    schedule_id: Annotated[str | None, Field(Nullable(ID), "Default: a generated id.")] = None
    cron: Annotated[
        str, Field(CRON, "Five fields, such as `0 3 * * *`, or a nickname such as `@daily`.", refers=True)
    ] = ""
    every_s: Annotated[
        float | None, Field(Number(EVERY_MIN_MS / 1000, SPAN_MAX_S), "An interval in seconds, counted from now.")
    ] = None
    time_zone: Annotated[
        str, Field(Nullable(NAME), "The time zone of `cron`, such as Europe/Berlin. Default: {default}.", refers=True)
    ] = "UTC"
    overlap: Annotated[
        Overlap,
        Field(
            Nullable(Choice(get_args(Overlap))),
            "The action if an item is due while the previous one is unfinished. Default: {default}.",
        ),
    ] = "skip"
    catch_up_s: Annotated[
        float,
        Field(Nullable(Number(0, SPAN_MAX_S)), "Seconds for which a missed item may still start. Default: {default}."),
    ] = 0
    item: Annotated[Json, Field(AT_RUN_TIME, "The item to add.")]
