"""The worker's bundle cache: each bundle is fetched, unpacked and set up once.

``bundles/<sha256>/code`` is the bundle's directory. It is never moved, because a virtual environment contains its own
path. ``ready.json`` is written last, so a directory without that file is an interrupted setup.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import secrets
import shlex
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from ringraft.base.bundle import ENVIRONMENT_MARKERS, unpack
from ringraft.data.store import StoreError
from ringraft.data.transfer import TransferFailed
from ringraft.worker.executors import Executor, Setup
from ringraft.worker.files.scratch import in_thread, remove_tree
from ringraft.worker.files.staging import Staging
from ringraft.worker.files.workdir import Prepared, choose_shared, list_tree
from ringraft.worker.inherited import find_program, for_installers
from ringraft.worker.process.run_context import RunContext
from ringraft.worker.process.run_files import boot_id, read_json
from ringraft.worker.process.supervisor import Program
from ringraft.worker.reporting.logs import ItemLog, printable

logger = logging.getLogger(__name__)

CODE: Final = "code"
SHA256_CHARS: Final = 64
"""A cache key is a bundle's SHA-256. For ``ringraft run`` a hash of the setup command follows it."""
READY_FILE: Final = "ready.json"
SETUP_LOG: Final = "setup.log"
BUNDLES_MAX: Final = 32
"""The maximum number of cached bundles, and of remembered failures."""
FAILURE_TTL_S: Final = 60.0
"""For this long, other items reuse a setup's failure instead of running the setup again."""
OUTPUT_KEPT_BYTES: Final = 64 << 10
"""The size of the tail of a setup's output that is kept for the logs of later items."""
OUTPUT_SHOWN_CHARS: Final = 1500
"""The length of the tail of a setup's output that appears in an item's error."""
SETUP_FAILED: Final = "the bundle's setup failed"
"""The prefix of the item's error. Other workers search the item's history for it, so it must not change."""

ReadSetup = Callable[[Path], Setup | None]


class SetupFailed(Exception):
    """A bundle could not be prepared on this worker. Another worker may succeed."""


class _Output(ItemLog):
    """The output of a setup, copied to the log of each item that waits for it."""

    def __init__(self, path: Path, followers: list[ItemLog], kept: bytearray) -> None:
        super().__init__(path)
        self._followers = followers
        self._kept = kept

    def write(self, data: bytes) -> None:
        self._kept += data
        del self._kept[:-OUTPUT_KEPT_BYTES]
        for log in self._followers:
            log.write(data)


@dataclass(slots=True)
class _Build:
    """One attempt to prepare a bundle."""

    task: asyncio.Task[Prepared] = field(init=False)
    followers: list[ItemLog] = field(default_factory=list)
    output: bytearray = field(default_factory=bytearray)
    seen_by: set[str] = field(default_factory=set)
    """The ids of the items that have received this build's result."""
    failed_s: float = 0.0


class Bundles:
    """The prepared bundles of one worker."""

    def __init__(
        self,
        root: Path,
        staging: Staging,
        context: Callable[[str], RunContext],
        *,
        bytes_max: int,
        setup_timeout_s: float,
    ) -> None:
        """``context`` returns the directory, user and control groups for a run with the given name."""
        self._root = root
        self._staging = staging
        self._context = context
        self._bytes_max = bytes_max
        self._setup_timeout_s = setup_timeout_s
        self._ready: dict[str, Prepared] = {}
        """Ordered from least to most recently used."""
        self._users: Counter[str] = Counter()
        self._building: dict[str, _Build] = {}
        self._failed: dict[str, _Build] = {}

    def load(self) -> None:
        """Adopt the bundles prepared before a restart, and remove everything else. Blocks on the disk."""
        for entry in sorted(self._root.glob("*"), key=lambda path: path.lstat().st_mtime):
            record = read_json(entry / READY_FILE) if (entry / READY_FILE).is_file() else None
            if isinstance(record, dict) and record.get("valid_for") == self._valid_for(entry):
                shared, is_small = tuple(record["shared"]), record.get("is_small", False)
                self._ready[entry.name] = Prepared(entry / CODE, shared, record["size_bytes"], is_small)
            else:
                remove_tree(entry)

    def _valid_for(self, entry: Path) -> list[str]:
        """Return the path, user and boot id that must stay the same for a bundle's finished setup to be reused.

        The setup's files are not fsynced, so a reboot invalidates them.
        """
        user = self._context("").user
        return [str(entry), "" if user is None else user.name, boot_id()]

    @contextlib.contextmanager
    def in_use(self, sha256: str) -> Iterator[None]:
        """Protect a bundle from eviction."""
        self._users[sha256] += 1
        try:
            yield
        finally:
            self._users -= Counter([sha256])

    def has_failed(self, sha256: str) -> bool:
        """Whether the bundle's setup failed on this worker recently."""
        failed = self._failed.get(sha256)
        return failed is not None and time.monotonic() - failed.failed_s < FAILURE_TTL_S

    async def prepare(self, sha256: str, read_setup: ReadSetup, work_id: str, log: ItemLog) -> Prepared:
        """Return the bundle, ready to run. Raises SetupFailed, TransferFailed, BundleError, ArgumentError.

        Concurrent items share one setup, which is cancelled when no item waits for it. They also share its failure, but
        a new attempt of the same item runs the setup again.
        """
        while (build := self._building.get(sha256)) is not None and build.task.cancelling():
            await asyncio.wait({build.task})
        prepared = self._ready.pop(sha256, None)
        if prepared is not None and prepared.directory.is_dir():
            self._ready[sha256] = prepared
            os.utime(prepared.directory.parent)
            return prepared
        if build is None and self.has_failed(sha256) and work_id not in self._failed[sha256].seen_by:
            build = self._failed[sha256]
        if build is None:
            self._failed.pop(sha256, None)
            build = self._building[sha256] = _Build()
            build.task = asyncio.create_task(self._build(sha256, read_setup, build), name=f"bundle-{sha256[:12]}")
            build.task.add_done_callback(lambda _: self._building.pop(sha256))
        build.seen_by.add(work_id)
        log.write(bytes(build.output))
        build.followers.append(log)
        try:
            await asyncio.wait({build.task})
        finally:
            build.followers.remove(log)
            if not build.followers and build.task.cancel():
                await asyncio.wait({build.task})
        return build.task.result()

    async def _build(self, sha256: str, read_setup: ReadSetup, build: _Build) -> Prepared:
        def note(text: str) -> None:
            for log in build.followers:
                log.note(text)

        if missing := await self._staging.fetch([sha256[:SHA256_CHARS]], note):
            raise TransferFailed(f"the bundle is missing: {missing[sha256[:SHA256_CHARS]]}")
        entry = self._root / sha256
        try:
            try:
                self._ready[sha256] = await self._set_up(entry, read_setup, build)
            except (OSError, StoreError) as error:
                raise SetupFailed(f"{SETUP_FAILED}: {error}") from error
        except BaseException as error:
            await in_thread(remove_tree, entry)
            if isinstance(error, SetupFailed):
                logger.warning("bundle setup failed action=setup_failed bundle=%s error=%r", sha256, str(error))
                build.failed_s = time.monotonic()
                self._failed = dict([*self._failed.items(), (sha256, build)][-BUNDLES_MAX:])
            raise
        logger.info("bundle is ready action=bundle_ready bundle=%s", sha256)
        return self._ready[sha256]

    async def _set_up(self, entry: Path, read_setup: ReadSetup, build: _Build) -> Prepared:
        setup, unpacked = await in_thread(self._unpack, entry, read_setup)
        if setup is not None:
            with _Output(entry / SETUP_LOG, build.followers, build.output) as output:
                output.note(f"setup: {shlex.join(setup.command)}")
                begun = len(build.output)
                context = replace(self._context(f"setup-{secrets.token_hex(8)}.0"), workdir=entry / CODE)
                fault = await run_setup(setup, context, output, self._setup_timeout_s)
                printed = build.output[begun if len(build.output) < OUTPUT_KEPT_BYTES else 0 :]
                output.note(f"setup: {fault or 'done'}")
            if fault is not None:
                command = printable(shlex.join(setup.command), 200)
                raise SetupFailed(f"{SETUP_FAILED} ({command}): {fault}{_shown(printed)}")
        return await in_thread(self._finish, entry, unpacked)

    def _unpack(self, entry: Path, read_setup: ReadSetup) -> tuple[Setup | None, set[str]]:
        """Unpack the bundle. Returns its setup command and the paths that it contains."""
        remove_tree(entry)
        entry.mkdir(parents=True)
        entry.chmod(0o711)
        code, store = entry / CODE, self._staging.files.store
        sha256 = entry.name[:SHA256_CHARS]
        store.check_room(store.size(sha256), "the bundle")
        unpack(store.path(sha256), code)
        setup = read_setup(code)
        unpacked = set(list_tree(code))
        if (user := self._context("").user) is not None:
            for name in (*unpacked, ""):
                os.chown(code / name, user.uid, user.gid, follow_symlinks=False)
        return setup, unpacked

    def _finish(self, entry: Path, unpacked: set[str]) -> Prepared:
        prepared = choose_shared(entry / CODE, unpacked, ENVIRONMENT_MARKERS)
        record = {"valid_for": self._valid_for(entry), "shared": prepared.shared, "size_bytes": prepared.size_bytes}
        (entry / READY_FILE).write_text(json.dumps(record | {"is_small": prepared.is_small}))
        return prepared

    async def evict(self) -> None:
        """Remove the least recently used bundles until the cache fits. The newest and those in use always stay."""
        while len(self._ready) > BUNDLES_MAX or sum(one.size_bytes for one in self._ready.values()) > self._bytes_max:
            sha256 = next((name for name in list(self._ready)[:-1] if name not in self._users), None)
            if sha256 is None:
                return
            del self._ready[sha256]
            logger.info("evicted a bundle from the cache action=bundle_evicted bundle=%s", sha256)
            # Rename first: an item may need this bundle again while its files are being removed.
            evicted = self._root / f"evicted-{secrets.token_hex(8)}"
            with contextlib.suppress(OSError):
                (self._root / sha256).rename(evicted)
            await asyncio.to_thread(remove_tree, evicted)


async def run_setup(setup: Setup, context: RunContext, output: ItemLog, timeout_s: float | None) -> str | None:
    """Run a setup like an item's program, in ``context.scratch``. Returns the error, or None on success."""
    name, *arguments = setup.command
    path = await asyncio.to_thread(_setup_program, name, setup, context.scratch)
    if path is None:
        return f"there is no program {name!r} in the bundle or on the worker's PATH"
    if not os.access(path, os.X_OK):
        return f"{name} is not executable; run chmod +x on it, or name its interpreter first"
    executor = Executor("setup", command=(path, *arguments), environment={**for_installers(), **setup.environment})
    item = {"work_id": "setup", "work_type": "setup", "lease": {"token": 0}}
    try:
        program = await Program(executor, item, context, output).start()
        code = await program.wait_for(timeout_s)
    finally:
        await in_thread(remove_tree, context.run)
    if code is None:
        return f"timed out after {timeout_s:g} s (worker.setup_timeout_s)"
    return f"ended by signal {-code}" if code < 0 else f"exit code {code}" if code else None


def _setup_program(name: str, setup: Setup, code: Path) -> str | None:
    on_path = None if "/" in name else find_program(name, setup.environment)
    return on_path or (str(code / name) if os.path.isfile(code / name) else None)


def _shown(output: bytearray) -> str:
    text = output.decode(errors="replace").strip()[-OUTPUT_SHOWN_CHARS:]
    return "".join(f"\n{printable(line, OUTPUT_SHOWN_CHARS)}" for line in text.splitlines())
