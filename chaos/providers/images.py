"""Builds container images from this machine's files, in the format of ``docker save``. No registry is needed.

The worker's image has a shell, a Python without packages, and the mock of NVIDIA's driver. The voter's image also has
this checkout, its dependencies and kubectl.
"""

from __future__ import annotations

import hashlib
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import sysconfig
import tarfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from chaos.providers import driver
from chaos.providers.control_plane import program
from ringraft.release import archives

ROOT: Final = Path(__file__).resolve().parents[2]
VOTER_IMAGE, WORKER_IMAGE = "localhost/ringraft:test", "localhost/worker:test"
PAUSE_IMAGE, IMAGE_WITHOUT_SHELL = "localhost/pause:test", "localhost/no-shell:test"
GPU_NAME, GPU_GB = "NVIDIA A100-SXM4-80GB", 80
PROGRAMS: Final = ("sh", "cat", "dirname", "env", "fallocate", "grep", "id", "sleep")
UNUSED_OF_PYTHON: Final = re.compile(r"^(site-packages|test|idlelib|config-.*)$|\.opt-\d\.pyc$")
WRITABLE: Final = ("tmp", "opt/cards")
ARCHITECTURES: Final = {"x86_64": "amd64", "aarch64": "arm64"}


def build(directory: Path) -> Path:
    """Write one archive with all images, and return it."""
    parts = directory / "images"
    parts.mkdir()
    python = Path(sys.executable).resolve()
    base = _write_layer(parts, _base_files(python))
    voter = _write_layer(parts, _voter_files())
    gpu = _write_layer(parts, _gpu_files(directory))
    path = f"PATH={python.parent}:/bin"
    images: dict[str, tuple[list[str], dict[str, Any]]] = {
        PAUSE_IMAGE: ([base], {"Entrypoint": ["/bin/sleep", "infinity"]}),
        IMAGE_WITHOUT_SHELL: ([gpu], {}),
        WORKER_IMAGE: ([base, gpu], {"Env": [path, "LD_LIBRARY_PATH=/opt/driver", "CUDA_STAND_IN=/opt/cards"]}),
        VOTER_IMAGE: (
            [base, voter],
            {"Env": [path, "PYTHONPATH=/opt/source:/opt/packages"], "Entrypoint": ["python3", "-m", "ringraft"]},
        ),
    }
    manifest = []
    for number, (name, (layers, config)) in enumerate(images.items()):
        description = {
            "architecture": ARCHITECTURES.get(platform.machine(), platform.machine()),
            "os": "linux",
            "config": config,
            "rootfs": {"type": "layers", "diff_ids": [f"sha256:{layer}" for layer in layers]},
        }
        (parts / f"{number}.json").write_text(json.dumps(description))
        manifest.append({"Config": f"{number}.json", "RepoTags": [name], "Layers": layers})
    (parts / "manifest.json").write_text(json.dumps(manifest))
    archive = shutil.make_archive(str(parts), "tar", parts)
    shutil.rmtree(parts)
    return Path(archive)


def _base_files(python: Path) -> dict[str, Path]:
    files = {f"/bin/{name}": Path(str(shutil.which(name))) for name in PROGRAMS}
    files[str(python.with_name("python3"))] = python
    library = list(_files_below(Path(sysconfig.get_path("stdlib")).resolve()))
    libraries = _libraries_of([*files.values(), *(path for path in library if path.suffix == ".so")])
    # Wheels may count on these.
    system = next(path.parent for path in libraries if path.name == "libc.so.6")
    for name in ("stdc++", "gcc_s", "pthread", "dl", "rt", "util"):
        libraries += system.glob(f"lib{name}.so.?")
    return files | {os.path.normpath(path): path for path in (*library, *libraries)}


def _voter_files() -> dict[str, Path]:
    kubectl = Path(str(program("kubectl")))
    files = {"/bin/kubectl": kubectl, "/opt/source/pyproject.toml": ROOT / "pyproject.toml"}
    files |= {os.path.normpath(path): path for path in _libraries_of([kubectl])}
    for name in ("ringraft", "config", "requirements"):
        files |= {f"/opt/source/{path.relative_to(ROOT)}": path for path in _files_below(ROOT / name)}
    for distribution in archives.describe().dependencies.found:
        for file in distribution.files or ():
            if ".." not in file.parts:
                files[f"/opt/packages/{file}"] = Path(file.locate())
    return files


def _gpu_files(directory: Path) -> dict[str, Path]:
    root = directory / "gpu"
    driver.Driver(driver.build(root / "driver"), root / "cards", GPU_NAME, GPU_GB, 1)
    return {f"/opt/{path.relative_to(root)}": path for path in _files_below(root)}


def _files_below(directory: Path) -> Iterator[Path]:
    for path in directory.iterdir():
        if not UNUSED_OF_PYTHON.search(path.name):
            yield from _files_below(path) if path.is_dir() else [path]


def _libraries_of(programs: list[Path]) -> list[Path]:
    listed = subprocess.run(["ldd", *programs], capture_output=True, text=True, check=False).stdout
    return [Path(name) for name in sorted(set(re.findall(r"(/\S+) \(0x", listed)))]


def _write_layer(directory: Path, files: Mapping[str, Path]) -> str:
    """Write a layer that every user can read, with a file for each path in the image. Return its hash and name."""
    folders = {str(parent) for name in files for parent in Path(name).parents[:-1]} | {"/tmp"}
    with tarfile.open(directory / "layer", "w") as layer:
        for name in (*sorted(folders), *files):
            member = tarfile.TarInfo(name.lstrip("/"))
            member.mode = 0o777 if member.name.startswith(WRITABLE) else 0o755
            if name in folders:
                member.type = tarfile.DIRTYPE
                layer.addfile(member)
            elif files[name].is_file():
                status = files[name].stat()
                member.size, member.mtime = status.st_size, int(status.st_mtime)
                with files[name].open("rb") as content:
                    layer.addfile(member, content)
    with (directory / "layer").open("rb") as content:
        sha256 = hashlib.file_digest(content, "sha256").hexdigest()
    (directory / "layer").rename(directory / sha256)
    return sha256
