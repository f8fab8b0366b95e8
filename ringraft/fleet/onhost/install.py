"""Installs a release's virtual environment, and restores a backup.

A release with the same locked packages as an installed one hard-links that environment and reinstalls only ringraft.
Otherwise all voters would compile the same packages at once while serving, and miss heartbeats.
"""

from __future__ import annotations

import hashlib
import json
import os
import platform
import re
import shutil
import sys
import tarfile
import venv
import zipfile
from pathlib import Path
from typing import Any

from ringraft.fleet.onhost.packages import LOCKS, PIP_S, install_lock, link_or_copy
from ringraft.fleet.onhost.prefix import OUTPUT_CHARS, Prefix, Refused, free_bytes, has_content, run, write

PYTHON_MIN = (3, 11)
FREE_BYTES_MIN = 64 * 1024 * 1024
"""Minimum free space for an installation. A node stops when its disk is full."""
RESTORE_S = 1800
STAGED_PATH = re.compile(r"(?:(?:[0-9a-f]{2}|names)/[0-9a-f]{64}|ringraft-backup-files)\Z")


def install(here: Prefix, params: dict[str, Any]) -> dict[str, Any]:
    """Build ``releases/ID`` from the uploaded bundle, without touching the running release."""
    release, bundle = params["release"], Path(params["bundle"])
    if here.is_finished(release):
        bundle.unlink(missing_ok=True)
        store_release_key(here, params["key"])
        return {"installed": False}
    if sys.version_info[:2] < PYTHON_MIN:
        raise Refused("python", f"{sys.executable} is Python {platform.python_version()}, but 3.11 or newer is needed")
    free, _ = free_bytes(here.prefix)
    if free < FREE_BYTES_MIN:
        raise Refused(
            "disk_full", f"only {free >> 20} MiB are free in {here.prefix}; installing needs {FREE_BYTES_MIN >> 20} MiB"
        )
    directory = here.releases / release
    incoming = directory / "incoming"
    if directory.exists():
        shutil.rmtree(directory)
    directory.mkdir(parents=True)
    try:
        unpack(bundle, params["sha256"], incoming)
        needs = _dependency_hash(incoming)
        _create_venv(directory, incoming, params["online"], _reusable_venv(here, needs))
        note = {"release": release, "python": platform.python_version(), "wheel": params["wheel"], "needs": needs}
        write(directory / "release.json", json.dumps(note), 0o644)
        store_release_key(here, params["key"])
    except BaseException:
        shutil.rmtree(directory, ignore_errors=True)
        raise
    finally:
        bundle.unlink(missing_ok=True)
    shutil.rmtree(incoming)
    return {"installed": True}


def store_release_key(here: Prefix, key: str | None) -> None:
    """Store the release key, if one is given. From then on only releases signed with it are installed."""
    if key is not None:
        write(here.release_key, key, 0o644)


def unpack(bundle: Path, sha256: str, directory: Path) -> None:
    """Verify the uploaded bundle's hash and extract it."""
    with bundle.open("rb") as file:
        found = hashlib.sha256()
        while piece := file.read(1 << 20):
            found.update(piece)
    if found.hexdigest() != sha256:
        raise Refused("copy", f"{bundle.name} was corrupted in transfer")
    directory.mkdir()
    with tarfile.open(bundle) as archive:
        for member in archive:
            # Accept only regular files in the top directory, which is all that a release contains.
            if not member.isreg() or "/" in member.name or member.name.startswith("."):
                raise Refused("copy", f"{bundle.name} holds {member.name}, which is not a regular file")
            content = archive.extractfile(member)
            assert content is not None
            with (directory / member.name).open("wb") as target:
                shutil.copyfileobj(content, target)


def _dependency_hash(incoming: Path) -> str:
    """Return a hash of the release's dependencies and the Python version."""
    text = (incoming / "build.txt").read_text("utf-8") + _split_run_lock(incoming)[0]
    return hashlib.sha256(f"{platform.python_version()}\n{text}".encode()).hexdigest()


def _split_run_lock(incoming: Path) -> tuple[str, str]:
    """Split the requirements file ``run.txt`` into the dependencies and its last line, which pins ringraft."""
    packages, _, own = (incoming / "run.txt").read_text("utf-8").strip().rpartition("\n")
    return packages, own


def _reusable_venv(here: Prefix, needs: str) -> Path | None:
    """Return the environment of an installed release with the same dependencies, or None."""
    for note in here.releases.glob("*/release.json"):
        if json.loads(note.read_text("utf-8")).get("needs") == needs:
            return note.parent / "venv"
    return None


def _create_venv(directory: Path, incoming: Path, online: bool, reusable: Path | None) -> None:
    """Create the release's virtual environment.

    If ``reusable`` is given, hard-link that one and reinstall only ringraft.
    """
    steps = LOCKS
    if reusable is None:
        venv.create(directory / "venv", with_pip=False, symlinks=True)
    else:
        shutil.copytree(reusable, directory / "venv", symlinks=True, copy_function=link_or_copy)
        (incoming / "own.txt").write_text(_split_run_lock(incoming)[1] + "\n", "utf-8")
        steps, online = {"own.txt": ("--force-reinstall",)}, False
    tools = incoming / "tools"
    (pip,) = incoming.glob("pip-*.whl")
    with zipfile.ZipFile(pip) as archive:
        archive.extractall(tools)
    python, sources = directory / "venv" / "bin" / "python", ["--find-links", str(incoming)]
    sources += [] if online else ["--no-index"]
    for lock, more in steps.items():
        install_lock(python, tools / "pip", incoming / lock, [*sources, *more], remedy="retry with --ship-wheels")
    code, output = run([str(python), "-I", "-m", "ringraft", "--version"], PIP_S)
    if code:
        raise Refused("install", f"the installed release does not start: {output.strip()[-OUTPUT_CHARS:]}")


def stage_files(here: Prefix, params: dict[str, Any]) -> dict[str, Any]:
    """Unpack an uploaded batch of a backup's files for ``restore``, and list the batches that have arrived."""
    data, batch = Path(params["data_dir"]), params["batch"]
    if data.exists() and has_content(here.prefix / "restored", params["sha256"], 0o644):
        return {"is_restored": True, "batches": []}
    (done := _staged(data) / "batches").mkdir(parents=True, exist_ok=True)
    done.parent.chmod(0o700)
    if batch is not None:
        uploaded = here.prefix / "incoming" / f"{batch}.tar"
        try:
            with tarfile.open(uploaded) as archive:
                for member in archive:
                    if not STAGED_PATH.match(member.name) or (content := archive.extractfile(member)) is None:
                        raise Refused("restore", f"{member.name!r} is not a file of a backup")
                    (target := done.parent / member.name).parent.mkdir(exist_ok=True)
                    target.unlink(missing_ok=True)
                    with target.open("xb") as file:
                        shutil.copyfileobj(content, file)
                        file.flush()
                        os.fsync(file.fileno())
        finally:
            uploaded.unlink(missing_ok=True)
        (done / batch).touch()
    return {"is_restored": False, "batches": os.listdir(done)}


def _staged(data: Path) -> Path:
    """Beside the data directory, so that the files can be linked into it."""
    return data.with_name(f".{data.name}-backup-files")


def restore(here: Prefix, params: dict[str, Any]) -> dict[str, Any]:
    """Restore a voter's data directory from the uploaded backup. Existing data is never overwritten."""
    backup, data, note = Path(params["backup"]), Path(params["data_dir"]), here.prefix / "restored"
    try:
        if data.exists() and has_content(note, params["sha256"], 0o644):
            return {"restored": False}
        python = str(here.python(params["release"]))
        command = [python, "-I", "-m", "ringraft", "backup", "restore", str(backup), "--data-dir", str(data)]
        command += ["--node-id", params["node_id"], "--peers", params["peers"]]
        command += ["--files", str(_staged(data)), "--staged"] if params["has_files"] else []
        code, output = run(command, RESTORE_S + params["more_s"])
        if code:
            raise Refused("restore", output.strip()[-OUTPUT_CHARS:])
        write(note, params["sha256"], 0o644)
        shutil.rmtree(_staged(data), ignore_errors=True)
    finally:
        backup.unlink(missing_ok=True)
    return {"restored": True}
