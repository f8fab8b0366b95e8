"""Rebuilds a lost cluster from a backup."""

from __future__ import annotations

import asyncio
from pathlib import Path

from ringraft.fleet.deploy import INSTALL_S, Deployment, data_dir, stage
from ringraft.fleet.fanout import HostPool, Result
from ringraft.fleet.hosts import Host
from ringraft.fleet.release import sha256_of


async def restore_cluster(pool: HostPool, plan: Deployment, backup: Path) -> list[Result]:
    """Restore every voter's data directory from ``backup``, without starting any node.

    Start the voters only if this succeeded on all of them. Voters without data would bootstrap an empty cluster and
    overwrite the others. Running it again skips the voters that are already restored.
    """
    assert plan.release is not None
    release, voters = plan.release, plan.cluster.voters
    sha256 = await asyncio.to_thread(sha256_of, backup)
    peers = ",".join(f"{voter.name}={voter.api_address}" for voter in voters)

    async def restore(host: Host) -> Result:
        probed = await stage(pool, host, plan)
        pool.report(host.name, f"copying {backup.name}")
        remote, incoming = await pool.remote(host), f"{pool.prefix}/incoming/{sha256}.backup"
        await remote.put(backup, incoming)
        done = await remote.call(
            "restore", timeout_s=INSTALL_S, release=release.release_id, backup=incoming, sha256=sha256, peers=peers,
            node_id=host.name, data_dir=data_dir(pool.prefix, has_unit=bool(probed["has_systemd"])),
        )  # fmt: skip
        message = "restored from the backup" if done["restored"] else "already restored"
        pool.report(host.name, message)
        return Result(host.name, message)

    return await pool.each(voters, restore)
