"""Replaces the cluster secret in three rolling restarts, so that the nodes always accept what the others send."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

from ringraft.fleet.deploy import Deployment
from ringraft.fleet.fanout import HostPool, Result
from ringraft.fleet.hosts import Host
from ringraft.fleet.secret import holders
from ringraft.fleet.survey import probe
from ringraft.fleet.update import Goal, Update, UpdateOptions

STEPS = ("accept the new secret", "send the new secret", "refuse the old secret")


def remaining_steps(lines: Sequence[str], new: str) -> list[tuple[str, ...]]:
    """Return the secret file's lines at each step that is left. ``lines`` are those of the step that was begun last."""
    old = next((line for line in lines if line != new), None)
    if old is None:
        return [(new,)]
    steps = [(old, new), (new, old), (new,)]
    return steps[1:] if lines[0] == new else steps


async def rotate(
    pool: HostPool,
    plan: Deployment,
    options: UpdateOptions,
    holder: str,
    steps: Sequence[tuple[str, ...]],
    begin: Callable[[tuple[str, ...]], None],
) -> tuple[list[Result], bool]:
    """Carry out ``steps``, and call ``begin`` before each. Return the hosts' results, and whether all steps are done.

    A step that fails on a host with the secret ends the rotation, which can be repeated from that step. A worker with
    a token does not hold it up.
    """
    cluster = plan.cluster
    results: dict[str, Result] = {}
    for number, lines in enumerate(steps, len(STEPS) - len(steps)):
        pool.report(f"step {number + 1} of {len(STEPS)}", STEPS[number])
        begin(lines)
        step = replace(plan, secret="\n".join(lines))
        done = await Update(pool, holders(cluster), step, options, holder, Goal.SETTINGS).run()
        results |= {result.name: result for result in done}
        if not all(result.is_ok for result in done):
            return list(results.values()), False
        if number == 1:
            results |= await _renew_workers(pool, step, options, holder)
    return [results[host.name] for host in cluster.hosts if host.name in results], True


async def _renew_workers(pool: HostPool, plan: Deployment, options: UpdateOptions, holder: str) -> dict[str, Result]:
    """Give a token to each running worker that still has the secret. Its heartbeats bring it the new node key."""
    workers = [host for host in plan.cluster.hosts if host not in holders(plan.cluster)]

    async def look(host: Host) -> Result:
        probed = await probe(pool, host)
        return Result(host.name, "", facts={"runs": probed["pid"] is not None})

    found = {result.name: result for result in await pool.each(workers, look)}
    results = {name: result for name, result in found.items() if not result.is_ok}
    running = [host for host in workers if found[host.name].facts.get("runs")]
    renewed = await Update(pool, running, plan, options, holder, Goal.SETTINGS).run()
    return results | {result.name: result for result in renewed}
