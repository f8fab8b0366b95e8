"""Uploads and downloads a model, which is a file or a directory."""

from __future__ import annotations

import asyncio
import os
import tempfile
from pathlib import Path

from ringraft.base import packed_directory
from ringraft.base.filenames import safe_name
from ringraft.base.scratch import scratch_directory
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.client import Client
from ringraft.client.transfer import get_file, put_file
from ringraft.data.store import StoreError


async def put_model(client: Client, path: Path) -> str:
    """Upload a model, and return its SHA-256. Raises CommandFailed, ClientError, OSError."""
    if not await asyncio.to_thread(path.is_dir):
        return await put_file(client, path)
    with scratch_directory() as scratch:
        name = safe_name((await asyncio.to_thread(path.resolve)).name) or "model"
        archive = Path(scratch, safe_name(name + packed_directory.SUFFIX))
        try:
            await asyncio.to_thread(packed_directory.pack, path, name, archive)
        except (packed_directory.BadDirectory, StoreError) as error:
            raise CommandFailed(ExitCode.USAGE, f"the directory {path} cannot be a model: {error}") from None
        return await put_file(client, archive)


async def get_model(client: Client, sha256: str, to: Path) -> Path:
    """Download a model into ``to`` under its own name, and return its path. Raises as ``put_model`` does."""
    await asyncio.to_thread(to.mkdir, parents=True, exist_ok=True)
    with scratch_directory(to) as scratch:
        return await asyncio.to_thread(_place, await get_file(client, sha256, scratch), to)


def _place(path: Path, to: Path) -> Path:
    if packed_directory.is_packed(path):
        try:
            path = packed_directory.unpack(path, Path(tempfile.mkdtemp(dir=path.parent)))
        except packed_directory.BadDirectory as error:
            raise CommandFailed(ExitCode.ERROR, f"the model cannot be unpacked: {error}") from None
    if os.path.lexists(to / path.name):
        raise CommandFailed(ExitCode.USAGE, f"{to / path.name} exists; remove it, or name another directory with --to")
    return path.rename(to / path.name)
