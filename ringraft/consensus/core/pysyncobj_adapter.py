"""Adapts PySyncObj to our clock, codec, write-ahead log and transport.

The library takes its clock, codec and journal factory from module attributes. Importing this module replaces them for
the whole process, so no instance of the library can use pickle. The library's messages go to an outbox of typed
messages, and it polls no sockets.
"""

from __future__ import annotations

import _socket
import socket
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Protocol
from zlib import crc32

from pysyncobj import serializer as _library_serializer
from pysyncobj import syncobj as library
from pysyncobj.config import SyncObjConf
from pysyncobj.node import Node
from pysyncobj.transport import Transport

from ringraft.consensus.base import Role
from ringraft.consensus.core.messages import Message, PlainValues, RequestVote, Vote
from ringraft.consensus.core.timing import Timing
from ringraft.consensus.storage.recovery import LogEntry
from ringraft.consensus.storage.snapshot_store import Base
from ringraft.consensus.storage.vote_floor import Position

REVIEWED_SOURCE = "3c86047abda78b85a81e976ce6f23fd233d89c24c5372b8c65077eb79b5fc04f"
"""The hash of PySyncObj 0.3.17's source. ``log.py`` overrides private methods, so another version needs a review."""
LEADER_STATE: int = library._RAFT_STATE.LEADER

# Importing the library replaces this function with one that works only on Windows.
socket.inet_ntop = _socket.inet_ntop


class LogStore(Protocol):
    """The write-ahead log: consecutive entries, plus the term and vote. The camelCase methods are PySyncObj's."""

    @property
    def first_index(self) -> int: ...
    @property
    def last_index(self) -> int: ...
    @property
    def log_bytes(self) -> int: ...
    @property
    def written(self) -> int: ...
    @property
    def synced(self) -> int: ...
    @property
    def synced_index(self) -> int: ...
    @property
    def is_vote_durable(self) -> bool: ...
    @property
    def vote_floor(self) -> Position | None: ...
    def lower_vote_floor(self, bound: Position | None) -> None: ...
    def __len__(self) -> int: ...
    def __getitem__(self, item: Any) -> Any: ...
    def add(self, command: bytes, idx: int, term: int) -> None: ...
    def deleteEntriesFrom(self, entryFrom: int) -> None: ...
    def install(self, base: Base) -> bool: ...
    def compact_to(self, index: int) -> list[tuple[bytes, int, int]]: ...
    def setRaftCommitIndex(self, raftCommitIndex: int) -> None: ...
    def getRaftCommitIndex(self) -> int: ...
    def setCurrentTerm(self, term: int, votedForNodeId: str | None) -> None: ...
    def getCurrentTerm(self) -> int: ...
    def getVotedForNodeId(self) -> str | None: ...
    def onOneSecondTimer(self) -> None: ...
    def persist_commit_index(self) -> None: ...
    def persist_change_commit(self, commit_index: int) -> None: ...
    def sync(self) -> int: ...
    def close(self) -> None: ...


class LogHost(Protocol):
    """The callbacks that the log needs from its node."""

    def send(self, peer_id: str, frame: bytes) -> None:
        """Send an encoded message, or drop it if the link is down."""
        ...

    def apply(self, index: int, term: int, command: bytes) -> None:
        """Apply a committed command. Called once per index, in order."""
        ...

    def is_own_removal(self, command: bytes) -> bool:
        """Whether this membership change removes the local node."""
        ...

    def send_snapshot(self, peer_id: str) -> bool:
        """Start sending a snapshot. Returns False if there is none."""
        ...


class Configuration(Protocol):
    """The voter configuration as the log uses it. Implemented in ``consensus/voters.py``."""

    def voters(self) -> list[str]:
        """All voters, including this node if it is one."""
        ...

    def addresses(self) -> Mapping[str, str]:
        """The addresses of all other voters and learners."""
        ...

    def counts(self, peer_id: str) -> bool:
        """Whether this peer's votes and acknowledgements count toward a quorum."""
        ...

    def may_vote(self) -> bool:
        """Whether this node's own vote and copy of the log count."""
        ...

    def may_campaign(self) -> bool:
        """Whether this node may become a candidate."""
        ...


class LibraryClock:
    """Holds the clock that PySyncObj reads. A node sets it to its own clock before it calls the library."""

    monotonic_s: Callable[[], float] = staticmethod(lambda: 0.0)


library.monotonicTime = lambda: LibraryClock.monotonic_s()
library.pickle = PlainValues
_library_serializer.pickle = PlainValues
library.createJournal = lambda wal: wal


class Peer(Node):  # type: ignore[misc]
    """A library node with a deterministic hash, so that sets of nodes iterate in the same order in every process."""

    def __init__(self, id: str) -> None:
        super().__init__(id)
        self.node_id = id
        self._place = crc32(id.encode())

    def __hash__(self) -> int:
        return self._place


class Outbox(Transport):  # type: ignore[misc]
    """The library's transport. Translates its vote messages into ours."""

    def __init__(self, send: Callable[[str, Message], None]) -> None:
        super().__init__(None, None, ())
        self._send = send

    def send(self, node: Node, message: Mapping[str, Any]) -> None:
        match message["type"]:
            case "request_vote":
                request = RequestVote(message["term"], message["last_log_index"], message["last_log_term"])
                self._send(node.id, request)
            case "response_vote":
                self._send(node.id, Vote(message["term"]))
            case other:
                raise AssertionError(f"PySyncObj sent an unexpected {other} message")


class NoPoller:
    """Replaces the poller that the library calls after each tick. There are no sockets to poll."""

    def poll(self, _timeout: float) -> None:
        return None


class BareSyncObj(library.SyncObj):  # type: ignore[misc]
    """PySyncObj's roles, terms and elections, without its command queue, compaction and dump file."""

    def __init__(self, *, self_node: Node, others: Iterable[Node], timing: Timing, wal: LogStore) -> None:
        conf = SyncObjConf(
            autoTick=False,
            # Affects only replaced code. True stops the library from opening a pipe.
            appendEntriesUseBatch=True,
            appendEntriesPeriod=timing.heartbeat_s,
            raftMinTimeout=timing.election_min_s,
            raftMaxTimeout=timing.election_max_s,
            leaderFallbackTimeout=timing.election_max_s,
            connectionTimeout=max(3.5, timing.election_max_s),
            commandsWaitLeader=False,
            journalFile=wal,
        )
        self._conf = conf
        self._wal = wal
        self.linked: frozenset[str] = frozenset()
        """The ids of the connected peers."""
        super().__init__(self_node, list(others), conf, nodeClass=Peer, transport=Outbox(self.send_when_durable))
        self._poller = NoPoller()

    # Accessors for the library's private state

    def role(self) -> Role:
        return (Role.FOLLOWER, Role.CANDIDATE, Role.LEADER)[self._SyncObj__raftState]

    def is_leader(self) -> bool:
        return bool(self._SyncObj__raftState == LEADER_STATE)

    def term(self) -> int:
        term: int = self._SyncObj__raftCurrentTerm
        return term

    def leader_id(self) -> str | None:
        leader: Peer | None = self._SyncObj__raftLeader
        return None if leader is None else leader.node_id

    def commit_index(self) -> int:
        index: int = self._SyncObj__raftCommitIndex
        return index

    def applied_index(self) -> int:
        index: int = self._SyncObj__raftLastApplied
        return index

    def is_behind(self) -> bool:
        """Whether some committed entries are not applied yet."""
        return bool(self._SyncObj__raftCommitIndex > self._SyncObj__raftLastApplied)

    def first_index(self) -> int:
        """The index of the oldest entry in memory. That entry is used for log matching and is never sent."""
        return self._wal.first_index

    def entries(self, first: int, count: int) -> list[LogEntry]:
        """Up to ``count`` entries as (command, index, term), starting at ``first`` or at the oldest entry after it."""
        start = max(0, first - self.first_index())
        return list(self._wal[start : start + count])

    def log_bytes(self) -> int:
        """The size of the write-ahead log on disk."""
        return self._wal.log_bytes

    def is_vote_durable(self) -> bool:
        """Whether the current term and vote are durable."""
        return self._wal.is_vote_durable

    def vote_floor(self) -> Position | None:
        """The log position up to which this node may have lost acknowledged entries; None if it has lost none.

        ``tail_recovery.py`` explains how this *vote floor* restricts the node's votes.
        """
        return self._wal.vote_floor

    def lower_vote_floor(self, bound: Position | None) -> None:
        """Record that no entry that this node may have lost after ``bound`` can be committed.

        See ``WriteAheadLog.lower_vote_floor``.
        """
        self._wal.lower_vote_floor(bound)

    def is_up_to_date(self, last_term: int, last_index: int) -> bool:
        """Whether a candidate with this last entry has everything that this node may have acknowledged."""
        return (last_term, last_index) >= max(self.last_entry(), self.vote_floor() or (0, 0))

    def durable_index(self) -> int:
        """The index up to which this node's log is synced."""
        return self._wal.synced_index

    def last_index(self) -> int:
        return self._wal.last_index

    def close(self) -> None:
        self._wal.close()

    def last_entry(self) -> tuple[int, int]:
        """(term, index) of the last entry. The log with the larger pair is more up to date."""
        _, index, term = self._wal[-1]
        return (term, index)

    def set_quorum_timeout(self, timeout_s: float) -> None:
        """Make a leader step down once no majority has responded for ``timeout_s``."""
        self._conf.leaderFallbackTimeout = timeout_s

    def campaign_now(self) -> None:
        """Make the library start an election on its next tick."""
        # The library compares with <, so an immediate deadline must be in the past.
        self._SyncObj__raftElectionDeadline = 0.0

    def step_down(self, term: int) -> None:
        """Adopt the newer ``term`` as a follower without a leader."""
        assert term > self.term(), f"term {term} is not newer than {self.term()}"
        self._SyncObj__setCurrentTerm(term, None)
        self.become_follower()

    def become_follower(self) -> None:
        """Become a follower without a leader in the current term."""
        self._SyncObj__setState(library._RAFT_STATE.FOLLOWER)
        self._SyncObj__raftLeader = None

    def commit_to(self, index: int) -> None:
        """Advance the commit index to ``index``. A lower index is ignored."""
        if index > self.commit_index():
            self._SyncObj__raftCommitIndex: int = index
            self._wal.setRaftCommitIndex(index)

    def set_other_voters(self, others: Iterable[Node]) -> bool:
        """Set the other voters, and return whether they changed. A new voter counts as having responded just now."""
        before: set[Node] = self._SyncObj__otherNodes
        self._SyncObj__otherNodes: set[Node] = set(others)
        for node in self._SyncObj__otherNodes - before:
            self._SyncObj__raftMatchIndex[node] = 0
            self._SyncObj__lastResponseTime[node] = LibraryClock.monotonic_s()
        return self._SyncObj__otherNodes != before

    def is_linked(self, peer_id: str) -> bool:
        return peer_id in self.linked

    def set_link(self, node: Node, *, is_up: bool) -> None:
        """Tell the library that the link to ``node`` went up or down."""
        if is_up:
            self._SyncObj__onNodeConnected(node)
        else:
            self._SyncObj__onNodeDisconnected(node)
        self.linked = frozenset(one.id for one in self._SyncObj__connectedNodes)

    def has_any_link(self) -> bool:
        """Whether this node is connected to a peer or is the only voter. PySyncObj starts no election otherwise."""
        return bool(self._SyncObj__connectedToAnyone())

    def term_begun(self) -> bool:
        """Whether this node is the leader and has applied all entries of earlier terms."""
        return self.is_leader() and self.applied_index() >= self._SyncObj__noopIDx

    def is_fully_applied(self) -> bool:
        """Whether this node is the leader and has applied its whole log, except possibly the term's no-op entry."""
        last_index = self.last_index()
        return self.is_leader() and self.applied_index() >= last_index - (last_index == self._SyncObj__noopIDx)

    def base_at_applied(self) -> Base:
        """The log position for a snapshot of the current state."""
        position = self.applied_index() - self.first_index()
        command, index, term = self._wal[position]
        return Base(index, term, self._wal[position - 1][2], command)

    # Messages for the library

    def on_vote_request(self, node: Node, term: int, last_index: int, last_term: int) -> None:
        """Pass a vote request to the library."""
        if not self.is_up_to_date(last_term, last_index):
            # The library compares only the logs. It does not know about the vote floor.
            if term > self.term():
                self.step_down(term)
            return
        request = {"type": "request_vote", "term": term, "last_log_index": last_index, "last_log_term": last_term}
        self._SyncObj__onMessageReceived(node, request)

    def on_vote(self, node: Node, term: int) -> None:
        """Pass a vote to the library, which checks neither the sender nor duplicates."""
        self._SyncObj__onMessageReceived(node, {"type": "response_vote", "term": term})

    def on_heartbeat(self, node: Node, term: int) -> None:
        """Tell the library that ``node`` is the leader of ``term``."""
        self._SyncObj__onMessageReceived(node, {"type": "append_entries", "term": term, "commit_index": 0})

    def on_timeout_now(self, node: Node, term: int) -> None:
        """Pass a TimeoutNow from the leader of ``term`` to the library."""
        self._SyncObj__onMessageReceived(node, {"type": "timeout_now", "term": term})

    def send_when_durable(self, peer_id: str, message: Message) -> None:
        """Send a message once all log changes so far are durable. Implemented by ``RaftLog``."""
        raise NotImplementedError("implemented by RaftLog")

    def _checkCommandsToApply(self) -> None:
        """Disabled: commands come through ``append``, so the library's queue is always empty."""

    def _SyncObj__tryLogCompaction(self) -> None:
        """Disabled: the ``snapshot`` package creates and installs snapshots."""

    def _SyncObj__loadDumpFile(self, clearJournal: bool) -> None:
        raise AssertionError("PySyncObj must not load a dump file: the snapshot package restores the state")

    def _SyncObj__doApplyCommand(self, command: bytes) -> None:
        raise AssertionError("PySyncObj must not apply a command: RaftLog applies the entries")
