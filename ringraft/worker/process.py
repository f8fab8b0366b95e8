"""One attempt at one item: a process of its own, its directory, and what it leaves behind.

``runs/{work_id}.{token}/`` holds ``item.json`` (what to do), ``process.json`` (who does it, so that
a later worker can end it), ``progress.json``, and at the end ``result.json`` or ``error.json``.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import re
import resource
import signal
import stat
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

import msgpack
import psutil

from ringraft.base.endings import ERROR_CHARS_MAX, Broken, exited
from ringraft.base.payload import NotStorable, check_size, storable, storable_progress
from ringraft.data.store import NoSuchFile, open_plain
from ringraft.telemetry.trace import passed_on, traced_request
from ringraft.worker import launch
from ringraft.worker.artifacts import Sources
from ringraft.worker.cgroups import Group, Groups
from ringraft.worker.environment import (
    REPLACEABLE,
    inherited,
    launcher_environment,
    python_path,
    search_path,
    thread_counts,
    user_name,
    writable_home,
)
from ringraft.worker.executors import Executor
from ringraft.worker.gpu_detection import given_gpus
from ringraft.worker.launch import ERROR_FILE, EXIT_FILE, ITEM_FILE, RESULT_FILE
from ringraft.worker.logs import ItemLog, printable
from ringraft.worker.scratch import make_short_link, remove_short_links, remove_tree
from ringraft.worker.staging import named_files
from ringraft.worker.task import PAYLOAD_BYTES_MAX, PROGRESS_FILE, SURROUNDINGS_FILE
from ringraft.worker.user import User, owner
from ringraft.worker.workdir import Prepared

logger = logging.getLogger(__name__)

PROCESS_FILE: Final = "process.json"
CONFIG_FILE: Final = "config.json"
SCRATCH_DIRECTORY: Final = "work"
COLLECTED_DIRECTORY: Final = "out"
INPUTS_DIRECTORY: Final = "inputs"
FINISHED_FILE: Final = "finished.json"
"""The worker's record of a success whose artifacts are being stored, for its next start."""
TEMPORARY_DIRECTORY: Final = "tmp"
FILE_BYTES_MAX: Final = 1_000_000
"""A result file with what it spawns is not even read beyond this: the cluster takes no larger body."""
ENDING_FIELDS: Final = ("result", "artifacts", "spawn", "then")
UNREADABLE: Final = (OSError, NoSuchFile, ValueError, RecursionError)
SIGNAL_NAMES: Final = {number.value: number.name for number in signal.Signals}
OPEN_FILES: Final = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
"""The limit that programs get: the worker's own at its start, before the node raises it for its connections."""
OUTPUT_END_S: Final = 1.0
"""How long output may still come after the process ended: a stray child may hold the pipe."""
SAME_START_S: Final = 0.05
"""Start times of one process, read twice, differ by rounding only."""


@dataclass(frozen=True, slots=True)
class Places:
    """Where an item's process reads and writes."""

    run: Path
    """Its own directory; gone when its ending is reported."""
    output: Path
    """The output directory: shared by all items of its type, or inside ``run`` for an executor that collects."""
    files: Path
    """This node's content store."""
    user: User | None = None
    """Whom its program runs as; None: as this process."""
    groups: Groups | None = None
    """What makes control groups; None: its program shares this process's."""
    passed_variables: tuple[str, ...] = ()
    """The worker's variables that its program gets besides the usual ones."""
    spare_home: Path | None = None
    """``HOME`` for a user who cannot write to their own, shared by all items; None: one inside ``run``."""
    inputs: Mapping[str, Path] = field(default_factory=dict)
    """The attempt's own copies of its input files, by SHA-256."""
    bundle: Prepared | None = None
    """What the working directory is filled from."""
    workdir: Path | None = None
    """Where the program starts instead of a new directory."""

    @property
    def sources(self) -> Sources:
        """Where the program's artifacts may lie."""
        collect = self.output == self.run / COLLECTED_DIRECTORY
        return Sources(self.run, self.scratch, self.output, collect, None if self.user is None else self.user.uid)

    @property
    def scratch(self) -> Path:
        """The directory that the program starts in. It is empty, so no file of the program collides with ours."""
        return self.workdir or self.run / SCRATCH_DIRECTORY

    @property
    def home(self) -> Path:
        """The program's ``HOME``."""
        return writable_home(self.user) or self.spare_home or self.run / "home"


@dataclass(frozen=True, slots=True)
class Finished:
    """It did what was asked."""

    result: Any = None
    artifacts: Any = None
    spawn: Any = None
    then: Any = None

    def body(self) -> dict[str, Any]:
        """As ``/work/complete`` takes it."""
        parts = {"result": self.result, "artifacts": self.artifacts, "spawn": self.spawn, "then": self.then}
        return {name: part for name, part in parts.items() if part is not None}


class Told(asyncio.SubprocessProtocol):
    """What the loop tells of a process. Its end and that of its output are two things: a child may hold the pipe."""

    def __init__(self, log: ItemLog) -> None:
        self.has_ended = asyncio.Event()
        self.is_silent = asyncio.Event()
        self._log = log

    def pipe_data_received(self, fd: int, data: bytes) -> None:
        self._log.write(data)

    def pipe_connection_lost(self, fd: int, exc: Exception | None) -> None:
        self.is_silent.set()

    def process_exited(self) -> None:
        self.has_ended.set()


class ItemProcess:
    """A running executor. Every stop goes to its whole process group."""

    def __init__(
        self,
        process: asyncio.SubprocessTransport,
        told: Told,
        directory: Path,
        log: ItemLog,
        group: Group | None,
        link: Path | None,
    ) -> None:
        self._link = link
        self._process = process
        self._told = told
        self._directory = directory
        self._group = group
        self._lack: str | None = None
        self._log = log

    @classmethod
    async def spawn(
        cls,
        executor: Executor,
        item: Mapping[str, Any],
        places: Places,
        log: ItemLog,
        surroundings: Mapping[str, Any] | None = None,
        gpus: Sequence[str] | None = None,
    ) -> ItemProcess:
        """Start the executor on an item of the API's form. Raises OSError.

        ``surroundings`` are the items it waited for and the best model, for an executor that asks for them; ``gpus``
        are the ids of those that it may see; None: those that the worker sees.
        """
        # The results of hundreds of items take long to write, and this may be the loop that keeps a log alive.
        await asyncio.to_thread(prepare, executor, item, places, surroundings)
        directory = places.run
        group = places.groups.make(directory.name) if places.groups is not None else None
        arguments = [
            str(directory),
            str(os.getpid()),
            places.user.name if places.user is not None else "",
            *(map(str, group.paths) if group is not None else ()),
        ]
        link = make_short_link(directory)
        cpus = (item.get("requirements") or {}).get("cpus")
        try:
            variables = environment(executor, places, given_gpus() if gpus is None else gpus, cpus=cpus, link=link)
            variables |= input_variables(executor, item.get("config") or {}, places) | traced()
            with (directory / CONFIG_FILE).open("rb") as config, launcher(executor, places, variables) as first:
                process, told = await asyncio.get_running_loop().subprocess_exec(
                    lambda: Told(log),
                    *first.command,
                    *arguments,
                    stdin=config,
                    stdout=asyncio.subprocess.PIPE,
                    stderr=asyncio.subprocess.STDOUT,
                    cwd=places.scratch,
                    env=first.variables,
                    pass_fds=first.descriptors,
                    start_new_session=True,
                )
        except BaseException:
            if link is not None:
                remove_tree(link)
            if group is not None:
                await group.end()
            raise
        started = cls(process, told, directory, log, group, link)
        with contextlib.suppress(psutil.NoSuchProcess):  # it has ended already
            born_s = psutil.Process(started.pid).create_time()
            record = {"pid": started.pid, "born_s": born_s, "boot_s": psutil.boot_time()}
            note(directory / PROCESS_FILE, json.dumps(record))
        return started

    @property
    def pid(self) -> int:
        """Its process id, which is also its group's."""
        return self._process.get_pid()

    async def wait(self) -> int:
        """The exit code, once the process and its output have ended; nothing of its groups is left."""
        try:
            await self._told.has_ended.wait()
            kill_session(self.pid)
            if self._group is not None:
                self._lack = self._group.lack_of_memory()
                await self._group.end()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(OUTPUT_END_S):
                    await self._told.is_silent.wait()
        finally:
            self._process.close()
            if self._link is not None:
                remove_tree(self._link)
        code = entry_point_code(self._directory)
        if code is None:
            code = self._process.get_returncode()
        assert code is not None
        return code

    def terminate(self) -> None:
        """Ask the group to end."""
        kill_group(self.pid, signal.SIGTERM)

    def kill(self) -> None:
        """End it now, with all that it has started."""
        kill_session(self.pid)
        if self._group is not None:
            self._group.kill()

    def ending(self, code: int) -> Finished | Broken:
        """What an exit with ``code`` means, from the files it left."""
        found = ending(self._directory, code, self._log)
        if self._lack is not None and isinstance(found, Broken):
            return replace(found, error=f"{self._lack}: {found.error}"[:ERROR_CHARS_MAX])
        return found


@dataclass(frozen=True, slots=True)
class Launcher:
    """How an item's process is started, up to the arguments that ``launch.enter`` takes."""

    command: tuple[str, ...]
    variables: Mapping[str, str]
    descriptors: tuple[int, ...] = ()


@contextlib.contextmanager
def launcher(executor: Executor, places: Places, variables: Mapping[str, str]) -> Iterator[Launcher]:
    """The launcher of a program that is to get ``variables``; start it inside the block. Raises OSError."""
    if executor.command is None:
        # -P: the working directory is no place to import ringraft from. -s: nor is another user's HOME, for root.
        flags = ("-P", "-s") if places.user is not None else ("-P",)
        yield Launcher((sys.executable, *flags, "-m", "ringraft.worker.entry"), variables)
        return
    with tempfile.TemporaryFile(dir=places.run) as file:
        file.write(json.dumps(variables).encode())
        file.seek(0)
        command = (sys.executable, "-I", "-S", launch.__file__, launch.VARIABLES_OPTION, str(file.fileno()))
        yield Launcher(command, launcher_environment(), (file.fileno(),))


def attempt_of(item: Mapping[str, Any]) -> int:
    """Which attempt at it this one is, from 1."""
    return int(item.get("attempt") or 0) + 1


def prepare(
    executor: Executor, item: Mapping[str, Any], places: Places, surroundings: Mapping[str, Any] | None
) -> None:
    """Write what the process reads at its start."""
    places.run.mkdir(parents=True, mode=0o700, exist_ok=True)
    places.scratch.mkdir(exist_ok=True)
    (places.run / TEMPORARY_DIRECTORY).mkdir(mode=0o700)
    places.output.mkdir(parents=True, exist_ok=True)
    restore_access(places.output)
    if writable_home(places.user) is None:
        places.home.mkdir(mode=0o700, exist_ok=True)
        restore_access(places.home)
        if places.user is not None:
            os.chown(places.home, places.user.uid, places.user.gid)
            places.home.chmod(0o700)
    config = item.get("config") or {}
    description: dict[str, Any] = {
        "work_id": item["work_id"],
        "work_type": item["work_type"],
        "attempt": attempt_of(item),
        "token": item["lease"]["token"],
        "config": config,
        "command": executor.command,
        "entry_point": executor.entry_point,
        "scratch": str(places.scratch),
        "open_files": OPEN_FILES,
        "output_dir": str(places.output),
        "files": str(places.files),
        "inputs": {sha256: str(path) for sha256, path in places.inputs.items()},
        "reported": item.get("progress"),
        "campaign": item.get("campaign"),
    }
    if places.bundle is not None:
        description["bundle"] = {"directory": str(places.bundle.directory), "shared": places.bundle.shared}
    gang = item.get("gang")
    if gang is not None:
        description["gang"] = {"rank": gang["rank"], "nodes": [member["node_id"] for member in gang["members"]]}
    (places.run / ITEM_FILE).write_text(json.dumps(description))
    (places.run / CONFIG_FILE).write_text(json.dumps(config))
    if surroundings is not None:
        (places.run / SURROUNDINGS_FILE).write_text(json.dumps(surroundings))
    if places.user is not None:
        for name in (*executor.files(config), *named_files(item.get("progress"))):
            places.user.let_read(places.files / name[:2] / name)
        places.user.give(places.run)
        os.chown(places.output, places.user.uid, places.user.gid)


def restore_access(directory: Path) -> None:
    """Make a directory that items share writable again: an earlier one may have copied a read-only one onto it."""
    if (mode := directory.stat().st_mode) & stat.S_IRWXU != stat.S_IRWXU:
        directory.chmod(mode | stat.S_IRWXU)


def environment(
    executor: Executor,
    places: Places,
    gpus: Sequence[str] | None,
    *,
    cpus: float | None = None,
    link: Path | None = None,
) -> dict[str, str]:
    """All variables that the process sees. None of them is a credential of the worker.

    ``gpus`` are the ids of those that it may see; None: all there are. ``cpus`` is what the item asked for, and
    ``link`` is a short path to ``places.run``.
    """
    from_worker = inherited(places.passed_variables)
    return {
        **from_worker,
        **({} if gpus is None else {"CUDA_VISIBLE_DEVICES": ",".join(gpus)}),
        "PATH": search_path(),
        "HOME": str(places.home),
        **dict.fromkeys(("USER", "LOGNAME"), user_name(places.user)),
        "PWD": str(places.scratch),
        "LANG": "C.UTF-8",
        "TMPDIR": str((link or places.run) / TEMPORARY_DIRECTORY),
        "PYTHONUNBUFFERED": "1",
        "PYTHONHASHSEED": "0",
        **thread_counts(cpus),
        **{name: value for name, value in from_worker.items() if name in REPLACEABLE},
        **executor.environment,
        "PYTHONPATH": python_path(executor.environment, from_worker),
        "RINGRAFT_ITEM_FILE": str(places.run / ITEM_FILE),
        "RINGRAFT_RESULT_FILE": str(places.run / RESULT_FILE),
        "RINGRAFT_ERROR_FILE": str(places.run / ERROR_FILE),
        "RINGRAFT_PROGRESS_FILE": str(places.run / PROGRESS_FILE),
        "RINGRAFT_OUTPUT_DIR": str(places.output),
    }


def input_variables(executor: Executor, config: Mapping[str, Any], places: Places) -> dict[str, str]:
    """``RINGRAFT_INPUT_<FIELD>`` for each input field that names one file. A list may be too long for a variable."""
    return {
        f"RINGRAFT_INPUT_{re.sub('[^A-Z0-9]', '_', name.upper())}": str(places.inputs[value[:64]])
        for name in executor.inputs
        if isinstance(value := config.get(name), str) and value[:64] in places.inputs
    }


def traced() -> dict[str, str]:
    """The place of this attempt in its item's trace, where OpenTelemetry's libraries look for it."""
    return {name.upper(): value for name, value in passed_on(traced_request()).items()}


def ending(directory: Path, code: int, log: ItemLog | None) -> Finished | Broken:
    """Read the files a process left; whatever it wrote is data, checked before it is believed."""
    if code == 0 and os.path.lexists(directory / RESULT_FILE):
        return read_result(directory / RESULT_FILE)
    if code == 0:
        # Programs written for 0.1.0 may rely on the result file being ``./result.json``. Any other is their own.
        found = read_result(directory / SCRATCH_DIRECTORY / RESULT_FILE)
        return found if isinstance(found, Finished) else Finished()
    said = read_json(directory / ERROR_FILE)
    if isinstance(said, dict) and isinstance(said.get("error"), str):
        return Broken(printable(said["error"], ERROR_CHARS_MAX), said.get("retryable") is not False)
    last = log.last_line(ERROR_CHARS_MAX - 100) if log is not None else ""
    if code > 0:
        return exited(code, last)
    how = f"ended by {SIGNAL_NAMES.get(-code, f'signal {-code}')}"
    return Broken(f"{how}: {last}" if last else how, True)


def read_result(path: Path) -> Finished | Broken:
    """The result file of a process that says it succeeded; a program need not write one."""
    if not os.path.lexists(path):
        return Finished()
    expected = f"JSON of at most {FILE_BYTES_MAX} bytes: an object with {', '.join(ENDING_FIELDS)}"
    try:
        value = load_json(path)
    except UNREADABLE as error:
        return Broken(printable(f"the result file is not {expected} ({error})", ERROR_CHARS_MAX), False)
    if not isinstance(value, dict) or not value.keys() <= set(ENDING_FIELDS):
        return Broken(f'the result file is not {expected}; write your own fields as {{"result": {{...}}}}', False)
    try:
        fields = {name: storable(field, name) for name, field in value.items()}
        for name in ("result", "artifacts"):
            check_size(fields.get(name), name, PAYLOAD_BYTES_MAX, len(msgpack.packb(fields.get(name))))
    except NotStorable as error:
        return Broken(printable(str(error), ERROR_CHARS_MAX), False)
    return Finished(**fields)


def read_progress(directory: Path) -> Any:
    """What the process last said of its progress; None when nothing fit to send."""
    value, _ = storable_progress(read_json(directory / PROGRESS_FILE), PAYLOAD_BYTES_MAX)
    return value if len(msgpack.packb(value)) <= PAYLOAD_BYTES_MAX else None


def entry_point_code(directory: Path) -> int | None:
    """The exit code that stands for the ending of an entry point; None when none has ended here."""
    code = read_json(directory / EXIT_FILE)
    return code if isinstance(code, int) else None


def note(path: Path, text: str) -> None:
    """Write a new file of this process's own where a program may write as well; what it put there stays as it is."""
    with contextlib.suppress(FileExistsError, FileNotFoundError, PermissionError), path.open("x") as file:
        file.write(text)


def read_json(path: Path, uid: int | None = None) -> Any:
    """The JSON in a file, None when it is absent, too large or something else; or not ``uid``'s, by default the
    program's own."""
    try:
        return load_json(path, uid)
    except UNREADABLE:
        return None


def load_json(path: Path, uid: int | None = None) -> Any:
    """As ``read_json``, but raises one of ``UNREADABLE`` with the reason."""
    with open_plain(path, owner(path.parent) if uid is None else uid) as file:
        data = file.read(FILE_BYTES_MAX + 1)
    if len(data) > FILE_BYTES_MAX:
        raise ValueError("it is larger")
    return json.loads(data)


def kill_group(pid: int, number: signal.Signals = signal.SIGKILL) -> None:
    """Signal a process group that may be gone."""
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.killpg(pid, number)


def kill_session(pid: int) -> None:
    """Kill the session that ``pid`` leads or led, and the descendants of its members.

    The process group is not all: ``timeout`` starts its child in a new group, and ``torchrun`` in a new session.
    """
    found: set[psutil.Process] = set()
    for other in psutil.pids():
        with contextlib.suppress(OSError, psutil.Error):
            if os.getsid(other) == pid and (member := psutil.Process(other)) not in found:
                found |= {member, *member.children(recursive=True)}
    kill_group(pid)
    for process in found:
        with contextlib.suppress(psutil.Error):
            process.kill()


@dataclass(frozen=True, slots=True)
class Leftover:
    """A finished result that an older self had no time to report."""

    work_id: str
    token: int
    finished: Finished
    directory: Path


def boot_id() -> str:
    """Changes with each start of the machine. Files that were never fsynced are whole only while it stays the same."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    except OSError:
        return str(round(psutil.boot_time()))


def note_finished(directory: Path, finished: Finished) -> None:
    """Let the next start of the worker store the artifacts if this one is killed. Without the note it runs again."""
    with contextlib.suppress(OSError):
        note(directory / FINISHED_FILE, json.dumps({"boot_id": boot_id(), "body": finished.body()}))


def noted_finish(directory: Path) -> Finished | None:
    """What ``note_finished`` has recorded since the machine started."""
    match read_json(directory / FINISHED_FILE, os.geteuid()):
        case {"boot_id": boot, "body": dict(body)} if boot == boot_id() and body.keys() <= set(ENDING_FIELDS):
            return Finished(**body)
    return None


def clear_leftovers(runs: Path) -> list[Leftover]:
    """End what an older self left running, remove its directories, return whole results.

    A returned one's directory stays for the caller to remove once the result is spooled.
    """
    found: list[Leftover] = []
    remove_short_links(runs)
    for directory in sorted(runs.glob("*.*")):
        end_leftover(directory)
        item = read_json(directory / ITEM_FILE)
        work_id, _, token = directory.name.rpartition(".")
        # Only entry.py writes the result last and durably; a program's may be half done, also that of a child of an
        # entry point. Items without "scratch" are of a release that wrote no exit file.
        whole = isinstance(item, dict) and item.get("entry_point") and os.path.lexists(directory / RESULT_FILE)
        whole = whole and token.isdecimal() and ("scratch" not in item or entry_point_code(directory) == 0)
        whole = whole and not os.path.lexists(directory / COLLECTED_DIRECTORY)  # A power cut may have cut its files.
        noted = noted_finish(directory) if token.isdecimal() else None
        result = noted or (read_result(directory / RESULT_FILE) if whole else None)
        if isinstance(result, Finished):
            found.append(Leftover(work_id, int(token), result, directory))
        else:
            remove_tree(directory)
    return found


def end_leftover(directory: Path) -> None:
    """Kill the process group recorded in a run's directory, if it still is the one recorded."""
    record = read_json(directory / PROCESS_FILE, os.geteuid())
    match record:
        case {"pid": int(pid), "born_s": float(born_s), "boot_s": float(boot_s)} if 1 < pid < 2**31:
            if abs(boot_s - psutil.boot_time()) > 60:
                return
        case _:
            return
    try:
        same = abs(psutil.Process(pid).create_time() - born_s) < SAME_START_S
    except psutil.NoSuchProcess:
        # Its number cannot be another's while its session lives, so members started later are its children.
        same = any(_is_member(process, pid, born_s) for process in psutil.process_iter())
    if same:
        logger.warning(
            "ended what an older self left running action=leftover_killed run=%s pid=%d", directory.name, pid
        )
        kill_session(pid)


def _is_member(process: psutil.Process, session: int, born_s: float) -> bool:
    try:
        return os.getsid(process.pid) == session and process.create_time() >= born_s - SAME_START_S
    except (ProcessLookupError, psutil.NoSuchProcess):
        return False
