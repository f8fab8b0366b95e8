"""Finds out, before any node is stopped, whether a release can start on a host, and whether an update can be undone.

A release cannot start on a voter once the cluster has agreed on a newer command version, nor with settings that it
does not know.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence

from ringraft.fleet.deploy import Deployment
from ringraft.fleet.drift import Equipment, read_settings, settings_files
from ringraft.fleet.facts import Facts
from ringraft.fleet.fanout import HostPool, Result
from ringraft.fleet.hosts import Host
from ringraft.fleet.onhost.settings import TRY_S
from ringraft.fleet.release import command_version
from ringraft.fleet.survey import ask_any, probe

ANSWER_S = 30.0


async def announced_versions(pool: HostPool, voters: Sequence[Host]) -> dict[str, int]:
    """Return each voter's command version, whose minimum the cluster uses. Empty if no voter answers."""
    rows = (await ask_any(pool, voters, "/raft/members") or {}).get("items", ())
    return {row["node_id"]: row["command_version"] for row in rows if row["role"] == "voter" and row["data_id"]}


def too_old(host: Host, release: str, probed: Facts, announced: Mapping[str, int]) -> str | None:
    """Return why an installed release cannot read a voter's log, or None."""
    supported, used = probed["command_versions"].get(release), min(announced.values(), default=0)
    if not host.is_voter or supported is None or supported >= used:
        return None
    return (
        f"{release} supports command version {supported}, and the cluster has moved to {used} for good. Voters can go "
        "back only by restoring a backup from before the update (fleet deploy --restore); --nodes can name workers"
    )


async def settings_fault(pool: HostPool, host: Host, plan: Deployment, probed: Facts, release: str) -> str | None:
    """Return an installed release's objection to the settings that the host has after ``plan``, or None."""
    if not plan.configures:
        files = (await read_settings(pool, host))["written"]
    elif probed["pid"] is None or plan.gives_first_tls(probed) or probed["has_systemd"] != probed["has_unit"]:
        return None  # The settings name files that are not there yet.
    else:
        files = settings_files(plan.cluster, host, pool.prefix, Equipment.of(probed))
    remote = await pool.remote(host)
    tried = await remote.call("try_settings", timeout_s=TRY_S + ANSWER_S, release=release, files=files)
    return str(tried["fault"]) if tried["fault"] else None


async def one_way_steps(pool: HostPool, hosts: Sequence[Host], plan: Deployment) -> list[str]:
    """Return a sentence for each reason why ``fleet rollback`` could not undo an update of ``hosts``."""
    assert plan.release is not None
    release = plan.release

    async def try_previous(host: Host) -> Result:
        probed = await probe(pool, host)
        previous = probed["current"]
        fault = None
        if previous is not None and previous != release.release_id:
            fault = await settings_fault(pool, host, plan, probed, previous)
        return Result(host.name, f"{previous} does not start with the new settings ({fault})" if fault else "")

    by_fault: dict[str, list[str]] = {}
    for result in await pool.each(hosts, try_previous, is_quiet=True):
        if result.is_ok and result.detail:
            by_fault.setdefault(result.detail, []).append(result.name)
    found = [f"on {', '.join(on)}, {fault}; a rollback needs them removed first" for fault, on in by_fault.items()]
    supported = await asyncio.to_thread(command_version, release)
    return [*await version_step(pool, plan.cluster.voters, hosts, supported), *found]


async def version_step(
    pool: HostPool, voters: Sequence[Host], moving: Sequence[Host], supported: int | None, *, only_stopped: bool = False
) -> list[str]:
    """Return a sentence if the command version rises once the hosts ``moving`` support the version ``supported``.

    With ``only_stopped``, hosts whose node runs keep their release, as in a deployment.
    """

    async def look(host: Host) -> Result:
        return Result(host.name, "", facts=await probe(pool, host))

    probed = {one.name: one.facts for one in await pool.each(voters, look, is_quiet=True) if one.is_ok}
    installed = {
        name: facts["command_versions"].get(facts["current"] or "")
        for name, facts in probed.items()
        if facts["has_data"]
    }
    before = await announced_versions(pool, voters) or {name: known for name, known in installed.items() if known}
    if not before or supported is None:
        return []
    names = {host.name for host in moving} & before.keys() & probed.keys()
    after = before | {name: supported for name in names if not only_stopped or probed[name]["pid"] is None}
    if min(after.values()) <= min(before.values()):
        return []
    return [
        f"when the last voter starts, the command version rises from {min(before.values())} to "
        f"{min(after.values())}, and no voter can run the previous release again. Make a backup first "
        "(ringraft backup create FILE), or try the release on all but one voter with --nodes"
    ]
