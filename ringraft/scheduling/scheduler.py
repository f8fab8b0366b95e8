"""Runs the passes of ``plan`` on the leader, remembers their results, and turns them into commands."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable
from dataclasses import replace
from itertools import groupby, islice
from typing import Final

from ringraft.scheduling import affinity, claims, copies, followers, upgrade
from ringraft.scheduling.backfill import blocking_holds
from ringraft.scheduling.capacity import WORKERS_MAX
from ringraft.scheduling.plan import Plan, plan
from ringraft.scheduling.revoked import RevokedPrograms
from ringraft.scheduling.room import Length, gpus_of
from ringraft.scheduling.shares import account_beside, set_weight_of
from ringraft.scheduling.snapshot import Memory, Proposal, Snapshot
from ringraft.scheduling.usage import HOUR_MS, SOURCE, levels_of
from ringraft.scheduling.workers import NEXT_CLAIM_MS, OPEN_CLAIM_MS, EngineReport, OpenClaim, plays_to_end
from ringraft.state.commands import Claim, Complete, GrantSuccessor, NodeStatus, Op, Renew, SetReservations, SetUsage
from ringraft.state.model import Applied, Done, Entry, Epoch, WorkState
from ringraft.state.payloads import unpacked_map
from ringraft.state.queue.decide.claim import could_claim, is_valid
from ringraft.state.queue.decide.claimant import has_gang_to_collect
from ringraft.state.queue.decide.reservations import PREEMPTED
from ringraft.state.records import SCHEDULER_SINCE, Item, QueueKey, Reservation, source_of
from ringraft.state.tables import Tables
from ringraft.state.training.continuous import is_continuous
from ringraft.state.training.engine_stops import warm_up_in

PROPOSAL_MS_MAX: Final = 3000
"""A claim that has not been applied after this time is taken as lost."""
RECORD_USAGE_MS: Final = 10_000
REFUSALS_MAX: Final = 64
"""After this many waiting claims were refused since the last entry or round, only reserved workers are looked at."""
INTERRUPTIONS: Final = {"WORK_RELEASED": 1, "WORK_EXPIRED": 1, "WORK_CANCELLED": 1, "WORK_RECLAIMED": -1}
INTERRUPTIONS_MAX: Final = 1024
"""The most that wait for a pass."""


class Scheduler:
    def __init__(self) -> None:
        self.memory, self.revoked = Memory(), RevokedPrograms()
        self._epoch: Epoch | None = None
        self._hung: list[str] = []
        self._timed_out: list[Reservation] = []
        self._usage_log_ms = 0
        self._refusals = Counter[int]()

    # -- claims ------------------------------------------------------------------------------------------------

    def has_choice(self, tables: Tables) -> bool:
        """Return whether claims need a pass. They do not while all waiting items are alike, and nothing is reserved."""
        indexes = tables.indexes
        if indexes.kept_classes or indexes.loop_items or indexes.deciding_items or indexes.gangs:
            return True
        if self.revoked.by_worker or self.revoked.returning:
            return True
        if self.memory.reservations or self.memory.loop_places or tables.reservation_lists:
            return True
        ready = list(islice((one for of_class in indexes.classes.values() for one in of_class.shapes.items()), 2))
        if len(ready) != 1:
            return bool(ready)
        # A claim for more than are ready would also get what is added before it is applied, out of turn.
        [(key, shape)] = ready
        may_get_rival = shape.ready.size < tables.limits.claim_items_max or bool(indexes.dependents)
        return may_get_rival and gpus_of(tables.requirements_of(key)) > 0

    def choose(self, tables: Tables, claim: Claim, log_ms: int) -> Claim:
        """Return the claim with what its worker should get. Call ``applied`` with the entry that has it."""
        if not self.has_choice(tables) or not is_valid(tables, claim):
            return claim
        claim, name = claims.advise(tables, claim, log_ms), claim.node_id.lower()
        if tables.version < SCHEDULER_SINCE and not upgrade.has_engines(tables):
            return claim
        if has_gang_to_collect(tables, claim):
            return replace(claim, copies=(), picks=())
        snapshot = self._snapshot(tables, log_ms, claim)
        chosen = plan(snapshot, claiming=name)
        self._adopt(snapshot, chosen)
        if chosen.starts:
            self._note_starts(snapshot, (name, *(member.name for member in chosen.members)), chosen)
        if tables.version < SCHEDULER_SINCE:
            return upgrade.with_hints(claim, snapshot, chosen)
        to_copy = (tables.items[queue.key.copy_of] for queue in chosen.starts if queue.key.copy_of)
        keys = (queue.key for queue in chosen.starts if not queue.key.copy_of)
        others = (member.open_claim.claim for member in chosen.members if member.open_claim is not None)
        return replace(
            claim,
            copies=tuple((item.spec.id, item.grant.token) for item in to_copy if item.grant is not None),
            picks=tuple((key, len(list(run))) for key, run in groupby(keys)),
            members=tuple((other.node_id, other.lease_ms or tables.limits.lease_default_ms) for other in others),
            gpu_name=chosen.gpu_name,
            shared_gpu=chosen.shared_gpu,
        )

    def has_work(self, tables: Tables, claim: Claim, log_ms: int, *, with_copies: bool = False) -> bool:
        """Return whether a claim that waits would get something if it were proposed now."""
        if not self.has_choice(tables):
            return could_claim(tables, claim)
        if with_copies:
            claim = claims.advise(tables, claim, log_ms)
        if tables.version < SCHEDULER_SINCE:
            return bool(claim.copies) or could_claim(tables, claim)
        if has_gang_to_collect(tables, claim):
            return True
        self._note_claim(tables, claim, log_ms)
        name = claim.node_id.lower()
        if name not in self.reserved_workers and not claim.copies:
            if self._refusals[tables.index] >= REFUSALS_MAX and not _is_trainer(tables, name):
                return False
            if not (tables.indexes.gangs or self._hung or could_claim(tables, claim)):
                return False
        snapshot = self._snapshot(tables, log_ms, claim)
        chosen = plan(snapshot, claiming=name)
        if not chosen.starts:
            self._adopt(snapshot, chosen)
            self._refusals = Counter({tables.index: self._refusals[tables.index] + 1})
        return bool(chosen.starts)

    def withdraw(self, claim: Claim) -> None:
        self.memory.contacts.claims.pop(claim.node_id.lower(), None)

    @property
    def reserved_workers(self) -> set[str]:
        return {name for reservation in self.memory.reservations for name in reservation.workers}

    def _note_claim(self, tables: Tables, claim: Claim, log_ms: int) -> None:
        self._follow_epoch(tables, log_ms)
        contacts, name = self.memory.contacts, claim.node_id.lower()
        contacts.claims[name] = OpenClaim(claim, log_ms, tables.index)
        contacts.absent.discard(name)
        node = tables.nodes.get(name)
        if node is not None and not node.slots:
            contacts.slots.setdefault(name, len(tables.indexes.leases.get(name, ())) + claim.max_items)
        if node is not None and node.is_worker and node.is_up:
            contacts.unlisted.discard(name)
        else:
            contacts.unlisted.add(name)

    def _note_starts(self, snapshot: Snapshot, workers: tuple[str, ...], chosen: Plan) -> None:
        memory, starts, log_ms = self.memory, chosen.starts, snapshot.log_ms
        counts = Counter(queue.key for queue in starts)
        memory.proposals.append(Proposal(workers, counts, log_ms, chosen.shared_gpu, chosen.backfill))
        for queue, count in Counter(starts).items():
            for kind in queue.kind.charged:
                size = queue.members * kind.size
                if snapshot.kinds.can_displace(queue.key.shape, queue.key.source):
                    size = sum(snapshot.kinds.size_on(name, queue.key.shape, queue.key.source) for name in workers)
                memory.ledger.note_start(kind.account, size, max(kind.footprint, math.ceil(size)), count)
            memory.waiting_since_ms.pop(queue.key, None)
            memory.trainer_unready_since_ms.pop(queue.key, None)
        for name in workers:
            memory.contacts.claims.pop(name, None)
            memory.contacts.granted_log_ms[name] = log_ms

    def applied(self, entry: Entry, applied: Applied) -> None:
        """Follow what an entry has made of the choices."""
        memory = self.memory
        for command, outcome in zip(entry.commands, applied.outcomes, strict=True):
            op = command.op
            if type(op) is Claim:
                name = op.node_id.lower()
                own = next((one for one in memory.proposals if one.workers[0] == name), None)
                if own is not None and (op.picks != () or op.copies):
                    memory.proposals.remove(own)
                    if own.backfill is not None and isinstance(outcome, Done):
                        memory.backfills |= dict.fromkeys(outcome.value["tokens"], own.backfill)
                memory.contacts.absent.discard(name)
                if isinstance(outcome, Done) and outcome.value["claimed"]:
                    memory.contacts.claims.pop(name, None)
            elif type(op) is NodeStatus and not op.up:
                memory.contacts.claims.pop(op.node_id.lower(), None)
            elif type(op) is Renew:
                for lease in op.leases:
                    if lease.has_exited:
                        memory.contacts.note_exit(lease.work_id, lease.token, entry.log_ms)
            elif type(op) is GrantSuccessor and isinstance(outcome, Done) and op.token in memory.contacts.engines:
                for token in outcome.value["tokens"][:1]:
                    self._follow_successor(op.token, token)
                    memory.contacts.note_exit(op.work_id, op.token, entry.log_ms)
            elif type(op) is Complete and op.token in memory.contacts.engines and isinstance(outcome, Done):
                self._correct_charge(memory.contacts.engines.pop(op.token), op.result)
        for event in (one for one in applied.events if one.type in INTERRUPTIONS and "token" in one.data):
            if len(memory.interruptions) < INTERRUPTIONS_MAX:
                memory.interruptions.append((event.data["work_id"], INTERRUPTIONS[event.type]))
            if event.type == "WORK_RELEASED" and event.data.get("reason") == PREEMPTED:
                self._begin_stop(event.data["token"])

    def _note_interruptions(self, snapshot: Snapshot) -> None:
        for work_id, sign in self.memory.interruptions:
            if (job := snapshot.tables.item(work_id)) is None or job.grant is None:
                continue
            shape, source = job.spec.shape, source_of(job.spec)
            if (kind := snapshot.kinds.of(shape, source)).length is Length.JOB:
                size = snapshot.kinds.size_on(job.grant.node_id.lower(), shape, source)
                for one, own in zip(kind.charged, (size, kind.charged[-1].size), strict=False):
                    self.memory.ledger.note_interruption(one.account, sign * own * (shape.gang_size or 1))
        self.memory.interruptions.clear()

    # -- engines -----------------------------------------------------------------------------------------------

    def taker_of(
        self, tables: Tables, item: Item, warm_up_ms: int, worker_slots: int, log_ms: int, *, may_stop: bool = True
    ) -> str | None:
        """Take an engine's report. Return the item for which it must stop now, or None if it goes on."""
        assert item.grant is not None
        self._follow_epoch(tables, log_ms)
        memory, token, name = self.memory, item.grant.token, item.grant.node_id.lower()
        before = memory.contacts.engines.get(token)
        if before is not None and before.stops_for:
            return before.stops_for
        known = before or EngineReport(name, 0, log_ms, item.grant.started_log_ms or 0)
        memory.contacts.engines[token] = report = known._replace(
            warm_up_ms=warm_up_ms, log_ms=log_ms, is_unwanted=False
        )
        if name not in tables.nodes or not tables.nodes[name].slots:
            memory.contacts.slots[name] = worker_slots
        snapshot = self._snapshot(tables, log_ms, is_item_ending=may_stop and plays_to_end(tables, item))
        if name in memory.contacts.absent and snapshot.fleet[name].used_slots >= worker_slots:
            memory.contacts.absent.remove(name)  # It has no slot to claim for.
        victim = snapshot.kinds.of(item.spec.shape, source_of(item.spec))
        for level in levels_of(victim.account):
            # Until its first games end, an engine reports its age.
            usage, is_warm = memory.ledger.accounts[level], before is not None and before.warm_up_ms == warm_up_ms
            usage.warm_up_ms = max(warm_up_ms, int(0.99 * usage.warm_up_ms) if is_warm else usage.warm_up_ms)
        self._adopt(snapshot, plan(snapshot, reporting=name))
        if not may_stop or _waits_for_slower_stops(snapshot, item):
            return None
        if (reservation := self._begin_stop(token) or self._delayed_by_next_item(snapshot, item)) is None:
            return None
        taker, taker_name = snapshot.queues[reservation.queue], reservation.item
        account = account_beside(taker.kind.account, victim.account)
        memory.contacts.engines[token] = report._replace(stops_for=taker_name, charged=(account, victim))
        memory.ledger.note_stop(account, victim.account, victim.size * warm_up_ms)
        self._usage_log_ms = log_ms - RECORD_USAGE_MS  # The next leader must know who has paid.
        return taker_name

    def note_round_end(self, engine: Item, ends_log_ms: float) -> None:
        """Call it after ``taker_of``."""
        assert engine.grant is not None
        reports, token = self.memory.contacts.engines, engine.grant.token
        reports[token] = reports[token]._replace(ends_log_ms=ends_log_ms)

    def note_unwanted(self, engine: Item, log_ms: int) -> None:
        """An engine that stops anyway is the cheapest to take the place of."""
        assert engine.grant is not None
        reports, token = self.memory.contacts.engines, engine.grant.token
        before = reports.get(token) or EngineReport(engine.grant.node_id.lower(), 0, log_ms)
        if not before.stops_for:
            reports[token] = before._replace(warm_up_ms=0, log_ms=log_ms, is_unwanted=True)

    def _delayed_by_next_item(self, snapshot: Snapshot, engine: Item) -> Reservation | None:
        """To go on with another item that is played to its end is a start, which a waiting reservation can bar."""
        assert engine.grant is not None
        queue = snapshot.queues.get(QueueKey(engine.spec.shape, source_of(engine.spec)))
        if queue is None or queue.key.source or not snapshot.fleet.is_item_ending:
            return None
        holds = blocking_holds(snapshot.fleet[engine.grant.node_id.lower()], queue)
        barring = {hold.reservation.first_log_ms for hold in holds if hold.queue is not queue}
        return next((one for one in self.memory.reservations if one.first_log_ms in barring), None)

    def _follow_successor(self, old: int, new: int) -> None:
        """An engine goes on under a new token. If the other stops for an item have begun, its own stays decided."""
        memory = self.memory
        memory.contacts.engines[new] = memory.contacts.engines.pop(old)
        if old in memory.backfills:
            memory.backfills[new] = memory.backfills.pop(old)
        memory.reservations = tuple(
            one._replace(stops=tuple(sorted({*one.stops, new} - {old})))
            if one.is_stopping and old in one.stops
            else one
            for one in memory.reservations
        )

    def _correct_charge(self, report: EngineReport, result: bytes | None) -> None:
        """A report rounds a warm-up up to ``report_s``. The stopped item's result has what was really lost."""
        if report.charged is not None and (lost_ms := warm_up_in(unpacked_map(result))) is not None:
            taker, victim = report.charged
            self.memory.ledger.note_stop(taker, victim.account, victim.size * min(0, lost_ms - report.warm_up_ms))

    def _begin_stop(self, token: int) -> Reservation | None:
        reservations = self.memory.reservations
        found = next((one for one in reservations if token in one.stops), None)
        self.memory.reservations = tuple(
            one._replace(is_stopping=True) if one is found else one for one in reservations
        )
        return found

    # -- once a second -----------------------------------------------------------------------------------------

    def run(self, tables: Tables, log_ms: int, closed: Iterable[str] = ()) -> list[Op]:
        """Make a pass over the whole fleet, and return the commands that are due. Each can be lost or repeated."""
        self._follow_epoch(tables, log_ms)
        self._forget_old_contacts(tables, log_ms)
        self.memory.contacts.closed = set(closed)
        self._refusals.clear()
        self.memory.rounds += 1
        self._hung = [item.spec.id for item in copies.hung_without_copy(tables, log_ms)]
        snapshot, ledger = self._snapshot(tables, log_ms), self.memory.ledger
        for account in snapshot.shares.weights:
            ledger.note_weight(account, set_weight_of(tables, account))
        self._adopt(snapshot, plan(snapshot))
        ledger.forget_idle()
        freed = upgrade.free_kept_items(tables, log_ms)
        return [*freed, *self.unlogged_reservations(tables), *self._unlogged_usage(tables, log_ms)]

    def _unlogged_usage(self, tables: Tables, log_ms: int) -> list[Op]:
        """Nothing is recorded while the fleet is not shared, so the last record before that has no waits."""
        if tables.version < SCHEDULER_SINCE or log_ms - self._usage_log_ms < RECORD_USAGE_MS:
            return []
        ledger = self.memory.ledger
        is_shared = sum(len(account) == SOURCE for account in ledger.accounts) > 1 and bool(tables.indexes.running)
        if not (is_shared or any(one.waits for one in tables.ledgers.values())):
            return []
        self._usage_log_ms = log_ms
        return [SetUsage(ledger.to_record(), self.memory.waits_to_record(log_ms) if is_shared else ())]

    def unlogged_reservations(self, tables: Tables) -> list[Op]:
        """Return the command that brings the log up to date, if it is behind."""
        timed_out, self._timed_out = tuple(self._timed_out), []
        if tables.version < SCHEDULER_SINCE or (
            self.memory.reservations == tables.logged_reservations and not timed_out
        ):
            return []
        return [SetReservations(self.memory.reservations, timed_out)]

    def _forget_old_contacts(self, tables: Tables, log_ms: int) -> None:
        contacts = self.memory.contacts
        contacts.claims = {name: one for name, one in contacts.claims.items() if log_ms - one.log_ms < OPEN_CLAIM_MS}
        grants_ms = contacts.granted_log_ms.items()
        contacts.granted_log_ms = {name: at_ms for name, at_ms in grants_ms if log_ms - at_ms < NEXT_CLAIM_MS}
        contacts.unlisted = {
            name
            for name in contacts.unlisted
            if name in contacts.claims or (name not in tables.nodes and tables.is_busy(name))
        }
        contacts.absent = {name for name in contacts.absent if name in tables.nodes and tables.nodes[name].is_up}
        contacts.slots = {name: slots for name, slots in contacts.slots.items() if name in tables.nodes}
        backfills = self.memory.backfills.items()
        self.memory.backfills = {
            token: one for token, one in backfills if token in contacts.engines or log_ms - one.log_ms < HOUR_MS
        }
        # Checking an engine's lease takes longer than keeping its report, so only the oldest few are checked.
        for token, report in sorted(contacts.engines.items(), key=lambda entry: entry[1].log_ms)[:WORKERS_MAX]:
            grants = (tables.items[work_id].grant for work_id in tables.indexes.leases.get(report.node_id, ()))
            if not any(grant is not None and grant.token == token for grant in grants):
                del contacts.engines[token]

    # -- a pass's input and output -----------------------------------------------------------------------------

    def view(self, tables: Tables, log_ms: int) -> Snapshot:
        """Return what a pass would see, for explanations."""
        self._follow_epoch(tables, log_ms)
        return self._snapshot(tables, log_ms)

    def _follow_epoch(self, tables: Tables, log_ms: int) -> None:
        if tables.epoch != self._epoch:
            self._epoch, self.memory = tables.epoch, Memory.from_log(tables, log_ms)
            self._hung = [one.queue.copy_of for one in tables.logged_reservations if one.queue.copy_of]

    def _snapshot(
        self, tables: Tables, log_ms: int, claim: Claim | None = None, *, is_item_ending: bool = False
    ) -> Snapshot:
        if claim is not None:
            self._note_claim(tables, claim, log_ms)
        memory = self.memory
        memory.proposals = [one for one in memory.proposals if log_ms - one.log_ms < PROPOSAL_MS_MAX]
        memory.ledger.advance(log_ms)
        copied_ids = (*self._hung, *(work_id for work_id, _ in (claim.copies if claim else ())))
        uncopied = (tables.items.get(work_id) for work_id in copied_ids if work_id not in tables.copies)
        to_copy = [item for item in uncopied if item is not None and item.is_leased]
        claiming = "" if claim is None else claim.node_id.lower()
        snapshot = Snapshot(
            tables, memory, self.revoked, log_ms, to_copy, claiming=claiming, is_item_ending=is_item_ending
        )
        memory.ledger.note_work(snapshot.shares.weights)
        self._note_interruptions(snapshot)
        memory.waiting_since_ms = {key: queue.since_log_ms for key, queue in snapshot.queues.items()}
        memory.queued_since_ms = {key: memory.queued_since_ms.get(key, log_ms) for key in snapshot.queues}
        affinity.note_loops(snapshot)
        followers.keep_for_followers(snapshot)
        return snapshot

    def _adopt(self, snapshot: Snapshot, chosen: Plan) -> None:
        memory = self.memory
        memory.reservations = chosen.reservations
        memory.ledger.holdings = snapshot.holdings(chosen.starts)
        memory.contacts.absent |= chosen.absent
        self._timed_out += chosen.timed_out


def _waits_for_slower_stops(snapshot: Snapshot, item: Item) -> bool:
    """Return whether an engine plays on, because its GPU would idle until another stop is heard of, or is over."""
    assert item.grant is not None
    own = [hold for hold in snapshot.holds if item.grant.token in hold.reservation.stops]
    victims = [one for hold in own for one in snapshot.victims_of(hold.reservation)]
    if not all(is_continuous(snapshot.tables, one) for one in victims):
        return True  # A job is yet to be preempted, and to save.
    if any(one.state is WorkState.ASSIGNED and one.waiting and one is not item for one in victims):
        return True  # That engine reports only after its setup.
    slower = (snapshot.fleet.slow_victims_of(hold.reservation) for hold in own)
    return any(slow and item not in slow for slow in slower) or any(map(snapshot.revoked_before, own))


def _is_trainer(tables: Tables, name: str) -> bool:
    return any(dataset.trainer == name for dataset in tables.datasets.values())
