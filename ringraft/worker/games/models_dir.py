"""Puts models into the ``{models_dir}`` of continuous self-play. It blocks on the disk."""

from __future__ import annotations

import os
import shutil
import time
from pathlib import Path
from typing import Final

from ringraft.bundles import packed_directory
from ringraft.worker.files.workdir import copy_file
from ringraft.worker.plan import MODEL_HASH_CHARS

KEPT: Final = 8
"""Games in flight may still need the models before the current one."""
STEP_NS: Final = 10**9
"""A model's files are this much newer than the last one's, because some programs compare whole seconds."""


def install(staged: Path, sha256: str, models_dir: Path) -> Path:
    """Make a model the current one, unless it is. Return its file, or its directory if it is one.

    Raises BadDirectory, OSError.
    """
    models, partial = sorted(models_dir.iterdir()), models_dir.with_name("next-model")
    is_packed = packed_directory.is_packed(staged)
    if models and models[-1].name.endswith(sha256[:MODEL_HASH_CHARS]):
        return models[-1] if is_packed else models[-1] / staged.name
    shutil.rmtree(partial, ignore_errors=True)
    partial.mkdir()
    if is_packed:
        whole = packed_directory.unpack(staged, partial, is_read_only=True)
    else:
        (whole := partial / "model").mkdir()
        copy_file(staged, whole / staged.name, 0o444)
    now_ns = max([time.time_ns(), *(last.stat().st_mtime_ns + STEP_NS for last in models[-1:])])
    for path in (*whole.rglob("*"), whole):
        os.utime(path, ns=(now_ns, now_ns))
    numbers = [int(number) for path in models if (number := path.name.partition("-")[0]).isdecimal()]
    current = whole.rename(models_dir / f"{max(numbers, default=0) + 1:08d}-{sha256[:MODEL_HASH_CHARS]}")
    for old in models[: 1 - KEPT]:
        old.rename(partial / old.name)  # It also goes whole.
    shutil.rmtree(partial, ignore_errors=True)
    return current if is_packed else current / staged.name
