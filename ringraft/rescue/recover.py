"""Recovery from a lost majority: the most up-to-date remaining voter restarts as a cluster of one.

All entries on its disk are applied, including those not known to be committed, because the lost majority may have
acknowledged them. Applying an entry that was never committed is safe: its caller was told "unknown" or nothing.
"""

from __future__ import annotations

import secrets
import shutil
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, NoReturn

from ringraft.archive.store import ARCHIVE_FILE, is_incomplete
from ringraft.consensus.core.log import CHANGE, ENTRY
from ringraft.consensus.opening import LOG_DIRECTORY, SNAPSHOT_DIRECTORY
from ringraft.consensus.storage.disk import LOCAL_DISK
from ringraft.consensus.storage.recovery import WalDamaged, oldest_index
from ringraft.consensus.storage.recovery import recover as read_wal
from ringraft.consensus.storage.snapshot_store import SnapshotStore
from ringraft.consensus.storage.voter_status import read_voter_status
from ringraft.identity.cluster_id import full_id
from ringraft.identity.datadir import IDENTITY_FILE, DataDirectory, Identity
from ringraft.rescue.generation import RescueRefused, start_generation, write_log
from ringraft.state.commands import founding_id, refounded
from ringraft.state.encoding.codec import decode_entry
from ringraft.state.encoding.versions import TAGS
from ringraft.state.fields import CodecError
from ringraft.state.machine import StateMachine
from ringraft.state.model import COMMAND_VERSION, Entry
from ringraft.state.records import VoterRecord

OLD_LOG_SUFFIX: Final = ".before-recover-"
"""The old log is kept in a directory named after the data directory, this suffix and a timestamp."""


@dataclass(frozen=True, slots=True)
class DirectoryContent:
    """The content of a stopped node's data directory."""

    data_dir: Path
    identity: Identity
    cluster_id: str
    snapshot_index: int
    first_index: int
    last_index: int
    last_term: int
    """The term of the entry at ``last_index``."""
    commit_index: int
    """The commit index that this node last stored. Later entries may be committed too."""
    term: int
    generation: int
    formation_id: str
    standing: str
    """The voter state, such as ``member`` or ``learner``. A learner's log may lack many acknowledged entries."""
    voters: tuple[str, ...]
    """The voters in the log. Empty if the log has no voter configuration."""
    uncertain: Mapping[str, int]
    """Commands beyond the known commit index, by kind: they may or may not have been acknowledged."""
    newest_wall_ms: int
    items: Mapping[str, int]
    """Item counts by state, with all entries applied."""
    has_history: bool
    """False if the voter had not finished copying the archive and the ratings from the others."""


@dataclass(frozen=True, slots=True)
class Recovered:
    """The result of restarting a voter's data directory as a cluster of one, after the majority was lost."""

    found: DirectoryContent
    kept: Path
    """The directory that holds the old log."""
    index: int
    generation: int
    formation_id: str


class StoppedNode:
    """A stopped node's data directory, locked until ``close``."""

    def __init__(self, data_dir: Path) -> None:
        """Read the directory without changing it. Raises RescueRefused and the errors in ``DIRECTORY_FAULTS``."""
        if not (data_dir / IDENTITY_FILE).is_file() or not (data_dir / LOG_DIRECTORY).is_dir():
            _refuse(data_dir)
        self._directory = DataDirectory.open(data_dir)
        try:
            self.machine = StateMachine()
            self.found = self._read(data_dir)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Unlock the data directory."""
        self._directory.close()

    def recover(self, *, address: str, learners: Mapping[str, str], gap: int) -> Recovered:
        """Make this node the only voter. ``learners`` (``host:port`` by id) receive the log when they connect.

        The old log is kept beside the data directory. Raises RescueRefused, DiskFailed, OSError.
        """
        stored, data_dir = self.found, self.found.data_dir
        if stored.identity.node_id in learners:
            raise RescueRefused(f"{stored.identity.node_id} is the remaining voter, and cannot also be a learner")
        identity = replace(stored.identity, data_id=secrets.token_hex(16), incarnation=stored.identity.incarnation + 1)
        formation_id = refounded(self.machine.tables.formation_id, secrets.token_hex(15))
        own = VoterRecord(identity.node_id, address, identity.data_id, identity.incarnation, True, COMMAND_VERSION)
        rows = [own, *(VoterRecord(name, where) for name, where in sorted(learners.items()))]
        start_generation(self.machine, gap=gap, voters=rows, formation_id=formation_id)
        stamp = datetime.now(UTC).strftime("%Y%m%dT%H%M%SZ")
        prepared = data_dir.with_name(f"{data_dir.name}.recovering-{stamp}")
        kept = data_dir.with_name(f"{data_dir.name}{OLD_LOG_SUFFIX}{stamp}")
        prepared.mkdir(mode=0o700)
        try:
            write_log(prepared, self.machine, term=max(1, stored.term))
            kept.mkdir(mode=0o700)
        except BaseException:
            shutil.rmtree(prepared)
            raise
        self._swap_logs(prepared, kept)
        self._directory.save(identity)
        return Recovered(stored, kept, self.machine.index, self.machine.epoch.generation, formation_id)

    def _swap_logs(self, prepared: Path, kept: Path) -> None:
        """Swap the old log for the new one.

        The identity file is removed first and written last. So a crash at any point leaves a log without an identity,
        on which no node starts.
        """
        data_dir, disk = self.found.data_dir, LOCAL_DISK

        def move(source: Path, target: Path) -> None:
            source.rename(target)
            disk.sync_directory(target.parent)
            disk.sync_directory(source.parent)

        move(data_dir / IDENTITY_FILE, kept / IDENTITY_FILE)
        for name in (LOG_DIRECTORY, SNAPSHOT_DIRECTORY):
            move(data_dir / name, kept / name)
            move(prepared / name, data_dir / name)
        prepared.rmdir()
        disk.sync_directory(data_dir.parent)

    def _read(self, data_dir: Path) -> DirectoryContent:
        identity = self._directory.identity()
        if identity is None or identity.cluster_id is None:
            raise RescueRefused(f"{data_dir} has no cluster id, so it never stored an acknowledged write")
        log, disk = data_dir / LOG_DIRECTORY, LOCAL_DISK
        snapshot = SnapshotStore(data_dir / SNAPSHOT_DIRECTORY).latest(reach=oldest_index(log, disk=disk))
        wal = read_wal(log, disk)
        if snapshot is None and wal.first_index > 1:
            raise WalDamaged(log, 0, f"the WAL begins at entry {wal.first_index}, but there is no snapshot")
        snapshot_index = snapshot.index if snapshot is not None else 0
        try:
            if snapshot is not None:
                self.machine = StateMachine.restore(snapshot.chunks())
            commit_index = max(snapshot_index, wal.commit_index)
            uncertain: Counter[str] = Counter()
            for command, index, _ in wal.entries:
                if index <= snapshot_index or command[:1] not in (ENTRY, CHANGE):
                    continue
                entry: Entry = decode_entry(command[1:])
                self.machine.apply(index, entry)
                if self.machine.voter_table.version > COMMAND_VERSION:
                    raise RescueRefused(
                        f"{data_dir}: the cluster uses version {self.machine.voter_table.version} of the log "
                        f"format, but this release supports up to {COMMAND_VERSION}: run the command with the "
                        "release that the voters ran"
                    )
                if index > commit_index:
                    uncertain.update(TAGS[type(one.op)] for one in entry.commands)
        except CodecError as error:
            raise RescueRefused(f"{data_dir}: {error}") from error
        tables = self.machine.tables
        snapshot_term = snapshot.term if snapshot is not None else 0
        last_index = max(snapshot_index, wal.last_index)
        return DirectoryContent(
            data_dir=data_dir,
            identity=identity,
            cluster_id=full_id(identity.cluster_id, founding_id(tables.formation_id)),
            snapshot_index=snapshot_index,
            first_index=wal.first_index,
            last_index=last_index,
            last_term=wal.entries[-1][2] if last_index > snapshot_index else snapshot_term,
            commit_index=min(commit_index, last_index),
            term=max(wal.vote.term if wal.vote is not None else 0, snapshot_term),
            generation=tables.epoch.generation,
            formation_id=tables.formation_id,
            standing=read_voter_status(disk, log).state.name.lower(),
            voters=tuple(record.node_id for record in tables.voters.values() if record.is_voter),
            uncertain=dict(uncertain),
            newest_wall_ms=tables.wall_ms,
            items=self.machine.work_status()["by_status"],
            has_history=not is_incomplete(data_dir / ARCHIVE_FILE),
        )


def _refuse(data_dir: Path) -> NoReturn:
    parts = f"{IDENTITY_FILE}, {LOG_DIRECTORY} and {SNAPSHOT_DIRECTORY}"
    interrupted = sorted(data_dir.parent.glob(f"{data_dir.name}{OLD_LOG_SUFFIX}*"))
    if interrupted and not (data_dir / IDENTITY_FILE).exists():
        raise RescueRefused(
            f"{data_dir}: an earlier recovery was interrupted; move whichever of {parts} are in {interrupted[-1]} back "
            "into the data directory, replacing the ones there, and run the command again"
        )
    raise RescueRefused(
        f"{data_dir} is not a voter's data directory ({IDENTITY_FILE} and {LOG_DIRECTORY} are not both there); "
        "name one with --data-dir"
    )
