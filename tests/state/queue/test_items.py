"""Waiting items are stored as bytes, which is invisible to readers."""

from __future__ import annotations

import msgpack
import pytest

from ringraft.state import commands as ops
from ringraft.state import view
from ringraft.state.machine import StateMachine
from ringraft.state.model import PENDING, NewItem
from ringraft.state.queue.storage.item_codec import pack_item, pack_untouched
from ringraft.state.records import Item, ItemSpec
from tests.state.support import Queue, new_item

DETAILED = new_item(
    "Mixed-Case",
    priority=70,
    timeout_ms=9_000,
    requirements=msgpack.packb({"cpus": 1}),
    excluded_nodes=("N7", "n8"),
    unique_key="ü",
    class_key="hex8_2p",
    grace_ms=3_000,
)


def encoded(machine: StateMachine) -> int:
    return sum(isinstance(stored, bytes) for _, stored in machine.tables.items.stored_after(-1))


def filled() -> Queue:
    queue = Queue()
    blocked, delayed = new_item("b", depends_on=("a",)), new_item("d", not_before_wall_ms=1 << 50)
    queue.done(ops.AddBatch((new_item("a"), DETAILED, blocked, delayed, new_item("g", group="g")), "ann", "1-2-3"))
    return queue


def test_only_unchanged_ready_items_are_encoded_and_a_scan_leaves_them_so() -> None:
    machine = filled().machine
    before = machine.tables.items.values()
    machine.digest()
    assert encoded(machine) == 2
    assert machine.tables.items.values() == before
    assert encoded(machine) == 2
    assert machine.tables.item("MIXED-case") == before[1]
    assert encoded(machine) == 1


def test_a_restore_encodes_them_and_writes_the_same_snapshot() -> None:
    machine = filled().machine
    snapshot = b"".join(machine.snapshot())
    restored = StateMachine.restore([snapshot], strict=True)
    assert encoded(restored) == 1, "a is decoded again when its dependent is indexed"
    assert b"".join(restored.snapshot()) == snapshot


def test_encoded_items_change_like_the_others_even_during_a_snapshot() -> None:
    plain, compacted = filled(), filled()
    expected = b"".join(filled().machine.snapshot())
    slices = compacted.machine.snapshot()
    for queue in (plain, compacted):
        queue.done(ops.SetPriority(90, "a"))
        queue.done(ops.Cancel("mixed-case"))
        assert [item["work_id"] for item in queue.claim(max_items=5)] == ["a", "g"]
    assert b"".join(slices) == expected
    assert compacted.events == plain.events
    assert compacted.machine.digest() == plain.machine.digest()


@pytest.mark.parametrize("seq", [0, 127, 128, 1 << 16, 1 << 32, 1 << 52])
def test_an_unchanged_item_has_one_encoding(seq: int) -> None:
    item = Item(ItemSpec("a", seq, NewItem("t", b"\x80"), None, 0), PENDING)
    reference = msgpack.packb(["item", seq, "PENDING", 0, None, None, None, None, None, [], None])
    assert pack_untouched(seq) == pack_item(item) == reference


def test_a_page_decodes_only_candidates_and_a_bounded_number_of_them(monkeypatch: pytest.MonkeyPatch) -> None:
    queue = Queue()
    queue.done(ops.AddBatch(tuple(new_item(f"i{number}") for number in range(30))))
    queue.machine.digest()
    decoded: list[bytes] = []
    unpack = view.unpack_untouched
    monkeypatch.setattr(view, "unpack_untouched", lambda spec: decoded.append(spec) or unpack(spec))
    monkeypatch.setattr(view, "PAGE_SCAN_MAX", 50)
    assert queue.machine.items(state="FAILED", cursor=None, limit=100) == ([], None)
    assert decoded == []
    page, cursor = queue.machine.items(state="PENDING", cursor=None, limit=100)
    assert len(page) == len(decoded) == 10
    assert queue.machine.items(cursor=cursor, limit=1)[0][0]["work_id"] == "i10"


def test_running_items_and_absent_states_are_listed_without_a_scan(monkeypatch: pytest.MonkeyPatch) -> None:
    queue = Queue()
    queue.done(ops.AddBatch(tuple(new_item(f"i{number}") for number in range(30))))
    for name in ("i29", "i20"):
        queue.done(ops.SetPriority(90, name))
        queue.claim()
    monkeypatch.setattr(view, "PAGE_SCAN_MAX", 5)
    page, cursor = queue.machine.items(state="ASSIGNED", cursor=None, limit=1)
    assert [item["work_id"] for item in page] == ["i20"]
    page, cursor = queue.machine.items(state="ASSIGNED", cursor=cursor, limit=1)
    assert ([item["work_id"] for item in page], cursor) == (["i29"], None)
    for state in ("RUNNING", "BLOCKED", "FAILED"):
        assert queue.machine.items(state=state, cursor=None, limit=100) == ([], None)
