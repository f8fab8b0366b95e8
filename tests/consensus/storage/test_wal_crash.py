"""Crashes the process or cuts the power at every disk operation, and checks the log after the restart.

One script covers all that a log does: appends over several segments, votes, conflicts, its own snapshots with
compaction, and a leader's snapshots that are ahead of the log, within it or in conflict with it. The script is
interrupted at each disk operation in turn: before it, after it and, for writes, halfway.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from ringraft.consensus.storage.recovery import LogEntry, oldest_index
from ringraft.consensus.storage.snapshot_store import SnapshotStore, SnapshotWriter
from ringraft.consensus.storage.wal import WriteAheadLog
from tests.breadth import sampled
from tests.consensus.memory_disk import DEATHS, Died, MemoryDisk

WAL, SNAPSHOTS = Path("/data/journal"), Path("/data/snapshots")
SEGMENT = 260


@dataclass
class State:
    """The expected contents of the log after a completed step."""

    vote: tuple[int, str | None] = (0, None)
    entries: list[LogEntry] = field(default_factory=list)
    snapshot: int = 0

    def of(self, index: int) -> LogEntry | None:
        return next((entry for entry in self.entries if entry[1] == index), None)

    @property
    def last(self) -> int:
        return self.entries[-1][1] if self.entries else 0


class Script:
    """The scripted operations. ``states[k]`` is the state after k steps, and ``synced`` the last k that was synced."""

    def __init__(self, disk: MemoryDisk) -> None:
        self.disk = disk
        self.states = [State()]
        self.synced = 0
        self.next: State | None = None

    def boot(self) -> WriteAheadLog:
        store = SnapshotStore(SNAPSHOTS, disk=self.disk)
        latest = store.latest(reach=oldest_index(WAL, disk=self.disk))
        base = latest.base if latest is not None else None
        return WriteAheadLog.open(WAL, snapshot=base, disk=self.disk, segment_bytes=SEGMENT)

    def step(self, act: Callable[[], object], **change: object) -> None:
        now = self.states[-1]
        self.next = State(
            vote=change.get("vote", now.vote),  # type: ignore[arg-type]
            entries=change.get("entries", now.entries),  # type: ignore[arg-type]
            snapshot=change.get("snapshot", now.snapshot),  # type: ignore[arg-type]
        )
        act()
        self.wal.flush()
        self.states.append(self.next)
        self.next = None

    def run(self) -> None:
        self.wal = wal = self.boot()
        store = SnapshotStore(SNAPSHOTS, disk=self.disk)

        def vote(term: int, name: str | None) -> None:
            self.step(lambda: wal.setCurrentTerm(term, name), vote=(term, name))

        def add(text: bytes, count: int) -> None:
            for _ in range(count):
                entry = (text, wal.last_index + 1, wal.getCurrentTerm())
                self.step(lambda entry=entry: wal.add(*entry), entries=[*self.states[-1].entries, entry])  # type: ignore[misc]

        def truncate(index: int) -> None:
            kept = [entry for entry in self.states[-1].entries if entry[1] <= index]
            self.step(lambda: wal.deleteEntriesFrom(index + 1 - wal.first_index), entries=kept)

        def sync() -> None:
            self.step(wal.sync)
            self.synced = len(self.states) - 1

        def commit(writer: SnapshotWriter) -> None:
            writer.write(b"state")
            writer.commit()

        def own_snapshot(index: int) -> None:
            wal.setRaftCommitIndex(index)
            entry, before = self.states[-1].of(index), self.states[-1].of(index - 1)
            assert entry is not None
            assert before is not None
            sync()
            writer = store.begin(index, entry[2], before[2], b"", command=entry[0])
            self.step(lambda: commit(writer), snapshot=index)
            self.step(lambda: wal.compact_to(index))

        def install(index: int, term: int, prev_term: int, *, keeps: bool) -> None:
            text = b"installed %d" % index
            if keeps:
                entry = self.states[-1].of(index)
                assert entry is not None
                text, entries = entry[0], self.states[-1].entries
            else:
                entries = [(b"\x01", index - 1, prev_term), (text, index, term)]
            writer = store.receive(index, term, prev_term, b"", command=text)

            def act() -> None:
                commit(writer)
                assert wal.install(writer._base) is keeps

            self.step(act, entries=entries, snapshot=index)
            if not keeps:
                self.synced = len(self.states) - 1

        vote(1, "a")
        add(b"one", 8)
        sync()
        vote(2, None)
        truncate(4)
        vote(2, "b")
        add(b"two", 9)
        wal.onOneSecondTimer()
        own_snapshot(9)
        add(b"more", 6)
        sync()
        own_snapshot(17)
        own_snapshot(18)
        add(b"again", 8)
        wal.onOneSecondTimer()
        install(22, 2, 2, keeps=True)
        add(b"tail", 2)
        vote(4, None)
        install(24, 3, 2, keeps=False)
        add(b"then", 3)
        sync()
        install(60, 4, 3, keeps=False)
        add(b"end", 7)
        own_snapshot(62)
        wal.flush()
        wal.onOneSecondTimer()
        wal.close()


def operations() -> int:
    disk = MemoryDisk()
    script = Script(disk)
    script.run()
    assert {"pwrite", "sync", "replace", "sync_directory", "remove", "create"} <= set(disk.log)
    return disk.operations


OPERATIONS = operations()


def run_until_crash(die_at: int, death: str) -> Script:
    disk = MemoryDisk()
    disk.die_at, disk.death = die_at, death
    script = Script(disk)
    with pytest.raises(Died):
        script.run()
    return script


def agrees(wal: WriteAheadLog, state: State, snapshot: int) -> bool:
    """Whether the WAL holds the entries of ``state``, at least from index ``snapshot`` on."""
    if wal.last_index != state.last or wal.first_index > max(1, snapshot - 1):
        return False
    known = [entry for entry in state.entries if entry[1] >= wal.first_index]
    # If the log restarted at a snapshot, the entry before the snapshot's last is a placeholder.
    return all(mine == theirs or (at == 0 and mine[1:] == theirs[1:]) for at, (mine, theirs) in enumerate(
        zip(wal[:], known, strict=True))
    )  # fmt: skip


def assert_usable(wal: WriteAheadLog, disk: MemoryDisk) -> None:
    """Assert that the reopened log has no leftover files, and can be written and reopened again."""
    assert not [path for path in disk.inodes if path.suffix == ".tmp"]
    assert len([path for path in disk.inodes if path.suffix == ".seg"]) == len(wal._writer._segments)
    term = wal.getCurrentTerm() + 1
    wal.setCurrentTerm(term, "later")
    for _ in range(6):
        wal.add(b"later", wal.last_index + 1, term)
    wal.flush()
    expected = wal[:]
    script = Script(disk.after_kill())
    again = script.boot()
    assert again[:] == expected
    assert (again.getCurrentTerm(), again.getVotedForNodeId()) == (term, "later")


@pytest.mark.parametrize("death", DEATHS)
def test_killed_at_any_operation_nothing_acknowledged_is_lost(death: str) -> None:
    for die_at in range(1, OPERATIONS + 1):
        script = run_until_crash(die_at, death)
        disk = script.disk.after_kill()
        wal = Script(disk).boot()
        completed, attempted = script.states[-1], script.next or script.states[-1]
        vote = (wal.getCurrentTerm(), wal.getVotedForNodeId())
        assert vote in (completed.vote, attempted.vote), f"operation {die_at}"
        assert any(agrees(wal, state, state.snapshot) for state in (completed, attempted)), (
            f"operation {die_at}: {wal[:]}"
        )
        assert_usable(wal, disk)


@pytest.mark.parametrize("death", DEATHS)
def test_at_a_power_cut_nothing_synced_is_lost(death: str) -> None:
    for die_at in range(1, OPERATIONS + 1):
        script = run_until_crash(die_at, death)
        disk = script.disk.after_power_cut()
        wal = Script(disk).boot()
        completed, attempted = script.states[-1], script.next or script.states[-1]
        vote = (wal.getCurrentTerm(), wal.getVotedForNodeId())
        assert vote in (completed.vote, attempted.vote), f"operation {die_at}"
        possible = [*script.states[script.synced :], attempted]
        was_reset = len(wal) == 2 and wal[-1] in (completed.of(completed.snapshot), attempted.of(attempted.snapshot))
        assert wal.last_index >= min(state.last for state in possible), f"operation {die_at}"
        assert was_reset or any(agrees(wal, state, attempted.snapshot) for state in possible), (
            f"operation {die_at}: {wal[:]}"
        )
        assert_usable(wal, disk)


@pytest.mark.parametrize("death", sampled(DEATHS, usual=["torn"]))
def test_crash_during_startup_does_not_prevent_the_next_start(death: str) -> None:
    for first in range(2, OPERATIONS + 1, 5):
        script = run_until_crash(first, "torn")
        second = 0
        while True:
            second += 1
            disk = script.disk.after_kill()
            disk.die_at, disk.death = second, death
            try:
                Script(disk).boot()
            except Died:
                wal = Script(disk.after_kill()).boot()
                completed, attempted = script.states[-1], script.next or script.states[-1]
                assert any(agrees(wal, state, state.snapshot) for state in (completed, attempted)), (
                    f"operations {first}, {second}"
                )
                wal = Script(disk.after_power_cut()).boot()
                assert wal.getCurrentTerm() in (completed.vote[0], attempted.vote[0])
            else:
                break
        assert second > 3


@pytest.mark.parametrize("power_cut", [False, True])
def test_previous_snapshot_replaces_a_damaged_one(power_cut: bool) -> None:
    disk = MemoryDisk()
    wal = Script(disk).boot()
    store = SnapshotStore(SNAPSHOTS, disk=disk)
    wal.setCurrentTerm(1, None)
    for index in range(1, 80):
        wal.add(b"entry", index, 1)
        wal.setRaftCommitIndex(index)
        if index % 20 == 0:
            wal.sync()
            store.begin(index, 1, 1, b"", command=b"entry").commit()
            wal.compact_to(index)
    wal.sync()
    assert oldest_index(WAL, disk=disk) not in (None, 1)
    disk = disk.after_power_cut() if power_cut else disk.after_kill()
    disk.inodes[store.path(60)].data[50] ^= 4
    again = Script(disk).boot()
    assert (again.first_index, again.last_index) == (39, 79)


def install_spread_over_time(disk: MemoryDisk, completed: list[tuple[str, list[LogEntry]]]) -> None:
    """Make a leader's snapshot durable, keep using the old log for a while, and only then install the snapshot."""
    wal = Script(disk).boot()
    store = SnapshotStore(SNAPSHOTS, disk=disk)

    def sync_and_record(what: str) -> None:
        wal.sync()
        completed.append((what, wal[:]))

    def add(text: bytes, count: int) -> None:
        for _ in range(count):
            wal.add(text, wal.last_index + 1, wal.getCurrentTerm())
            sync_and_record("old")

    wal.setCurrentTerm(1, "a")
    add(b"one", 9)
    wal.setRaftCommitIndex(6)
    writer = store.receive(30, 1, 1, b"", command=b"installed 30")
    writer.write(b"state")
    writer.commit()
    sync_and_record("between")
    add(b"more", 2)
    wal.setCurrentTerm(2, None)
    wal.deleteEntriesFrom(9 - wal.first_index + 1)
    sync_and_record("between")
    add(b"two", 3)
    entry = wal.entry(6)
    assert entry is not None
    own = store.begin(6, 1, 1, b"", command=entry[0])
    own.write(b"own state")
    own.commit()
    wal.compact_to(6)
    sync_and_record("between")
    add(b"three", 8)
    assert wal.install(store.read(store.path(30)).base) is False
    sync_and_record("installed")
    add(b"after", 3)
    wal.close()


@pytest.mark.parametrize("death", sampled(DEATHS, usual=["torn"]))
@pytest.mark.parametrize("power", [False, True])
def test_crash_between_a_durable_snapshot_and_its_install(death: str, power: bool) -> None:
    clean = MemoryDisk()
    install_spread_over_time(clean, [])
    seen = set()
    for die_at in range(1, clean.operations + 1):
        disk = MemoryDisk()
        disk.die_at, disk.death = die_at, death
        completed: list[tuple[str, list[LogEntry]]] = [("old", [])]
        with pytest.raises(Died):
            install_spread_over_time(disk, completed)
        disk = disk.after_power_cut() if power else disk.after_kill()
        newest = SnapshotStore(SNAPSHOTS, disk=disk).latest(reach=oldest_index(WAL, disk=disk))
        wal = Script(disk).boot()
        what, entries = completed[-1]
        if newest is None or newest.index < 30:
            assert what == "old", f"operation {die_at}: the snapshot was durable"
            assert wal[: len(entries)] == entries, f"operation {die_at}"
            seen.add("old")
        else:
            assert wal.first_index == 29
            assert wal.entry(30) == (b"installed 30", 30, 1)
            if what == "installed":
                assert wal.last_index >= entries[-1][1]
            seen.add("installed" if what == "installed" else "between")
        assert_usable(wal, disk)
    assert seen == {"old", "between", "installed"}


def test_snapshot_renamed_before_a_crash_is_synced_before_the_log_is_reset() -> None:
    disk = MemoryDisk()
    wal = Script(disk).boot()
    wal.setCurrentTerm(1, None)
    for index in range(1, 10):
        wal.add(b"entry", index, 1)
    wal.sync()
    writer = SnapshotStore(SNAPSHOTS, disk=disk).receive(30, 1, 1, b"", command=b"installed 30")
    writer.write(b"state")
    disk.die_at, disk.death = disk.operations + 4, "before"
    with pytest.raises(Died):
        writer.commit()
    assert disk.log[-2:] == ["replace", "sync_directory"]
    disk = disk.after_kill()
    assert Script(disk).boot().first_index == 29, "the log restarts at the snapshot"
    assert Script(disk.after_power_cut()).boot().first_index == 29


def test_stale_records_past_the_end_of_the_file_never_reappear() -> None:
    """Blocks may reach the disk without the file's new size, and a later size without the blocks that it covers."""

    def add(wal: WriteAheadLog, count: int, term: int) -> None:
        for _ in range(count):
            wal.add(b"entry of %d" % term, wal.last_index + 1, term)

    disk = MemoryDisk()
    wal = WriteAheadLog.open(WAL, disk=disk)
    wal.setCurrentTerm(1, None)
    add(wal, 3, 1)
    wal.sync()
    path = next(path for path in disk.inodes if path.suffix == ".seg")
    add(wal, 2, 1)
    wal.flush()
    behind, size = disk.contents()[path], len(disk.inodes[path].durable)
    disk = disk.after_power_cut()
    assert len(disk.contents()[path]) == size
    disk.log.clear()
    wal = WriteAheadLog.open(WAL, disk=disk)
    is_freed = "truncate" in disk.log
    wal.setCurrentTerm(2, None)
    add(wal, 1, 2)
    wal.sync()
    synced = disk.contents()[path]
    contents = disk.after_power_cut().contents()
    contents[path] = synced + (bytes(len(behind) - len(synced)) if is_freed else behind[len(synced) :])
    again = WriteAheadLog.open(WAL, disk=MemoryDisk.holding(contents))
    assert [term for _, _, term in again[:]] == [1, 1, 1, 2]
