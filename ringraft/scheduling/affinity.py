"""What ties a loop to the workers that it has used.

A training waits for the worker that has its games and its state (``state.training.placement``). And a loop keeps its
last place between two stages, because it has nothing in the queue then, and a job that took it might run for days.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterator
from functools import partial
from itertools import islice
from typing import Final

from ringraft.scheduling import setups, speeds
from ringraft.scheduling.capacity import WORKERS_MAX, demand_of
from ringraft.scheduling.kept import room_for_loops
from ringraft.scheduling.preemption import RoomSearch
from ringraft.scheduling.queues import Queue, plays_in_rounds
from ringraft.scheduling.reserving import QUEUES_MAX
from ringraft.scheduling.room import Length, gpus_of
from ringraft.scheduling.snapshot import LoopPlace, Snapshot
from ringraft.scheduling.usage import GAP_MS, HOUR_MS, SUBMITTER
from ringraft.scheduling.workers import JOB_FACTOR, KeptRoom, Round, Stage, Worker
from ringraft.state.queue.decide import retries
from ringraft.state.queue.scheduling.kept import is_well
from ringraft.state.records import ACTIVE, CampaignOrder, Item, LoopRecord, QueueKey, ShapeKey, source_of
from ringraft.state.tables import Tables
from ringraft.state.training.campaigns import cycle_of_loop, shape_of
from ringraft.state.training.continuous import is_continuous
from ringraft.state.training.datasets import key_of
from ringraft.state.training.games import TRAINING
from ringraft.state.training.placement import trainer_for, trainer_of_item
from ringraft.state.training.timings import SELFPLAY, STAGES

UNREADY_MS_MAX: Final = 30_000
"""The wait for a trainer that has room and does not claim, or that runs something long."""
WAIT_MS_MAX: Final = 1_800_000
"""The longest wait for a busy trainer. That is three times as long as a campaign's item takes by default."""
UPLOAD_MS_MAX: Final = 600_000
"""A loop keeps its last place for this long while it uploads a stage's files, and otherwise for ``GAP_MS``."""
MATCHES_MS_MAX: Final = 600_000
"""During matches without GPUs, a GPU is kept at most this long, and from a job for a quarter of that job's length."""
ENDING_MS_MAX: Final = 600_000
"""The room for a training is kept this long after a self-play item's end. That is a default item's length."""
ENDING_ITEMS_MAX: Final = 16
"""The end of a round is guessed from this many of its running items."""
LEASES_READ_MAX: Final = 1024


def note_loops(snapshot: Snapshot) -> None:
    """Complete a new snapshot with what the loops need."""
    snapshot.memory.trainer_unready_since_ms = bind_trainings(snapshot)
    snapshot.memory.loop_places = keep_loop_places(snapshot)
    note_stages(snapshot)


def bind_trainings(snapshot: Snapshot) -> dict[QueueKey, int]:
    """Set ``only_worker`` of the trainings that wait for their trainers. Return ``trainer_unready_since_ms``."""
    unready_since_ms, log_ms = {}, snapshot.log_ms
    for key, queue in snapshot.queues.items():
        trainer = _trainer_of(snapshot.tables, queue) if key.shape.work_type == TRAINING else None
        if trainer is None or log_ms - queue.since_log_ms >= WAIT_MS_MAX:
            continue
        if not snapshot.fleet[trainer].suits(queue) or _is_behind_in_setup(snapshot.tables, key.shape, trainer):
            continue
        if _would_preempt_needlessly(snapshot, queue, trainer):
            continue
        if not _is_making_room(snapshot, queue, trainer):
            if _would_idle_behind_jobs(snapshot, queue, trainer) or _would_pass_others(snapshot, queue, trainer):
                continue
            unready_since_ms[key] = snapshot.memory.trainer_unready_since_ms.get(key, log_ms)
        is_elsewhere = any(hold.queue is queue and trainer not in hold.reservation.workers for hold in snapshot.holds)
        if log_ms - unready_since_ms.get(key, log_ms) < UNREADY_MS_MAX and not is_elsewhere:
            queue.only_worker = trainer
    return unready_since_ms


def _trainer_of(tables: Tables, queue: Queue) -> str | None:
    if queue.key.campaign:
        return trainer_for(tables, key_of(tables.campaigns[queue.key.campaign].order), queue.key.shape)
    return trainer_of_item(tables, tables.items[queue.first_id])


def _is_making_room(snapshot: Snapshot, queue: Queue, trainer: str) -> bool:
    """Return whether only engines or short items are in the training's way."""
    worker = snapshot.fleet[trainer]
    for hold in worker.holds:
        if hold.queue is queue:
            return hold.reservation.awaits <= Length.SHORT and hold.reservation.free_log_ms is None
    opening = RoomSearch(snapshot, queue).on(worker)
    return opening is not None and (bool(opening.stops) or opening.awaits == Length.SHORT)


def _would_idle_behind_jobs(snapshot: Snapshot, training: Queue, trainer: str) -> bool:
    """Return whether the loop's last GPU would idle during a wait that the jobs on its trainer should outlast."""
    is_running = any(source == training.key.source for _, source in snapshot.tables.indexes.running)
    if is_running or not (training.is_loop_step and training.kind.demand.has_gpu):
        return False
    worker, ledger = snapshot.fleet[trainer], snapshot.memory.ledger
    jobs = (one for one in worker.running if one.length is Length.JOB)
    staying = [one for one in jobs if ledger.expected_item_ms(one.account) > UNREADY_MS_MAX]
    return not worker.room.without(one for one in worker.running if one not in staying).fits(training.kind.demand)


def _would_pass_others(snapshot: Snapshot, training: Queue, trainer: str) -> bool:
    """Return whether it would take the room of a submitter who holds less, although its owner's games have enough."""
    own, standing = training.kind.account[:SUBMITTER], snapshot.shares.standing
    waiting = (one for one in islice(snapshot.queues.values(), QUEUES_MAX) if not one.lacks_leases)
    rivals = {one.kind.account[:SUBMITTER] for one in waiting if snapshot.fleet[trainer].suits(one)}
    if not any(rival[0] == own[0] and standing(rival)[0] < standing(own)[0] for rival in rivals):
        return False
    has_own_room = partial(_fits_without_own_games, training)
    return not has_own_room(snapshot.fleet[trainer]) and any(map(has_own_room, snapshot.workers_for(training)))


def _would_preempt_needlessly(snapshot: Snapshot, training: Queue, trainer: str) -> bool:
    """Return whether a job would be preempted on the trainer, although games can make room on another worker."""
    worker, search = snapshot.fleet[trainer], RoomSearch(snapshot, training, has_waited=True)
    if not snapshot.tables.limits.preempt_margin or any(hold.queue is training for hold in worker.holds):
        return False
    if (opening := search.on(worker)) is None or opening.cost.priority < 0:
        return False
    others = [one for one in snapshot.workers_for(training) if one is not worker]
    if any(_fits_without_own_games(training, one) for one in others):
        return True
    return any(one is not None and not one.awaits and one.cost.priority < 0 for one in map(search.on, others))


def _fits_without_own_games(training: Queue, worker: Worker) -> bool:
    own = training.kind.account[:SUBMITTER]
    games = (one for one in worker.occupants if one.length <= Length.SHORT and one.account[:SUBMITTER] == own)
    return worker.room.without(games).fits(training.kind.demand)


def _is_behind_in_setup(tables: Tables, shape: ShapeKey, trainer: str) -> bool:
    """Return whether the trainer is in a setup, and another worker that could run the training is set up."""
    if not setups.is_setting_up(tables, trainer, shape.variant):
        return False
    return any(setups.is_set_up(tables, name, shape.variant) and is_well(tables, shape, name) for name in tables.nodes)


def note_stages(snapshot: Snapshot) -> None:
    """Set ``Fleet.stages`` and ``Fleet.large_stages``. Long jobs in the wrong places would keep those from starting."""
    tables, capacity, fleet = snapshot.tables, snapshot.memory.capacity, snapshot.fleet
    going_on = {source for _, source in tables.indexes.running}.union(*fleet.kept.values())
    for loop_id in dict.fromkeys((*snapshot.memory.loop_places, *(key.source for key in snapshot.queues))):
        if (loop := tables.loops.get(loop_id)) is None or loop.state != ACTIVE:
            continue
        waiting = [queue for key, queue in snapshot.queues.items() if key.source == loop_id and not queue.lacks_leases]
        shapes = [shape for shape, source in tables.indexes.running if source == loop_id]
        shapes += (queue.key.shape for queue in waiting)
        if loop.order is not None:
            shapes += shape_of(tables, loop.order.play), shape_of(tables, loop.order.train)
        elif (place := snapshot.memory.loop_places.get(loop_id)) is not None:
            shapes += filter(None, [place.round and place.round.shape, place.training])
        stages = {demand_of(tables, shape): shape for shape in shapes if not shape.excluded_nodes}
        stages = {demand: shape for demand, shape in stages.items() if demand.has_gpu}
        gpu_shapes = (*stages.values(), *snapshot.kinds.gpu_shapes)
        most_gpus = max((capacity.places(tables, shape).gpus for shape in gpu_shapes), default=0)
        last, dataset = fleet.last_rounds.get(loop_id), tables.datasets.get(loop.key)
        about_to_start = (queue for queue in waiting if _has_no_job_in_way(snapshot, queue))
        paused_on = last.places if last is not None and (loop_id in going_on or any(about_to_start)) else ()
        for demand, shape in stages.items():
            places, account = capacity.places(tables, shape), snapshot.kinds.of(shape, loop_id).account
            is_large = gpus_of(demand.requirements) > 1 or any(map(demand.exceeds, stages)) or places.gpus < most_gpus
            trainer = dataset.trainer if dataset is not None and demand.work_type == TRAINING else None
            if 0 < len(places.workers) < WORKERS_MAX:  # A longer list is cut, so it cannot show a last room.
                stage = Stage(loop_id, account, demand, places.workers, is_large, trainer, waiting, paused_on)
                fleet.stages.append(stage)
    fleet.large_stages = [stage for stage in fleet.stages if stage.is_large]


def _has_no_job_in_way(snapshot: Snapshot, stage: Queue) -> bool:
    return any(room_for_loops(one, Length.JOB).fits(stage.kind.demand) for one in snapshot.workers_for(stage))


def keep_loop_places(snapshot: Snapshot) -> dict[str, LoopPlace]:
    """Set ``Fleet.kept`` for the loops that are between two stages. Return ``loop_places``."""
    tables, log_ms, known = snapshot.tables, snapshot.log_ms, snapshot.memory.loop_places
    places, uploading = _places_of_leases(tables)
    for loop_id, place in (uploading | known).items():
        loop = tables.loops.get(loop_id)
        if loop_id in places or loop is None or loop.state != ACTIVE or loop.is_backing_off:
            continue
        left_log_ms = place.left_log_ms or log_ms
        until_log_ms = place.until_log_ms or log_ms + GAP_MS
        is_retrying = _retries_elsewhere(snapshot, loop_id, place.worker)
        if loop_id in uploading:
            until_log_ms = min(log_ms + GAP_MS, left_log_ms + UPLOAD_MS_MAX)
        elif is_retrying:
            until_log_ms = left_log_ms + retries.WAIT_MS_MAX + GAP_MS
        elif log_ms >= until_log_ms:
            continue
        places[loop_id] = place._replace(left_log_ms=left_log_ms, until_log_ms=until_log_ms)
        if log_ms < until_log_ms and is_retrying:
            snapshot.fleet.kept[place.worker][loop_id] = KeptRoom(place.demand, Length.JOB, HOUR_MS)
        elif log_ms < until_log_ms and _is_between_stages(snapshot, loop_id, place.worker):
            snapshot.fleet.kept[place.worker][loop_id] = KeptRoom(place.demand)
            if loop_id not in uploading:
                snapshot.fleet.kept_leases[loop_id] = place.submitter
    for loop_id, place in places.items():
        with_gpu = _keep_during_matches(snapshot, loop_id, place, known.get(loop_id, place))
        with_round = with_gpu._replace(round=_follow_round(snapshot, loop_id, known.get(loop_id, place).round))
        places[loop_id] = _keep_for_training(snapshot, loop_id, with_round, known.get(loop_id))
        if tables.paused and _may_wait_for_pause(tables, loop_id, place.demand.work_type):
            for kept in snapshot.fleet.kept.values():
                kept.pop(loop_id, None)
            snapshot.fleet.kept_leases.pop(loop_id, None)
            snapshot.fleet.last_rounds.pop(loop_id, None)
    return places


def _retries_elsewhere(snapshot: Snapshot, loop_id: str, worker: str) -> bool:
    """Return whether all waiting items of a loop avoid a worker for now, because they have failed there."""
    waiting = [snapshot.tables.items.get(one.first_id) for key, one in snapshot.queues.items() if key.source == loop_id]
    known = (None if item is None else item.spec.retries for item in waiting)
    return bool(waiting) and all(one is not None and one.failures and worker in one.avoided for one in known)


def _follow_round(snapshot: Snapshot, loop_id: str, last: Round | None) -> Round | None:
    """Return a loop's latest round, and add it to ``Fleet.last_rounds`` once it wants no further place."""
    tables, log_ms, loop = snapshot.tables, snapshot.log_ms, snapshot.tables.loops.get(loop_id)
    waiting = [key.shape for key in snapshot.queues if key.source == loop_id and key.shape.work_type == SELFPLAY]
    running = [shape for shape, source in tables.indexes.running if source == loop_id and shape.work_type == SELFPLAY]
    if (shape := next(iter(waiting or running), None)) is not None and (last is None or last.is_over):
        last = Round(shape, log_ms, Counter())
    if last is None or loop is None or loop.state != ACTIVE or not demand_of(tables, shape or last.shape).has_gpu:
        return None
    playing = min(LEASES_READ_MAX, sum(tables.indexes.running[shape, loop_id] for shape in running))
    places = last.places if playing == last.places.total() else _count_places(tables, loop_id, running)
    if waiting:
        return Round(waiting[0], log_ms, places)
    snapshot.fleet.last_rounds[loop_id] = last._replace(places=last.places | places, is_over=not running)
    return snapshot.fleet.last_rounds[loop_id]


def _count_places(tables: Tables, loop_id: str, shapes: Collection[ShapeKey]) -> Counter[str]:
    """Return how many of a loop's items of these shapes each worker runs."""
    grants = (item.grant for item in _running_items(tables, loop_id, shapes))
    return Counter(grant.node_id.lower() for grant in grants if grant is not None)


def _running_items(tables: Tables, loop_id: str, shapes: Collection[ShapeKey]) -> Iterator[Item]:
    leased = (work_id for key, ids in tables.indexes.loop_leases.items() if key[0] in shapes for work_id in ids)
    items = map(tables.items.__getitem__, islice(leased, LEASES_READ_MAX))
    return (item for item in items if source_of(item.spec) == loop_id and not item.has_exited)


def _may_wait_for_pause(tables: Tables, loop_id: str, stage: str) -> bool:
    """Return whether a paused work type can keep a loop from going on after a stage. Any stage can follow a match."""
    following = {SELFPLAY: (SELFPLAY, TRAINING), TRAINING: ("evaluation",)}.get(stage, STAGES)
    ready = (key.work_type for key, shape in tables.indexes.shapes.items() if shape.count_of(loop_id))
    return not tables.paused.keys().isdisjoint(("plan", *following, *ready))


def _keep_during_matches(snapshot: Snapshot, loop_id: str, place: LoopPlace, before: LoopPlace) -> LoopPlace:
    """Keep a loop's last GPU from long jobs while only short matches without GPUs come before it needs that again."""
    tables, demand, loop = snapshot.tables, place.demand, snapshot.tables.loops.get(loop_id)
    plays_on_cpus = not demand.has_gpu if demand.work_type == SELFPLAY else before.plays_on_cpus
    if demand.has_gpu and place.left_log_ms is None:
        return place._replace(with_gpu=(place.worker, demand, snapshot.log_ms), plays_on_cpus=plays_on_cpus)
    place = place._replace(with_gpu=before.with_gpu, plays_on_cpus=plays_on_cpus)
    if place.with_gpu is None or loop is None or loop.state != ACTIVE:
        return place
    shapes = [shape for shape, source in tables.indexes.running if source == loop_id]
    shapes += (key.shape for key in snapshot.queues if key.source == loop_id)
    stages = [demand_of(tables, shape) for shape in shapes if shape.work_type in STAGES] or [demand]
    worker, kept, used_log_ms = place.with_gpu
    matches = tables.stages.get((loop.key, "evaluation"))
    idle_ms = max(snapshot.log_ms - used_log_ms, min(run.took_ms for run in matches.runs) if matches else 0)
    if idle_ms >= MATCHES_MS_MAX or any(one.has_gpu or one.work_type == TRAINING for one in stages):
        return place
    if not plays_on_cpus or _has_games_to_train_on(tables, loop):
        snapshot.fleet.kept[worker][loop_id] = KeptRoom(kept.only_gpus(), Length.JOB, JOB_FACTOR * idle_ms)
    return place


def _has_games_to_train_on(tables: Tables, loop: LoopRecord) -> bool:
    cycle = cycle_of_loop(tables, loop)
    return cycle is not None and not cycle.lacks_games


def _keep_for_training(snapshot: Snapshot, loop_id: str, place: LoopPlace, before: LoopPlace | None) -> LoopPlace:
    """Keep the training's room while a round's self-play ends, as the training would reserve it if it were due."""
    tables, loop = snapshot.tables, snapshot.tables.loops.get(loop_id)
    if loop is None or loop.state != ACTIVE or not plays_in_rounds(tables, loop_id):
        return place
    running, training = Counter[str](), None if before is None else before.training
    for (shape, source), count in tables.indexes.running.items():
        if source == loop_id:
            running[shape.work_type] += count
            training = shape if shape.work_type == TRAINING else training
    if loop.order is not None:
        training = shape_of(tables, loop.order.train)
    elif training is None:
        training = shape_of(tables, CampaignOrder(TRAINING, b"", class_key=loop.class_key))
    place = place._replace(playing=running[SELFPLAY], ending_log_ms=None, training=training)
    if before is None or running.total() > place.playing or any(key.source == loop_id for key in snapshot.queues):
        return place
    ending_log_ms = snapshot.log_ms if place.playing < before.playing else before.ending_log_ms
    if ending_log_ms is None or snapshot.log_ms - ending_log_ms >= ENDING_MS_MAX:
        return place
    demand, able = demand_of(tables, training), snapshot.memory.capacity.places(tables, training).workers
    if gpus_of(demand.requirements) <= gpus_of(place.demand.requirements) and place.worker in able:
        return place._replace(ending_log_ms=ending_log_ms)  # The loop's last place is enough.
    if (left_ms := _round_left_ms(snapshot, loop_id)) > place.playing * ENDING_MS_MAX:
        return place._replace(ending_log_ms=ending_log_ms)  # The room would be given up before the training is due.
    barred = Length.JOB if place.playing else Length.ENGINE
    for name in (trainer_for(tables, loop.key, training), place.worker):
        if demand.has_gpu and name in able and room_for_loops(snapshot.fleet[name], barred, loop_id).fits(demand):
            if snapshot.fleet.kept[place.worker].get(loop_id) == KeptRoom(place.demand):
                del snapshot.fleet.kept[place.worker][loop_id]
            snapshot.fleet.kept[name][loop_id] = KeptRoom(demand, barred, JOB_FACTOR * round(left_ms))
            break
    return place._replace(ending_log_ms=ending_log_ms)


def _round_left_ms(snapshot: Snapshot, loop_id: str) -> float:
    """Guess when a loop's running self-play ends. An overdue item should take as long again as it is overdue."""
    tables, log_ms = snapshot.tables, snapshot.log_ms
    shapes = [shape for shape, source in tables.indexes.running if source == loop_id]

    def left_ms(item: Item) -> float:
        assert item.grant is not None
        if not is_continuous(tables, item):
            usual_ms = speeds.usual_ms(tables, item)
            return 0 if usual_ms is None else abs(usual_ms - speeds.ran_ms(item.grant, log_ms))
        if item.spec.campaign is not None:
            return 0  # An endless loop's engines all stop when it has enough games.
        report = snapshot.memory.contacts.engines.get(item.grant.token)
        return math.inf if report is None else abs(report.ends_log_ms - log_ms)

    return max(map(left_ms, islice(_running_items(tables, loop_id, shapes), ENDING_ITEMS_MAX)), default=0)


def _is_between_stages(snapshot: Snapshot, loop_id: str, worker: str) -> bool:
    """Return whether a loop's next items are yet to come, or wait for a trainer that they may have to give up."""
    indexes = snapshot.tables.indexes
    if any(source == loop_id and shape.work_type in STAGES for shape, source in indexes.running):
        return False
    if waiting := [key for key in snapshot.queues if key.source == loop_id and key.shape.work_type in STAGES]:
        is_of_use = any(
            worker in snapshot.memory.capacity.places(snapshot.tables, key.shape).workers for key in waiting
        )
        return is_of_use and all(snapshot.queues[key].only_worker not in (None, worker) for key in waiting)
    return loop_id in indexes.loop_items


def _places_of_leases(tables: Tables) -> tuple[dict[str, LoopPlace], dict[str, LoopPlace]]:
    """Return a place of each loop that runs a program, if possible with a GPU, and of each that uploads files."""
    running, uploading = dict[str, LoopPlace](), dict[str, LoopPlace]()
    for (shape, _, _), work_ids in tables.indexes.loop_leases.items():
        for item in (tables.items[work_id] for work_id in reversed(work_ids)):
            assert item.grant is not None
            place = LoopPlace(item.grant.node_id.lower(), demand_of(tables, shape), shape.submitter)
            if not item.has_exited:
                if place.demand.has_gpu or source_of(item.spec) not in running:
                    running[source_of(item.spec)] = place
                break
            uploading[source_of(item.spec)] = place
    return running, uploading
