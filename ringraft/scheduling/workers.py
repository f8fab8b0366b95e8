"""A worker as one pass sees it: what runs there, and what is left. Node ids are in lower case."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import cached_property
from typing import Final

from ringraft.scheduling import copies
from ringraft.scheduling.census import Census, Queue
from ringraft.scheduling.memory import Memory
from ringraft.scheduling.revoked import Program
from ringraft.scheduling.room import Room
from ringraft.scheduling.speeds import ran_ms
from ringraft.scheduling.work import Length, Work, is_loop
from ringraft.state.matching import Load, may_take_rarer_gpu, need_of, with_gpu_name
from ringraft.state.model import COMMAND_VERSION
from ringraft.state.queue.scheduling.policy import is_drained, limit_of, refused_because, room_for
from ringraft.state.queue.storage.indexes import seq_at
from ringraft.state.records import SEQS_PER_ENTRY, Item, QueueKey, ShapeKey, source_of
from ringraft.state.training.campaign_workers import shuns_worker
from ringraft.state.training.continuous import SELFPLAY, is_continuous

SILENT_ENGINE_MS: Final = 600_000
"""An engine that has not reported for this long, and for two of its warm-ups, would not hear of a stop."""


class Worker:
    """It has three rooms, which the pass fills: ``now``, ``soon`` and ``later``. Each is counted at its first use."""

    def __init__(self, name: str, census: Census, memory: Memory, revoked: Mapping[int, Program], log_ms: int) -> None:
        self.name, self._census, self._memory, self._revoked, self._log_ms = name, census, memory, revoked, log_ms
        self._tables = tables = census.tables
        self._node = node = tables.nodes.get(name)
        self.open_claim = memory.claims.get(name)
        self.capabilities = b"" if node is None else node.capabilities
        self._offer = b"" if node is None else tables.registered_offer(node)
        self._work_types = None if node is None else node.work_types
        if self.open_claim is not None:
            claim = self.open_claim.claim
            self.capabilities = self.capabilities if claim.capabilities is None else claim.capabilities
            self._offer = self._offer if claim.games is None else claim.games
            self._work_types = claim.work_types
        is_there = name in memory.unlisted or (node is not None and node.is_worker and node.is_up)
        is_claiming = name not in memory.absent and name not in memory.closed
        self._is_in_service = is_there and is_claiming and not is_drained(tables, name)
        self._suited: dict[Queue, bool] = {}

        self.later: Room | None = None
        """What is left once the items that have reserved it have started; None without a reservation."""
        self.awaits = Length.JOB
        """The shortest work that a reservation here waits for."""
        self.reserved_priority = -1
        self.promised: list[Work] = []
        """The items that are to start here after a stop or a wait."""
        self.has_refused = False
        """Whether an item would start here if it were not for those."""
        self._proposed = [work for proposal in memory.proposals for work in proposal.starts if work.worker == name]
        self.arriving = self._proposed.copy()
        """What a claim is being granted, the places that loops keep, and the items of loops and campaigns that the pass
        has put here. A later item waits for them as if they ran."""

    # -- what it could run -------------------------------------------------------------------------------------

    def suits(self, queue: Queue) -> bool:
        """Return whether it would take the queue's items if it were empty."""
        if queue not in self._suited:
            self._suited[queue] = self._would_take(queue.key)
        return self._suited[queue]

    def _would_take(self, key: QueueKey) -> bool:
        tables = self._tables
        if not self.accepts(key.shape):
            return False
        if key.campaign and shuns_worker(tables, tables.campaigns[key.campaign], self.name):
            return False
        return not key.copy_of or copies.may_run_copy(tables, tables.items[key.copy_of], self.name)

    def accepts(self, shape: ShapeKey) -> bool:
        tables = self._tables
        if not self._is_in_service or (self._work_types is not None and shape.work_type not in self._work_types):
            return False
        if (tables.node_limits or tables.worker_faults) and limit_of(tables, self.name, shape.work_type) == 0:
            return False
        return refused_because(tables, shape, self.name, self.capabilities, self._offer) is None

    def has_asked_for(self, queue: Queue) -> bool:
        """Return whether it has an open claim; for a gang, one from after the gang was added. It may else be gone."""
        if self.open_claim is None:
            return False
        added_index = seq_at(queue.entry_at(0)[0]) // SEQS_PER_ENTRY
        return not queue.key.shape.gang_size or self.open_claim.entry_index >= added_index

    def ways_to_start(self, work: Work, *, may_name_model: bool) -> Iterator[Work]:
        """Yield the work with each choice of GPUs that it has now.

        The worker chooses the GPUs itself, unless it could take a model that a promised item needs.
        """
        shared_gpu = self.now.shared_gpu_for(work)
        needs = (other.requirements for other in self.promised)
        could_take = (may_take_rarer_gpu(work.requirements, need, self.capabilities, COMMAND_VERSION) for need in needs)
        if shared_gpu is None and may_name_model and any(could_take):
            for model in self.now.load.free_models(work.requirements, self.capabilities, COMMAND_VERSION):
                yield self.place(work, None, with_gpu_name(work.requirements, model))
        else:
            yield self.place(work, shared_gpu)

    def place(self, work: Work, shared_gpu: int | None, requirements: bytes | None = None) -> Work:
        """Return the work on this worker. A fraction that joins no shared GPU opens one."""
        if shared_gpu is None and need_of(work.requirements).fraction:
            rooms = filter(None, (self.now, self.soon, self.later))
            shared_gpu = 1 + max(max(room.load.shared, default=0) for room in rooms)
        return work.placed(self.name, requirements or work.requirements, shared_gpu)

    # -- what runs there ---------------------------------------------------------------------------------------

    @cached_property
    def items(self) -> list[Item]:
        leased = map(self._tables.items.__getitem__, self._tables.indexes.leases.get(self.name, ()))
        return [item for item in leased if not item.has_exited]

    @cached_property
    def running(self) -> list[Work]:
        """What runs under a lease, and was not told to stop."""
        return [self._work_of(item) for item in self.items if not self._is_ending(item)]

    @cached_property
    def exiting_ids(self) -> list[str]:
        """The items whose programs were told to stop, and still have their room."""
        stopped = (item.spec.work_id for item in self.items if self._is_ending(item))
        return [*stopped, *(program.work_id for program in self._revoked.values())]

    def _is_ending(self, item: Item) -> bool:
        return item.grant is not None and item.grant.token in self._memory.ending

    def _work_of(self, item: Item) -> Work:
        kind = self._census.work_of(item.spec.shape, source_of(item.spec))
        work = kind.placed(self.name, item.held_on(self.name), item.shared_gpu_on(self.name), item)
        if work.length is Length.ENGINE and not self._would_hear_of_stop(item):
            work.length = Length.STAGE
        return work

    def _would_hear_of_stop(self, item: Item) -> bool:
        """An engine makes no report during its game's setup. An item of an earlier version may have no engine."""
        assert item.grant is not None
        if (item.waiting and item.grant.started_log_ms is None) or not is_continuous(self._tables, item):
            return False
        if (report := self._memory.engines.get(item.grant.token)) is not None:
            return self._log_ms - report.log_ms <= max(SILENT_ENGINE_MS, 2 * report.warm_up_ms)
        return min(ran_ms(item.grant, self._log_ms), self._log_ms - self._memory.since_log_ms) <= SILENT_ENGINE_MS

    # -- its room ----------------------------------------------------------------------------------------------

    @cached_property
    def now(self) -> Room:
        """What is free at this moment, beside the pass's starts."""
        return self.room_before_pass.without()

    @cached_property
    def room_before_pass(self) -> Room:
        room = self._room_beside_leases.without()
        for program in self._revoked.values():
            room.load.add(program.requirements, 1, program.shared_gpu)
        if self.open_claim is None:
            room.slots -= len(self._revoked)
        return room

    @cached_property
    def soon(self) -> Room:
        """What is free once the stops and the uploads are over. Items count against limits until they are stored."""
        ending = filter(self._is_ending, self.items) if self._memory.ending else ()
        room = self._room_beside_leases.without(map(self._work_of, ending))
        for work_id in self._tables.indexes.leases.get(self.name, ()) if room.limits else ():
            item = self._tables.items[work_id]
            if item.has_exited and item.spec.new.work_type in room.limits:
                room.limits[item.spec.new.work_type] += 1
        return room

    @cached_property
    def _room_beside_leases(self) -> Room:
        tables, name = self._tables, self.name
        limits = {
            work_type: limit - tables.indexes.held_types.get((name, work_type), 0)
            for work_type in self._census.limited_types
            if (limit := limit_of(tables, name, work_type)) is not None
        }
        load = tables.indexes.loads.get(name)
        slots = min(self._count_free_slots(len(self._proposed)), room_for(tables, name))
        room = Room(self.capabilities, load.copy() if load else Load(), slots, limits)
        for work in self._proposed:
            room.add(work)
        return room

    def _count_free_slots(self, starting: int) -> int:
        """A worker may claim for more than its free slots, to have short items at hand."""
        used = len(self.items) + len(self._tables.indexes.copies.get(self.name, ()))
        registered = 0 if self._node is None else self._node.slots
        free = (registered or self._memory.slots.get(self.name) or max(1, used)) - used
        if self.open_claim is None:
            return free
        claimed = self.open_claim.claim.max_items + starting
        if registered and claimed > free:
            # A claim can also overtake the report of an exit. That slot is given out with what the exit frees.
            claimed -= sum(map(self._frees_more_than_slot, self.items))
        return max(free, claimed)

    def _frees_more_than_slot(self, item: Item) -> bool:
        is_loop_stage = item.spec.new.work_type != SELFPLAY and is_loop(source_of(item.spec))
        return is_loop_stage or any(need_of(item.spec.new.requirements)) or self._is_ending(item)
