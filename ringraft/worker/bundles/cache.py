"""The worker's bundle cache: each bundle is fetched, unpacked and set up once.

``bundles/<sha256>/code`` is the bundle's directory. It is never moved, because a virtual environment contains its own
path. ``ready.json`` is written last, so a directory without that file is an interrupted setup.

If a setup names the files that it depends on, a new version of the bundle gets a copy of what an earlier version's
setup made. That version is its *origin*, and stays as long as the copy does, because binaries may contain its path.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import secrets
import shlex
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any, Final, TypeVar

from ringraft.bundles.bundle import unpack
from ringraft.data.store import StoreError
from ringraft.data.transfer import TransferFailed
from ringraft.items.endings import SETUP_FAILED
from ringraft.worker.bundles import setup_reuse
from ringraft.worker.executors import Executor, SecretMissing, Setup
from ringraft.worker.files.scratch import in_thread, remove_tree
from ringraft.worker.files.staging import Staging
from ringraft.worker.files.workdir import Prepared, changed_file, list_tree, populate, survey
from ringraft.worker.inherited import find_program, for_installers
from ringraft.worker.item import ProgramRun
from ringraft.worker.machine.user import acting_as
from ringraft.worker.process.run_context import RunContext
from ringraft.worker.process.run_files import boot_id
from ringraft.worker.process.supervisor import Program
from ringraft.worker.reporting.logs import ItemLog, printable
from ringraft.worker.reporting.redaction import Redactor

logger = logging.getLogger(__name__)

CODE: Final = "code"
SHA256_CHARS: Final = 64
"""A cache key is a bundle's SHA-256. For ``ringraft run`` and a build, a hash of how it is set up follows it."""
READY_FILE: Final = "ready.json"
SETUP_LOG: Final = "setup.log"
BUNDLES_MAX: Final = 32
"""The maximum number of cached bundles, and of remembered failures."""
FAILURE_TTL_S: Final = 60.0
"""For this long after a failed setup, the items that were tried here are left to other workers."""
FAILURE_SHARED_S: Final = 10.0
"""For this long, other items reuse a setup's failure. A loop waits longer, so that its next try runs the setup."""
OUTPUT_KEPT_BYTES: Final = 64 << 10
"""The size of the tail of a setup's output that is kept for the logs of later items."""
OUTPUT_SHOWN_CHARS: Final = 1500
"""The length of the tail of a setup's output that appears in an item's error."""
IN_PROJECT: Final = {"POETRY_VIRTUALENVS_IN_PROJECT": "true", "PIPENV_VENV_IN_PROJECT": "1"}
"""Otherwise these tools name an environment after the project's path, and no attempt would find it."""

T = TypeVar("T")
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
        self._pass_on(self.redactor.feed(data))

    def flush(self) -> None:
        self._pass_on(self.redactor.flush())

    def _pass_on(self, data: bytes) -> None:
        self._kept += data
        del self._kept[:-OUTPUT_KEPT_BYTES]
        for log in self._followers:
            log.write(data)


@dataclass(frozen=True, slots=True)
class _Ready:
    """A bundle in the cache."""

    prepared: Prepared
    setup_key: str | None = None
    """Set if its setup ran here and serves every version with this key."""
    changed: tuple[str, ...] = ()
    """The setup files that the setup changed, such as a lock file."""
    read: dict[str, str | None] | None = None
    """With ``setup_key``: the hash of each other file of the bundle that the setup has read."""
    origin: str | None = None
    is_discarded: bool = False
    """It only waits to be built again or evicted."""
    has_files: bool = True


@dataclass(slots=True)
class _Build:
    """One attempt to prepare a bundle."""

    task: asyncio.Task[Prepared] = field(init=False)
    followers: list[ItemLog] = field(default_factory=list)
    output: bytearray = field(default_factory=bytearray)
    seen_by: set[str] = field(default_factory=set)
    """The ids of the items that have received this build's result."""
    setup_began_s: float | None = None
    """When the bundle was unpacked and turned out to have a setup."""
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
        running_setup: Callable[[], contextlib.AbstractContextManager[None]],
    ) -> None:
        """``context`` returns the directory, user and control groups for a run with the given name.

        Each setup command runs within ``running_setup``.
        """
        self._running_setup = running_setup
        self._root = root
        self._staging = staging
        self._context = context
        self._bytes_max = bytes_max
        self._setup_timeout_s = setup_timeout_s
        self._ready: dict[str, _Ready] = {}
        """Ordered from least to most recently used."""
        self._users: Counter[str] = Counter()
        self._lock = threading.Lock()
        """Held to change ``_users`` or the keys of ``_ready``, which ``release`` reads in another thread."""
        self._building: dict[str, _Build] = {}
        self._failed: dict[str, _Build] = {}
        self._running: dict[str, asyncio.Event] = {}
        """By setup key, the end of the setup that is running."""

    def load(self) -> None:
        """Adopt the bundles prepared before a restart, and remove everything else. Blocks on the disk."""
        loaded: dict[str, _Ready] = {}
        for entry in sorted(self._root.glob("*"), key=lambda path: path.lstat().st_mtime):
            try:
                record = json.loads((entry / READY_FILE).read_bytes())
                if record.pop("valid_for") == self._valid_for(entry):
                    paths = {name: set(part) for name, part in record["prepared"].items() if isinstance(part, list)}
                    prepared = Prepared(**record["prepared"] | paths | {"directory": entry / CODE})
                    loaded[entry.name] = _Ready(**record | {"prepared": prepared})
            except (OSError, ValueError, KeyError, TypeError):
                logger.debug("a bundle has no finished setup action=bundle_unfinished bundle=%s", entry.name)
        self._ready = {name: one for name, one in loaded.items() if one.origin in (None, *loaded)}
        for entry in list(self._root.glob("*")):
            if entry.name not in self._ready:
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
        with self._lock:
            self._users[sha256] += 1
        try:
            yield
        finally:
            with self._lock:
                self._users -= Counter([sha256])

    def has_failed(self, sha256: str, within_s: float = FAILURE_TTL_S) -> bool:
        """Whether the bundle's setup failed on this worker recently."""
        failed = self._failed.get(sha256)
        return failed is not None and time.monotonic() - failed.failed_s < within_s

    def setup_ran_s(self, sha256: str) -> float | None:
        """Return for how long the bundle's setup has been going on; None if it is not."""
        build = self._building.get(sha256)
        if build is None or build.setup_began_s is None:
            return None
        return time.monotonic() - build.setup_began_s

    async def prepare(
        self, sha256: str, read_setup: ReadSetup, work_id: str, log: ItemLog, *, retries_at_once: bool = True
    ) -> Prepared:
        """Return the bundle, ready to run. Raises SetupFailed, TransferFailed, BundleError, ArgumentError.

        Concurrent items share one setup, which is cancelled when no item waits for it. They also share its failure, but
        a new attempt of the same item runs the setup again, unless ``retries_at_once`` is false.
        """
        await self._discard_if_changed(sha256, log.note)
        while (build := self._building.get(sha256)) is not None and build.task.cancelling():
            await asyncio.wait({build.task})
        with self._lock:
            ready = self._ready.pop(sha256, None)
            if ready is not None and not ready.is_discarded and ready.prepared.directory.is_dir():
                self._ready[sha256] = ready
                os.utime(ready.prepared.directory.parent)
                return ready.prepared
        if build is None and self.has_failed(sha256, FAILURE_SHARED_S) and work_id not in self._failed[sha256].seen_by:
            build = self._failed[sha256]
        if build is None and not retries_at_once and self.has_failed(sha256):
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

    async def _discard_if_changed(self, sha256: str, note: Callable[[str], None]) -> None:
        """Forget a setup if a program has written into one of its shared files."""
        if (ready := self._ready.get(sha256)) is None or ready.is_discarded or not ready.prepared.shared:
            return
        if (name := await asyncio.to_thread(changed_file, ready.prepared)) and self._ready.get(sha256) is ready:
            note(f"ringraft: the setup runs again, because an earlier item wrote into its file {name}")
            origin = ready.origin or sha256
            for key in [key for key, one in self._ready.items() if origin in (key, one.origin)]:
                self._ready[key] = _Ready(self._ready[key].prepared, is_discarded=True)
                (self._root / key / READY_FILE).unlink(missing_ok=True)

    async def _build(self, sha256: str, read_setup: ReadSetup, build: _Build) -> Prepared:
        def note(text: str) -> None:
            for log in build.followers:
                log.note(text)

        if missing := await self._staging.fetch([sha256[:SHA256_CHARS]], note):
            raise TransferFailed(f"the bundle is missing: {missing[sha256[:SHA256_CHARS]]}")
        entry = self._root / sha256
        try:
            try:
                ready = await self._set_up(entry, read_setup, build, note)
            except (OSError, StoreError, SecretMissing) as error:
                raise SetupFailed(f"{SETUP_FAILED}: {error}") from error
        except BaseException as error:
            await in_thread(remove_tree, entry)
            if isinstance(error, SetupFailed):
                logger.warning("bundle setup failed action=setup_failed bundle=%s error=%r", sha256, str(error))
                build.failed_s = time.monotonic()
                self._failed = dict([*self._failed.items(), (sha256, build)][-BUNDLES_MAX:])
            raise
        logger.info("bundle is ready action=bundle_ready bundle=%s", sha256)
        return ready.prepared

    async def _set_up(self, entry: Path, read_setup: ReadSetup, build: _Build, note: Callable[[str], None]) -> _Ready:
        setup, unpacked = await in_thread(self._unpack, entry, read_setup)
        if setup is not None:
            build.setup_began_s = time.monotonic()
        key = None if setup is None else await in_thread(setup_reuse.key_of, setup, entry / CODE, unpacked)
        if setup is None or key is None:
            return await self._record(entry, await self._run(entry, setup, unpacked, build))
        while key in self._running:
            note("waiting for the same setup of another version of the bundle")
            await self._running[key].wait()
        self._running[key] = asyncio.Event()
        differing = None
        try:
            for origin in [name for name, one in self._ready.items() if one.setup_key == key]:
                with self.in_use(origin):
                    await self._discard_if_changed(origin, note)
                    found = self._ready.get(origin)
                    if found is None or found.read is None or not found.prepared.directory.is_dir():
                        continue
                    differing = await self._as_user(setup_reuse.first_difference, entry / CODE, found.read)
                    if differing is None:
                        prepared = await self._as_user(_with_copy, entry / CODE, found)
                        return await self._record(entry, _Ready(prepared, origin=origin))
            if differing is not None:
                note(f"ringraft: the setup runs again, because it reads {differing}, which has changed")
            reads = setup_reuse.Reads(setup, entry / CODE, unpacked)
            try:
                await in_thread(reads.watch)
                ready = await self._run(entry, setup, unpacked, build)
                read = await self._as_user(reads.hashes)
            finally:
                await in_thread(reads.close)
            changed = await in_thread(setup_reuse.changed_files, entry / CODE, unpacked)
            if why := await self._as_user(setup_reuse.why_tied, setup, ready.prepared, changed):
                note(f"ringraft: warning: the setup will run again after every change to the code, because {why}")
                return await self._record(entry, ready)
            return await self._record(entry, replace(ready, setup_key=key, changed=tuple(changed), read=read))
        finally:
            self._running.pop(key).set()

    async def _run(self, entry: Path, setup: Setup | None, unpacked: setup_reuse.Listing, build: _Build) -> _Ready:
        if setup is not None:
            logger.info("running a setup action=setup_ran bundle=%s", entry.name)
            with _Output(entry / SETUP_LOG, build.followers, build.output) as output:
                output.redactor = Redactor(setup.secret_values.values())
                output.note(f"setup: {shlex.join(setup.command)}")
                begun = len(build.output)
                context = replace(self._context(f"setup-{secrets.token_hex(8)}.0"), workdir=entry / CODE)
                with self._running_setup():
                    fault = await run_setup(setup, context, output, self._setup_timeout_s)
                printed = build.output[begun if len(build.output) < OUTPUT_KEPT_BYTES else 0 :]
                output.note(f"setup: {fault or 'done'}")
            if fault is not None:
                command = printable(shlex.join(setup.command), 200)
                raise SetupFailed(f"{SETUP_FAILED} ({command}): {fault}{_shown(printed)}")
        return _Ready(await self._as_user(survey, entry / CODE, unpacked))

    async def _as_user(self, function: Callable[..., T], *arguments: object) -> T:
        def call() -> T:
            with acting_as(self._context("").user):
                return function(*arguments)

        return await in_thread(call)

    def _unpack(self, entry: Path, read_setup: ReadSetup) -> tuple[Setup | None, setup_reuse.Listing]:
        """Unpack the bundle. Returns its setup command and the paths that it contains."""
        remove_tree(entry)
        entry.mkdir(parents=True)
        entry.chmod(0o711)
        code, store = entry / CODE, self._staging.files.store
        sha256 = entry.name[:SHA256_CHARS]
        store.check_room(store.size(sha256), "the bundle")
        unpack(store.path(sha256), code)
        setup = read_setup(code)
        unpacked = list_tree(code)
        if (user := self._context("").user) is not None:
            for name in (*unpacked, ""):
                os.chown(code / name, user.uid, user.gid, follow_symlinks=False)
        return setup, unpacked

    async def _record(self, entry: Path, ready: _Ready) -> _Ready:
        record: dict[str, Any] = asdict(ready) | {"valid_for": self._valid_for(entry)}
        del record["prepared"]["directory"]
        await in_thread((entry / READY_FILE).write_text, json.dumps(record, default=sorted))
        with self._lock:
            self._ready[entry.name] = ready
        return ready

    async def evict(self) -> None:
        """Remove the least recently used bundles until the cache fits.

        The newest, those in use and the origins of others always stay.
        """
        while len(self._ready) > BUNDLES_MAX or self._size_bytes() > self._bytes_max:
            with self._lock:
                if not (unused := self._unused(keeps_newest=True)):
                    return
                del self._ready[unused[0]]
                evicted = self._set_aside(unused[0])
            await asyncio.to_thread(remove_tree, evicted)

    def release(self, wanted_bytes: float, *, keeps_newest: bool = True) -> None:
        """Remove the least recently used bundles, about this many bytes, because the disk is full. Blocks on it."""
        while wanted_bytes > 0:
            with self._lock:
                unused = [name for name in self._unused(keeps_newest=keeps_newest) if self._ready[name].has_files]
                if not unused:
                    return
                prepared = self._ready[unused[0]].prepared
                # The entry stays, because the event loop may be iterating over the entries.
                self._ready[unused[0]] = _Ready(prepared, is_discarded=True, has_files=False)
                evicted = self._set_aside(unused[0])
            remove_tree(evicted)
            wanted_bytes -= prepared.size_bytes

    def _unused(self, *, keeps_newest: bool) -> list[str]:
        """The bundles that neither an item nor another bundle needs, least recently used first."""
        needed = {*self._users, *(one.origin for one in self._ready.values())}
        names = list(self._ready)[:-1] if keeps_newest else list(self._ready)
        return [name for name in names if name not in needed]

    def _set_aside(self, sha256: str) -> Path:
        """Rename a bundle's directory, because an item may need the bundle again while its files are being removed."""
        logger.info("evicted a bundle from the cache action=bundle_evicted bundle=%s", sha256)
        evicted = self._root / f"evicted-{secrets.token_hex(8)}"
        with contextlib.suppress(OSError):
            (self._root / sha256).rename(evicted)
        return evicted

    def _size_bytes(self) -> int:
        return sum(one.prepared.size_bytes for one in self._ready.values() if one.has_files)


def _with_copy(code: Path, origin: _Ready) -> Prepared:
    """Add what the setup of ``origin`` made to an unpacked bundle. The files that they share count only there."""
    for name in origin.changed:
        (code / name).unlink(missing_ok=True)
    populate(code, origin.prepared, [*origin.prepared.made, *origin.changed])
    own_bytes = sum(found.st_size for found in list_tree(code).values() if found.st_nlink == 1)
    return replace(origin.prepared, directory=code, size_bytes=own_bytes, is_small=False)


async def run_setup(setup: Setup, context: RunContext, output: ItemLog, timeout_s: float | None) -> str | None:
    """Run a setup like an item's program, in ``context.scratch``. Returns the error, or None on success."""
    name, *arguments = setup.command
    path = await asyncio.to_thread(_setup_program, name, setup, context.scratch)
    if path is None:
        return f"there is no program {name!r} in the bundle or on the worker's PATH"
    if not os.access(path, os.X_OK):
        return f"{name} is not executable; run chmod +x on it, or name its interpreter first"
    variables = {**IN_PROJECT, **for_installers(), **setup.environment, **setup.secret_values}
    executor = Executor("setup", command=(path, *arguments), environment=variables)
    item = ProgramRun(work_id="setup", work_type="setup")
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
