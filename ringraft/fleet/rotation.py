"""Replaces the cluster secret in three rolling restarts, so that the nodes always accept what the others send."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

from ringraft.fleet.deploy import Deployment
from ringraft.fleet.fanout import HostPool, Result
from ringraft.fleet.hosts import Host
from ringraft.fleet.secret import holders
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
            results |= await _restart_workers(pool, step, options, holder)
    return [results[host.name] for host in cluster.hosts if host.name in results], True


async def _restart_workers(pool: HostPool, plan: Deployment, options: UpdateOptions, holder: str) -> dict[str, Result]:
    """A worker verifies the voters' requests with a key that derives from the secret. It gets that key at its start."""
    workers = [host for host in plan.cluster.hosts if host not in holders(plan.cluster)]

    async def reach(host: Host) -> Result:
        await pool.remote(host)
        return Result(host.name, "")

    results = {result.name: result for result in await pool.each(workers, reach)}
    reached = [host for host in workers if results[host.name].is_ok]
    return results | {one.name: one for one in await Update(pool, reached, plan, options, holder, Goal.RESTART).run()}
