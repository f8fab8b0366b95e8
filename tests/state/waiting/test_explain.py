"""The explanation of ``why`` agrees with what a claim does, in any state that random commands produce."""

from __future__ import annotations

from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from ringraft.state import commands as ops
from ringraft.state.machine import StateMachine
from ringraft.state.model import Command, Done, Entry, NewItem, WorkState
from ringraft.state.waiting.explain import pending_by_reason
from tests.state.newest import newest
from tests.state.strategies import WALL_START_MS, capabilities, entries_of, items, steps, with_current_tokens
from tests.state.support import PROFILE

ORDER = {"FairShare", "LowerPriority"}
"""The reasons that only mean that other items go first."""

UNREADY = {"NotBefore", "DependencyWait", "DependencyFailed", "RetryBackoff"}

offers = st.sampled_from([None, None, ("selfplay",), ("training", "selfplay")])
workers = st.tuples(
    *(
        st.builds(
            ops.RegisterNode,
            st.just(name),
            st.just(1),
            st.just(("worker",)),
            offers,
            capabilities,
            st.just(()),
            st.just("1.0"),
        )
        for name in ("n1", "n2")
    )
).map(lambda ops_: (10, tuple(Command(op) for op in ops_)))
adds = st.lists(st.builds(Command, st.builds(ops.Add, items)), max_size=3).map(lambda batch: (10, tuple(batch)))
pauses = st.sampled_from([(10, ()), (10, (Command(ops.PauseType("training")),))])
some = ops.AddBatch(
    (
        *(NewItem("selfplay", b"\x80", work_id=f"p{n}", depends_on=("p0",) if n > 2 else ()) for n in range(4)),
        *(NewItem("selfplay", b"\x80", work_id=f"q{n}", class_key="hex8_2p") for n in range(2)),
    )
)
logs = st.builds(
    lambda first, body, more, last: [first, (10, (Command(some),)), *body, *more, last],
    workers,
    st.lists(steps, max_size=12),
    st.lists(adds, min_size=1, max_size=3),
    pauses,
)


def applied(drawn: list[Any]) -> StateMachine:
    machine = newest()
    for index, entry in enumerate(entries_of(drawn), 1):
        machine.apply(index, with_current_tokens(entry, machine))
    return machine


def claimed_by(machine: StateMachine, node_id: str, work_types: tuple[str, ...] | None, count: int) -> list[str]:
    """The items that a claim would get now. The claim runs on a copy of the state."""
    twin = StateMachine.restore(machine.snapshot(), strict=True)
    claim = Command(ops.Claim(node_id, work_types, count, None, None))
    entry = Entry(machine.log_ms, WALL_START_MS + machine.log_ms, machine.epoch, (claim,))
    [outcome] = twin.apply(machine.index + 1, entry).outcomes
    assert isinstance(outcome, Done), outcome
    return [name.lower() for name in outcome.value["claimed"]]


def settled(drawn: list[Any]) -> StateMachine:
    """Build a state with no due timers or deferred work, so that a claim's entry applies only the claim."""
    machine = applied(drawn)
    for _ in range(200):
        due_log_ms, due_wall_ms = machine.next_due()
        is_due = due_log_ms is not None and due_log_ms <= machine.log_ms
        if not is_due and (due_wall_ms is None or due_wall_ms > WALL_START_MS + machine.log_ms):
            return machine
        entry = Entry(machine.log_ms, WALL_START_MS + machine.log_ms, machine.epoch, ())
        machine.apply(machine.index + 1, entry)
    raise AssertionError("timers are still due after 200 entries")


@given(logs)
@settings(PROFILE)
def test_why_agrees_with_claim(drawn: list[Any]) -> None:
    machine = settled(drawn)
    tables = machine.tables
    workers = [node for node in tables.nodes.values() if node.is_worker]
    all_of_them = len(tables.items) + 1
    got = {node.node_id: claimed_by(machine, node.node_id, node.work_types, all_of_them) for node in workers}
    for name, item in tables.items.items():
        explanation = machine.why(item.spec.work_id)
        assert explanation is not None
        codes = [reason["code"] for reason in explanation["reasons"]]
        if item.is_final or item.is_leased:
            assert codes == (["Deactivated"] if item.is_final else [])
            continue
        assert codes, f"{name} waits without a reason"
        assert (codes == ["Ready"]) == (set(codes) == {"Ready"}), f"Ready is combined with another reason: {codes}"
        is_open = set(codes) <= ORDER | {"Ready"}
        for node in workers:
            why_not = explanation["rejections"].get(node.node_id)
            is_granted = name in got[node.node_id]
            if is_granted and item.spec.new.gang_size:
                assert "GangWait" in codes and why_not in (None, "down")
            elif is_granted:
                assert why_not in (None, "down"), f"{node.node_id} gets {name} in spite of {why_not}"
                assert is_open or codes[0] == "WorkersUnhealthy", f"{node.node_id} gets {name} in spite of {codes}"
            elif is_open and why_not is None and not _has_gang(machine):
                limit_free = claimed_by(machine, node.node_id, (item.spec.new.work_type,), all_of_them)
                others = [tables.items[one].spec.new.requirements for one in limit_free if one in tables.items]
                is_full = bool(item.spec.new.requirements) and any(others)  # The same claim used up the resources.
                assert name in limit_free or is_full or _is_cut_short(machine, node.node_id, item.spec.new.work_type), (
                    f"{node.node_id} does not get {name}, and no reason explains it: {explanation}"
                )
        if item.state is WorkState.PENDING and not item.is_ready:
            assert set(codes) & UNREADY, f"{name} is not ready, and {codes} do not say so"


def _has_gang(machine: StateMachine) -> bool:
    """Whether a gang is ready. A claim stops at a gang's turn."""
    return any(shape.ready and key.gang_size for key, shape in machine.tables.indexes.shapes.items())


def _is_cut_short(machine: StateMachine, node_id: str, work_type: str) -> bool:
    """Whether the claim reached the node's limit for the work type."""
    held = [name for name in claimed_by(machine, node_id, (work_type,), len(machine.tables.items) + 1)]
    before = machine.tables.indexes.held_types.get((node_id.lower(), work_type), 0)
    own = machine.tables.node_limits.get((node_id.lower(), work_type))
    limit = own or machine.tables.node_limits.get(("*", work_type))
    return limit is not None and len(held) + before >= limit.limit


@given(logs)
@settings(PROFILE)
def test_the_next_granted_item_has_no_blocking_reason(drawn: list[Any]) -> None:
    """The first item that a worker gets is reported as Ready, or as waiting only for its turn."""
    machine = settled(drawn)
    for node in [node for node in machine.tables.nodes.values() if node.is_worker and node.is_up]:
        first = claimed_by(machine, node.node_id, node.work_types, 1)
        item = machine.tables.items.get(first[0]) if first else None
        if item is None or item.spec.new.gang_size:
            continue  # The item did not exist before the claim if a campaign created it.
        explanation = machine.why(first[0])
        assert explanation is not None
        assert {reason["code"] for reason in explanation["reasons"]} <= ORDER | {"Ready"}, explanation
        assert node.node_id not in explanation["rejections"], explanation


def test_the_strategies_cover_the_main_reasons() -> None:
    """The strategies produce states in which items wait for several different reasons."""
    seen: set[str] = set()

    @given(logs)
    @settings(PROFILE)
    def collect_reasons(drawn: list[Any]) -> None:
        machine = settled(drawn)
        for item in machine.tables.items.values():
            explanation = machine.why(item.spec.work_id)
            assert explanation is not None
            seen.update(reason["code"] for reason in explanation["reasons"])

    collect_reasons()
    wanted = {"Ready", "Unsatisfiable", "DependencyWait", "LowerPriority", "QueuePaused"}
    assert wanted <= seen, wanted - seen


def test_an_item_is_not_ready_if_all_workers_are_unhealthy() -> None:
    """Health comes from heartbeats, not from the log. An unhealthy worker reports it and claims nothing."""
    machine = newest()
    register = [ops.RegisterNode(name, 1, ("worker",), None, b"\x80", (), "1") for name in ("W1", "w2")]
    commands = tuple(Command(op) for op in (*register, ops.Add(NewItem("selfplay", b"\x80", work_id="a"))))
    machine.apply(1, Entry(0, WALL_START_MS, machine.epoch, commands))
    explanation = machine.why("a", {"w1": "the disk is full"})
    assert explanation is not None and explanation["rejections"] == {"W1": "unhealthy"}
    assert [reason["code"] for reason in explanation["reasons"]] == ["Ready"]
    explanation = machine.why("a", {"w1": "the disk is full", "w2": "a GPU is gone"})
    assert explanation is not None
    [reason] = explanation["reasons"]
    assert reason["code"] == "WorkersUnhealthy"
    assert "unhealthy: W1 (the disk is full), w2 (a GPU is gone): repair one" in reason["detail"]
    assert pending_by_reason(machine.tables, {"w1": "", "w2": ""})["WorkersUnhealthy"] == 1
