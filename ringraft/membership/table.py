"""The table of node reports and the statuses that follow from them. It reads no clock; callers pass the time.

A report arrives directly, in a response, or through another voter. The newest report wins, so each node has one status.
The failure detector decides that status. By default, silence makes a node suspect and then dead.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace

from ringraft.membership.base import Member, MemberChange, MemberState, Report
from ringraft.membership.detector import FailureDetector, HeartbeatDetector, HeartbeatHistory

MEMBERS_MAX = 8192
"""Maximum number of known nodes. Further nodes are refused until dead ones are forgotten."""

FORGET_S = 3600.0
"""A dead or departed node that is not a voter is forgotten after this time."""


@dataclass(frozen=True, slots=True)
class Timers:
    """The failure detector's timeouts, in the order heartbeat < suspect < dead <= grace."""

    heartbeat_s: float
    suspect_s: float
    dead_s: float
    grace_s: float
    """A node declares no other node dead for this long after its own start."""

    @classmethod
    def derive(cls, *, heartbeat_s: float, peer_timeout_s: float, startup_grace_s: float) -> Timers:
        """Derive the timeouts. Raises ValueError, naming the settings, if they are inconsistent."""
        suspect_s = peer_timeout_s / 2
        if not heartbeat_s < suspect_s:
            raise ValueError(
                f"membership.peer_timeout_s ({peer_timeout_s:g}) must exceed twice membership.heartbeat_s "
                f"({heartbeat_s:g}): one lost heartbeat must not make a node unresponsive; raise it to "
                f"{5 * heartbeat_s:g} or more"
            )
        return cls(heartbeat_s, suspect_s, peer_timeout_s, max(startup_grace_s, peer_timeout_s))

    def stretched(self, pace_s: float) -> Timers:
        """The timeouts for a worker that was told to report at most every ``pace_s``."""
        factor = pace_s / self.heartbeat_s
        if factor <= 1:
            return self
        return Timers(pace_s, factor * self.suspect_s, factor * self.dead_s, max(self.grace_s, factor * self.dead_s))


@dataclass(frozen=True, slots=True)
class Holder:
    """The running node that holds a node id which another node tried to use."""

    address: str
    silent_s: float


@dataclass(frozen=True, slots=True)
class Refusal:
    """The reason why a node's report was refused.

    A stale node must raise its incarnation above ``known_incarnation``.
    """

    reason: str
    known_incarnation: int
    holder: Holder | None = field(default=None, compare=False)


@dataclass(frozen=True, slots=True)
class _Record:
    report: Report
    at_s: float
    state: MemberState
    first_s: float
    """Time of this incarnation's first report."""
    direct_s: float | None
    """Time of the last report that arrived directly, or None."""
    timers: Timers
    """Those that applied at the report. The node learns of a change only with its next one."""


class _Members(Mapping[str, Member]):
    """Builds a member when it is read, because most callers read one node of thousands.

    It keeps each member that was read, and from its first iteration on no longer follows the table.
    """

    def __init__(
        self, built: dict[str, Member], records: Mapping[str, _Record], build: Callable[[_Record], Member]
    ) -> None:
        self._built = built
        self._records = records
        self._build = build
        self._ids: list[str] | None = None

    def __getitem__(self, node_id: str) -> Member:
        if node_id not in self._built:
            self._built[node_id] = self._build(self._records[node_id])
        return self._built[node_id]

    def __iter__(self) -> Iterator[str]:
        return iter(self._listed())

    def __len__(self) -> int:
        return len(self._listed())

    def _listed(self) -> list[str]:
        if self._ids is None:
            self._records = dict(self._records)
            self._ids = list({**self._built, **self._records})
        return self._ids


class MemberTable:
    """The newest report and the status of each node. ``detector`` is the failure detector and can be replaced."""

    def __init__(self, *, own: Report, voters: Mapping[str, str], timers: Timers, now_s: float) -> None:
        self._own = own
        self._voters = dict(voters)
        self._timers = timers
        self.worker_timers = timers
        """The timeouts for the reports that workers send from now on."""
        self._started_s = now_s
        self.detector: FailureDetector = HeartbeatDetector()
        self._records: dict[str, _Record] = {}
        self._spellings: dict[str, str] = {}
        """The newest spelling of each node id, by its lower-case form. The log ignores letter case."""
        self._silent_voters = {node_id: MemberState.SUSPECT for node_id in self._voters if node_id != own.node_id}
        self.changes = 0
        """Counts the changes of the member list, except for ages and loads."""
        self._reported_voters: dict[str, None] = {}
        self._news: dict[str, int] = {}
        """The number of each node's newest report that other voters should get, in ascending order."""
        self._news_count = 0

    def follow(self, voters: Mapping[str, str]) -> None:
        """Set the voters. A former voter is dropped from the table after a long silence, like a worker."""
        for node_id in voters.keys() - self._voters.keys() - self._records.keys() - {self._own.node_id}:
            self._silent_voters[node_id] = MemberState.SUSPECT
        for node_id in self._voters.keys() - voters.keys():
            self._silent_voters.pop(node_id, None)
        self._voters = dict(voters)
        self.changes += 1

    @property
    def own(self) -> Report:
        return self._own

    def set_own_report(self, own: Report) -> None:
        """Replace this node's own report."""
        self._own = own

    def receive(
        self, report: Report, *, now_s: float, age_s: float = 0.0, relayed: bool = False
    ) -> list[MemberChange] | Refusal:
        """Process a report that is ``age_s`` seconds old. Return the changes, or the reason for refusing it."""
        if report.node_id == self._own.node_id and relayed:
            return []
        if refusal := self.in_use(report, now_s):
            return refusal
        record = self._records.get(report.node_id)
        at_s = now_s - max(0.0, age_s)
        if record is None:
            if len(self._records) >= MEMBERS_MAX:
                return Refusal("members_full", 0)
            return self._install(report, at_s, None, now_s=now_s, relayed=relayed)
        if report.data_id != record.report.data_id and report.incarnation <= record.report.incarnation:
            if relayed and "voter" not in report.roles and at_s > record.at_s + record.timers.dead_s:
                # Two workers with the same id registered at different voters. The other voter's worker is still
                # running, so it replaces the silent one here.
                return self._install(report, at_s, record, now_s=now_s, relayed=True)
            return Refusal("stale_incarnation", record.report.incarnation)
        if report.incarnation < record.report.incarnation:
            return Refusal("stale_incarnation", record.report.incarnation)
        if report.incarnation == record.report.incarnation and (at_s < record.at_s or record.report.left):
            return []
        return self._install(report, at_s, record, now_s=now_s, relayed=relayed)

    def note_contact(self, node_id: str, now_s: float) -> list[MemberChange]:
        """Let another request of a worker stand for a heartbeat that is overdue."""
        known = self._records.get(node_id)
        if known is None or known.report.left or "voter" in known.report.roles:
            return []
        if now_s - known.at_s <= known.timers.heartbeat_s:
            return []
        return self._install(known.report, now_s, known, now_s=now_s, relayed=False)

    def in_use(self, report: Report, now_s: float) -> Refusal | None:
        """Return a refusal if the report's node id belongs to a running node with another data directory.

        A worker is refused even with a higher incarnation, because a cloned worker counts its own starts. A voter with
        a higher incarnation is accepted, and the Raft log decides which data directory is valid.
        """
        own = self._own
        if report.node_id.lower() == own.node_id.lower():
            return Refusal("node_id_in_use", own.incarnation, Holder(next(iter(own.addresses), ""), 0.0))
        record = self._records.get(self._spellings.get(report.node_id.lower(), ""))
        if record is None or record.report.left or record.report.data_id == report.data_id:
            return None
        if "voter" in report.roles and report.incarnation > record.report.incarnation:
            return None
        silent_s = max(0.0, now_s - record.at_s)
        if silent_s >= record.timers.dead_s and self._status_of(record, now_s) is MemberState.DEAD:
            return None
        holder = Holder(next(iter(record.report.addresses), ""), silent_s)
        return Refusal("node_id_in_use", record.report.incarnation, holder)

    def has_report(self, node_id: str) -> bool:
        """Return True if the table has a report of this node id."""
        return node_id in self._records

    def take_reports(self, now_s: float) -> list[MemberChange]:
        """Merge the reports that the failure detector received.

        If the table already has a report of that incarnation, it keeps that one, because heartbeats have more detail.
        The detector's report can then only mark the node as having left.
        """
        changes = []
        for report in self.detector.reports():
            known = self._records.get(report.node_id)
            if known is not None and report.incarnation == known.report.incarnation:
                if known.report.left or not report.left:
                    continue
                report = replace(known.report, left=True)
            elif report.left:
                continue  # Ignore a node that left before it was ever seen here.
            heard = self.receive(report, now_s=now_s, relayed=True)
            changes += heard if not isinstance(heard, Refusal) else []
        return changes

    def review(self, now_s: float) -> list[MemberChange]:
        """Return the status changes since the last call, and forget long-silent nodes."""
        changes = []
        for node_id, record in list(self._records.items()):
            state = self._status_of(record, now_s)
            if state is record.state is MemberState.ALIVE:
                continue
            if state is not record.state:
                self._records[node_id] = replace(record, state=state)
                changes.append(MemberChange(self._member(record, now_s), record.state))
            forgettable = state in (MemberState.DEAD, MemberState.LEFT) and node_id not in self._voters
            if forgettable and now_s - record.at_s > FORGET_S:
                del self._records[node_id]
                self._news.pop(node_id, None)
                self._reported_voters.pop(node_id, None)
                if self._spellings.get(node_id.lower()) == node_id:
                    del self._spellings[node_id.lower()]
        for node_id, before in self._silent_voters.items():
            state = self._unseen_voter_status(now_s)
            if state is not before:
                self._silent_voters[node_id] = state
                changes.append(MemberChange(self._unseen_voter(node_id, now_s), before))
        self.changes += len(changes)
        return changes

    def members(self, now_s: float) -> Mapping[str, Member]:
        """Return all nodes, including this one, with their status at ``now_s``."""
        state = MemberState.LEFT if self._own.left else MemberState.ALIVE
        own = _Record(self._own, now_s, state, now_s, now_s, self._timers)
        found = {self._own.node_id: self._member(own, now_s)}
        for node_id in self._silent_voters:
            found[node_id] = self._unseen_voter(node_id, now_s)
        return _Members(found, self._records, lambda known: self._member(known, now_s))

    def voter_ids(self) -> list[str]:
        """Return the members with the role ``voter``, including this one."""
        reported = [node_id for node_id in self._reported_voters if node_id in self._records]
        return [self._own.node_id, *self._silent_voters, *reported]

    def swim_addresses(self) -> dict[str, str]:
        """Return the SWIM addresses of the nodes that have not left."""
        reports = (known.report for known in self._records.values())
        return {report.node_id: report.swim for report in reports if report.swim and not report.left}

    def relays(self, now_s: float, limit: int, after: int = 0) -> tuple[list[tuple[Report, float]], int]:
        """Return recent reports to pass on to another voter, with their ages, and ``after`` for the next call.

        A worker reports to only one voter. A voter's report is passed on only if it arrived directly, so that old
        reports do not circulate.
        """
        fresh: list[tuple[Report, float]] = []
        for node_id, number in self._news.items():
            if number <= after:
                continue
            known = self._records[node_id]
            at_s = known.direct_s if node_id in self._voters else known.at_s
            if at_s is not None and now_s - at_s < known.timers.dead_s:
                fresh.append((known.report, now_s - at_s))
            if len(fresh) == limit:
                return fresh, number
        return fresh, self._news_count

    def _install(
        self, report: Report, at_s: float, last: _Record | None, *, now_s: float, relayed: bool
    ) -> list[MemberChange]:
        before = last.state if last else self._silent_voters.pop(report.node_id, None)
        is_same = last is not None and report.incarnation == last.report.incarnation
        before_s = last.direct_s if last and is_same else None
        first_s = last.first_s if last and is_same else at_s
        timers = self._timers if "voter" in report.roles else self.worker_timers
        heard = _Record(report, at_s, MemberState.ALIVE, first_s, before_s if relayed else at_s, timers)
        state = self._status_of(heard, now_s)
        heard = replace(heard, state=state)
        self._records[report.node_id] = heard
        if "voter" in report.roles:
            self._reported_voters[report.node_id] = None
        else:
            self._reported_voters.pop(report.node_id, None)
        if not relayed or report.node_id.lower() not in self._spellings or state is MemberState.ALIVE:
            # One record for each id, or a single token could fill the table with its id's spellings.
            if (spelled := self._spellings.get(report.node_id.lower(), report.node_id)) != report.node_id:
                self._records.pop(spelled, None)
                self._news.pop(spelled, None)
            self._spellings[report.node_id.lower()] = report.node_id
        unchanged = last is not None and is_same and state is before and _route(report) == _route(last.report)
        # A report that comes back from another voter looks newer by its time in transit.
        is_echo = relayed and unchanged and last is not None and at_s < last.at_s + timers.heartbeat_s / 2
        if not is_echo:
            self._news_count += 1
            self._news.pop(report.node_id, None)
            self._news[report.node_id] = self._news_count
        if unchanged:
            return []
        self.changes += 1
        return [MemberChange(self._member(heard, now_s), before)]

    def _status_of(self, record: _Record, now_s: float) -> MemberState:
        if record.report.left:
            return MemberState.LEFT
        report = record.report
        heartbeat_state = self._heartbeat_state(record, now_s)
        if report.relay and not report.swim:
            return heartbeat_state  # A worker that has only a token cannot take part in SWIM.
        return self.detector.status_of(
            HeartbeatHistory(report.node_id, report.incarnation, record.first_s, record.at_s, heartbeat_state), now_s
        )

    def _heartbeat_state(self, known: _Record, now_s: float) -> MemberState:
        silence_s = now_s - known.at_s
        if silence_s < known.timers.suspect_s:
            return MemberState.ALIVE
        if silence_s < known.timers.dead_s or now_s - self._started_s < self._timers.grace_s:
            return MemberState.SUSPECT
        return MemberState.DEAD

    def _unseen_voter_status(self, now_s: float) -> MemberState:
        in_grace = now_s - self._started_s < self._timers.grace_s
        return MemberState.SUSPECT if in_grace else MemberState.DEAD

    def _member(self, record: _Record, now_s: float) -> Member:
        report = record.report
        return Member(
            node_id=report.node_id,
            state=record.state if report is self._own else self._status_of(record, now_s),
            incarnation=report.incarnation,
            addresses=report.addresses,
            roles=report.roles,
            last_seen_s=max(0.0, now_s - record.at_s),
            resources=report.resources,
            gpus=report.gpus,
            version=report.version,
            priority=report.priority,
            applied_index=report.applied_index,
            relay=report.relay,
        )

    def _unseen_voter(self, node_id: str, now_s: float) -> Member:
        return Member(
            node_id=node_id,
            state=self._unseen_voter_status(now_s),
            incarnation=0,
            addresses=(self._voters[node_id],),
            roles=("voter",),
            last_seen_s=None,
        )


def _route(report: Report) -> tuple[tuple[str, ...], str]:
    """Return the addresses and the relay through which a node is reached."""
    return report.addresses, report.relay
