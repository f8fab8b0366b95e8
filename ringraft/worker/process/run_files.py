"""The run directory of one attempt, and the files that its program finds and leaves there.

``runs/{work_id}.{token}/`` holds ``item.json`` (the input), ``process.json`` (the pid, so that a restarted worker can
kill the process), ``progress.json``, and finally ``result.json`` or ``error.json``.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import signal
import stat
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import msgpack
import psutil

from ringraft.base.as_typed import decode_text
from ringraft.data.store import NoSuchFile, open_plain
from ringraft.items.endings import ERROR_CHARS_MAX, AttemptFailure, exited
from ringraft.items.payload import NotStorable, check_size, storable, storable_progress
from ringraft.items.run_config import RUN_TYPE
from ringraft.worker.executors import Executor
from ringraft.worker.files.item_directories import SUFFIX, checkpoint_path
from ringraft.worker.files.scratch import remove_short_links, remove_tree
from ringraft.worker.files.staging import named_files
from ringraft.worker.item import ProgramRun
from ringraft.worker.machine.user import owner
from ringraft.worker.process import divergence
from ringraft.worker.process.answers import parse_json
from ringraft.worker.process.fork_server import ERROR_FILE, EXIT_FILE, ITEM_FILE, RESULT_FILE
from ringraft.worker.process.launcher import kill_all, session_members
from ringraft.worker.process.run_context import (
    COLLECTED_DIRECTORY,
    SCRATCH_DIRECTORY,
    TEMPORARY_DIRECTORY,
    RunContext,
)
from ringraft.worker.report_body import ReportBody
from ringraft.worker.reporting.logs import printable
from ringraft.worker.task import (
    CHECKPOINT_DIRECTORY,
    METRICS_FILE,
    PAYLOAD_BYTES_MAX,
    PROGRESS_FILE,
    SURROUNDINGS_FILE,
    ItemFile,
)

logger = logging.getLogger(__name__)

PROCESS_FILE: Final = "process.json"
FINISHED_FILE: Final = "finished.json"
"""Records a success whose artifacts are still being stored, so that a restarted worker can finish the job."""
RESUMED_FILE: Final = "resumed"
"""Marks such a success if the files of earlier attempts are among its artifacts."""
SECRET_NAMES_FILE: Final = "secret-names.json"
"""Lists the names of such a success's files that have a secret. A restarted worker no longer has the secrets."""
FILE_BYTES_MAX: Final = 1_000_000
"""The size limit of a result file, including spawned items. The cluster accepts no larger request body."""
ENDING_FIELDS: Final = ("result", "artifacts", "spawn", "then")
NOTED_FIELDS: Final = frozenset({*ENDING_FIELDS, "trainer_state"})
UNREADABLE: Final = (OSError, NoSuchFile, ValueError, RecursionError)
SIGNAL_NAMES: Final = {number.value: number.name for number in signal.Signals}
SAME_START_S: Final = 0.05
"""The tolerance for rounding when two readings of a process's start time are compared."""


@dataclass(frozen=True, slots=True)
class Finished:
    """The outcome of a successful attempt."""

    result: Any = None
    artifacts: Any = None
    spawn: Any = None
    then: Any = None
    trainer_state: Any = None
    """Set by the worker, never by a program."""

    def body(self) -> ReportBody:
        """The fields for ``/work/complete``."""
        body: ReportBody = {}
        if self.result is not None:
            body["result"] = self.result
        if self.artifacts is not None:
            body["artifacts"] = self.artifacts
        if self.spawn is not None:
            body["spawn"] = self.spawn
        if self.then is not None:
            body["then"] = self.then
        if self.trainer_state is not None:
            body["trainer_state"] = self.trainer_state
        return body


def prepare_process(context: RunContext) -> None:
    """Create the directories that a process needs: its working directory, ``TMPDIR`` and ``HOME``."""
    make_directories(context, (TEMPORARY_DIRECTORY, 0o700))
    if context.own_home is None:
        context.home.mkdir(mode=0o700, exist_ok=True)
        restore_access(context.home)
        if context.user is not None:
            os.chown(context.home, context.user.uid, context.user.gid)
            context.home.chmod(0o700)


def make_directories(context: RunContext, *more: tuple[str, int]) -> None:
    """Create the attempt's directory, with its scratch, checkpoint and output directories unless they are elsewhere."""
    is_inside = {
        SCRATCH_DIRECTORY: context.workdir is None,
        CHECKPOINT_DIRECTORY: context.checkpoint is None,
        COLLECTED_DIRECTORY: context.collects,
    }
    context.directories.make(context.run, (*((name, 0o777) for name in is_inside if is_inside[name]), *more))


async def prepare_item(
    executor: Executor, item: ProgramRun, context: RunContext, surroundings: Mapping[str, Any] | None
) -> None:
    """Create the item's output directory and remaining files, and give the program's user access to them."""
    try:
        restore_access(context.output)
    except FileNotFoundError:
        context.output.mkdir(parents=True, exist_ok=True)
    # Threads only for what may be slow, such as hundreds of dependencies or inputs: this loop may also run Raft.
    if surroundings is not None:
        await asyncio.to_thread(write_surroundings, context.run, surroundings)
    if context.user is not None:
        for name in (*executor.files(item.config), *named_files(item.progress)):
            await asyncio.to_thread(context.user.grant_read, context.files / name[:2] / name)
        # In this order: once the user owns the run directory, it could replace the output directory by a link.
        os.chown(context.output, context.user.uid, context.user.gid)
        context.user.chown_entries(context.run)
        if context.checkpoint is not None:
            context.user.chown_entries(context.checkpoint.parent)


def write_surroundings(directory: Path, surroundings: Mapping[str, Any]) -> None:
    (directory / SURROUNDINGS_FILE).write_text(json.dumps(surroundings))


def describe(executor: Executor, item: ProgramRun, context: RunContext) -> ItemFile:
    """Return the content of ``item.json``."""
    description: ItemFile = {
        "work_id": item.work_id,
        "work_type": item.work_type,
        "attempt": item.attempt,
        "token": item.token,
        "config": item.config,
        "command": executor.command,
        "entry_point": executor.entry_point,
        "scratch": str(context.scratch),
        "output_dir": str(context.output),
        "checkpoint_dir": str(context.checkpoint_dir),
        "files": str(context.files),
        "inputs": {sha256: str(path) for sha256, path in context.inputs.items()},
        "reported": item.progress,
        "campaign": item.campaign,
    }
    if context.bundle is not None:
        description["bundle"] = {"directory": str(context.bundle.directory), "shared": sorted(context.bundle.shared)}
    gang = item.gang
    if gang is not None:
        description["gang"] = {"rank": item.rank, "nodes": [member["node_id"] for member in gang["members"]]}
    return description


def restore_access(directory: Path) -> None:
    """Make a directory that items share writable again. An earlier item may have made it read-only."""
    if (mode := directory.stat().st_mode) & stat.S_IRWXU != stat.S_IRWXU:
        directory.chmod(mode | stat.S_IRWXU)


def ending(directory: Path, code: int, last: str) -> Finished | AttemptFailure:
    """Determine the outcome from the untrusted files that a process left, and from its ``last`` line of output."""
    if code == 0 and os.path.lexists(directory / RESULT_FILE):
        return read_result(directory / RESULT_FILE)
    if code == 0:
        # Programs written for 0.1.0 may write their result to ``./result.json``. Other content there is ignored.
        found = read_result(directory / SCRATCH_DIRECTORY / RESULT_FILE)
        return found if isinstance(found, Finished) else Finished()
    recorded = read_json(directory / ERROR_FILE)
    if isinstance(recorded, dict) and isinstance(recorded.get("error"), str):
        return AttemptFailure(printable(recorded["error"], ERROR_CHARS_MAX), recorded.get("retryable") is not False)
    if code > 0:
        return exited(code, last)
    how = f"ended by {SIGNAL_NAMES.get(-code, f'signal {-code}')}"
    return AttemptFailure(f"{how}: {last}" if last else how, True)


def read_result(path: Path) -> Finished | AttemptFailure:
    """Read the result file of a process that exited successfully. The file is optional."""
    if not os.path.lexists(path):
        return Finished()
    expected = f"JSON of at most {FILE_BYTES_MAX} bytes: an object with {', '.join(ENDING_FIELDS)}"
    try:
        value = load_json(path)
    except UNREADABLE as error:
        return AttemptFailure(printable(f"the result file is not {expected} ({error})", ERROR_CHARS_MAX), False)
    if not isinstance(value, dict) or not value.keys() <= set(ENDING_FIELDS):
        return AttemptFailure(
            f'the result file is not {expected}; write your own fields as {{"result": {{...}}}}', False
        )
    return checked_result(value)


def checked_result(value: Mapping[str, Any]) -> Finished | AttemptFailure:
    """Validate the fields of a completion that a program has produced."""
    try:
        fields = {name: storable(field, name) for name, field in value.items()}
        for name in ("result", "artifacts"):
            if field := fields.get(name):
                check_size(field, name, PAYLOAD_BYTES_MAX, len(msgpack.packb(field)))
    except NotStorable as error:
        return AttemptFailure(printable(str(error), ERROR_CHARS_MAX), False)
    if _spawns_command(fields):
        # The worker may hold the cluster secret. Whoever controls the program's input could then run any command.
        return AttemptFailure(f"a result may not spawn a {RUN_TYPE} item; submit it with a developer's token", False)
    return Finished(**fields)


def _spawns_command(fields: Mapping[str, Any]) -> bool:
    spawn = fields.get("spawn")
    items = (*(spawn if isinstance(spawn, list) else ()), fields.get("then"))
    return any(isinstance(item, dict) and item.get("work_type") == RUN_TYPE for item in items)


def read_progress(directory: Path) -> Any:
    """The process's latest progress, or None if there is none that can be sent."""
    value, _ = storable_progress(read_json(directory / PROGRESS_FILE), PAYLOAD_BYTES_MAX)
    return value if len(msgpack.packb(value)) <= PAYLOAD_BYTES_MAX else None


def fatal_signal(code: int | None) -> int | None:
    """The signal that ended an attempt's program, if any.

    The exit code 128 + N counts as signal N, because a shell exits with that code when the signal kills its child.
    """
    if not code:
        return None
    return -code if code < 0 else code - 128 if code - 128 in SIGNAL_NAMES else None


def entry_point_code(directory: Path) -> int | None:
    """The exit code that an entry point recorded, or None if it recorded none."""
    code = read_json(directory / EXIT_FILE)
    return code if isinstance(code, int) else None


def write_new(path: Path, text: str) -> None:
    """Create a file in a directory that the program can also write to. An existing file or link is left untouched."""
    with contextlib.suppress(FileExistsError, FileNotFoundError, PermissionError), path.open("x") as file:
        file.write(text)


def read_json(path: Path, uid: int | None = None) -> Any:
    """Parse a JSON file. Returns None if it is missing, too large, invalid or not owned by ``uid``.

    ``uid`` defaults to the program's user.
    """
    try:
        return load_json(path, uid)
    except UNREADABLE:
        return None


def load_json(path: Path, uid: int | None = None) -> Any:
    """Parse a JSON file that a program wrote. Unlike ``read_json``, raises one of ``UNREADABLE`` on failure."""
    with open_plain(path, owner(path.parent) if uid is None else uid) as file:
        data = file.read(FILE_BYTES_MAX + 1)
    if len(data) > FILE_BYTES_MAX:
        raise ValueError("the file is too large")
    return parse_json(decode_text(data))


@dataclass(frozen=True, slots=True)
class Leftover:
    """A finished result that the worker had not spooled before it was restarted."""

    work_id: str
    token: int
    finished: Finished
    directory: Path
    has_earlier_files: bool = False
    """Whether earlier attempts have saved files that belong to the result."""

    def secret_names(self) -> list[str]:
        """Return what ``note_finished`` was given. Blocks on the disk."""
        names: list[str] = read_json(self.directory / SECRET_NAMES_FILE, os.geteuid()) or []
        return names


def boot_id() -> str:
    """An id that changes at each reboot. Files that were never fsynced can be trusted only within the same boot."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    except OSError:
        return str(round(psutil.boot_time()))


def note_finished(
    directory: Path, finished: Finished, secret_names: Sequence[str] = (), *, has_earlier_files: bool = False
) -> None:
    """Record a success, so that a restarted worker stores the artifacts instead of running the item again."""
    with contextlib.suppress(OSError):
        if secret_names:
            write_new(directory / SECRET_NAMES_FILE, json.dumps(secret_names))
        if has_earlier_files:
            write_new(directory / RESUMED_FILE, "")
        write_new(directory / FINISHED_FILE, json.dumps({"boot_id": boot_id(), "body": finished.body()}))


def noted_finish(directory: Path) -> Finished | None:
    """The outcome that ``note_finished`` recorded, or None if there is none or the machine has rebooted since."""
    match read_json(directory / FINISHED_FILE, os.geteuid()):
        case {"boot_id": boot, "body": dict(body)} if boot == boot_id() and body.keys() <= NOTED_FIELDS:
            return Finished(**body)
    return None


def clear_leftovers(runs: Path) -> list[Leftover]:
    """Kill the processes left by the previous worker, remove their directories, and return the complete results.

    The caller removes the directories of each returned result after spooling it.
    """
    left: list[Leftover] = []
    remove_short_links(runs)
    # The checkpoint directories come last: a process may still write there, and an artifact may be a link into one.
    for directory in sorted(runs.glob("*.*"), key=lambda path: (path.suffix == SUFFIX, path)):
        if any(directory == checkpoint_path(runs, one.work_id).parent for one in left):
            continue
        end_leftover(directory)
        item = read_json(directory / ITEM_FILE)
        work_id, _, token = directory.name.rpartition(".")
        # Only entry.py writes its result atomically and durably. A file written by a command or by an entry point's
        # child may be incomplete. An item file without "scratch" comes from a release that wrote no exit file.
        whole = isinstance(item, dict) and item.get("entry_point") and os.path.lexists(directory / RESULT_FILE)
        whole = whole and token.isdecimal() and ("scratch" not in item or entry_point_code(directory) == 0)
        whole = whole and not os.path.lexists(directory / COLLECTED_DIRECTORY)  # A power cut may have truncated files.
        noted = noted_finish(directory) if token.isdecimal() else None
        result = noted or (read_result(directory / RESULT_FILE) if whole else None)
        if isinstance(result, Finished) and not noted and item.get("work_type") == divergence.TRAINING_TYPE:
            result = None if divergence.fault(result.result, directory / METRICS_FILE, owner(directory)) else result
        if isinstance(result, Finished):
            left.append(Leftover(work_id, int(token), result, directory, os.path.lexists(directory / RESUMED_FILE)))
        else:
            remove_tree(directory)
    return left


def end_leftover(directory: Path) -> None:
    """Kill the session recorded in a run's directory, and the one that its command may have started."""
    record = read_json(directory / PROCESS_FILE, os.geteuid())
    match record:
        case {"boot_s": float(boot_s)} if abs(boot_s - psutil.boot_time()) <= 60:
            for leader in (record.get("command"), record):
                match leader:
                    case {"pid": int(pid), "born_s": float(born_s)} if 1 < pid < 2**31:
                        _end_session(directory, pid, born_s)


def _end_session(directory: Path, pid: int, born_s: float) -> None:
    """Kill a session, unless its id now belongs to another process."""
    try:
        same = abs(psutil.Process(pid).create_time() - born_s) < SAME_START_S
    except psutil.NoSuchProcess:
        # A pid is not reused while its session exists, so session members that started later are its descendants.
        same = any(_is_member(process, pid, born_s) for process in psutil.process_iter())
    if same:
        logger.warning(
            "killed a process left by the previous worker action=leftover_killed run=%s pid=%d", directory.name, pid
        )
        kill_all([pid], session_members(pid))


def _is_member(process: psutil.Process, session: int, born_s: float) -> bool:
    try:
        return os.getsid(process.pid) == session and process.create_time() >= born_s - SAME_START_S
    except (ProcessLookupError, psutil.NoSuchProcess):
        return False
