"""Small worlds on virtual time, for tests of the scheduler."""

from dataclasses import replace

import msgpack

from chaos.sim.scheduling.run import Run, requirements
from chaos.sim.scheduling.worlds import DAY_MS, HOUR_MS, MINUTE_MS, Jobs, Loop, Machine, World
from ringraft.state import commands as ops
from ringraft.state.records import CampaignOrder

ENGINES = [Loop("game", warm_up_ms=10 * MINUTE_MS)]
ONE, TWO, FOUR, H100 = Machine(1), Machine(2), Machine(4, cpus=16), Machine(1, "H100")
BACKLOG, CPU_BACKLOG = Jobs("alice", HOUR_MS), Jobs("alice", HOUR_MS, 0)


def long_job(owner, gpus=1, **fields):
    return Jobs(owner, 9 * DAY_MS, gpus, count=1, **fields)


def job(owner, gpus=1, **fields):
    return Jobs(owner, HOUR_MS, gpus, **{"count": 1, "priority": 100, "from_ms": HOUR_MS} | fields)


def quota(submitter, leases):
    return ops.SetShares(((submitter, "leases", leases),))


def campaign(priority):
    config = msgpack.packb({"board_type": "game"})
    order = CampaignOrder("selfplay", config=config, class_key="game_2p", item_units=10, requirements=requirements(1))
    return ops.CreateCampaign(campaign_id=f"c{priority}", order=replace(order, priority=priority))


def played(machines, jobs, loops=(), *commands, hours=5, report_ms=10 * MINUTE_MS, **fields):
    run = Run(World(machines, jobs, loops, hours * HOUR_MS, report_ms, commands=commands, **fields))
    run.play()
    return run


def has_started(run):
    return any(lease.work == run.world.jobs[-1] for lease in run.history.starts)


def why(run):
    return run.leader.why(list(run.waiting)[-1])


def count_starts(run, jobs):
    return sum(lease.work == jobs for lease in run.history.starts)


def held_by(history, jobs):
    return sum(lease.gpus for lease in history.starts if lease.work == jobs)


def view(run):
    return run.leader.scheduler.view(run.leader.tables, run.now_ms)
