"""Which queue goes first, and whose engines it may stop.

The same rule holds at each level of the accounts (``usage``). An account that holds its share gives way. Among the
others, the one that has had least goes first, which shares over time what cannot be divided.

Each stop of an engine loses a warm-up. So what cannot be divided goes to an engine only once it is owed a whole *turn*.
"""

from __future__ import annotations

import copy
import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from enum import IntEnum
from statistics import fmean
from typing import Final

from ringraft.scheduling.queues import Kind, Queue, is_loop, plays_in_rounds
from ringraft.scheduling.room import Length, gpus_of
from ringraft.scheduling.usage import CPU, GPU, HOUR_MS, KIND, SOURCE, SUBMITTER, Account, Ledger, levels_of
from ringraft.state.queue.scheduling.policy import WEIGHT_DEFAULT, share_of, weight_of
from ringraft.state.queue.storage.indexes import seq_at
from ringraft.state.records import CAMPAIGN_SOURCE, CampaignOrder, class_of_shape
from ringraft.state.tables import Tables
from ringraft.state.training.continuous import SELFPLAY

TURN_WARM_UPS: Final = 12
"""A turn lasts this many warm-ups, so taking turns loses under 5% of the GPUs that change hands."""
UNKNOWN_WARM_UP_MS: Final = 60_000
PATIENCE_MS: Final = HOUR_MS
"""An account's first item goes before other accounts once its own later work has passed it for this long."""
FIRST_PATIENCE_MS: Final = 60_000
"""The same if only smaller items, or other workers, have put the account ahead. Those may have been mere leftovers."""
PAYBACK_MS: Final = 60_000
"""Beside large items, a debt of one GPU for this long counts as holding one. Beside engines, it takes a turn."""
ROUNDING: Final = 1e-6


class Harm(IntEnum):
    """What a stop does to the shares. The least harm is chosen first, and then the least cost."""

    DECIDED = -1
    """An earlier pass has chosen this stop."""
    NONE = 0
    UNEVEN = 1
    """Another of its owner's loops holds more or is less urgent, and would have to give it an engine."""
    BELOW_SHARE = 2
    """The victim will want another place in return."""
    BELOW_SHARE_AND_UNEVEN = 3


class Shares:
    """What each account holds during one pass, with the starts, reservations and stops so far."""

    def __init__(self, tables: Tables, ledger: Ledger, sources: Collection[Account], log_ms: int) -> None:
        self._tables, self._usage, self._log_ms = tables, ledger.accounts, log_ms
        self._ledger = ledger
        self.weights = weights_of(tables, sources)
        self.held: defaultdict[Account, float] = defaultdict(float)
        self.awaited: defaultdict[Account, float] = defaultdict(float)
        """The part of ``held`` that is only reserved, and waits for other items to end."""
        self._ending: defaultdict[Account, float] = defaultdict(float)
        """The part of ``held`` that goes back to self-play by itself: trainings, matches and outdated engines."""
        self._idled: defaultdict[Account, float] = defaultdict(float)
        """The part of that which idles, because those items have no GPU and leave too little for self-play."""
        self.engines = Counter[Account]()
        self._engine_sizes: dict[Account, float] = {}
        self._running = Counter[Kind]()
        self._playing = Counter[Account]()
        self._play_priorities: dict[Account, int] = {}
        self._confined: dict[Account, Queue] = {}

    def note_waiting(self, queue: Queue) -> None:
        """A running engine has the priority of the items that it would go on with."""
        if queue.kind.length is Length.ENGINE:
            account = _ranked_as(queue.kind.account)
            self._play_priorities[account] = max(queue.priority, self._play_priorities.get(account, 0))
            if queue.is_confined:
                self._confined[queue.kind.account] = queue

    def add(self, kind: Kind, leases: int, *, is_awaited: bool = False, is_outdated: bool = False) -> None:
        for level in levels_of(kind.account):
            self.held[level] += leases * kind.size
            if is_awaited:
                self.awaited[level] += leases * kind.size
            elif is_outdated or (kind.demand.work_type != SELFPLAY and is_loop(kind.account[-1])):
                self._ending[level] += leases * kind.size
                self._idled[level] += 0 if kind.demand.has_gpu else leases * kind.size
            elif kind.length is Length.ENGINE:
                self.engines[level] += leases
                self._engine_sizes[kind.account] = kind.size
        self._running[kind] += leases
        if kind.demand.work_type == SELFPLAY:
            self._playing[kind.account] += leases
        if kind.as_cpu_work is not None:
            self.add(kind.as_cpu_work, leases, is_awaited=is_awaited)

    @contextmanager
    def adding(self, kind: Kind, leases: int) -> Iterator[None]:
        """Try out starts, or with a negative number, ends."""
        self.add(kind, leases)
        yield
        self.add(kind, -leases)

    def is_running(self, queue: Queue) -> bool:
        """Return whether one of the queue's items runs, or has a reservation."""
        return not queue.key.copy_of and self._running[queue.kind] > 0

    def is_further_job(self, job: Queue) -> bool:
        """Return whether an item like it runs, or earlier jobs hold its account's share whatever their requirements."""
        if self._running[job.kind] > job.awaiting * job.members:
            return True
        return self.held[job.kind.account] - self.awaited[job.kind.account] >= job.served_from - ROUNDING

    def would_exceed_share(self, job: Queue, gpus: int, loop: Account) -> bool:
        """Return whether a job would exceed its share of so many GPUs, beside a loop that may have no items now."""
        account, weights = job.kind.account, self.weights
        if loop not in weights:
            weights = weights_of(self._tables, [loop, *(one for one in weights if len(one) == SOURCE)])
        share = gpus * _part_of(weights, account[:SUBMITTER]) * _part_of(weights, account[:KIND])
        return self.held[account] - self.awaited[account] + job.size > share + ROUNDING

    def may_take_days(self, job: Queue) -> bool:
        return self._ledger.may_take_days(job.kind.account)

    def running_up_to(self, longest: Length) -> set[Account]:
        return {kind.account for kind, count in self._running.items() if count > 0 and kind.length <= longest}

    def count_leases(self, submitter: str, longest: Length) -> int:
        own = ((kind, count) for kind, count in self._running.items() if kind.account[1] == submitter)
        return sum(count for kind, count in own if kind.length <= longest)

    def runs_beside_gpus(self, queue: Queue) -> bool:
        """Return whether it has jobs that count as GPU work, although some of them now run without idling a GPU."""
        return queue.kind.as_cpu_work is not None and self._running[queue.kind.as_cpu_work] > self._running[queue.kind]

    def is_charged_for_idle_gpus(self, account: Account) -> bool:
        own = (kind for kind, count in self._running.items() if count > 0 and kind.account[: len(account)] == account)
        return account[0] == GPU and any(abs(kind.size - gpus_of(kind.demand.requirements)) > ROUNDING for kind in own)

    def warm_up_ms(self, account: Account) -> int:
        return self._usage[account].warm_up_ms or UNKNOWN_WARM_UP_MS

    def expected_item_ms(self, queue: Queue, unknown_ms: int = HOUR_MS) -> int:
        return self._ledger.expected_item_ms(queue.kind.account, unknown_ms)

    def is_long_job(self, queue: Queue) -> bool:
        return queue.kind.length is Length.JOB and self.expected_item_ms(queue) >= HOUR_MS

    def standing(self, account: Account) -> tuple[float, float]:
        """Return a sort key that roughly agrees with ``first``, without comparing any two accounts."""
        return self.held[account] / self.weights[account], self._usage[account].lead_ms

    def part_of(self, account: Account) -> float:
        """Return its part of the weights of its siblings that have work."""
        return _part_of(self.weights, account)

    def _share_of_held(self, account: Account, *, without_awaited: bool = False) -> float:
        """Return its share of what it and its siblings hold."""
        siblings = [one for one in self.weights if one[:-1] == account[:-1]]
        held = sum(self.held[one] - without_awaited * self.awaited[one] for one in siblings)
        return held * self.weights.get(account, 0) / sum(self.weights[one] for one in siblings)

    # -- the order ---------------------------------------------------------------------------------------------

    def first(self, queues: Sequence[Queue], fitting: Collection[Queue] = ()) -> Queue:
        """Return the queue whose turn it is. Those in ``fitting`` could start now. GPUs are given out before CPUs."""
        if len(queues) == 1:
            return queues[0]
        # CPU jobs that are not charged for GPUs would stay behind in GPU time, and so go first for ever.
        groups = [(one.is_throttled, one.kind.account[0] == CPU, self.runs_beside_gpus(one)) for one in queues]
        best = min(groups)
        chosen = [queue for queue, group in zip(queues, groups, strict=True) if group == best]
        first = self._first_at(SUBMITTER, chosen, fitting)
        first = self._step_behind_engines(first, chosen, fitting) or first
        if not (first.kind.demand.has_gpu or first.key.source):
            return self._first_without_gpus(first, queues, fitting)
        if not first.is_loop_step:
            return first
        # A loop's training or match is on the loop's account, but of one kind with those that are added by hand.
        alike = (one for one in chosen if class_of_shape(one.key.shape) == class_of_shape(first.key.shape))
        urgent = (one for one in alike if not one.key.source and one.priority > first.priority)
        return min(urgent, key=lambda queue: queue.place, default=first)

    def _step_behind_engines(self, first: Queue, queues: Sequence[Queue], fitting: Collection[Queue]) -> Queue | None:
        """Engines that wait for their turn let another submitter go first. Their owner's steps need not do so."""
        owners = {one.key.shape.submitter for one in queues if one.is_loop_step} - {first.key.shape.submitter}
        others = [one for one in queues if one.key.shape.submitter not in owners or self.turn_wait_ms(one) <= 0]
        if len(others) == len(queues):
            return None
        step = self._first_at(SUBMITTER, others, fitting)
        return step if step.is_loop_step else None

    def _first_without_gpus(self, first: Queue, queues: Sequence[Queue], fitting: Collection[Queue]) -> Queue:
        """A job without GPUs can count as GPU work. It then needs its turn among the CPU work too."""
        if first.kind.as_cpu_work is not None:
            as_cpu_work = copy.copy(first)
            as_cpu_work.kind, as_cpu_work.following = first.kind.as_cpu_work, None
            rivals = [one for one in queues if one.kind.account[0] == CPU and not one.is_throttled]
            winner = self._first_at(SUBMITTER, [as_cpu_work, *rivals], fitting)
            if winner in fitting and not is_late(first, self._log_ms):
                return self.first([one for one in queues if one is not first], fitting)
            first = first if winner is as_cpu_work else winner
        own = (one for one in queues if one.kind.account[1:] == first.kind.account[1:])
        return min((one for one in own if not one.kind.demand.has_gpu), key=lambda queue: queue.rank)

    def _first_at(self, level: int, queues: Sequence[Queue], fitting: Collection[Queue]) -> Queue:
        if len(queues) == 1:
            return queues[0]
        if level > SOURCE:
            return min(queues, key=lambda queue: queue.rank)
        by_account: defaultdict[Account, list[Queue]] = defaultdict(list)
        for queue in queues:
            by_account[queue.kind.account[:level]].append(queue)
        heads = {account: self._first_at(level + 1, own, fitting) for account, own in by_account.items()}
        if level == SOURCE:
            heads = _with_top_priority(heads)
        if len(heads) == 1:
            return next(iter(heads.values()))

        largest = max(head.size for head in heads.values())
        turn = TURN_WARM_UPS * largest / min(self.weights[account] for account in heads)
        leads_ms = self._ledger.leads_among(heads)
        behind = min(heads, key=leads_ms.__getitem__)
        for account, head in heads.items():
            if self.turn_wait_ms(head) > 0:
                leads_ms[account] += turn * self._usage[head.kind.account].warm_up_ms
        wanted = {account: _startable(head, by_account[account], fitting) for account, head in heads.items()}
        satisfied = self._satisfied(wanted, fitting)
        if behind in satisfied and self._catches_up(heads[behind], behind, leads_ms):
            satisfied.discard(behind)
        unserved = [head for account, head in heads.items() if self.held[account] <= ROUNDING and not head.lacks_leases]

        def order(account: Account) -> tuple[bool, bool, float, tuple[float, float], int, int, Account]:
            head = heads[account]
            is_owed = self._waits_behind_own_play(head) or (head.is_restricted and self.is_passed_over(head, account))
            if is_owed:
                as_ready = (one for one in unserved if one in fitting or head not in fitting)
                # An account that holds nothing itself uses up no share elsewhere.
                since_ms = head.since_log_ms if self.held[account] > ROUNDING else math.inf
                is_owed = all(one is head or since_ms <= one.since_log_ms for one in as_ready)
            is_owed = is_owed and self._pause_left_ms(head, account, heads) <= 0
            return (
                not (is_owed or self._is_owed_slot(head, account)),
                account in satisfied,
                leads_ms[account],
                self.standing(account),
                head.since_log_ms,
                seq_at(head.place),
                account,
            )

        return heads[min(heads, key=order)]

    def _catches_up(self, play: Queue, account: Account, leads_ms: Mapping[Account, float]) -> bool:
        """A loop that gives up its room after each round catches up only above its share.

        It gets a further item if that should leave the usage more even than it is.
        """
        if play.is_loop_step or not plays_in_rounds(self._tables, play.key.source):
            return False
        owed_ms = min(lead_ms for one, lead_ms in leads_ms.items() if one != account) - leads_ms[account]
        if play.kind.length is Length.ENGINE:
            return owed_ms >= 0  # It can be stopped.
        held = sum(self.held[one] for one in leads_ms) + play.size
        share = held * self.weights[account] / sum(self.weights[one] for one in leads_ms)
        excess = self.held[account] + play.size - share
        return owed_ms * self.weights[account] >= excess * self.expected_item_ms(play) / 2

    def turn_wait_ms(self, queue: Queue) -> int:
        """Return for how much longer an engine lets others have a free GPU, unless it is owed a whole turn.

        With a small share that could take days, so the wait ends after two turns. A first engine does not wait.
        """
        if queue.kind.length is not Length.ENGINE:
            return 0
        return queue.since_log_ms + 2 * self._turn_ms([queue.kind.account]) - self._log_ms

    def gets_only_free_room(self, job: Queue, engine: Queue) -> bool:
        """A further job that has had more goes first only while the engine waits for its turn, and stops none."""
        own, other = job.kind.account, engine.kind.account
        if not (job.is_single_job and self.is_running(job)) or own[0] != other[0] or self.turn_wait_ms(engine) <= 0:
            return False
        if own == other:
            return False
        mine, theirs = rivals_of(own, other)
        return self.standing(mine)[0] >= self.standing(theirs)[0] and self._ledger.lead_over(mine, theirs) > 0

    def waits_for_turn_behind(self, engine: Queue, smaller: Queue) -> bool:
        """Room for its owner's smaller engines is no turn for one that alone exceeds the owner's share.

        It waits until those owe it a turn, and until the owner owes none to others.
        """
        owner = engine.kind.account[:SUBMITTER]
        if smaller.kind.length is not Length.ENGINE or smaller.kind.account[:SUBMITTER] != owner:
            return False
        share = self._share_of_held(owner) + smaller.size * self.part_of(owner)
        if engine.size <= share + ROUNDING or self.turn_wait_ms(engine) <= 0:
            return False
        own, other = engine.kind.account, smaller.kind.account
        turn_ms = self._turn_ms([own])
        is_owed = own == other or self._ledger.lead_over(*rivals_of(other, own)) >= turn_ms
        return not is_owed or self._usage[owner].lead_ms >= turn_ms

    def _satisfied(self, wanted: Mapping[Account, Queue], fitting: Collection[Queue]) -> set[Account]:
        """Return the accounts that hold their share, given the item that each would start.

        The others then divide what they hold among themselves, because a rival's surplus may be of no use to them.
        If no rival's item fits within its share, an account may exceed its own by less than the largest item.
        Otherwise small items could never make up for the time in which a large one has had everything.
        """
        held, sizes = self._held_with_debts(wanted), {account: queue.size for account, queue in wanted.items()}
        for account in (account for account, queue in wanted.items() if queue in fitting or not queue.awaiting):
            held[account] -= self.awaited[account]  # That may take days, so it counts only against more of the same.
        free = max((queue.size for queue in wanted.values() if queue in fitting), default=min(sizes.values()))
        per_weight = (sum(held.values()) + free) / sum(self.weights[account] for account in wanted)
        lacking = {account: per_weight * self.weights[account] - held[account] for account in wanted}
        if all(sizes[account] > lacking[account] + ROUNDING for account in wanted):
            largest = max(sizes.values())
            lacking = {account: lacking[account] + largest - sizes[account] for account in wanted}
        satisfied = {account for account in wanted if lacking[account] <= ROUNDING}
        others = {account: queue for account, queue in wanted.items() if account not in satisfied}
        return satisfied | self._satisfied(others, fitting) if satisfied and len(others) > 1 else satisfied

    def _held_with_debts(self, siblings: Collection[Account]) -> dict[Account, float]:
        """An account that is ahead counts as holding more, until it has paid that back.

        Large items leave large differences, which are paid back quickly. Otherwise a debt counts for one GPU at most:
        where shares are not whole GPUs, the same account could always get the odd one.
        """
        leads_ms = self._ledger.leads_among(siblings)
        creditor = min(leads_ms, key=leads_ms.__getitem__)
        largest, turn_ms = max(self._usage[account].largest for account in siblings), self._turn_ms(siblings)
        # A further job would overshoot a debt that is shorter than it.
        has_items = self.held[creditor] > self.awaited[creditor] + ROUNDING and not self.engines[creditor]
        job_ms = self._ledger.expected_item_ms(creditor) if has_items else 0
        held = {}
        for account in siblings:
            debt_ms = (leads_ms[account] - leads_ms[creditor]) * self.weights.get(account, 1)
            beside_large = min(debt_ms // max(PAYBACK_MS, turn_ms, job_ms), 2 * (largest - 1))
            is_far_ahead = debt_ms >= max(2 * PATIENCE_MS, turn_ms, job_ms)
            held[account] = self.held[account] + max(beside_large, int(is_far_ahead))
        return held

    def would_overdraw(self, job: Queue, rival: Queue, free: float | None = None, *, is_reserved: bool = False) -> bool:
        """Return whether one more job would exceed its account's share against a rival, by more than that owes it.

        Nothing takes a job's place back, so a moment's turn must not decide days. ``free`` is the room at stake:
        by default enough for either item, or for one member of a gang, with what the rival's loops are about to give
        up. A loop's step is a single item, so its size does not raise the job's share.
        """
        if job.kind.length < Length.JOB or not rival.kind.demand.has_gpu:
            return False
        if job.kind.account[0] == CPU or (job.members > 1 and not job.kind.demand.has_gpu):
            return False  # Some of a gang's members may idle no GPU.
        if job.kind.account[:KIND] == rival.kind.account[:KIND] or rival.is_throttled:
            return False
        if not self.is_further_job(job):
            return False
        own, other = rivals_of(job.kind.account, rival.kind.account)
        mine, theirs = (self.held[one] - self.awaited[one] for one in (own, other))
        theirs -= self._idled[other]
        if free is None:
            for_rival = 0 if rival.is_loop_step else rival.size - self._ending[other] + self._idled[other]
            free = max(job.kind.size, for_rival)
        share = (mine + theirs + free) * self.weights[own] / (self.weights[own] + self.weights[other])
        owed_ms = self._ledger.lead_over(other, own) * self.weights[own]
        other_reservations = job.awaiting - 1 if is_reserved else job.awaiting
        has_share = mine + other_reservations * job.size >= share - ROUNDING
        return has_share and owed_ms < job.size * self.expected_item_ms(job)

    def _turn_ms(self, siblings: Collection[Account]) -> int:
        return TURN_WARM_UPS * max(self._usage[account].warm_up_ms for account in siblings)

    def _waits_behind_own_play(self, head: Queue) -> bool:
        return head.is_loop_step and self._playing[head.kind.account] > 0 and not self.is_running(head)

    def _pause_left_ms(self, step: Queue, own: Account, siblings: Iterable[Account], lost_ms: int = 0) -> float:
        """Return when a loop's trainings, with the games that they stop, are again within its part of their GPUs."""
        if (last := step.last_training) is None:
            return 0
        # Beside engines on CPUs, the loop may have no account of theirs.
        part = self.weights.get(own, 1) / sum(self.weights.get(one, 1) for one in siblings)
        return last.began_log_ms + last.gpu_part * (last.took_ms + lost_ms) / part - self._log_ms

    def pause_before_stop_ms(self, step: Queue, victim: Account) -> float:
        """Return for how much longer a training that is beyond its loop's share must spare another's engines.

        For a loop's only engine, the pause begins with its start. Other work may have had the GPU until then.
        """
        rivals = rivals_of(account_beside(step.kind.account, victim), victim)
        left_ms = self._pause_left_ms(step, rivals[0], rivals, self.warm_up_ms(victim))
        if (last := step.last_training) is None or self.engines[victim] != 1:
            return left_ms
        return left_ms + max(0, self._usage[victim].started_log_ms - last.began_log_ms - last.took_ms)

    def _is_owed_slot(self, head: Queue, account: Account) -> bool:
        """Where slots are scarcer than CPUs, small jobs would take very long to catch up with one large job.

        So CPU work that has nothing running waits at most twice as long as turns at one slot would take.
        """
        if account[0] != CPU or not is_late(head, self._log_ms) or self.held[account] > ROUNDING:
            return False
        waited_ms = self._log_ms - max(head.since_log_ms, self._usage[account].started_log_ms)
        return waited_ms > max(PATIENCE_MS, 2 * self.expected_item_ms(head) / self.part_of(account))

    def is_passed_over(self, head: Queue, account: Account) -> bool:
        """Return whether the account has long spent its share on other work than this item."""
        if self._has_playing_peer(head) or (self.is_further_job(head) and not head.key.copy_of):
            return False
        holds_others = self.engines[account] or (head.is_confined and self.held[account] > ROUNDING)
        started_log_ms = self._log_ms if holds_others else self._usage[account].started_log_ms
        had_leftovers = self._usage[account].largest < head.kind.footprint or (
            head.is_confined and head.kind.footprint == 1
        )
        patience_ms = FIRST_PATIENCE_MS if had_leftovers else PATIENCE_MS
        if head.kind.length is Length.ENGINE:
            patience_ms = max(patience_ms, self._turn_ms([head.kind.account]))
        return started_log_ms - head.since_log_ms > patience_ms and not (self.is_running(head) or head.is_behind_own)

    def _has_playing_peer(self, engine: Queue) -> bool:
        return any(self.engines[account] > 0 for account in engine.peers)

    # -- stops -------------------------------------------------------------------------------------------------

    def harm_of_stop(self, queue: Queue, victim: Account, *, is_reserved: bool = False, lost: float = 0) -> Harm | None:
        """Return what it does to stop an engine of ``victim`` for the queue's first item; None if that is unfair.

        ``lost`` is what the victim would lose, if that is more than the item gets.
        """
        taker = account_beside(queue.kind.account, victim)
        waited_ms = self._log_ms - queue.since_log_ms
        if queue.is_throttled or queue.cpu_rival or self.runs_beside_gpus(queue):
            return None
        if queue.kind.account[0] == CPU and victim[0] == GPU:
            return None
        if taker == victim:
            return Harm.NONE if queue.is_loop_step else None
        own, other = rivals_of(taker, victim)
        if margin := self.priority_over(queue, victim):
            harm = Harm.UNEVEN if self.would_get_engine_back(victim, len(other)) else Harm.NONE
            return harm if margin > 0 else None

        if self.spares_last_engine(queue, victim):
            return None

        lead_ms, payback_ms = self._ledger.lead_over(own, other), max(PATIENCE_MS, self._turn_ms((own, other)))
        if lead_ms > self.lead_allowed_ms(queue, victim, is_reserved=is_reserved, lost=lost):
            # The account may still exchange room that it holds for room that suits this item.
            due_ms = self._turn_ms((own, other)) if queue.is_confined else payback_ms
            is_overdue = waited_ms > due_ms and self.is_passed_over(queue, own)
            is_overdue = is_overdue and (queue.is_restricted or queue.size > 1)
            if not (self.can_afford(queue, victim) and self._is_blocked_step(queue, victim)) and not is_overdue:
                return None
        share = self._share_of_held(other)
        keeps_share = self.held[other] - max(queue.kind.size, self._engine_sizes.get(victim, 0)) >= share - ROUNDING
        if self.would_get_engine_back(victim, len(other) + 1):
            return Harm.UNEVEN if keeps_share else Harm.BELOW_SHARE_AND_UNEVEN
        return Harm.NONE if keeps_share else Harm.BELOW_SHARE

    def can_afford(self, queue: Queue, victim: Account) -> bool:
        """Return whether the queue's account is ahead of an engine's by less than its item's GPUs for one turn."""
        if (taker := account_beside(queue.kind.account, victim)) == victim:
            return True
        own, other = rivals_of(taker, victim)
        payback_ms = max(PATIENCE_MS, self._turn_ms((own, other)))
        return self._ledger.lead_over(own, other) * self.weights.get(own, 1) <= queue.size * payback_ms

    def spares_last_engine(self, queue: Queue, victim: Account) -> bool:
        """A loop that cannot use its owner's other places keeps its last engine. It would soon get it back."""
        if self.engines[victim] != 1 or victim not in self._confined or self._has_playing_peer(self._confined[victim]):
            return False
        _, other = rivals_of(account_beside(queue.kind.account, victim), victim)
        return self.held[other] > self.held[victim] and self.is_running(queue) and queue.kind.footprint == 1

    def would_get_engine_back(self, victim: Account, from_level: int = SUBMITTER) -> bool:
        """Return whether a stop would make a sibling give it another engine: by its priority, or by its share."""
        return any(self._has_richer_sibling(level) for level in levels_of(victim) if len(level) >= from_level)

    def _has_richer_sibling(self, account: Account) -> bool:
        def claim(one: Account) -> tuple[int, float]:
            return self._play_priority(one, 0) if len(one) == SOURCE else 0, -round(self.standing(one)[0], 6)

        playing = (one for one, count in self.engines.items() if count > 0 and one[:-1] == account[:-1])
        return any(claim(one) < claim(account) for one in playing)

    def _play_priority(self, source: Account, default: int) -> int:
        order = _order_of(self._tables, source)
        return self._play_priorities.get(_ranked_as(source), default if order is None else order.priority)

    def _is_blocked_step(self, queue: Queue, victim: Account) -> bool:
        """Return whether a loop's own work holds its share, and makes no room for its step within a warm-up."""
        if queue.key.copy_of:
            return queue.is_loop_step
        if self.pause_before_stop_ms(queue, victim) > 0:
            return False
        has_waited = self._log_ms - queue.since_log_ms >= self.warm_up_ms(victim)
        # A training may be bound to its worker. A match can take the place of its own engines.
        is_bound = queue.kind.length is Length.TRAINING and self.engines[queue.kind.account] > 0
        return self._waits_behind_own_play(queue) and (has_waited or is_bound)

    def priority_over(self, queue: Queue, victim: Account) -> int:
        """Return by how much the queue outranks an account's engines. Priority counts only within one variant."""
        if queue.kind.account[1:KIND] != victim[1:KIND]:
            return 0
        own = _ranked_as(account_beside(queue.kind.account, victim))
        priority = self._play_priorities.get(own, queue.priority) if queue.key.source else queue.next_priority
        return priority - self._play_priority(victim, priority)

    def lead_allowed_ms(self, queue: Queue, victim: Account, *, is_reserved: bool = False, lost: float = 0) -> float:
        """Return the greatest lead over the victim with which the queue's account may stop one of its engines.

        The queue's waiting reservations count only against new ones, because they can turn to stops themselves.
        """
        own, other = rivals_of(account_beside(queue.kind.account, victim), victim)
        own_weight, other_weight = self.weights.get(own, 1), self.weights[other]
        held = self._held_with_debts((own, other))
        held[other] -= self.awaited[other]
        uncounted = self.awaited[own] if is_reserved or not queue.awaiting else 0
        held[own] -= uncounted
        # A loop that is cheap to stop would take another's engine in return, so the rival's longest warm-up counts.
        warm_up_ms = self.warm_up_ms(other)
        if held[own] / own_weight >= held[other] / other_weight - ROUNDING:
            return float("-inf")
        is_engine = queue.kind.length is Length.ENGINE
        if queue.kind.demand.work_type == SELFPLAY:
            held[other] -= self._ending[other]  # Those places will come free without a stop.
        stopped = max(lost, queue.size)
        lost = max(stopped, self._engine_sizes.get(victim, 0))
        excess = (held[own] + queue.size) / own_weight - (held[other] - lost) / other_weight
        share = self._share_of_held(own, without_awaited=True)
        has_surplus = held[other] / other_weight > share / own_weight + ROUNDING
        if excess <= ROUNDING or (has_surplus and held[own] + lost <= share + ROUNDING):
            # It stays within its share. The stops for the places that anyone still holds need not be paid back first.
            takers = (one for one in self.weights if one[:-1] == other[:-1] and one != other)
            taken = {one: self.held[one] - self.awaited[one] for one in takers}
            return warm_up_ms * (taken.get(own, 0) / own_weight + sum(taken.values()) / other_weight) + ROUNDING
        if self.held[own] - uncounted <= ROUNDING and not (is_engine and self._usage[own].recent_ms):
            return ROUNDING
        shortfall = held[other] / other_weight - held[own] / own_weight
        if is_engine:
            warm_up_ms = TURN_WARM_UPS * max(warm_up_ms, self.warm_up_ms(queue.kind.account))
        elif stopped > queue.size and self.is_running(queue):
            warm_up_ms *= TURN_WARM_UPS
        if queue.is_single_job and self.is_running(queue):
            if excess > shortfall + ROUNDING or self._has_share_beside_waiting(own, other):
                # The shares would be further apart than they are, for as long as the job runs.
                warm_up_ms = max(warm_up_ms, self.expected_item_ms(queue))
        return -stopped * warm_up_ms / min(own_weight, other_weight)

    def excess_ms(self, queue: Queue, victim: Account) -> float:
        """Return by how much the queue's lead is too large for it to stop an engine of another account."""
        own, rival = rivals_of(account_beside(queue.kind.account, victim), victim)
        return self._ledger.lead_over(own, rival) - self.lead_allowed_ms(queue, victim)

    def turn_left_ms(self, queue: Queue, victim: Account) -> float:
        """Return when that excess will be gone. It is infinite if the queue waits for anything else."""
        if (taker := account_beside(queue.kind.account, victim)) == victim or self.priority_over(queue, victim):
            return math.inf
        own, rival = rivals_of(taker, victim)
        excess_ms = self.excess_ms(queue, victim)
        rate = self.standing(rival)[0] - self.held[own] / self.weights.get(own, 1)
        return excess_ms / rate if excess_ms > 0 and rate > 0 else math.inf

    def _has_share_beside_waiting(self, own: Account, rival: Account) -> bool:
        """Return whether an account holds its share of what it, a rival and the siblings that want more hold."""
        waiting = (one for one in self._ledger.holdings.waiting if one[:-1] == own[:-1] and one in self.weights)
        held = {one: self.held[one] - self.awaited[one] for one in sorted({own, rival, *waiting})}
        per_weight = sum(held.values()) / sum(self.weights.get(one, 1) for one in held)
        return held[own] >= per_weight * self.weights.get(own, 1) - ROUNDING

    def waits_for_own_length(self, job: Queue, victim: Account) -> bool:
        """Return whether a further job must be owed as much GPU time as it should take, before it stops an engine."""
        if not (job.is_single_job and self.is_running(job)):
            return False
        weight = min(self.weights.get(one, 1) for one in rivals_of(account_beside(job.kind.account, victim), victim))
        return self.lead_allowed_ms(job, victim) <= -job.size * self.expected_item_ms(job) / weight


def is_late(queue: Queue, log_ms: int) -> bool:
    return log_ms - queue.since_log_ms > PATIENCE_MS


def account_beside(taker: Account, victim: Account) -> Account:
    """Return the taker's account for the victim's resource."""
    return (victim[0], *taker[1:])


def rivals_of(one: Account, other: Account) -> tuple[Account, Account]:
    """Return the siblings at which the paths of two different accounts part."""
    return next(pair for pair in zip(levels_of(one), levels_of(other), strict=True) if pair[0] != pair[1])


def _part_of(weights: Mapping[Account, float], account: Account) -> float:
    return weights[account] / sum(weight for one, weight in weights.items() if one[:-1] == account[:-1])


def _startable(head: Queue, own: Sequence[Queue], fitting: Collection[Queue]) -> Queue:
    """Return an account's first queue, or the games that it would play while that one waits for more room."""
    if head in fitting:
        return head
    return next((one for one in own if one in fitting and one.kind.length <= Length.SHORT), head)


def _ranked_as(source: Account) -> Account:
    """A variant's loops all have the priority of the most urgent one."""
    return source[:KIND] if is_loop(source[-1]) else source


def _with_top_priority(heads: Mapping[Account, Queue]) -> dict[Account, Queue]:
    """Within one work type and variant, priority decides. Loops rank alike, and queued items go before campaigns."""
    of_loops = max((head.priority for head in heads.values() if is_loop(head.key.source)), default=0)
    priorities = {account: of_loops if is_loop(account[-1]) else head.next_priority for account, head in heads.items()}
    highest = max(priorities.values())
    top = {account: head for account, head in heads.items() if priorities[account] == highest}
    if any(not head.key.campaign and not is_loop(head.key.source) for head in top.values()):
        return {account: head for account, head in top.items() if not head.key.campaign or is_loop(head.key.source)}
    return top


def _order_of(tables: Tables, source: Account) -> CampaignOrder | None:
    name = source[-1]
    campaign = tables.campaigns.get(name.removeprefix(CAMPAIGN_SOURCE)) if name.startswith(CAMPAIGN_SOURCE) else None
    return None if campaign is None else campaign.order


def set_weight_of(tables: Tables, account: Account) -> float:
    """Return the weight that users have set. The default is 1."""
    if len(account) == SUBMITTER:
        return (share_of(tables, account[-1], "weight") or WEIGHT_DEFAULT) / WEIGHT_DEFAULT
    if len(account) == SOURCE:
        order = _order_of(tables, account)
        return 1 if order is None else order.share / WEIGHT_DEFAULT
    work_type, _, variant = account[-1].partition("/")
    keys = (("type", work_type), ("config", variant))
    return math.prod(tables.weights[key].weight / WEIGHT_DEFAULT for key in keys if key in tables.weights)


def weights_of(tables: Tables, sources: Collection[Account]) -> dict[Account, float]:
    """Return the weight in force of these accounts and of those above them. The default is 1.

    The leader's computed factors only divide what the variants without a set weight get together. A variant that
    is too new to have any counts as their mean. The same holds for the work types of ``campaign.mix_*``.
    """
    weights: dict[Account, float] = {}
    with_factors: defaultdict[Account, list[Account]] = defaultdict(list)
    for source in sources:
        submitter, kind = source[:SUBMITTER], source[:KIND]
        weights[source] = set_weight_of(tables, source)
        if kind in weights:
            continue
        weights[submitter], weights[kind] = set_weight_of(tables, submitter), set_weight_of(tables, kind)
        work_type, _, variant = kind[-1].partition("/")
        if tables.factors and (variant or source[-1]):
            is_mixed = ("type", work_type) in tables.factors and ("type", work_type) not in tables.weights
            with_factors[submitter if is_mixed else (*submitter, work_type)].append(kind)
    for kinds in with_factors.values():
        computed = _computed_weights(tables, kinds)
        scale = sum(weights[kind] for kind in kinds) / sum(computed.values())
        weights |= {kind: scale * weight for kind, weight in computed.items()}
    return weights


def _computed_weights(tables: Tables, kinds: Collection[Account]) -> dict[Account, float]:
    """Multiply each work type's weight by its variant's: the set one, or its factor beside the other unset ones."""
    known = {name: record.weight for (of, name), record in tables.factors.items() if of == "config"}
    mean_factor = fmean(known.values()) if known else WEIGHT_DEFAULT
    names = {kind: kind[-1].partition("/")[::2] for kind in kinds}
    unset = [
        known.get(variant, mean_factor) for _, variant in names.values() if ("config", variant) not in tables.weights
    ]
    computed = {}
    for kind, (work_type, variant) in names.items():
        if (record := tables.weights.get(("config", variant))) is not None:
            of_variant = record.weight / WEIGHT_DEFAULT
        else:
            of_variant = known.get(variant, mean_factor) / fmean(unset)
        computed[kind] = weight_of(tables, "type", work_type) * of_variant
    return computed
