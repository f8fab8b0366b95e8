"""Says which files of a job's working directory are left out: packages, caches, and what ``.ringraftignore`` lists.

``.gitignore`` does not decide, because it usually lists the checkpoints. All calls block on the disk.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from typing import Final, NamedTuple

from ringraft.base import gitignore
from ringraft.base.bundle import ENVIRONMENT_MARKERS, OWN_IGNORE_FILE, BundleError, read_rules
from ringraft.worker.files.folders import folder_of, folders_above
from ringraft.worker.files.workdir import BYTECODE

CACHES: Final = frozenset(
    {
        BYTECODE,
        ".cache",
        ".git",
        ".ipynb_checkpoints",
        ".mypy_cache",
        ".npm",
        ".nv",
        ".pytest_cache",
        ".ruff_cache",
        ".triton",
    }
)
CACHE_MARKER: Final = "CACHEDIR.TAG"
PACKAGES: Final = frozenset({"node_modules", "site-packages", "dist-packages"})

CACHE: Final = "it is in a cache"
ENVIRONMENT: Final = "it is among installed packages"
IGNORED: Final = f"{OWN_IGNORE_FILE} lists it"


class Exclusion(NamedTuple):
    name: str
    """The file, or the topmost folder that is left out."""
    reason: str


class Exclusions:
    def __init__(self, workdir: Path) -> None:
        self._workdir = workdir
        self._by_folder: dict[str, Exclusion | None] = {"": None}
        self._rules: dict[str, list[gitignore.Rule]] = {}

    def find(self, name: str) -> Exclusion | None:
        """Return why the file with this relative path is left out, or None if it is kept."""
        if (parent := folder_of(name)) not in self._by_folder:
            for folder in reversed(list(folders_above(name))):
                if folder not in self._by_folder:
                    self._by_folder[folder] = self._by_folder[folder_of(folder)] or self._judge_folder(folder)
        return self._by_folder[parent] or self._match(name)

    def _judge_folder(self, folder: str) -> Exclusion | None:
        path = self._workdir / folder
        if path.name in PACKAGES or any(os.path.lexists(path / marker) for marker in ENVIRONMENT_MARKERS):
            return Exclusion(folder, ENVIRONMENT)
        if path.name in CACHES or os.path.lexists(path / CACHE_MARKER):
            return Exclusion(folder, CACHE)
        return self._match(folder)

    def _match(self, name: str) -> Exclusion | None:
        """The innermost ignore file with a matching pattern decides."""
        for folder in folders_above(name):
            if rules := self._read_rules(folder):
                path = name.removeprefix(folder).removesuffix("/")
                if (is_ignored := gitignore.verdict(rules, path, is_directory=name.endswith("/"))) is not None:
                    return Exclusion(name, IGNORED) if is_ignored else None
        return None

    def _read_rules(self, folder: str) -> list[gitignore.Rule]:
        """An ignore file that cannot be read leaves nothing out."""
        if folder not in self._rules:
            self._rules[folder] = []
            with contextlib.suppress(BundleError, OSError):
                if (path := self._workdir / folder / OWN_IGNORE_FILE).is_file():
                    self._rules[folder] = read_rules(path)
        return self._rules[folder]
