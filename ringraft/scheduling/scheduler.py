"""Makes the passes of ``plan`` on the leader, keeps its memory, and turns their decisions into commands."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import replace
from itertools import groupby, islice
from typing import Final

from ringraft.scheduling import claims, copies, upgrade
from ringraft.scheduling.census import WORKERS_MAX, Census, Queue
from ringraft.scheduling.debts import settle_debts
from ringraft.scheduling.memory import EngineReport, Exit, LeftPlace, Memory, OpenClaim, Proposal
from ringraft.scheduling.plan import Action, Decision, Plan, plan
from ringraft.scheduling.revoked import RevokedPrograms
from ringraft.scheduling.snapshot import GRACE_MS, Snapshot
from ringraft.scheduling.work import SOURCE, Length, is_loop
from ringraft.state.commands import Claim, GrantSuccessor, NodeStatus, Op, SetReservations, SetUsage
from ringraft.state.matching import need_of, unpack_map
from ringraft.state.model import Applied, Done, Entry, Epoch
from ringraft.state.queue.decide.claim import could_claim, is_valid
from ringraft.state.queue.decide.claimant import has_gang_to_collect, spare_of
from ringraft.state.queue.decide.reservations import PREEMPTED
from ringraft.state.records import Item, QueueKey, Reservation, ShapeKey, source_of
from ringraft.state.tables import Tables
from ringraft.state.training.continuous import SELFPLAY
from ringraft.state.training.timings import STAGES

PROPOSAL_MS_MAX: Final = 3000
"""A claim that has not been applied after this time is taken as lost."""
OPEN_CLAIM_MS: Final = 65_000
"""A claim that got nothing shows for this long that its worker wants work. That is longer than any long poll."""
CLAIM_MS_MAX: Final = 30_000
"""A worker that has an item to start must claim within this time. For a gang it is the item's ``gang.timeout_s``."""
EXIT_MS_MAX: Final = 600_000
"""After a stop has begun, its item waits this long for those workers before it looks at others again."""
RECORD_USAGE_MS: Final = 10_000
REFUSALS_MAX: Final = 4
"""After this many passes have refused waiting claims at one moment, one pass over the whole fleet answers the rest."""
FURTHER_QUEUES_MAX: Final = 8
"""A claim that gets nothing from the census's queues is offered this many later ones that fit."""
EXIT_EVENTS: Final = frozenset({"WORK_EXITED", "WORK_COMPLETED", "WORK_RETRY"})


class Scheduler:
    def __init__(self) -> None:
        self.memory, self.revoked = Memory(), RevokedPrograms()
        self.epoch: Epoch | None = None
        """That of the last pass. Only in this epoch must ``applied`` be called."""
        self._census: Census | None = None
        self._moment: tuple[int, int] | None = None
        self._whole_plan: Plan | None = None
        self._refusals = 0
        self._timed_out: list[Reservation] = []
        self._usage_log_ms = 0

    # -- claims ------------------------------------------------------------------------------------------------

    def has_choice(self, tables: Tables) -> bool:
        """Return whether claims need a pass. They do not while all waiting items are alike, and nothing is stopping."""
        indexes = tables.indexes
        if indexes.kept_classes or indexes.loop_items or indexes.deciding_items or indexes.gangs:
            return True
        if self.revoked.by_worker or self.memory.begun:
            return True
        ready = list(islice((entry for of_class in indexes.classes.values() for entry in of_class.shapes.items()), 2))
        if len(ready) != 1:
            return bool(ready)
        # A claim for more than are ready would also get what is added before it is applied, out of turn.
        [(key, shape)] = ready
        may_get_rival = shape.ready.size < tables.limits.claim_items_max or bool(indexes.dependents)
        return may_get_rival and need_of(tables.requirements_of(key)).gpus > 0

    def choose(self, tables: Tables, claim: Claim, log_ms: int) -> Claim:
        """Return the claim with what its worker should get. Call ``applied`` with the entry that has it."""
        if not self.has_choice(tables) or not is_valid(tables, claim):
            return claim
        claim = claims.advise(tables, claim, log_ms)
        if has_gang_to_collect(tables, claim):
            return replace(claim, copies=(), picks=())
        self._note_claim(tables, claim, log_ms)
        census = self._census_at(tables, log_ms)
        starts = _starts_in(self._plan_claim(census, claim, log_ms), claim)
        if not starts and (further := _further_queues(census, claim)):
            starts = _starts_in(self._plan_claim(census, claim, log_ms, further), claim)
        if starts:
            self._note_starts(census, claim, starts, log_ms)
        return _with_starts(tables, claim, starts)

    def has_work(self, tables: Tables, claim: Claim, log_ms: int, *, with_copies: bool = False) -> bool:
        """Return whether a claim that waits would get something if it were proposed now."""
        if not self.has_choice(tables):
            return could_claim(tables, claim)
        if has_gang_to_collect(tables, claim):
            return True
        if with_copies:
            claim = claims.advise(tables, claim, log_ms)
        self._note_claim(tables, claim, log_ms)
        census = self._census_at(tables, log_ms)
        if self._refusals >= REFUSALS_MAX and not claim.copies:
            starting = (decision for decision in self.view(tables, log_ms).decisions if decision.action is Action.START)
            if all(claim.node_id.lower() not in decision.workers for decision in starting):
                return False
        chosen = self._plan_claim(census, claim, log_ms)
        starts = _starts_in(chosen, claim)
        self._refusals += bool(chosen.decisions) and not starts
        return bool(starts)

    def withdraw(self, claim: Claim) -> None:
        self.memory.claims.pop(claim.node_id.lower(), None)

    @property
    def reserved_workers(self) -> set[str]:
        return {name for reservation in self.memory.reservations for name in reservation.workers}

    def _plan_claim(self, census: Census, claim: Claim, log_ms: int, further: Iterable[Queue] = ()) -> Plan:
        advised = (census.tables.items[work_id] for work_id, _ in claim.copies if work_id not in self.memory.hung)
        queues = (*census.copies_of(advised, takes_only_free_room=True), *further)
        return plan(Snapshot(census, self.memory, self.revoked, log_ms, queues), claiming=claim.node_id.lower())

    def _note_claim(self, tables: Tables, claim: Claim, log_ms: int) -> None:
        self._follow_epoch(tables, log_ms)
        memory, name = self.memory, claim.node_id.lower()
        node = tables.nodes.get(name)
        if name not in memory.claims:
            self._whole_plan = None
        memory.claims[name] = OpenClaim(claim, log_ms, tables.index)
        memory.absent.discard(name)
        if node is not None and not node.slots:
            memory.slots.setdefault(name, len(tables.indexes.leases.get(name, ())) + claim.max_items)
        if node is not None and node.is_worker and node.is_up:
            memory.unlisted.discard(name)
        else:
            memory.unlisted.add(name)

    def _note_starts(self, census: Census, claim: Claim, starts: list[Decision], log_ms: int) -> None:
        memory = self.memory
        counts = Counter(decision.item.queue.key for decision in starts)
        started = [place.starting for decision in starts for place in decision.places if place.starting is not None]
        memory.proposals.append(Proposal(claim.node_id.lower(), counts, started, log_ms))
        is_shared = len({queue.work.party for queue in census.queues}) > 1
        for work in started:
            memory.claims.pop(work.worker, None)
            memory.offered_since_ms.pop(work.worker, None)
            memory.ran_log_ms[work.key] = log_ms
            if is_shared:
                memory.ledger.note_start(work.party, work.size)
        for decision in starts:
            memory.waiting_since_ms.pop(decision.item.queue.key, None)
            if decision.begun is not None:
                memory.begun.remove(decision.begun)
        self._whole_plan = None

    def applied(self, entry: Entry, applied: Applied) -> None:
        """Follow what an entry has made of the choices."""
        memory = self.memory
        for command, outcome in zip(entry.commands, applied.outcomes, strict=True):
            op = command.op
            if type(op) is Claim:
                name = op.node_id.lower()
                if op.picks or op.copies:
                    proposal = next((proposal for proposal in memory.proposals if proposal.worker == name), None)
                    memory.proposals = [other for other in memory.proposals if other is not proposal]
                memory.absent.discard(name)
                memory.offered_since_ms.pop(name, None)
                if isinstance(outcome, Done) and outcome.value["claimed"]:
                    memory.claims.pop(name, None)
            elif type(op) is NodeStatus and not op.up:
                memory.claims.pop(op.node_id.lower(), None)
            elif type(op) is GrantSuccessor and isinstance(outcome, Done) and op.token in memory.engines:
                memory.engines[outcome.value["tokens"][0]] = memory.engines.pop(op.token)
        for event in applied.events:
            if event.type in EXIT_EVENTS and event.data["work_type"] in STAGES and "node_id" in event.data:
                memory.exits.append(Exit(event.data["work_id"], event.data["node_id"].lower(), entry.log_ms))
            elif event.type == "WORK_RELEASED" and event.data.get("reason") == PREEMPTED:
                self._begin_preemption(event.data["token"], entry.log_ms)

    def _begin_preemption(self, token: int, log_ms: int) -> None:
        memory = self.memory
        for reservation in memory.reservations:
            if token in reservation.stops and not reservation.is_stopping:
                if all(begun[:3] != reservation[:3] for begun in memory.begun):
                    memory.begun.append(reservation._replace(since_log_ms=log_ms, is_stopping=True))

    # -- engines -----------------------------------------------------------------------------------------------

    def taker_of(
        self, tables: Tables, item: Item, warm_up_ms: int, worker_slots: int, log_ms: int, *, may_stop: bool = True
    ) -> str | None:
        """Take an engine's report. Return the name of the item for which it must stop now, or None."""
        assert item.grant is not None
        self._follow_epoch(tables, log_ms)
        memory, name, token = self.memory, item.grant.node_id.lower(), item.grant.token
        memory.engines[token] = EngineReport(name, warm_up_ms, log_ms)
        memory.slots[name] = worker_slots
        memory.ledger.note_warm_up(warm_up_ms)
        if len(tables.indexes.leases.get(name, ())) >= worker_slots:
            memory.absent.discard(name)  # It has no slot to claim for.
        if token in memory.takers or not may_stop:
            return memory.takers.get(token)
        snapshot = Snapshot(self._census_at(tables, log_ms), memory, self.revoked, log_ms)
        for decision in plan(snapshot, reporting=item).decisions:
            if _stops(decision, item):
                reservation = _reservation_of(tables, decision, log_ms)._replace(is_stopping=True)
                if decision.action is Action.STOP and decision.begun is None:
                    memory.begun.append(reservation)
                    memory.reservations += (reservation,)
                memory.takers[token] = reservation.item
                stopped = snapshot.census.work_of(item.spec.shape, source_of(item.spec))
                memory.ledger.charge(decision.item.queue.work.party, stopped.party, stopped.size * warm_up_ms)
                self.note_stop(tables, item, log_ms)
                return reservation.item
        return None

    def note_stop(self, tables: Tables, engine: Item, log_ms: int) -> None:
        assert engine.grant is not None
        self._follow_epoch(tables, log_ms)
        self.memory.ending[engine.grant.token] = engine
        self._whole_plan = None

    # -- once a second -----------------------------------------------------------------------------------------

    def run(self, tables: Tables, log_ms: int, closed: Iterable[str] = ()) -> list[Op]:
        """Make a pass over the whole fleet, and return the commands that are due. Each can be lost or repeated."""
        self._follow_epoch(tables, log_ms)
        memory = self.memory
        memory.rounds += 1
        memory.closed = set(closed)
        memory.hung = [item.spec.id for item in copies.hung_without_copy(tables, log_ms)]
        self._forget_old_contacts(tables, log_ms)
        self._moment = None
        settle_debts(Snapshot(self._census_at(tables, log_ms), memory, self.revoked, log_ms))
        if self._find_absent(self.view(tables, log_ms)):
            self._whole_plan = None
        decisions = self.view(tables, log_ms).decisions
        memory.begun = [decision.begun for decision in decisions if decision.begun is not None]
        self._note_reservations(tables, decisions, log_ms)
        freed = upgrade.free_kept_items(tables)
        return [*freed, *self.unlogged_reservations(tables), *self._unlogged_usage(tables, log_ms)]

    def _find_absent(self, whole: Plan) -> bool:
        """Give up on the workers that do not claim what they could start. Return whether there are any."""
        memory, tables, log_ms = self.memory, whole.snapshot.tables, whole.snapshot.log_ms
        offered_since_ms: dict[str, int] = {}
        absent: set[str] = set()
        for decision in (decision for decision in whole.decisions if decision.action is Action.START):
            queue, limit_ms = decision.item.queue, CLAIM_MS_MAX
            if queue.key.shape.gang_size:
                limit_ms = tables.items[decision.item.work_id].spec.new.gang_timeout_ms
            silent = [place.worker.name for place in decision.places if not place.worker.has_asked_for(queue)]
            offered_since_ms |= {name: memory.offered_since_ms.get(name, log_ms) for name in silent}
            if overdue := {name for name in silent if log_ms - offered_since_ms[name] >= limit_ms}:
                absent |= overdue
                if queue.key.shape.gang_size:
                    self._timed_out.append(_reservation_of(tables, decision, log_ms))
        memory.offered_since_ms = {name: at_ms for name, at_ms in offered_since_ms.items() if name not in absent}
        memory.absent |= absent
        return bool(absent)

    def _note_reservations(self, tables: Tables, decisions: list[Decision], log_ms: int) -> None:
        """The log tells jobs of their preemption, and pools and users of the workers that are held."""
        known = {(reservation.queue, reservation.workers): reservation for reservation in self.memory.reservations}
        reservations = []
        for decision in (decision for decision in decisions if decision.holds_workers):
            reservation = _reservation_of(tables, decision, log_ms)
            before = decision.begun or known.get((reservation.queue, reservation.workers))
            if before is not None:
                reservation = reservation._replace(first_log_ms=before.first_log_ms, since_log_ms=before.since_log_ms)
            reservations.append(reservation)
        self.memory.reservations = tuple(reservations)

    def unlogged_reservations(self, tables: Tables) -> list[Op]:
        """Return the command that brings the log up to date, if it is behind."""
        timed_out, self._timed_out = tuple(self._timed_out), []
        if self.memory.reservations == tables.logged_reservations and not timed_out:
            return []
        return [SetReservations(self.memory.reservations, timed_out)]

    def _unlogged_usage(self, tables: Tables, log_ms: int) -> list[Op]:
        """Nothing is recorded while the fleet is not shared, so the last record before that has no waits."""
        if log_ms - self._usage_log_ms < RECORD_USAGE_MS:
            return []
        ledger = self.memory.ledger
        parties = {*ledger.accounts, *(queue.work.party for queue in self._census_at(tables, log_ms).queues)}
        is_shared = sum(len(party) == SOURCE for party in parties) > 1 and bool(tables.indexes.running)
        if not (is_shared or any(record.waits for record in tables.ledgers.values())):
            return []
        self._usage_log_ms = log_ms
        return [SetUsage(ledger.to_record(), self.memory.waits_to_record(log_ms) if is_shared else ())]

    def _forget_old_contacts(self, tables: Tables, log_ms: int) -> None:
        memory = self.memory
        memory.claims = {name: heard for name, heard in memory.claims.items() if log_ms - heard.log_ms < OPEN_CLAIM_MS}
        memory.unlisted = {
            name
            for name in memory.unlisted
            if name in memory.claims or (name not in tables.nodes and tables.is_busy(name))
        }
        memory.absent = {name for name in memory.absent if name in tables.nodes and tables.nodes[name].is_up}
        memory.slots = {name: slots for name, slots in memory.slots.items() if name in tables.nodes}
        memory.begun = [begun for begun in memory.begun if log_ms - begun.since_log_ms < EXIT_MS_MAX]
        waiting, from_ms = {key[:2] for key in memory.waiting_since_ms}, log_ms - memory.ledger.turn_ms
        memory.ran_log_ms = {key: ms for key, ms in memory.ran_log_ms.items() if ms > from_ms or key[:2] in waiting}
        memory.ran_log_ms |= {QueueKey(*key): log_ms for key in tables.indexes.running}
        # Checking an engine's lease takes longer than keeping its report, so only the oldest few are checked.
        for token, report in sorted(memory.engines.items(), key=lambda entry: entry[1].log_ms)[:WORKERS_MAX]:
            grants = (tables.items[work_id].grant for work_id in tables.indexes.leases.get(report.worker, ()))
            if not any(grant is not None and grant.token == token for grant in grants):
                del memory.engines[token]

    # -- a pass's input ----------------------------------------------------------------------------------------

    def view(self, tables: Tables, log_ms: int) -> Plan:
        """Return the pass over the whole fleet."""
        self._follow_epoch(tables, log_ms)
        census = self._census_at(tables, log_ms)
        if self._whole_plan is None:
            self._whole_plan = plan(Snapshot(census, self.memory, self.revoked, log_ms))
        return self._whole_plan

    def _follow_epoch(self, tables: Tables, log_ms: int) -> None:
        if tables.epoch != self.epoch:
            self.epoch, self.memory, self._moment = tables.epoch, Memory.from_log(tables, log_ms), None

    def _census_at(self, tables: Tables, log_ms: int) -> Census:
        """All passes share one census, until the next entry or the next second."""
        moment = tables.index, log_ms // 1000
        if self._census is not None and self._census.tables is tables and moment == self._moment:
            return self._census
        memory = self.memory
        hung = filter(None, map(tables.items.get, memory.hung))
        earlier = self._census if self._moment is not None and self._moment[1] == moment[1] else None
        census = Census(tables, memory.able, hung, earlier, has_unlisted=bool(memory.unlisted))
        self._census, self._moment, self._whole_plan, self._refusals = census, moment, None, 0
        memory.proposals = [proposal for proposal in memory.proposals if log_ms - proposal.log_ms < PROPOSAL_MS_MAX]
        memory.ending = {token: item for token, item in memory.ending.items() if _still_runs(tables, item)}
        memory.takers = {token: name for token, name in memory.takers.items() if token in memory.ending}
        waiting = (queue.key for queue in census.queues if not census.is_running(queue))
        memory.waiting_since_ms = {key: memory.waiting_since_ms.get(key, log_ms) for key in waiting}
        self._note_left_places(tables, log_ms)
        return census

    def _note_left_places(self, tables: Tables, log_ms: int) -> None:
        """The place of a training or a match is worth more than that of some games."""
        memory = self.memory
        places = {name: place for name, place in memory.left_places.items() if log_ms - place.log_ms < GRACE_MS}
        while memory.exits:
            work_id, worker, exit_log_ms = memory.exits.popleft()
            item = tables.item(work_id)
            if item is None or not is_loop(loop_id := source_of(item.spec)):
                continue
            last = places.get(loop_id)
            if last is None or last.item.spec.new.work_type == SELFPLAY or item.spec.new.work_type != SELFPLAY:
                places[loop_id] = LeftPlace(item, worker, exit_log_ms)
        memory.left_places = places


def _starts_in(chosen: Plan, claim: Claim) -> list[Decision]:
    """Return what a claim gets of a pass: single items, or copies, or one gang, or one item with its GPU model."""
    name = claim.node_id.lower()
    starts = [decision for decision in chosen.decisions if decision.action is Action.START and name in decision.workers]
    starts = [start for start in starts if all(place.worker.has_asked_for(start.item.queue) for place in start.places)]
    for count, start in enumerate(starts):
        key = start.item.queue.key
        if key.shape.gang_size or _model_of(start) or bool(key.copy_of) != bool(starts[0].item.queue.key.copy_of):
            return starts[: max(1, count)]
    return starts[: chosen.snapshot.tables.limits.claim_items_max]


def _model_of(start: Decision) -> str:
    """Return the model of GPU that the pass has chosen for an item; empty if the worker chooses."""
    work = start.places[0].starting
    if work is None or work.requirements == start.item.queue.work.requirements:
        return ""
    return str(unpack_map(work.requirements)["gpu"]["names"][0])


def _with_starts(tables: Tables, claim: Claim, starts: list[Decision]) -> Claim:
    keys = [start.item.queue.key for start in starts]
    to_copy = (tables.items[key.copy_of] for key in keys if key.copy_of)
    workers = (place.worker for start in starts[:1] for place in start.places)
    others = (worker.open_claim for worker in workers if worker.name != claim.node_id.lower())
    members = (heard.claim for heard in others if heard is not None)
    return replace(
        claim,
        copies=tuple((item.spec.id, item.grant.token) for item in to_copy if item.grant is not None),
        picks=tuple((key, len(list(run))) for key, run in groupby(keys) if not key.copy_of),
        members=tuple((member.node_id, member.lease_ms or tables.limits.lease_default_ms) for member in members),
        gpu_name=_model_of(starts[0]) if starts else "",
    )


def _further_queues(census: Census, claim: Claim) -> list[Queue]:
    """Return the first queues beyond the census's whose items fit on the claiming worker now."""
    if census.is_complete:
        return []
    spare, listed = spare_of(census.tables, claim), {queue.key for queue in census.queues}

    def fits(shape: ShapeKey) -> bool:
        is_asked_for = claim.work_types is None or shape.work_type in claim.work_types
        return is_asked_for and spare.has_resources(shape) and spare.refuses(shape) is None

    return list(islice((queue for queue in census.queues_where(fits) if queue.key not in listed), FURTHER_QUEUES_MAX))


def _stops(decision: Decision, engine: Item) -> bool:
    """An engine that plays each item to its end can stop only between two, so it begins none that others wait for."""
    for work in decision.in_way:
        if work.item is engine:
            is_awaited = work.length is Length.JOB and work.party != decision.item.queue.work.party
            return decision.action is Action.STOP or is_awaited
    return False


def _reservation_of(tables: Tables, decision: Decision, log_ms: int) -> Reservation:
    item = decision.item
    victims = (work.item for work in decision.in_way if decision.action is Action.STOP)
    tokens = {victim.grant.token for victim in victims if victim is not None and victim.grant is not None}
    return Reservation(
        item.queue.key,
        item.queue.name_at(tables, item.position),
        tuple(sorted(decision.workers)),
        first_log_ms=log_ms,
        since_log_ms=log_ms,
        awaits=int(decision.awaits),
        stops=tuple(sorted(tokens)),
        is_stopping=decision.begun is not None,
    )


def _still_runs(tables: Tables, engine: Item) -> bool:
    item = tables.items.get(engine.spec.id)
    if item is None or item.grant is None or engine.grant is None:
        return False
    return item.is_leased and not item.has_exited and item.grant.token == engine.grant.token
