"""Checks the invariants of the Raft log and the queue while a simulation runs.

The monitors observe applied entries, messages and durable writes. They keep their own records and do not rely on the
code under test to report its errors.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from chaos.checkers.history import Violation
from chaos.sim.disk import Inode, SimDisk
from chaos.sim.queue_monitor import QueueMonitor
from chaos.sim.voter_tracker import VoterTracker
from ringraft.consensus.core.messages import Message, RequestVote, Vote
from ringraft.consensus.modes.lease_voter import GrantReason
from ringraft.consensus.modes.messages import Granted, Victory
from ringraft.consensus.modes.messages import decode as decode_election
from ringraft.consensus.storage.hard_state import VOTE_NAME, decode_vote
from ringraft.consensus.storage.lease_grant import GRANT, GRANT_NAME
from ringraft.state import invariants
from ringraft.state.machine import StateMachine
from ringraft.state.model import Applied, Entry, Epoch

DIGEST_EVERY = 16
"""State digests are compared at each log index that is a multiple of this value."""
CHECK_STATE_EVERY = 400
"""The state machine's own invariants are checked after one in this many entries, on average."""
TIME_BASED_REASONS = frozenset({GrantReason.NONE, GrantReason.EXPIRED})
"""The grant reasons that depend on time. A voter may use them only if no holder still relies on its previous grant."""


class Lease(NamedTuple):
    """The leader lease, as its holder sees it."""

    epoch: int
    voters: frozenset[str]
    """The voters whose grants the holder considers valid."""


class InvariantViolated(Exception):
    """Stops the simulation at a violation."""

    def __init__(self, violation: Violation) -> None:
        super().__init__(f"{violation.rule}: {violation.message}")
        self.violation = violation


class Monitors:
    """The invariant monitors of one simulation."""

    def __init__(self, rng: random.Random, add_note: Callable[[str, str], None]) -> None:
        self._add_note = add_note
        self._rng = rng
        self.violation: Violation | None = None
        self.queue_monitor = QueueMonitor(self.violate)
        self.highest_applied = 1
        """The highest index applied on any node. PySyncObj's log starts with one entry."""
        self.checked_index = 0
        """The index of the newest entry that the queue monitor has checked."""
        self.terms = 0
        """The number of terms that had a leader."""
        self._entries: dict[int, tuple[int, bytes]] = {}
        self._digests: dict[int, str] = {}
        self._leaders: dict[Epoch, str] = {}
        self._votes: dict[tuple[str, int], str] = {}
        self._durable_votes: dict[str, tuple[int, str | None]] = {}
        self._lost_terms: dict[str, int] = {}
        """The highest term on any disk that each node has lost."""
        self._committing_term = 0
        """The term of the node that first applied the newest entry."""
        self.voters = VoterTracker(())
        self.voters_changed: Callable[[str], None] = lambda by: None
        """Called when a membership change is first applied, before other nodes know that it is committed."""
        self._applied: dict[str, int] = {}
        """Each node's applied index."""
        self._candidate_at: dict[tuple[str, int], int] = {}
        """Each node's applied index when it became a candidate in a term."""
        self._held_since: dict[tuple[str, Epoch], int] = {}
        """Each node's applied index when it was first seen with the leader lease of an epoch."""
        self.modes: dict[int, str] = {}
        """The mode of each generation. A mode change starts a new generation, which restarts epoch numbers."""
        self._generations: dict[str, int] = {}
        """Each node's current generation."""
        self.holders: Callable[[int, int], list[str]] = lambda index, term: []
        """Returns the nodes that hold the entry of this index and term durably, or that cannot be inspected."""
        self.log_of: Callable[[str], tuple[int, int]] = lambda node_id: (0, 0)
        """Returns a node's last index and durable index."""
        self.clocks_agree = True
        """True if all clock drift is within the bound that the leader lease assumes."""
        self.leases: Callable[[], dict[str, Lease]] = dict
        """Returns the nodes that hold the leader lease according to their own clocks."""
        self.replaced: Callable[[str], None] = lambda by: None
        """Called when an entry of a newer term is first applied, which means that earlier leaders are deposed."""
        self._newest_term = 0
        self._holders: dict[Epoch, str] = {}
        self._durable_grants: dict[str, tuple[int, str]] = {}
        """(epoch, holder) on each voter's disk."""
        self._granted_to: dict[str, str] = {}
        """The candidate to which each voter last granted the leader lease."""

    def violate(self, rule: str, message: str) -> None:
        """Record the first violation and stop the simulation."""
        violation = Violation(rule, message)
        if self.violation is None:
            self.violation = violation
            self._add_note("violation", f"{rule}: {message}")
        raise InvariantViolated(violation)

    def report(self, violation: Violation) -> None:
        """Record a violation from the history checkers and stop the simulation."""
        if self.violation is None:
            self.violation = violation
            self._add_note("violation", str(violation))
        raise InvariantViolated(violation)

    # The Raft log

    def on_leader_reported(self, node_id: str, leader_id: str | None, epoch: Epoch) -> None:
        """Check a node's report of the leader of ``epoch``."""
        if leader_id is None:
            return
        known, term = self._leaders.get(epoch), epoch.number
        if known is None:
            self._leaders[epoch] = leader_id
            if self.modes[epoch.generation] != "bully":
                self._check_majority(leader_id, term)
            self.terms += 1
            self._add_note("leader", f"{leader_id} leads term {term}")
        elif known != leader_id:
            self.violate(
                "two_leaders", f"{node_id} reports {leader_id} as the leader of term {term}, but {known} already is"
            )

    def _check_majority(self, leader_id: str, term: int) -> None:
        """Check that the leader received the votes of a majority."""
        voted = {voter for (voter, of), candidate in self._votes.items() if of == term and candidate == leader_id}
        index = self._candidate_at.get((leader_id, term), self._applied.get(leader_id, 0))
        if not self.voters.is_majority(voted | {leader_id}, index):
            self.violate(
                "no_majority",
                f"{leader_id} became leader of term {term} with votes from only {sorted(voted)}",
            )

    def on_delivered(self, source: str, target: str, message: Message) -> None:
        """Check that a delivered vote or vote request does not contradict an earlier vote in the same term."""
        if type(message) is Vote:
            self._record_vote(source, message.term, target)
        elif type(message) is RequestVote:
            self._record_vote(source, message.term, source)

    def on_vote_sent(self, source: str, target: str, message: RequestVote | Vote) -> None:
        """Check that the vote is durable when ``source`` sends a vote or a vote request."""
        candidate = target if type(message) is Vote else source
        term, voted_for = self._durable_votes.get(source, (0, None))
        if message.term > term or (message.term == term and voted_for != candidate):
            self.violate(
                "vote_not_kept",
                f"{source} sent a vote for {candidate} in term {message.term} before it was durable; its disk has a "
                f"vote for {voted_for} in term {term}",
            )

    # The leader lease

    def on_lease_message(self, source: str, target: str, body: bytes) -> None:
        """Check a leader lease message when ``source`` sends it."""
        message = decode_election(body)
        if isinstance(message, Granted):
            epoch, holder = self._durable_grants.get(source, (0, ""))
            if message.epoch > epoch or (message.epoch == epoch and holder != target):
                self.violate(
                    "grant_not_kept",
                    f"{source} granted the leader lease of epoch {message.epoch} to {target} before the grant was "
                    f"durable; its disk has a grant of epoch {epoch} to {holder!r}",
                )
        elif isinstance(message, Victory):
            self._check_lease_holder(source, message.epoch)

    def on_lease_granted(self, voter: str, candidate: str, reason: GrantReason) -> None:
        """Check a voter's decision to grant the leader lease, possibly to itself, before any message is sent."""
        before = self._granted_to.get(voter)
        self._granted_to[voter] = candidate
        if not self.clocks_agree or reason not in TIME_BASED_REASONS or before in (None, candidate):
            return
        held = self.leases().get(before)
        if held is not None and voter in held.voters:
            self.violate(
                "grant_cut_short",
                f"{voter} granted the leader lease to {candidate} (reason: {reason}), but {before} holds the lease of "
                f"epoch {held.epoch} and by its own clock can still rely on this voter's grant",
            )

    def _check_lease_holder(self, holder: str, epoch: int) -> None:
        known = self._holders.setdefault(Epoch(self._generations.get(holder, 0), epoch), holder)
        if known != holder:
            self.violate(
                "two_holders", f"{holder} claims the leader lease of epoch {epoch}, but {known} already holds it"
            )
        for name, held in self.leases().items():
            # After a membership change, the old voters renew a lease until the new voters do.
            index = self._applied.get(name, 0)
            since = self._held_since.setdefault((name, Epoch(self._generations.get(name, 0), held.epoch)), index)
            if not self.voters.is_majority(held.voters, index, since=since):
                self.violate(
                    "lease_outlived",
                    f"{name} holds the leader lease of epoch {held.epoch} without a majority: by its own clock, only "
                    f"the grants of {sorted(held.voters)} are still valid",
                )

    def _record_vote(self, voter: str, term: int, candidate: str) -> None:
        known = self._votes.setdefault((voter, term), candidate)
        if known != candidate:
            self.violate("voted_twice", f"{voter} voted in term {term} for both {known} and {candidate}")

    def on_durable(self, node_id: str, disk: SimDisk, directory: Path) -> None:
        """Record and check a node's durable vote and lease grant."""
        grant = disk.names.get(directory / GRANT_NAME)
        if grant is not None:
            parts = GRANT.unpack_from(grant.data)
            self._durable_grants[node_id] = parts[3], bytes(grant.data[GRANT.size :][: parts[2]]).decode()
        inode = disk.names.get(directory / VOTE_NAME)
        if inode is None:
            return
        vote = decode_vote(bytes(inode.data))
        term, candidate = self._durable_votes.get(node_id, (0, None))
        if vote.term < term:
            self.violate("term_fell", f"the durable term of {node_id} decreased from {term} to {vote.term}")
        if vote.term == term and candidate is not None and vote.voted_for != candidate:
            self.violate(
                "vote_changed",
                f"the durable vote of {node_id} in term {term} changed from {candidate} to {vote.voted_for}",
            )
        self._durable_votes[node_id] = (vote.term, vote.voted_for)
        if vote.voted_for == node_id:
            self._candidate_at.setdefault((node_id, vote.term), self._applied.get(node_id, 0))

    def on_snapshot_stored(self, node_id: str, index: int) -> None:
        """Check, when a snapshot is renamed into place, that the entries it covers in the local log are durable."""
        last_index, durable_index = self.log_of(node_id)
        if durable_index < index <= last_index:
            self.violate(
                "snapshot_ahead",
                f"{node_id} stored a snapshot at index {index}, but its log, which ends at {last_index}, is durable "
                f"only up to {durable_index}",
            )

    def on_wipe(self, node_id: str) -> None:
        """Record that a node's disk was wiped. The node must not vote under its old identity."""
        term, _ = self._durable_votes.pop(node_id, (0, None))
        self._lost_terms[node_id] = max(term, self._lost_terms.get(node_id, 0))
        self._durable_grants.pop(node_id, None)
        self._generations.pop(node_id, None)

    def admitted(self, node_id: str) -> None:
        """Discard the votes for later terms that a newly admitted node cast before its disk was wiped.

        Such votes cannot elect a leader (see ``ringraft/consensus/voters.py``). A candidate that wins with one is
        reported as having no majority.
        """
        for term in range(self._committing_term + 1, self._lost_terms.get(node_id, 0) + 1):
            self._votes.pop((node_id, term), None)
            self._candidate_at.pop((node_id, term), None)

    def committed(self, node_id: str, index: int, term: int, command: bytes, *, own_term: int) -> None:
        """Check an entry of ``term`` before a node in ``own_term`` applies it."""
        known = self._entries.get(index)
        if known is None:
            if index > self.highest_applied + 1:
                self.violate(
                    "gap",
                    f"{node_id} applied entry {index}, but no node has applied entries after {self.highest_applied}",
                )
            self._entries[index] = (term, command)
        elif known != (term, command):
            self.violate(
                "other_entry",
                f"{node_id} applied an entry of term {term} ({len(command)} bytes) at index {index}, but a different "
                f"entry of term {known[0]} ({len(known[1])} bytes) was already applied at that index",
            )
        if index > self.highest_applied:
            self.highest_applied, self._committing_term = index, own_term
            if term > self._newest_term:
                self._newest_term = term
                self.replaced(node_id)
            holders = self.holders(index, term)
            if not self.voters.is_majority(holders, index):
                self.violate(
                    "not_held", f"{node_id} applied entry {index} of term {term}, which is durable only on {holders}"
                )

    def on_leader_commit(self, leader_id: str, index: int, term: int, leader_term: int) -> None:
        """Check that a leader advances its commit index only to an entry of its own term.

        An entry of an older term is not safe just because a majority stores it (section 5.4.2 of the Raft paper).
        """
        if term != leader_term:
            self.violate(
                "older_term",
                f"{leader_id}, leader of term {leader_term}, directly committed entry {index} of older term {term}",
            )

    def applied(self, node_id: str, index: int, entry: Entry, applied: Applied, machine: StateMachine) -> None:
        """Check a node's state after it has applied an entry."""
        self._generations[node_id] = machine.epoch.generation
        self._applied[node_id] = index
        if index > self.checked_index:
            self.modes.setdefault(machine.epoch.generation, machine.tables.mode)
            self.checked_index = index
            self.queue_monitor.check_entry(entry, applied, machine.log_ms)
            for event in applied.events:
                if event.type == "VOTER_ADMITTED":
                    self.admitted(event.data["node_id"])
                if self.voters.on_event(event):
                    self.voters_changed(node_id)
        # Diverged states stay diverged, so periodic digests are enough.
        if index % DIGEST_EVERY == 0:
            digest = machine.digest()
            if self._digests.setdefault(index, digest) != digest:
                self.violate("other_state", f"the state of {node_id} differs from other nodes' after entry {index}")
        if self._rng.random() * CHECK_STATE_EVERY < 1:
            self.check_state(node_id, machine)

    def read(self, node_id: str, index: int, applied: int) -> None:
        """Check that a linearizable read at ``index`` covers ``applied``, the highest applied index when it was
        requested.
        """
        if index < applied:
            self.violate(
                "stale_read",
                f"{node_id} served a read at index {index}, but entry {applied} was applied before the request",
            )

    def restored(self, node_id: str, machine: StateMachine) -> None:
        """Check a node's state after it has restored a snapshot."""
        self._applied[node_id] = machine.index
        self._generations[node_id] = machine.epoch.generation
        digest = machine.digest()
        if self._digests.setdefault(machine.index, digest) != digest:
            self.violate(
                "other_state",
                f"{node_id} restored a snapshot that differs from other nodes' state at index {machine.index}",
            )

    def check_state(self, node_id: str, machine: StateMachine) -> None:
        try:
            invariants.check(machine)
        except AssertionError as fault:
            self.violate("invariant", f"{node_id} after entry {machine.index}: {fault}")

    # Processes

    def failed(self, node_id: str, error: BaseException, *, is_explained: bool) -> None:
        """Check that a fault explains a node's fatal error."""
        if not is_explained:
            self.violate("unexplained_failure", f"{node_id} stopped with an error that no fault explains: {error!r}")

    def refused(self, node_id: str, error: BaseException, *, is_explained: bool) -> None:
        """Check that a fault explains a node's refusal to start."""
        if not is_explained:
            self.violate("unexplained_refusal", f"{node_id} refused to start, although its disk is intact: {error!r}")


class DurabilityObserver:
    """Notifies the monitors when a vote or a lease grant has become durable, or a snapshot has been stored."""

    def __init__(self, monitors: Monitors, disks: dict[str, SimDisk]) -> None:
        self._monitors = monitors
        self._disks = disks
        self._unsynced_renames: set[tuple[str, Path]] = set()
        """(node, directory) pairs with an unsynced rename. The node may sync another directory first."""

    def on_operation(self, node_id: str, operation: str, path: Path, inode: Inode) -> None:
        if operation == "rename":
            if path.name in (VOTE_NAME, GRANT_NAME):
                self._unsynced_renames.add((node_id, path.parent))
            elif path.name.startswith("snapshot-"):
                self._monitors.on_snapshot_stored(node_id, int(path.stem.removeprefix("snapshot-")))
        elif operation == "sync_directory" and (node_id, path) in self._unsynced_renames:
            self._unsynced_renames.discard((node_id, path))
            self._monitors.on_durable(node_id, self._disks[node_id], path)
