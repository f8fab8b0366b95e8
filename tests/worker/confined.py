"""Joins control groups, then runs a module: ``python -m tests.worker.confined FOLDER[,FOLDER]… MODULE [ARG]…``."""

from __future__ import annotations

import os
import sys
from pathlib import Path

folders, *command = sys.argv[1:]
for folder in folders.split(","):
    (Path(folder) / "cgroup.procs").write_text("0")
os.execv(sys.executable, [sys.executable, "-m", *command])
