"""The submitters' quotas of leases during one pass: how many a queue may get, and which are about to come free."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Container, Iterator, Sequence
from itertools import islice
from typing import Final

from ringraft.scheduling.backfill import blocking_holds
from ringraft.scheduling.copies import count_copies
from ringraft.scheduling.kept import room_for_loops
from ringraft.scheduling.queues import Kind, Queue, count_running, is_loop, leases_over_quota
from ringraft.scheduling.room import Length, Occupant, gpus_of
from ringraft.scheduling.shares import Shares, is_late
from ringraft.scheduling.usage import CPU, GPU, SUBMITTER
from ringraft.scheduling.workers import Fleet, Hold, Worker
from ringraft.state.queue.decide.reservations import has_checkpoint
from ringraft.state.queue.scheduling.policy import leases_left, share_of
from ringraft.state.records import Item, source_of
from ringraft.state.training.continuous import SELFPLAY

URGENT_MAX: Final = 8


class Quotas:
    def __init__(self, fleet: Fleet, shares: Shares, holds: Sequence[Hold], taken: Counter[str]) -> None:
        """``holds`` and ``taken``, the leases that were chosen and are not in the state, change during the pass."""
        self._fleet, self._tables, self._shares, self._holds, self._taken = fleet, fleet.tables, shares, holds, taken
        self._first: dict[str, Queue] = {}
        """For each submitter with a quota, its most urgent queue that could run and has nothing running."""
        self._behind_play: set[Queue] = set()
        """Those of them that need no GPU, and whose lease self-play would take. So they keep it from no GPU work."""
        self._idle_play: dict[str, Queue] = {}
        """The same among its loops and campaigns on GPUs. Their priorities count only against jobs without GPUs."""
        self._uploads: dict[str, list[Item]] = {}
        self._fitting: dict[Queue, bool] = {}
        self._beside_jobs: dict[Queue, list[Worker]] = {}

    def mark(self, queues: Collection[Queue], running: Container[Kind]) -> None:
        """Set ``lacks_leases`` and ``may_take_leases``."""
        for queue in queues:
            lacking = queue.members - leases_left(self._tables, queue.key.shape.submitter)
            queue.lacks_leases = lacking > 0 and lacking > self._count_uploads(queue)
        if not self._tables.shares:
            return
        reserved = {one.queue for one in self._tables.logged_reservations}
        unserved = (queue for queue in queues if queue.kind not in running)
        for queue in sorted(unserved, key=lambda one: (-one.priority, one.since_log_ms, one.place)):
            submitter, is_reserved = queue.key.shape.submitter, queue.key in reserved
            if is_first := submitter not in self._first and self._may_be_first(queue, queues):
                self._first[submitter] = queue
                if queue.kind.account[0] == CPU and not self._outranks_play(queue, queues):
                    self._behind_play.add(queue)
            if queue.key.source and queue.kind.demand.has_gpu and not queue.is_throttled:
                if self._fleet.kinds.capacity.places(self._tables, queue.key.shape).workers:
                    self._idle_play.setdefault(submitter, queue)
            if queue.lacks_leases and (is_reserved or (is_first and self._outranks_play(queue, queues))):
                # A training may have backfilled a lease, so it does not cost a reserved item its workers.
                queue.may_take_leases = self._are_within_reach(queue, Length.TRAINING if is_reserved else Length.SHORT)

    def mark_below_share(self, queues: Collection[Queue]) -> None:
        """Set ``may_take_leases`` of the work with nothing running that is below its share beside its owner's games."""
        shares = self._shares
        for queue in (one for one in queues if one.lacks_leases and not shares.is_running(one)):
            submitter = queue.kind.account[:SUBMITTER]
            longest = Length.ENGINE if self.count_engines(submitter[-1]) > 0 else Length.SHORT
            own = (one for one in shares.running_up_to(longest) if one[:SUBMITTER] == submitter)
            is_over_quota = leases_over_quota(self._tables, queue.key.shape.submitter) > 0
            if not (queue.may_take_leases or is_over_quota) and self._are_within_reach(queue):
                queue.may_take_leases = any(shares.harm_of_stop(queue, account) is not None for account in own)

    def _are_within_reach(self, queue: Queue, longest: Length = Length.SHORT) -> bool:
        """Return whether the free leases and those of its submitter's work up to this length would be enough."""
        submitter = queue.key.shape.submitter
        return leases_left(self._tables, submitter) + self._shares.count_leases(submitter, longest) >= queue.members

    def _may_be_first(self, queue: Queue, queues: Collection[Queue]) -> bool:
        is_self_play = bool(queue.key.source) and not queue.is_loop_step
        if queue.is_throttled or (is_self_play and not is_late(queue, self._fleet.log_ms)):
            return False
        has_rivals = queue.kind.length is Length.ENGINE and self._shares.engines[queue.kind.account[:SUBMITTER]] > 0
        if has_rivals or self._shares.turn_wait_ms(queue) > 0:
            return False  # The shares decide between the engines of one resource, which take long turns.
        workers = self._fleet.kinds.capacity.places(self._tables, queue.key.shape).workers
        if queue.members > min(self._quota_of(queue) or 0, len(workers)):
            return False
        return not self._would_be_preempted(queue, workers, queues)

    def _would_be_preempted(self, job: Queue, workers: Collection[str], queues: Collection[Queue]) -> bool:
        """Such a job does not start while the urgent items wait, so its lease would go unused."""
        tables, margin = self._tables, self._tables.limits.preempt_margin
        if not margin or (item := tables.items.get(job.first_id)) is None or not has_checkpoint(item):
            return False
        urgent = (one for one in queues if one.priority >= job.priority + margin and not one.lacks_leases)
        alike = (one for one in urgent if one.kind.demand.has_gpu == job.kind.demand.has_gpu)
        places = (self._fleet.kinds.capacity.places(tables, one.key.shape) for one in islice(alike, URGENT_MAX))
        return any(set(workers) <= set(one.workers) for one in places)

    def _outranks_play(self, queue: Queue, queues: Collection[Queue]) -> bool:
        submitter, tables = queue.key.shape.submitter, self._tables
        own = (one for one in queues if one.key.shape.submitter == submitter)
        priorities = [one.priority for one in own if one.kind.length is Length.ENGINE]
        for (shape, _, _), work_ids in tables.indexes.loop_leases.items():
            if shape.submitter == submitter and shape.work_type == SELFPLAY:
                priorities += (tables.items[work_id].priority for work_id in islice(work_ids, 1))
        is_urgent = all(queue.priority > priority for priority in priorities)
        return is_urgent or queue.is_cpu_step or is_late(queue, self._fleet.log_ms)

    def _quota_of(self, queue: Queue) -> int | None:
        return share_of(self._tables, queue.key.shape.submitter, "leases") if self._tables.shares else None

    def left(self, queue: Queue, *, is_reserved: bool = False) -> int:
        """Return how many more leases the queue may get now."""
        submitter = queue.key.shape.submitter
        if self._quota_of(queue) is None:
            return leases_left(self._tables, submitter)
        return self._free(queue) - sum(one.members for one in self.earlier_than(queue, is_reserved=is_reserved))

    def lacking(self, queue: Queue, *, is_reserved: bool = False) -> int:
        """Return how many leases the queue's first item lacks once the decided stops and short uploads are over."""
        submitter = queue.key.shape.submitter
        if self._quota_of(queue) is None:
            return 0
        earlier = self._about_to_start(submitter) if is_reserved else self.earlier_than(queue)
        lacking = queue.members + sum(one.members for one in earlier) - self._free(queue)
        if lacking <= 0:
            return 0
        return max(0, lacking - self._count_stopping(submitter) - self._count_uploads(queue))

    def earlier_than(self, queue: Queue, *, is_reserved: bool = False) -> list[Queue]:
        """Return the queue of each item for which leases are kept from this one.

        A freed lease would otherwise always go to the work that fits the place where it was freed.
        """
        submitter = queue.key.shape.submitter
        if is_reserved:
            return [one for one in self._about_to_start(submitter) if one.priority > queue.priority]
        own = [hold for hold in self._holds if hold.queue.key.shape.submitter == submitter]
        is_play = bool(queue.key.source) and not queue.is_loop_step
        own = [hold for hold in own if self._keeps_lease_from(hold, queue)]
        if queue.is_loop_step and self._free(queue) <= 0:
            # It takes an engine's lease, as it would backfill a worker while the other item waits for a job.
            return [other for other, reservation in own if reservation.awaits < Length.JOB]
        earlier = [hold.queue for hold in own]
        first = self._first.get(submitter, queue)
        is_passed = first in self._behind_play and queue.kind.demand.has_gpu
        if first is not queue and not (is_passed or self._shares.is_running(first)):
            is_peer = first.priority == queue.priority or is_play
            is_alike = first.is_single_job and first.kind.account[1:] == queue.kind.account[1:]
            # An older job keeps a lease that is free, or one that it could take from an engine itself.
            is_older = is_alike and first.place < queue.place and (first.may_take_leases or not first.lacks_leases)
            is_due = is_late(first, self._fleet.log_ms) or (is_older and self._fits_without_engines(first))
            is_due = is_due or (first.is_cpu_step and is_play)  # It has no share of the GPUs to win a lease with.
            if first.priority > queue.priority or (is_peer and is_due) or self._would_take_back(first, queue):
                earlier.append(first)
        play = self._idle_play.get(submitter, queue)
        if play.priority > queue.priority and self._follows_loops(queue) and play not in earlier:
            earlier += () if self._shares.is_running(play) else [play]
        if queue.is_loop_step or (queue.key.source and queue.kind.length <= Length.SHORT):
            # Games and a loop's trainings backfill a lease as they do a worker.
            return [one for one in earlier if one is queue or not self._is_behind_jobs(one)]
        return earlier

    def loop_before(self, job: Queue) -> str | None:
        """Return a loop of a CPU job's owner that has a lease on GPUs, and whose self-play is at least as urgent."""
        leases = self._tables.indexes.loop_leases.items() if self._follows_loops(job) else ()
        own = (ids for (shape, _, _), ids in leases if shape.submitter == job.key.shape.submitter)
        items = (self._tables.items[work_id] for ids in own for work_id in islice(ids, 1))
        for item in (one for one in items if gpus_of(one.spec.new.requirements)):
            loop = self._tables.loops.get(source_of(item.spec))
            if (loop.order.play.priority if loop and loop.order else item.priority) >= job.priority:
                return source_of(item.spec)
        return None

    def _follows_loops(self, job: Queue) -> bool:
        return job.kind.account[0] == CPU and not job.key.source and not is_late(job, self._fleet.log_ms)

    def _keeps_lease_from(self, hold: Hold, queue: Queue) -> bool:
        """More urgent work passes a reservation that waits. A loop's priority does not count against a job."""
        if not hold.reservation.awaits or hold.queue.priority >= queue.priority:
            return True
        if queue.key.source and not queue.is_loop_step and is_late(hold.queue, self._fleet.log_ms):
            return True
        return is_loop(queue.key.source) and not hold.queue.key.source

    def _would_take_back(self, job: Queue, engine: Queue) -> bool:
        """Return whether a job that has room would at once stop the engine for its lease."""
        if engine.kind.length is not Length.ENGINE or not job.is_single_job or not self._fits_without_engines(job):
            return False
        return self._shares.harm_of_stop(job, engine.kind.account) is not None

    def _is_behind_jobs(self, queue: Queue) -> bool:
        """Return whether a job or a training must end before the queue's first item has room."""
        if queue.served:
            return False
        if queue not in self._beside_jobs:
            names = self._fleet.kinds.capacity.places(self._tables, queue.key.shape).workers
            rooms = ((one, room_for_loops(one, Length.TRAINING)) for one in map(self._fleet.__getitem__, names))
            self._beside_jobs[queue] = [worker for worker, room in rooms if room.fits(queue.kind.demand)]
        own = next((hold.reservation for hold in self._holds if hold.queue is queue), None)

        def is_open(worker: Worker) -> bool:
            others = (held for other, held in blocking_holds(worker, queue, own) if other is not queue)
            return all(held.awaits < Length.TRAINING for held in others)

        return len(list(islice(filter(is_open, self._beside_jobs[queue]), queue.members))) < queue.members

    def _fits_without_engines(self, job: Queue) -> bool:
        if job not in self._fitting:
            names = self._fleet.kinds.capacity.places(self._tables, job.key.shape).workers if job.members == 1 else ()
            workers = (one for one in map(self._fleet.__getitem__, names) if one.suits(job) and not one.holds)
            self._fitting[job] = any(room_for_loops(one, Length.SHORT).fits(job.kind.demand) for one in workers)
        return self._fitting[job]

    def count_engines(self, submitter: str) -> int:
        return sum(self._shares.engines[resource, submitter] for resource in (GPU, CPU))

    def playing_engines(self, submitter: str) -> Iterator[tuple[Worker, Occupant]]:
        """Yield the submitter's engines that no reservation stops, on the workers whose engines have reported."""
        stops = self.decided_stops()
        for name in dict.fromkeys(report.node_id for report in self._fleet.contacts.engines.values()):
            for one in (worker := self._fleet[name]).running:
                if one.length is Length.ENGINE and one.account[1] == submitter and one.token not in stops:
                    yield worker, one

    def keeping_loops(self, queue: Queue) -> list[str]:
        """Return its submitter's other loops that keep a place between two stages, and so a lease too."""
        own = (loop_id for loop_id, owner in self._fleet.kept_leases.items() if owner == queue.key.shape.submitter)
        return [loop_id for loop_id in own if loop_id != queue.key.source]

    def _free(self, queue: Queue) -> int:
        tables, submitter = self._tables, queue.key.shape.submitter
        kept = len(self.keeping_loops(queue))
        return leases_left(tables, submitter) - self._taken[submitter] - count_copies(tables, submitter) - kept

    def _about_to_start(self, submitter: str) -> list[Queue]:
        return [one for one, held in self._holds if one.key.shape.submitter == submitter and not held.awaits]

    def decided_stops(self) -> set[int]:
        """Return the tokens of the leases that already count as free."""
        told = {token for token, report in self._fleet.contacts.engines.items() if report.stops_for}
        return told.union(*(hold.reservation.stops for hold in self._holds))

    def _count_stopping(self, submitter: str) -> int:
        held = (name for _, reservation in self._holds if reservation.stops for name in reservation.workers)
        return sum(item.spec.submitter == submitter for item in self._fleet.items_with(self.decided_stops(), held))

    def _count_uploads(self, queue: Queue) -> int:
        """Count the leases that come free for the queue in a moment. A loop keeps its own from less urgent CPU jobs."""
        if (submitter := queue.key.shape.submitter) not in self._uploads:
            has_any = self._tables.indexes.leased_of.get(submitter, 0) > count_running(self._tables, submitter)
            contacts, log_ms = self._fleet.contacts, self._fleet.log_ms
            items = (self._tables.item(one.work_id) for one in (contacts.exits.values() if has_any else ()))
            own = (item for item in items if item is not None and item.is_leased and item.spec.submitter == submitter)
            self._uploads[submitter] = [item for item in own if contacts.has_just_exited(item.exited_token, log_ms)]
        uploads = self._uploads[submitter]
        if uploads and self._follows_loops(queue):
            return sum(item.priority <= queue.priority or not is_loop(source_of(item.spec)) for item in uploads)
        return len(uploads)
