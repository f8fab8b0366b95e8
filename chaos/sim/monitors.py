"""What is checked while a world runs: the promises of the log and of the queue, judged from outside.

The monitors see what is applied, what is said and what becomes durable. They keep their own books in
plain dictionaries and never ask the code under test whether it did right.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from chaos.checkers.history import Violation
from chaos.sim.disk import Inode, SimDisk
from chaos.sim.ledger import Ledger
from chaos.sim.voterbook import VoterBook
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
"""Digests are compared at every index that this divides."""
CHECK_STATE_EVERY = 400
"""The state's own invariants are counted again after one entry in so many."""
BY_TIME = frozenset({GrantReason.NONE, GrantReason.EXPIRED})
"""Grounds on which a voter may grant the lease only when nobody counts on its grant any more."""


class Lease(NamedTuple):
    """The leader's lease, as its holder sees it."""

    epoch: int
    voters: frozenset[str]
    """Whose grants run, as far as the holder knows."""


class Broken(Exception):
    """A promise was broken; the world stops here."""

    def __init__(self, violation: Violation) -> None:
        super().__init__(f"{violation.rule}: {violation.told}")
        self.violation = violation


class Monitors:
    """All that is watched in one world."""

    def __init__(self, rng: random.Random, told: Callable[[str, str], None]) -> None:
        self._told = told
        self._rng = rng
        self.violation: Violation | None = None
        self.ledger = Ledger(self.broken)
        self.frontier = 1
        """The newest entry applied anywhere; the library begins with one."""
        self.accounted = 0
        """The newest entry in the ledger."""
        self.terms = 0
        """Terms that somebody led."""
        self._entries: dict[int, tuple[int, bytes]] = {}
        self._digests: dict[int, str] = {}
        self._leaders: dict[Epoch, str] = {}
        self._votes: dict[tuple[str, int], str] = {}
        self._kept_votes: dict[str, tuple[int, str | None]] = {}
        self._lost_terms: dict[str, int] = {}
        """The newest term on any disk that a node has lost."""
        self._committing_term = 0
        """In which the node was that applied the newest entry first."""
        self.voters = VoterBook(())
        self.voters_changed: Callable[[str], None] = lambda by: None
        """Called when a change of the voters is applied first: nobody else knows yet that it is committed."""
        self._applied: dict[str, int] = {}
        """The entry that each node has come to."""
        self._stood: dict[tuple[str, int], int] = {}
        """The one that it had come to when it stood in a term."""
        self._held_since: dict[tuple[str, Epoch], int] = {}
        """And when it was first seen with the lease of an epoch."""
        self.modes: dict[int, str] = {}
        """Of each generation: a change of mode begins another one, in which epochs are numbered anew."""
        self._generations: dict[str, int] = {}
        """The one that each node has come to."""
        self.holders: Callable[[int, int], list[str]] = lambda index, term: []
        """Who may hold this entry of this term durably: who does, or cannot be asked."""
        self.log_of: Callable[[str], tuple[int, int]] = lambda node_id: (0, 0)
        """Where a node's log ends, and up to where it is durable."""
        self.clocks_agree = True
        """No clock runs faster or slower than the leader's lease allows for."""
        self.leases: Callable[[], dict[str, Lease]] = dict
        """Who holds the leader's lease now, by its own clock."""
        self.replaced: Callable[[str], None] = lambda by: None
        """Called when something of a newer term is applied first: whoever led before leads no more."""
        self._newest_term = 0
        self._holders: dict[Epoch, str] = {}
        self._kept_grants: dict[str, tuple[int, str]] = {}
        """(epoch, holder) on each voter's disk."""
        self._granted_to: dict[str, str] = {}
        """Whom each voter has decided to grant the lease last."""

    def broken(self, rule: str, told: str) -> None:
        """A promise is broken: remember the first one and stop."""
        violation = Violation(rule, told)
        if self.violation is None:
            self.violation = violation
            self._told("violation", f"{rule}: {told}")
        raise Broken(violation)

    def found(self, violation: Violation) -> None:
        """The history breaks a rule, with the operations that show it."""
        if self.violation is None:
            self.violation = violation
            self._told("violation", str(violation))
        raise Broken(violation)

    # The log

    def leads(self, node_id: str, leader_id: str | None, epoch: Epoch) -> None:
        """A node says who leads ``epoch``."""
        if leader_id is None:
            return
        known, term = self._leaders.get(epoch), epoch.number
        if known is None:
            self._leaders[epoch] = leader_id
            if self.modes[epoch.generation] != "bully":
                self._elected(leader_id, term)
            self.terms += 1
            self._told("leader", f"{leader_id} leads term {term}")
        elif known != leader_id:
            self.broken("two_leaders", f"{node_id} says that {leader_id} leads term {term}; {known} does")

    def _elected(self, leader_id: str, term: int) -> None:
        """Whoever leads the log has heard a majority's votes."""
        voted = {voter for (voter, of), candidate in self._votes.items() if of == term and candidate == leader_id}
        index = self._stood.get((leader_id, term), self._applied.get(leader_id, 0))
        if not self.voters.is_majority(voted | {leader_id}, index):
            self.broken("no_majority", f"{leader_id} leads term {term} with votes of {sorted(voted)} only")

    def said(self, source: str, target: str, message: Message) -> None:
        """A message has arrived."""
        if type(message) is Vote:
            self._vote(source, message.term, target)
        elif type(message) is RequestVote:
            self._vote(source, message.term, source)

    def promised(self, source: str, target: str, message: RequestVote | Vote) -> None:
        """A vote, or a request for one, leaves ``source``: its disk must hold it by now."""
        candidate = target if type(message) is Vote else source
        term, voted_for = self._kept_votes.get(source, (0, None))
        if message.term > term or (message.term == term and voted_for != candidate):
            self.broken(
                "vote_not_kept",
                f"{source} says that it votes in term {message.term} for {candidate}; its disk holds a vote in term "
                f"{term} for {voted_for}",
            )

    # The leader's lease

    def elects(self, source: str, target: str, body: bytes) -> None:
        """What a voter says about the leader's lease leaves ``source``."""
        message = decode_election(body)
        if isinstance(message, Granted):
            epoch, holder = self._kept_grants.get(source, (0, ""))
            if message.epoch > epoch or (message.epoch == epoch and holder != target):
                self.broken(
                    "grant_not_kept",
                    f"{source} grants epoch {message.epoch} to {target}; its disk holds epoch {epoch} of {holder!r}",
                )
        elif isinstance(message, Victory):
            self._holds(source, message.epoch)

    def grants(self, voter: str, candidate: str, ground: GrantReason) -> None:
        """A voter decides to grant the lease; perhaps to itself, and nobody has heard of it yet."""
        before = self._granted_to.get(voter)
        self._granted_to[voter] = candidate
        if not self.clocks_agree or ground not in BY_TIME or before in (None, candidate):
            return
        held = self.leases().get(before)
        if held is not None and voter in held.voters:
            self.broken(
                "grant_cut_short",
                f"{voter} grants the lease to {candidate} on ground {ground}; {before} holds epoch {held.epoch} and by "
                "its own clock this voter's grant still runs",
            )

    def _holds(self, holder: str, epoch: int) -> None:
        known = self._holders.setdefault(Epoch(self._generations.get(holder, 0), epoch), holder)
        if known != holder:
            self.broken("two_holders", f"{holder} says that it holds epoch {epoch}; {known} holds it")
        for name, held in self.leases().items():
            # The voters of before renew a lease until the new ones do.
            index = self._applied.get(name, 0)
            since = self._held_since.setdefault((name, Epoch(self._generations.get(name, 0), held.epoch)), index)
            if not self.voters.is_majority(held.voters, index, since=since):
                self.broken(
                    "lease_outlived",
                    f"{name} holds epoch {held.epoch}; by its own clock only the grants of {sorted(held.voters)} run",
                )

    def _vote(self, voter: str, term: int, candidate: str) -> None:
        known = self._votes.setdefault((voter, term), candidate)
        if known != candidate:
            self.broken("voted_twice", f"{voter} voted in term {term} for {known} and for {candidate}")

    def kept(self, node_id: str, disk: SimDisk, directory: Path) -> None:
        """What a node has durably voted, and granted."""
        grant = disk.names.get(directory / GRANT_NAME)
        if grant is not None:
            parts = GRANT.unpack_from(grant.data)
            self._kept_grants[node_id] = parts[3], bytes(grant.data[GRANT.size :][: parts[2]]).decode()
        inode = disk.names.get(directory / VOTE_NAME)
        if inode is None:
            return
        vote = decode_vote(bytes(inode.data))
        term, candidate = self._kept_votes.get(node_id, (0, None))
        if vote.term < term:
            self.broken("term_fell", f"{node_id} keeps term {vote.term} after it kept {term}")
        if vote.term == term and candidate is not None and vote.voted_for != candidate:
            self.broken("vote_changed", f"{node_id} keeps a vote for {vote.voted_for} in term {term} after {candidate}")
        self._kept_votes[node_id] = (vote.term, vote.voted_for)
        if vote.voted_for == node_id:
            self._stood.setdefault((node_id, vote.term), self._applied.get(node_id, 0))

    def imaged(self, node_id: str, index: int) -> None:
        """A snapshot gets its name: of entries that this node's own log holds, it holds durably."""
        last_index, durable_index = self.log_of(node_id)
        if durable_index < index <= last_index:
            self.broken(
                "snapshot_ahead",
                f"{node_id} keeps a snapshot at entry {index}; its own log ends at {last_index} and survives a power "
                f"cut up to {durable_index} only",
            )

    def forget(self, node_id: str) -> None:
        """This node's disk is wiped; it must never vote as who it was."""
        term, _ = self._kept_votes.pop(node_id, (0, None))
        self._lost_terms[node_id] = max(term, self._lost_terms.get(node_id, 0))
        self._kept_grants.pop(node_id, None)
        self._generations.pop(node_id, None)

    def admitted(self, node_id: str) -> None:
        """Its admission is committed: what its lost disks voted in later terms can elect nobody (``voters.py``).

        Such a vote is struck out, so a candidate that wins by it all the same is found to have no majority.
        """
        for term in range(self._committing_term + 1, self._lost_terms.get(node_id, 0) + 1):
            self._votes.pop((node_id, term), None)
            self._stood.pop((node_id, term), None)

    def committed(self, node_id: str, index: int, term: int, command: bytes, *, own_term: int) -> None:
        """A node in ``own_term`` is about to apply an entry of ``term``."""
        known = self._entries.get(index)
        if known is None:
            if index > self.frontier + 1:
                self.broken("gap", f"{node_id} applies entry {index}; the newest applied anywhere is {self.frontier}")
            self._entries[index] = (term, command)
        elif known != (term, command):
            self.broken(
                "other_entry",
                f"{node_id} applies at index {index} an entry of term {term} and {len(command)} bytes; one of term "
                f"{known[0]} and {len(known[1])} bytes was applied there before",
            )
        if index > self.frontier:
            self.frontier, self._committing_term = index, own_term
            if term > self._newest_term:
                self._newest_term = term
                self.replaced(node_id)
            holders = self.holders(index, term)
            if not self.voters.is_majority(holders, index):
                self.broken("not_held", f"{node_id} applies entry {index} of term {term}, which only {holders} hold")

    def counted(self, leader_id: str, index: int, term: int, led_term: int) -> None:
        """A leader commits up to this entry. Of an older term, a majority's copies do not make it safe."""
        if term != led_term:
            self.broken("older_term", f"{leader_id} leads term {led_term} and commits by entry {index} of term {term}")

    def applied(self, node_id: str, index: int, entry: Entry, applied: Applied, machine: StateMachine) -> None:
        """A node has applied an entry."""
        self._generations[node_id] = machine.epoch.generation
        self._applied[node_id] = index
        if index > self.accounted:
            self.modes.setdefault(machine.epoch.generation, machine.tables.mode)
            self.accounted = index
            self.ledger.account(entry, applied, machine.log_ms)
            for event in applied.events:
                if event.type == "VOTER_ADMITTED":
                    self.admitted(event.data["node_id"])
                if self.voters.happened(event):
                    self.voters_changed(node_id)
        # States that differ once differ for good, so a digest now and then tells as much.
        if index % DIGEST_EVERY == 0:
            digest = machine.digest()
            if self._digests.setdefault(index, digest) != digest:
                self.broken("other_state", f"{node_id} has another state than others after entry {index}")
        if self._rng.random() * CHECK_STATE_EVERY < 1:
            self.check_state(node_id, machine)

    def read(self, node_id: str, index: int, applied: int) -> None:
        """A read that must be fresh is answered as of ``index``; ``applied`` was the frontier when it was asked for."""
        if index < applied:
            self.broken("stale_read", f"{node_id} reads as of entry {index} what was asked after {applied} was applied")

    def restored(self, node_id: str, machine: StateMachine) -> None:
        """A node stands at a snapshot."""
        self._applied[node_id] = machine.index
        self._generations[node_id] = machine.epoch.generation
        digest = machine.digest()
        if self._digests.setdefault(machine.index, digest) != digest:
            self.broken("other_state", f"{node_id} restored another state than others had after entry {machine.index}")

    def check_state(self, node_id: str, machine: StateMachine) -> None:
        try:
            invariants.check(machine)
        except AssertionError as fault:
            self.broken("invariant", f"{node_id} after entry {machine.index}: {fault}")

    # Processes

    def failed(self, node_id: str, error: BaseException, *, is_explained: bool) -> None:
        """A node says that it can no longer take part."""
        if not is_explained:
            self.broken("unexplained_failure", f"{node_id} stopped without a fault that explains it: {error!r}")

    def refused(self, node_id: str, error: BaseException, *, is_explained: bool) -> None:
        """A node does not start."""
        if not is_explained:
            self.broken("unexplained_refusal", f"{node_id} does not start, and its disk was not harmed: {error!r}")


class VoteWatch:
    """Tells the monitors when a vote has become durable."""

    def __init__(self, monitors: Monitors, disks: dict[str, SimDisk]) -> None:
        self._monitors = monitors
        self._disks = disks
        self._is_new: set[tuple[str, Path]] = set()
        """(node, directory): another directory of the node may be synced between this one's rename and its sync."""

    def wrote(self, node_id: str, operation: str, path: Path, inode: Inode) -> None:
        if operation == "rename":
            if path.name in (VOTE_NAME, GRANT_NAME):
                self._is_new.add((node_id, path.parent))
            elif path.name.startswith("snapshot-"):
                self._monitors.imaged(node_id, int(path.stem.removeprefix("snapshot-")))
        elif operation == "sync_directory" and (node_id, path) in self._is_new:
            self._is_new.discard((node_id, path))
            self._monitors.kept(node_id, self._disks[node_id], path)
