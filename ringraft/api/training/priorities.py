"""Routes that explain the scheduling weights computed for variants, and set their curriculum positions."""

from __future__ import annotations

from typing import cast

from ringraft.api.server.leader import at_leader, commit
from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.server.verbs import Verb
from ringraft.auth.principals import Role
from ringraft.base.schema import Checker
from ringraft.bounds import WEIGHT_DEFAULT
from ringraft.duties.weights import POINTS
from ringraft.requests.runs import Curriculum
from ringraft.responses.scheduling import Priorities, Priority, Set
from ringraft.state.commands import SetCurriculum
from ringraft.state.queue.scheduling.policy import weight_of
from ringraft.state.training.decide.factor import CURRICULUM_MAX
from ringraft.training.requests import variants

SET = Verb("priorities", Role.ADMIN, True, False, Checker(Curriculum.schema()))


async def set_curriculum(call: Call) -> Set:
    """Set the variants' curriculum positions: scores from 0 to 1 that raise their scheduling weights."""
    given = call.body_as(Curriculum).curriculum
    if not variants.are_variants(call.node.replica.machine.tables, given):
        await at_leader(call)
    tables = call.node.replica.machine.tables
    stored = {name for of, name in tables.factors if of == "curriculum"}
    changes = variants.by_variant(tables, given, stored)
    scores = ((name, None if score is None else round(score * CURRICULUM_MAX)) for name, score in changes.items())
    op = SetCurriculum(tuple(scores))
    return cast(Set, variants.with_warnings(await commit(call, call.command(SET, op), SET), changes))


async def priorities(call: Call) -> Priorities:
    """Return each variant's scheduling weight with the factors that make it up, and the weights of work types."""
    tables = call.node.replica.machine.tables
    rows: list[Priority] = []
    for (of, name), record in sorted(tables.factors.items()):
        if of == "config":
            points = dict(record.points)
            rows.append(
                {
                    "config": name,
                    "weight": weight_of(tables, of, name),
                    "is_overridden": (of, name) in tables.weights,
                    "points": points,
                    "total": sum(points.values()),
                }
            )
    types = {name: record.weight for (of, name), record in sorted(tables.factors.items()) if of == "type"}
    curriculum = {
        name: record.weight / CURRICULUM_MAX
        for (of, name), record in sorted(tables.factors.items())
        if of == "curriculum"
    }
    rows.sort(key=lambda row: (-row["weight"], row["config"]))
    found = Priorities(items=rows, types=types, curriculum=curriculum, most=dict(POINTS), default=WEIGHT_DEFAULT)
    return variants.with_warnings(found, curriculum)


def routes() -> list[Route]:
    return [
        Route("GET", "/priorities", priorities, (Role.READER,), "Explain the variants' scheduling weights", "work",
              answers=[Answer(200, "Highest weight first. `points` are thousandths of the total, and `most` gives the "
                                   "maximum of each factor.", Priorities)],
              consistency=Consistency.STALE,
              doc="The leader weights each variant that has work by four factors, each with a maximum share: its "
                  "curriculum score (set by POST), how fast its ratings rise, the age of its newest data, and the "
                  "share of the cluster's GPU memory that can run it. A weight set with `/work/weights` overrides the "
                  "computed one."),
        Route("POST", "/priorities", set_curriculum, (Role.ADMIN,), "Set curriculum scores to favour variants", "work",
              answers=[Answer(200, "The number of scores changed.", Set)],
              problems=("idempotency_mismatch", "conflict", "queue_full"), writes=True, body=Curriculum.schema(),
              body_example={"curriculum": {"hex8_2p": 0.9}}),
    ]  # fmt: skip
