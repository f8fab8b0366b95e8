"""The linearizability checker accepts valid histories, rejects invalid ones, and agrees with a brute-force search."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from math import inf
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from chaos.checkers import items
from chaos.checkers.history import Ending, FinalState, History, Op
from chaos.checkers.item_history import ItemHistory, UnreportedGrants
from chaos.checkers.item_model import Event, Spec, View
from chaos.checkers.linearizability import Linearizability, Model, check
from chaos.checkers.report import report
from tests.breadth import examples
from tests.chaos.random_histories import RandomProgram


class HistoryBuilder:
    """Builds the history of item ``a``, with one method call per operation."""

    def __init__(self) -> None:
        self.ops: list[Op] = []

    def __call__(
        self, verb: str, at: tuple[float, float], answer: dict[str, Any] | str | None, **args: Any
    ) -> HistoryBuilder:
        """Append an operation. ``answer`` is a response body, an error code, or None for a lost response."""
        ending = Ending.DONE if isinstance(answer, dict) else Ending.REFUSED if answer else Ending.UNKNOWN
        body = {"code": answer} if isinstance(answer, str) else answer
        returned_s = at[1] if ending is not Ending.UNKNOWN else None
        self.ops.append(Op(f"c{len(self.ops)}", 0, verb, args, "n1", at[0], returned_s, ending, body))
        return self

    def add(self, at: tuple[float, float], answered: bool = True, **fields: Any) -> HistoryBuilder:
        return self("add", at, {"status": "added", "work_id": "a"} if answered else None, work_id="a", **fields)

    def claim(self, at: tuple[float, float], token: int | None, **fields: Any) -> HistoryBuilder:
        granted = [{"work_id": "a", "lease": {"token": token}}]
        return self("claim", at, None if token is None else {"items": granted}, node_id="w", max_items=1, **fields)

    def claim_nothing(self, at: tuple[float, float], max_items: int = 1) -> HistoryBuilder:
        return self("claim", at, {"items": []}, node_id="w", max_items=max_items)

    def start(self, at: tuple[float, float], token: int, answer: dict[str, Any] | str | None) -> HistoryBuilder:
        return self("start", at, answer, work_id="a", token=token)

    def complete(self, at: tuple[float, float], token: int, answer: dict[str, Any] | str | None) -> HistoryBuilder:
        return self("complete", at, answer, work_id="a", token=token, result={"by": token})

    def get(self, at: tuple[float, float], state: str | None, **fields: Any) -> HistoryBuilder:
        shown = {"work_id": "a", "state": state, **fields}
        return self("get", at, shown if state is not None else "not_found", work_id="a", consistency="linearizable")

    def is_linearizable(self) -> bool:
        analysis = items.analyze(History(self.ops))
        assert analysis.undecided == 0
        return analysis.violations == []


DONE = {"status": "completed", "spawned": [], "then": None}
RUNNING = {"status": "running"}

GOOD = {
    "add, claim, start, complete": HistoryBuilder()
    .add((0, 1))
    .claim((2, 3), 7)
    .start((4, 5), 7, RUNNING)
    .complete((6, 7), 7, DONE),
    "a read concurrent with the add may see the item or not": HistoryBuilder()
    .add((0, 9))
    .get((1, 2), None)
    .get((3, 4), "PENDING")
    .get((5, 6), "PENDING"),
    "an add with a lost response takes effect late": HistoryBuilder()
    .add((0, 1), False)
    .get((2, 3), None)
    .get((4, 5), "PENDING"),
    "an add with a lost response never takes effect": HistoryBuilder()
    .add((0, 1), False)
    .get((2, 3), None)
    .get((8, 9), None),
    "a lost claim explains a lease": HistoryBuilder()
    .add((0, 1))
    .claim((2, 3), None)
    .get((4, 5), "ASSIGNED", lease={"token": 9}),
    "a later claim makes the token of a lost claim stale": HistoryBuilder()
    .add((0, 1))
    .claim((2, 3), None)
    .claim((4, 5), 12)
    .start((6, 7), 9, "stale_token"),
    "a lost claim took the item": HistoryBuilder()
    .add((0, 1))
    .claim((2, 3), 5)
    .claim((4, 5), None)
    .complete((6, 7), 5, "stale_token"),
    "a lost add without an id is observed only through its unique key": HistoryBuilder()(
        "add", (0, 1), None, unique_key="u"
    )("add", (2, 3), {"status": "exists", "work_id": "a"}, unique_key="u", max_attempts=9)(
        "add", (4, 5), None, unique_key="u", idempotency_key="k", max_attempts=5
    )("add", (6, 7), {"status": "exists", "work_id": "a"}, unique_key="u", idempotency_key="k", max_attempts=5).get(
        (8, 9), "PENDING"
    ),
    "a claim's response omits a grant that a cancel has already ended": HistoryBuilder()
    .add((0, 1))
    .claim((2, 3), 7)
    .claim_nothing((8, 9), 2)
    .start((8, 9), 7, "stale_token")("cancel", (8, 9), {"status": "cancelled"}, work_id="a"),
    "a lease expires, and the item is granted again": HistoryBuilder()
    .add((0, 1))
    .claim((2, 3), 7)
    .claim((8, 9), 11)
    .complete((10, 11), 11, DONE),
    "a late result is accepted while no other worker holds the item": HistoryBuilder()
    .add((0, 1))
    .claim((2, 3), 7)
    .get((8, 9), "PENDING")
    .complete((10, 11), 7, DONE),
    "the same completion twice": HistoryBuilder()
    .add((0, 1))
    .claim((2, 3), 7)
    .complete((4, 5), 7, DONE)
    .complete((6, 7), 7, DONE),
    "a retried claim returns the same lease": HistoryBuilder()
    .add((0, 1))
    .claim((2, 3), 7, idempotency_key="k")
    .claim((4, 5), 7, idempotency_key="k"),
    "a lost completion is confirmed by its retry": HistoryBuilder()
    .add((0, 1))
    .claim((2, 3), 7)
    .complete((4, 5), 7, None)
    .get((6, 7), "COMPLETED")
    .complete((8, 9), 7, DONE),
}

BAD = {
    "a stale read": HistoryBuilder().add((0, 1)).claim((2, 3), 7).complete((4, 5), 7, DONE).get((6, 7), "ASSIGNED"),
    "an acknowledged add is lost": HistoryBuilder().add((0, 1)).get((2, 3), None),
    "read before it was added": HistoryBuilder().get((0, 1), "PENDING").add((2, 3)),
    "two reads go back in time": HistoryBuilder().add((0, 9)).get((1, 2), "PENDING").get((3, 4), None),
    "completed with an old token": HistoryBuilder()
    .add((0, 1))
    .claim((2, 3), 7)
    .claim((4, 5), 11)
    .complete((6, 7), 7, DONE),
    "completed twice": HistoryBuilder()
    .add((0, 1))
    .claim((2, 3), 7)
    .complete((4, 5), 7, DONE)
    .claim((6, 7), 11)
    .complete((8, 9), 11, DONE),
    "a token decreases": HistoryBuilder().add((0, 1)).claim((2, 3), 11).claim((4, 5), 7),
    "one token twice": HistoryBuilder().add((0, 1)).claim((2, 3), 7).claim((4, 5), 7),
    "a final item is granted": HistoryBuilder()
    .add((0, 1))
    .claim((2, 3), 7)
    .complete((4, 5), 7, DONE)
    .claim((6, 7), 12),
    "completed without a claim": HistoryBuilder().add((0, 1)).complete((2, 3), 7, DONE),
    "the newest token is refused as stale": HistoryBuilder()
    .add((0, 1))
    .claim((2, 3), 7)
    .start((4, 5), 7, "stale_token"),
    "completed after a cancel": HistoryBuilder()
    .add((0, 1))
    .claim((2, 3), 7)("cancel", (4, 5), {"status": "cancelled"}, work_id="a")
    .complete((6, 7), 7, DONE),
    "a lost claim's token is accepted after a newer grant": HistoryBuilder()
    .add((0, 1))
    .claim((2, 3), None)
    .claim((4, 5), 12)
    .complete((6, 7), 9, DONE),
    "a read returns a result other than the accepted one": HistoryBuilder()
    .add((0, 1))
    .claim((2, 3), 7)
    .complete((4, 5), 7, DONE)
    .get((6, 7), "COMPLETED", result={"by": 8}),
    "an attempt is counted without a claim": HistoryBuilder().add((0, 1)).get((2, 3), "PENDING", attempt=1),
    "an unreported grant while no claim is in flight": HistoryBuilder()
    .add((0, 1))
    .claim_nothing((1, 2))
    .claim((3, 4), 7)
    .start((8, 9), 7, "stale_token")
    .claim_nothing((10, 11)),
    "a lease appears without a claim": HistoryBuilder().add((0, 1)).get((2, 3), "ASSIGNED", lease={"token": 9}),
}


@pytest.mark.parametrize("name", GOOD)
def test_linearizable_history_is_accepted(name: str) -> None:
    assert GOOD[name].is_linearizable()


@pytest.mark.parametrize("name", BAD)
def test_non_linearizable_history_is_rejected(name: str) -> None:
    assert not BAD[name].is_linearizable()


def test_violation_names_the_first_illegal_operation() -> None:
    history = BAD["a stale read"].ops + HistoryBuilder().add((20, 21)).ops
    (violation,) = items.analyze(History(history)).violations
    assert violation.rule == "not_linearizable"
    assert violation.ops[-1].verb == "get"
    assert "a up to 7.000 s is not linearizable" in violation.message
    assert "[6.000–7.000 s]" in str(violation)


def test_search_that_reaches_its_bound_is_undecided() -> None:
    program = RandomProgram(3, steps=200, overlap_s=5.0)
    analysis = items.analyze(program.history(), visits_max=5)
    assert analysis.undecided > 0
    assert analysis.violations == []


programs = st.builds(
    RandomProgram,
    seed=st.integers(0, 2**32),
    steps=st.just(60),
    overlap_s=st.sampled_from([0.0, 0.5, 2.0]),
    loss=st.sampled_from([0.0, 0.2, 0.5]),
    retention_s=st.sampled_from([8.0, 1000.0]),
)


@settings(max_examples=examples(150), deadline=None)
@given(programs)
def test_history_of_the_real_state_machine_is_accepted(program: RandomProgram) -> None:
    history = program.history()
    analysis = report(history, [program.final(), program.final("n2")], program.run, drained=False)
    assert analysis.violations == ()
    assert analysis.histories > 0


def ops_after_completion(history: History, verb: str) -> list[tuple[Op, Op]]:
    """Return pairs of a successful completion and a later successful operation with the verb ``verb``.

    Items that may have been retried are left out, because a retry can change their state again.
    """
    retried = {op.args.get("work_id") for op in history.of("retry")}
    return [
        (op, later)
        for op in history.of("complete")
        if op.is_done and None not in retried and op.args["work_id"] not in retried
        for later in history.of(verb)
        if later.is_done and op.returned_s is not None and later.invoked_s > op.returned_s
    ]


@settings(max_examples=examples(150), deadline=None)
@given(st.integers(0, 2**32), st.data())
def test_corrupted_history_is_rejected(seed: int, data: st.DataObject) -> None:
    program = RandomProgram(seed, steps=80, loss=0.1)
    history, finals = program.history(), [program.final()]
    corruptions = [corrupt for corrupt in CORRUPTIONS if corrupt(history, finals[0]) is not None]
    if not corruptions:
        return
    corrupt = data.draw(st.sampled_from(corruptions), label="how")
    corrupted = corrupt(history, finals[0])
    assert corrupted is not None
    analysis = report(corrupted[0], [corrupted[1]], program.run, drained=False)
    assert analysis.violations != ()


Corrupted = tuple[History, FinalState] | None


def changed(history: History, old: Op, new: Op) -> History:
    return History([new if op is old else op for op in history])


def stale_read(history: History, final: FinalState) -> Corrupted:
    for done, get in ops_after_completion(history, "get"):
        if get.args["work_id"] == done.args["work_id"]:
            shown = {"work_id": get.args["work_id"], "state": "RUNNING"}
            return changed(history, get, replace(get, answer=shown)), final
    return None


def lost_add(history: History, final: FinalState) -> Corrupted:
    for op in history.of("add"):
        if op.is_done and op.answer is not None:
            name = op.answer["work_id"].lower()
            left = {key: item for key, item in final.items.items() if key != name}
            return history, replace(final, items=left)
    return None


def double_completion(history: History, final: FinalState) -> Corrupted:
    for done, _ in ops_after_completion(history, "claim"):
        last_s = max(op.returned_s or 0.0 for op in history) + 1
        args = {**done.args, "token": done.args["token"] + 4096}
        again = replace(done, client="thief", invoked_s=last_s, returned_s=last_s + 1, args=args)
        return History([*history, again]), final
    return None


def decreasing_token(history: History, final: FinalState) -> Corrupted:
    newest: dict[str, tuple[int, float]] = {}
    for op in history.of("claim"):
        if not op.is_done or op.answer is None or op.key is not None:
            continue
        for item in op.answer["items"]:
            before = newest.get(item["work_id"])
            if before is not None and before[1] < op.invoked_s:
                items = [{**item, "lease": {**item["lease"], "token": before[0] - 1}}]
                return changed(history, op, replace(op, answer={"items": items})), final
            assert op.returned_s is not None
            newest[item["work_id"]] = (item["lease"]["token"], op.returned_s)
    return None


def read_before_added(history: History, final: FinalState) -> Corrupted:
    for op in history.of("add"):
        if not op.is_done or op.answer is None or op.key is not None or op.answer["status"] != "added":
            continue
        early = Op(
            "seer",
            0,
            "get",
            {"work_id": op.answer["work_id"], "consistency": "linearizable"},
            "n1",
            -2.0,
            -1.0,
            Ending.DONE,
            {"work_id": op.answer["work_id"], "state": "PENDING"},
        )
        return History([early, *history]), final
    return None


CORRUPTIONS = [stale_read, lost_add, double_completion, decreasing_token, read_before_added]


def test_every_corruption_applies_to_some_history() -> None:
    programs = [RandomProgram(seed, steps=80, loss=0.1) for seed in range(40)]
    runs = [(program.history(), program.final()) for program in programs]
    for corrupt in CORRUPTIONS:
        assert any(corrupt(*run) is not None for run in runs), corrupt.__name__


# A reference checker that tries every order, without memoization.


def brute_force(model: Model, events: Sequence[Event], state: Any, since_s: float = -inf, depth: int = 0) -> bool:
    if not any(event.is_required for event in events):
        return True
    until_s = min(event.returned_s for event in events if event.is_required)
    moved = model.spontaneous_steps(state, since_s, until_s) if depth < 2 else ()
    if any(brute_force(model, events, after, since_s, depth + 1) for after in moved):
        return True
    for number, event in enumerate(events):
        if event.invoked_s <= until_s:
            rest = [*events[:number], *events[number + 1 :]]
            now_s = max(since_s, event.invoked_s)
            if any(brute_force(model, rest, after, now_s) for after in model.steps(state, event)):
                return True
    return False


times = st.integers(0, 6)
tokens = st.sampled_from([5, 9])


@st.composite
def small_events(draw: st.DrawFn) -> list[Event]:
    events = []
    for _ in range(draw(st.integers(1, 5))):
        invoked_s, is_required = draw(times), draw(st.sampled_from([True, True, False]))
        verb = draw(st.sampled_from(["add", "grant", "start", "complete", "release", "read", "cancel"]))
        responses = {
            "add": ["added"],
            "grant": ["granted"],
            "start": ["running", "stale_token"],
            "cancel": ["cancelled"],
            "complete": ["completed", "stale_token", "wrong_state"],
            "release": ["released"],
            "read": ["not_found"],
        }
        view = None
        if verb == "read" and draw(st.booleans()):
            view = View(draw(st.sampled_from(["PENDING", "ASSIGNED", "COMPLETED"])))
        answers = frozenset({draw(st.sampled_from(responses[verb]))}) if is_required and view is None else None
        if verb == "grant":
            is_required, answers = True, frozenset({"granted"})
        if verb == "read":
            is_required = True
        returned_s = invoked_s + draw(st.integers(0, 4)) if is_required else inf
        events.append(Event(verb, invoked_s, returned_s, is_required, draw(tokens), answers, view))
    return events


@settings(max_examples=examples(400), deadline=None)
@given(
    small_events(),
    st.sampled_from([HistoryBuilder(), HistoryBuilder().claim((0, 1), None), HistoryBuilder().claim_nothing((2, 3))]),
)
def test_checker_agrees_with_brute_force(events: list[Event], claims: HistoryBuilder) -> None:
    model = items.model_of(ItemHistory("a", Spec(may_retire=False)), UnreportedGrants(claims.ops))
    expected = (
        Linearizability.LINEARIZABLE if brute_force(model, events, model.start) else Linearizability.NOT_LINEARIZABLE
    )
    assert check(model, events) is expected
