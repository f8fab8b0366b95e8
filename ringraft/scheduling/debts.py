"""Who holds more than their fair share now. The ledger adds that up over time.

The fair share divides what siblings hold together by their weights, and gives nobody more than they want. So using
what nobody else wanted is no debt. Nor is using a worker on which no waiting rival could start more.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping

from ringraft.scheduling.census import Queue
from ringraft.scheduling.snapshot import Snapshot
from ringraft.scheduling.speeds import ran_ms
from ringraft.scheduling.work import Party, levels_of
from ringraft.scheduling.workers import Worker
from ringraft.state.training.continuous import is_continuous


def settle_debts(snapshot: Snapshot) -> None:
    census, ledger = snapshot.census, snapshot.memory.ledger
    waiting: defaultdict[Party, list[Queue]] = defaultdict(list)
    wanted: defaultdict[Party, float] = defaultdict(float)
    for queue in filter(snapshot.has_workers, census.queues):
        # At its quota, a submitter's kinds of work still wait for each other.
        is_at_quota = snapshot.leases_of(queue.key.shape.submitter).soon < queue.members
        for level in levels_of(queue.work.party)[is_at_quota:]:
            waiting[level].append(queue)
            wanted[level] += queue.count * queue.members * queue.work.size if queue.work.size else 0

    unwanted: defaultdict[Party, float] = defaultdict(float)
    for worker in snapshot.busy_workers():
        held_here: defaultdict[Party, float] = defaultdict(float)
        for work in worker.running:
            assert work.item is not None and work.item.grant is not None
            if not is_continuous(snapshot.tables, work.item):
                ledger.note_run(ran_ms(work.item.grant, snapshot.log_ms))
            for level in levels_of(work.party):
                held_here[level] += work.size
        for party, size in held_here.items():
            rivals = [rival for rival in waiting if rival != party and rival[:-1] == party[:-1]]
            if rivals and not any(_could_start_more(worker, rival, waiting[rival]) for rival in rivals):
                unwanted[party] += size

    contested = {party: size - unwanted[party] for party, size in snapshot.held.items()}
    for party, size in contested.items():
        wanted[party] += size
    excess = _excess_of(contested, wanted, defaultdict(lambda: 1, census.weights))
    ledger.settle(snapshot.log_ms, census.held, excess, unwanted)


def _could_start_more(worker: Worker, party: Party, queues: Iterable[Queue]) -> bool:
    """Return whether one of the party's waiting items would fit there, if only its own work ran."""
    room = worker.soon.without(work for work in worker.running if work.party[: len(party)] != party)
    return any(room.fits(queue.work) and worker.suits(queue) for queue in queues)


def _excess_of(
    held: Mapping[Party, float], wanted: Mapping[Party, float], weights: Mapping[Party, float]
) -> dict[Party, float]:
    """Return how much each party holds beyond its fair share. ``wanted`` includes what it holds."""
    families: defaultdict[Party, list[Party]] = defaultdict(list)
    for party in wanted:
        families[party[:-1]].append(party)
    excess = {}
    for siblings in families.values():
        left = sum(held.get(party, 0) for party in siblings)
        weight_left = sum(weights[party] for party in siblings)
        for party in sorted(siblings, key=lambda party: wanted[party] / weights[party]):
            fair = min(wanted[party], left * weights[party] / weight_left)
            excess[party] = held.get(party, 0) - fair
            left -= fair
            weight_left -= weights[party]
    return excess
