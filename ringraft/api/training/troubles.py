"""``GET /training/troubles``: the answer to "Is anything wrong?" for runs."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.server.visibility.gate import problems_for, shown_to
from ringraft.api.training.loops import Loops
from ringraft.api.training.progress import RUNS_MAX
from ringraft.auth import problems as errors
from ringraft.auth.principals import Role
from ringraft.base.schema import NAME_CHARS_MAX, Array, String
from ringraft.games.outcomes import failure_lines
from ringraft.problems.problem import ERROR, INFO, WARNING, Problem, Severity
from ringraft.requests.runs import (
    TroublesQuery,
)
from ringraft.responses.parts import Items
from ringraft.responses.problem_kinds import Kind
from ringraft.responses.training import Loop, RunTrouble
from ringraft.scheduling.reasons import why_loop_waits
from ringraft.training.history.experiments import newest_loop

LISTED_NAME = String(NAME_CHARS_MAX, 1, r"^[ -+\--~]+$", "printable characters")
"""A name without a comma, which separates the elements of a list in a query."""
PAUSING = (Kind.MODELS_COLLAPSED, Kind.NOT_IMPROVING)
"""These problems say so if their loop has paused itself."""

Trouble = tuple[Severity, str, str]
"""Its severity, title and text."""


async def troubles(call: Call) -> Items[RunTrouble]:
    if not call.service.leads():
        raise errors.Problem("conflict", "only the leader knows the problems; retry without consistency=stale")
    rows: list[RunTrouble] = []
    loops, problems = Loops(), [problem for problem in problems_for(call) if problem.kind != Kind.LOOP_WAITS]
    for key in call.query_as(TroublesQuery).configs:
        record = newest_loop(call.node.replica.machine.tables, key)
        own = [one for one in problems if one.subject in (key, record and record.loop_id)]
        entries = [(one.severity, one.kind.replace("_", " ").capitalize(), one.text) for one in own]
        if record is not None:
            loop = shown_to(call, Loop, loops.view(call, record))
            queueing = why_loop_waits(call.node.replica.scheduling_view(), record.loop_id)
            entries += _of_loop(loop, own, queueing)
        entries.sort(key=lambda trouble: list(Severity).index(trouble[0]))
        rows += [{"config": key, "severity": rank.value, "title": title, "text": text} for rank, title, text in entries]
    return {"items": rows}


def _of_loop(loop: Loop, problems: Sequence[Problem], queueing: str | None) -> Iterator[Trouble]:
    """What ``loop status`` says of a loop, unless a problem has it, or it is ordinary ``queueing``."""
    why = None if loop["state"] == "cancelled" else loop.get("why") or loop["error"]
    tells_of_pause = loop["state"] == "paused" and any(one.kind in PAUSING for one in problems)
    if why and not tells_of_pause and not any(one.subject == loop["id"] or why in one.cause for one in problems):
        if loop["state"] == "paused":
            yield WARNING, "Loop paused", f"The loop is paused: {why}"
        elif loop["state"] == "failed":
            yield ERROR, "Loop failed", why
        elif why != queueing:
            yield WARNING, "Loop waits", why
    if warning := loop.get("warning"):
        yield WARNING, "Warning", warning
    if loop["failures"] and not any(one.kind == Kind.ITEMS_FAILING for one in problems):
        yield INFO, "Failed items", "Failed: " + "; see ".join(failure_lines(loop))


def routes() -> list[Route]:
    return [
        Route(
            "GET",
            "/training/troubles",
            troubles,
            (Role.READER,),
            "List what is wrong with runs",
            "training",
            doc="These are the problems of each run and of its newest loop, and what that loop's status adds to them. "
            "A wait for other work's end is none.",
            query=TroublesQuery.schema(configs=Array(LISTED_NAME, RUNS_MAX)),
            answers=[Answer(200, "For each run, the worst come first.", Items[RunTrouble])],
            problems=("conflict",),
            consistency=Consistency.LEADER,
        )
    ]
