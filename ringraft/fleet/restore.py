"""Rebuilds a lost cluster from a backup."""

from __future__ import annotations

import asyncio
import hashlib
import tarfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from ringraft.base.scratch import scratch_directory
from ringraft.fleet.deploy import INSTALL_S, Deployment, stage
from ringraft.fleet.drift import data_dir
from ringraft.fleet.fanout import HostPool, Result
from ringraft.fleet.hosts import Host
from ringraft.fleet.release import sha256_of

BATCH_BYTES: Final = 256 << 20
BATCH_PATHS: Final = 5000
"""Files travel in archives of about this size and count. A deployment that is run again skips those that arrived."""
VERIFIED_BYTES_PER_S: Final = 10 << 20
PATH_S: Final = 0.05
"""What a slow host needs to restore a byte and a file. They extend the time limit."""


async def restore_cluster(
    pool: HostPool, plan: Deployment, backup: Path, files: tuple[Path, Sequence[str]] | None = None
) -> list[Result]:
    """Restore every voter's data directory from ``backup``, without starting any node.

    ``files`` is the directory of the backup's files, and the relative paths in it that each voter gets.

    Start the voters only if this succeeded on all of them. Voters without data would bootstrap an empty cluster and
    overwrite the others. Running it again skips the voters that are already restored.
    """
    assert plan.release is not None
    release, voters = plan.release, plan.cluster.voters
    sha256 = await asyncio.to_thread(sha256_of, backup)
    peers = ",".join(f"{voter.name}={voter.api_address}" for voter in voters)
    batches, more_s = ([], 0.0) if files is None else await asyncio.to_thread(_batches, *files)

    async def restore(host: Host) -> Result:
        probed = await stage(pool, host, plan)
        data = data_dir(pool.prefix, has_unit=bool(probed["has_systemd"]))
        if files is not None:
            await _send_files(pool, host, files[0], batches, sha256=sha256, data_dir=data)
        pool.report(host.name, f"copying {backup.name}")
        remote, incoming = await pool.remote(host), f"{pool.prefix}/incoming/{sha256}.backup"
        await remote.put(backup, incoming)
        done = await remote.call(
            "restore", timeout_s=INSTALL_S + more_s, release=release.release_id, backup=incoming, sha256=sha256,
            peers=peers, node_id=host.name, data_dir=data, has_files=files is not None, more_s=more_s,
        )  # fmt: skip
        message = "restored from the backup" if done["restored"] else "already restored"
        pool.report(host.name, message)
        return Result(host.name, message)

    return await pool.each(voters, restore)


def _batches(directory: Path, paths: Sequence[str]) -> tuple[list[list[str]], float]:
    """The paths in batches, and the extra time for restoring them."""
    sizes = [(directory / path).stat().st_size for path in paths]

    def divided() -> Iterator[list[str]]:
        batch: list[str] = []
        batch_bytes = 0
        for path, size_bytes in zip(paths, sizes, strict=True):
            if batch and (batch_bytes + size_bytes > BATCH_BYTES or len(batch) >= BATCH_PATHS):
                yield batch
                batch, batch_bytes = [], 0
            batch.append(path)
            batch_bytes += size_bytes
        yield batch

    return list(divided()), sum(sizes) / VERIFIED_BYTES_PER_S + len(paths) * PATH_S


async def _send_files(
    pool: HostPool, host: Host, directory: Path, batches: Sequence[list[str]], **restore: str
) -> None:
    remote = await pool.remote(host)
    known = await remote.call("stage_files", timeout_s=INSTALL_S, batch=None, **restore)
    for number, batch in enumerate(() if known["is_restored"] else batches, 1):
        name = hashlib.sha256("\n".join(batch).encode()).hexdigest()
        if name not in known["batches"]:
            pool.report(host.name, f"copying files, part {number} of {len(batches)}")
            with scratch_directory() as scratch:
                await asyncio.to_thread(_pack, directory, batch, scratch / "files.tar")
                await remote.put(scratch / "files.tar", f"{pool.prefix}/incoming/{name}.tar")
            await remote.call("stage_files", timeout_s=INSTALL_S, batch=name, **restore)


def _pack(directory: Path, paths: Sequence[str], target: Path) -> None:
    with tarfile.open(target, "w", dereference=True) as archive:
        for path in paths:
            archive.add(directory / path, path)
