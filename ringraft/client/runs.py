"""Submits commands as work items. This implements ``Queue.run``, and thereby ``ringraft run``."""

from __future__ import annotations

import asyncio
import math
import os
import re
import secrets
import shutil
import stat
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any, Final

import msgpack

from ringraft.access import approval
from ringraft.base.byte_sizes import format_bytes
from ringraft.base.rows import Commas, Rows, as_argument, read_rows
from ringraft.base.schema import ID, Checker, nearest, shown
from ringraft.bundles import gitignore, packed_directory
from ringraft.bundles.bundle import BundleError, pack
from ringraft.bundles.git_commit import read_commit
from ringraft.client.admin import Admin
from ringraft.client.batches import add_items
from ringraft.client.cluster import Client
from ringraft.client.dev_cluster import approval_directory
from ringraft.client.errors import ApiError
from ringraft.client.file_limit import check_sizes
from ringraft.client.nodes import Raft
from ringraft.client.records import Job
from ringraft.client.transfer import Upload, put_file
from ringraft.items import run_config
from ringraft.payloads.job import JobConfig
from ringraft.responses.parts import GitCommit

ARRAY_ITEMS_MAX: Final = 10_000
"""The most items in a job array. It equals the default of ``queue.group_items_max``, the size limit of a group."""
CONFIG_BYTES_MAX: Final = 65_536
LARGE_INPUT_BYTES: Final = 8 << 20
LARGE_INPUT_FILES: Final = 1000
SUBMIT_STEP: Final = "items"
_RANGE: Final = re.compile(r"([0-9]{1,15})(?:-([0-9]{1,15})(?::([1-9][0-9]{0,14}))?)?")
_NAME: Final = re.compile(r"[^\W\d][\w./-]*")
"""What looks like a column's name between braces, unlike JSON, a shell's list or a pattern's count."""
_ASSIGNMENT: Final = re.compile(r"([A-Za-z_][A-Za-z0-9_]*)=(.*)", re.DOTALL)
_GPU_VARIABLES: Final = ("CUDA_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES")
_SCRIPT: Final = re.compile(r"[\w.][\w./-]*\.(py|sh|R|jl|js|lua|pl|rb)")

StepProgress = Callable[[str, int, int], None]
"""Called with the step (``bundle``, ``input NAME`` or ``items``), the bytes or items done, and their total."""
Each = str | Path | Rows | Iterable[Mapping[str, Any]]


@dataclass(slots=True)
class Submission:
    """The validated arguments of one ``Queue.run`` call, before anything is sent to the cluster."""

    configs: list[dict[str, Any]]
    """The config of each item. The hashes of the working directory and the inputs are added after their upload."""
    workdir: Path | None
    inputs: dict[str, Path]
    warnings: list[str] = field(default_factory=list)
    stored_inputs: set[str] = field(default_factory=set)
    """In a rerun: the names of the inputs that the earlier items have uploaded."""

    @classmethod
    def of(
        cls, command: Sequence[str], workdir: str | Path | None, setup: str | None, inputs: Iterable[str | Path],
        env: Mapping[str, Any], secret_names: Iterable[str], array: str | Iterable[int] | None, each: Each | None,
        commas: Commas | None = None, setup_files: Iterable[str | Path] = (), discard: Iterable[str] = (),
    ) -> Submission:  # fmt: skip
        """Validate the arguments and read the rows of ``each``. Raises ValueError. Does blocking file I/O."""
        if any(isinstance(given, str | Path) for given in (command, inputs, secret_names, setup_files, discard)):
            raise ValueError(
                "discard, setup_files, command, inputs and secrets are lists; "
                "for a shell command write ['sh', '-c', TEXT]"
            )
        if array is not None and each is not None:
            raise ValueError("--array and --each cannot be used together; each row already has an {index}")
        arguments, env = new_variables(command, env)
        common = common_config(arguments, setup, env, secret_names)
        request = cls([common], None if workdir is None else Path(workdir), inputs_by_name(inputs))
        listed = input_kinds(request.inputs)
        listed |= JobConfig.fields(setup_files=setup_files_in(setup_files, setup, request.workdir))
        listed |= JobConfig.fields(discard=checked_patterns(discard))
        common |= {name: names for name, names in listed.items() if names}
        check_config(common, request.inputs)
        if request.workdir is not None and not request.workdir.is_dir():
            raise ValueError(f"--workdir {workdir} is not a directory")
        used = run_config.used_placeholders(common)
        if array is not None:
            request.configs = [common | JobConfig.fields(index=index) for index in _indexes(array)]
        elif each is not None:
            rows = _rows(each, commas)
            request.configs = _configs_of_rows(common, rows, used, request.inputs)
            request.warnings += rows.warnings
        request.warnings += placeholder_warnings(used, request.configs[0]) + request._file_warnings(arguments)
        if not setup:  # A setup may fetch the script.
            request.warnings += request._script_warnings(arguments)
        return request

    def _file_warnings(self, command: list[str]) -> list[str]:
        """Return a warning for each argument that names a local file which will not exist on the worker."""
        return [
            f"{argument} is a local file that will not be in the command's working directory on the worker; "
            + (f"write {Path(argument).name}" if Path(argument).name in self.inputs else "use --workdir or --input")
            for argument in command
            if not argument.startswith("/") and _is_file(Path(argument)) and not self._is_sent(argument)
        ]

    def _script_warnings(self, command: list[str]) -> list[str]:
        """Return a warning if the command's script is neither sent nor in the current directory."""
        scripts = [command[0]] if command[0].startswith("./") else filter(_SCRIPT.fullmatch, command[1:])
        script = next(iter(scripts), None)
        if script is None or run_config.placeholders(script) or _is_file(Path(script)) or self._is_sent(script):
            return []
        return [
            f"{script} will not be in the command's working directory on the worker; "
            + ("add --workdir with its directory" if self.workdir is None else f"--workdir {self.workdir} lacks it")
        ]

    def _is_sent(self, path: str) -> bool:
        is_input = path.removeprefix("./").partition("/")[0] in self.inputs
        return is_input or (self.workdir is not None and _is_file(self.workdir / path))


def _is_file(path: Path) -> bool:
    try:
        return path.is_file()
    except OSError:  # An argument may be too long to be a file's name.
        return False


def new_variables(command: Sequence[str], env: Mapping[str, Any]) -> tuple[list[str], dict[str, str]]:
    """Move the ``NAME=value`` words before a program into its variables, as a shell does. Raises ValueError."""
    words, variables = list(map(as_argument, command)), {name: as_argument(value) for name, value in env.items()}
    while len(words) > 1 and (assignment := _ASSIGNMENT.fullmatch(words[0])):
        variables[assignment[1]] = assignment[2]
        del words[0]
    if words and (assignment := _ASSIGNMENT.fullmatch(words[0])):
        raise ValueError(f"name the command to run after {assignment[1]}=…, unquoted, as in: SEED=3 python3 train.py")
    for name in _GPU_VARIABLES:
        if variables.get(name, "") not in ("", "-1"):
            raise ValueError(f"{name} could choose another job's GPU; leave it to the worker, and give --gpus COUNT")
    return words, variables


def common_config(
    command: Sequence[str], setup: str | None, env: Mapping[str, Any], secret_names: Iterable[str]
) -> dict[str, Any]:
    arguments = [as_argument(argument) for argument in command]
    if not arguments or not arguments[0]:
        raise ValueError("name the command to run, as in: ringraft run -- python3 train.py")
    if len(arguments) == 1 and " " in arguments[0] and not arguments[0].startswith(("/", ".")):
        raise ValueError(
            f"the command {shown(arguments[0])} is run without a shell; unquote it, or put sh -c before it"
        )
    variables, names = {name: as_argument(value) for name, value in env.items()}, sorted(set(secret_names))
    if both := variables.keys() & names:
        raise ValueError(f"{min(both)} is both a variable and a secret; remove it from --env or --secret")
    optional = JobConfig.fields(setup=setup, env=variables, secrets=names)
    config = JobConfig.fields(command=arguments) | {name: value for name, value in optional.items() if value}
    check_config(config, {})
    return config


def check_config(config: dict[str, Any], inputs: Mapping[str, Path]) -> None:
    """Raise ValueError for a config that the cluster would refuse, before anything is uploaded or added."""
    whole = config | JobConfig.fields(bundle="0" * 64, inputs=dict.fromkeys(inputs, "0" * 64))
    if not run_config.CHECKER.accepts(whole):
        fault = run_config.CHECKER.faults(whole)[0]
        raise ValueError(f"{fault.pointer.strip('/').partition('/')[0]}: {fault.message}")
    try:
        size = len(msgpack.packb(whole))
    except UnicodeEncodeError as error:
        raise ValueError(f"{error.object[:80]!a} is not valid UTF-8") from None
    if size > CONFIG_BYTES_MAX:
        raise ValueError(
            f"the command and its values have {size} bytes, the limit is {CONFIG_BYTES_MAX}; "
            "pass large data as a file with --input"
        )


def inputs_by_name(inputs: Iterable[str | Path]) -> dict[str, Path]:
    by_name: dict[str, Path] = {}
    for path in map(Path, inputs):
        if not (path.is_file() or path.is_dir()):
            raise ValueError(f"--input {path} is not a file or a directory")
        name = os.path.basename(os.path.abspath(path))
        if not by_name.setdefault(name, path).samefile(path):
            raise ValueError(f"--input {by_name[name]} and {path} have the same name; rename one")
    check_config(JobConfig.fields(command=[""]), by_name)
    return by_name


def input_kinds(inputs: Mapping[str, Path]) -> dict[str, list[str]]:
    """Return the names of the inputs for the config's fields ``executable`` and ``directories``."""
    files = {name: path for name, path in inputs.items() if path.is_file()}
    return JobConfig.fields(
        executable=[name for name, path in files.items() if path.stat().st_mode & stat.S_IXUSR],
        directories=[name for name in inputs if name not in files],
    )


def setup_files_in(given: Iterable[str | Path], setup: str | None, workdir: Path | None) -> list[str]:
    """The paths relative to ``workdir``. Each may be given in that form, or as a path from the current directory."""
    names = set()
    for path in map(Path, given):
        if not setup or workdir is None:
            raise ValueError(f"--setup-file {path} needs --setup and --workdir")
        found = workdir / path if os.path.lexists(workdir / path) else path
        name = os.path.relpath(Path(os.path.realpath(found.parent), found.name), os.path.realpath(workdir))
        if not os.path.lexists(found) or name.partition("/")[0] in (".", ".."):
            raise ValueError(f"--setup-file {path} is not a file or a directory inside --workdir {workdir}")
        names.add(name)
    return sorted(names)


def checked_patterns(discard: Iterable[str]) -> list[str]:
    """Raises ValueError for a pattern that could match nothing."""
    patterns = list(discard)
    for pattern in patterns:
        if len(gitignore.parse(pattern)) != 1 or {".", ".."} & set(pattern.split("/")):
            raise ValueError(f"--discard {shown(pattern)} is not a pattern as in .gitignore; write '/data/' or '*.tar'")
    return patterns


def _indexes(array: str | Iterable[int]) -> list[int]:
    """Parse an array such as ``1-100``, ``0-90:10`` or ``1,3,5-7`` into its indexes, without duplicates."""
    if not isinstance(array, Iterable):
        raise ValueError(f"array is {array!r}; give the indexes, as in range(100) or '1-100'")
    if isinstance(array, str):
        ranges = []
        for part in array.replace(" ", "").split(","):
            found = _RANGE.fullmatch(part)
            if found is None or int(found[2] or found[1]) < int(found[1]):
                raise ValueError(f"--array {shown(array)} is not a range such as 1-100, 0-90:10 or 1,3,5-7")
            ranges.append(range(int(found[1]), int(found[2] or found[1]) + 1, int(found[3] or 1)))
        array = (index for indexes in ranges for index in indexes)
    indexes = list(islice(array, ARRAY_ITEMS_MAX + 1))
    if not indexes:
        raise ValueError(f"array is empty; an array has 1 to {ARRAY_ITEMS_MAX} items")
    if len(indexes) > ARRAY_ITEMS_MAX:
        raise ValueError(f"an array has 1 to {ARRAY_ITEMS_MAX} items; submit a larger one in parts")
    if wrong := [index for index in indexes if type(index) is not int or index < 0]:
        raise ValueError(f"an array's indexes are whole numbers from 0, and {wrong[0]!r} is not")
    return list(dict.fromkeys(indexes))


def _rows(each: Each, commas: Commas | None) -> Rows:
    if commas not in (None, "decimal", "text"):
        raise ValueError(f"commas is {commas!r}; give 'decimal' to read 0,5 as a number, or 'text' to keep it as it is")
    if isinstance(each, Rows):
        return each
    if isinstance(each, str | Path):
        return read_rows(each, commas=commas)
    rows = [dict(row) for row in islice(each, ARRAY_ITEMS_MAX + 1)]
    return Rows("each", rows=rows, lines=list(range(1, len(rows) + 1)))


def _configs_of_rows(
    common: dict[str, Any], rows: Rows, used: set[str], inputs: Mapping[str, Path]
) -> list[dict[str, Any]]:
    if not rows.rows:
        raise ValueError(f"{rows.name} is empty; an array has 1 to {ARRAY_ITEMS_MAX} rows")
    if len(rows.rows) > ARRAY_ITEMS_MAX:
        raise ValueError(f"{rows.name}: an array has 1 to {ARRAY_ITEMS_MAX} rows; submit a larger one in parts")
    needed = used.intersection(name for row in rows.rows for name in row)
    configs = []
    for index, (line, row) in enumerate(zip(rows.lines, rows.rows, strict=True), 1):
        if missing := needed - row.keys():
            raise ValueError(f"{rows.name}: line {line} has no {shown(min(missing))}, which the command uses")
        values = {name: as_argument(value) for name, value in row.items()}
        configs.append(common | JobConfig.fields(index=index, values=values))
        try:
            check_config(configs[-1], inputs)
        except ValueError as error:
            raise ValueError(f"{rows.name}: line {line}: {error}") from None
    return configs


def placeholder_warnings(used: set[str], config: Mapping[str, Any]) -> list[str]:
    """Return warnings about placeholders that match no column, and about unused columns.

    An unknown ``{name}`` is passed on unchanged, so a misspelled column would otherwise go unnoticed.
    """
    known = run_config.values_of(config)
    columns = {name.lower(): name for name in JobConfig.of(config).values}
    listed = ", ".join(f"{{{name}}}" for name in columns.values())
    warnings, unknown = [], []
    for name in sorted(used - known.keys()):
        if (near := nearest(name.lower(), columns, likeness=0.75)) is not None:
            warnings.append(f"{{{name}}} is not a column and is not replaced; did you mean {{{columns[near]}}}?")
        elif name == "index":
            warnings.append("{index} is only replaced with --array or --each")
        elif _NAME.fullmatch(name):
            unknown.append(f"{{{name}}}")
    if columns and unknown:
        warnings.append(f"not a column, and so not replaced: {', '.join(unknown)}; the columns are {listed}")
    if columns and used.isdisjoint(columns.values()):
        warnings.append(f"the command uses none of the columns {listed}")
    return warnings


def with_resources(
    fields: dict[str, Any], gpus: float | None, cpus: float | None, memory_gb: float | None, nodes: int
) -> dict[str, Any]:
    """Return an item's ``fields`` with the resources added to ``requirements``, and ``nodes`` to ``gang``."""
    needs = dict(fields.get("requirements") or {})
    if gpus:
        gpu = needs.get("gpu") or {}
        needs["gpu"] = ({"names": [gpu]} if isinstance(gpu, str) else dict(gpu)) | {"count": gpus}
    needs |= {name: amount for name, amount in (("cpus", cpus), ("memory_gb", memory_gb)) if amount is not None}
    for name, value in (fields | needs | {"gpus": gpus}).items():
        if isinstance(value, float) and not math.isfinite(value):
            raise ValueError(f"{name} is {value}; give a finite number")
    gang = {} if nodes == 1 else {"gang": {**(fields.get("gang") or {}), "size": nodes}}
    return fields | ({"requirements": needs} if needs else {}) | gang


async def check_may_upload_code(client: Client, action: str) -> None:
    """Raise ApiError if the cluster would refuse uploaded code, so that a long upload is not wasted.

    The credential needs the role developer or admin. ``action`` starts the error message.
    """
    role = (await Admin(client).whoami())["role"]
    if role not in ("admin", "developer"):
        detail = (
            f"{action} needs the role developer or admin, and this credential has {role}; "
            "an admin makes a token with: ringraft token create developer"
        )
        raise ApiError(403, {"code": "forbidden", "detail": detail, "outcome": "not_applied"})


async def voters_before(client: Client, command_version: int) -> list[str]:
    """Return the ids of the voters that do not support ``command_version``. Those that never started are left out."""
    return [
        member["node_id"]
        for member in (await Raft(client).members())["items"]
        if member["role"] == "voter" and member["data_id"] and member["command_version"] < command_version
    ]


async def commit_of(directory: Path | None) -> GitCommit | None:
    """Return the git commit of a directory, if it has one."""
    return None if directory is None else await asyncio.to_thread(read_commit, directory)


async def submit(client: Client, submission: Submission, fields: dict[str, Any], progress: StepProgress | None) -> Job:
    """Upload the files once and add the items. ``fields`` are those of ``POST /work/add``."""
    report = progress or (lambda step, done, total: None)
    name = fields.get("work_id") or f"run-{secrets.token_hex(4)}"
    group = fields.get("group") or name
    suffixes = ["" if job.index is None else f"-{job.index}" for job in map(JobConfig.of, submission.configs)]
    if faults := Checker(ID).faults(name + max(suffixes, key=len)):
        raise ValueError(f"--id: {faults[0].message}")
    await check_may_upload_code(client, "running a command")
    if git := await commit_of(submission.workdir):
        fields = fields | {"workdir_git": git}
    files = await upload(client, submission, report)
    items = [
        fields
        | {"work_type": run_config.RUN_TYPE, "work_id": name + suffix, "group": group, "config": config | files}
        | ({"unique_key": fields["unique_key"] + suffix} if fields.get("unique_key") else {})
        for config, suffix in zip(submission.configs, suffixes, strict=True)
    ]
    await asyncio.to_thread(approve, client, items)
    added = 0

    def on_batch(done: int, total: int) -> None:
        nonlocal added
        added = done
        report(SUBMIT_STEP, done, total)

    try:
        answers = await add_items(client, items, on_batch)
    except BaseException as error:
        if added:
            error.add_note(f"{added} of the {len(items)} items were added, in the group {group}")
        raise
    warnings = [*submission.warnings, *(warning for answer in answers for warning in answer.get("warnings") or ())]
    if existing := [answer["work_id"] for answer in answers if answer["status"] == "exists"]:
        others = f" and {len(existing) - 1} more" if len(existing) > 1 else ""
        warnings.append(f"items not added again, because their id or unique key is in use: {existing[0]}{others}")
    work_ids = tuple(answer["work_id"] for answer in answers)
    return Job(group, work_ids, is_array=bool(suffixes[0]), warnings=tuple(dict.fromkeys(warnings)))


async def upload(client: Client, submission: Submission, report: StepProgress) -> dict[str, Any]:
    """Upload the working directory and the input files.

    Return their hashes as the config fields ``bundle`` and ``inputs``.
    """
    uploads = await _check_inputs(client, submission.inputs)
    submission.warnings += (warning for measured in uploads.values() for warning in measured.warnings())
    files: dict[str, Any] = {}
    if submission.workdir is not None or "setup" in submission.configs[0]:
        with tempfile.TemporaryDirectory(prefix="ringraft-bundle-") as scratch:
            archive = Path(scratch) / "bundle.tar"
            # A large input inside the working directory is left out of the archive, so that it is uploaded only once. A
            # small one is included, because the setup command may read it.
            directory = submission.workdir or Path(scratch)
            inputs = {name: directory / name for name in submission.stored_inputs} | submission.inputs
            large = [name for name, path in inputs.items() if await asyncio.to_thread(_is_large, path)]
            needed = JobConfig.of(submission.configs[0]).setup_files
            try:
                bundle = await asyncio.to_thread(pack, directory, archive, left_out=large, setup_files=needed)
            except BundleError as error:
                raise ValueError(str(error)) from None
            submission.warnings += bundle.warnings
            on_progress = partial(report, "bundle")
            sha256 = await put_file(client, archive, on_progress, label="the bundle", sha256=bundle.sha256)
            files |= JobConfig.fields(bundle=sha256)
    hashes = {}
    for name, measured in uploads.items():
        with _input_errors(measured.path):
            hashes[name] = await measured.put(client, partial(report, f"input {name}"))
    return files | JobConfig.fields(inputs=hashes) if hashes else files


async def _check_inputs(client: Client, inputs: Mapping[str, Path]) -> dict[str, Upload]:
    """Measure all inputs. Raises ApiError if one is too large to store, or else ValueError if one cannot be packed."""
    uploads = {}
    for name, path in inputs.items():
        with _input_errors(path):
            uploads[name] = await asyncio.to_thread(Upload.measure, path, name)
    sizes = {f"--input {measured.path}": measured.size_bytes for measured in uploads.values()}
    await check_sizes(client, sizes, "split it over several --input, or keep it on the workers and use its path there")
    for measured in uploads.values():
        if measured.directory_name is not None:
            await asyncio.to_thread(_check_room, measured)
    return uploads


@contextmanager
def _input_errors(path: Path) -> Iterator[None]:
    try:
        yield
    except packed_directory.BadDirectory as error:
        raise ValueError(f"--input {path}: {error}") from None


def _check_room(directory: Upload) -> None:
    """Raise ValueError before a directory that cannot be packed has filled the disk."""
    scratch = tempfile.gettempdir()
    if directory.size_bytes > (free_bytes := shutil.disk_usage(scratch).free):
        raise ValueError(
            f"--input {directory.path} has {format_bytes(directory.size_bytes)}, and {scratch} has room for "
            f"{format_bytes(free_bytes)} to pack it; split it over several --input, or set TMPDIR to a larger disk "
            "if the cluster's data.file_bytes_max allows one file of this size"
        )


def _is_large(path: Path) -> bool:
    entries = [path] if path.is_file() else list(islice(path.rglob("*"), LARGE_INPUT_FILES + 1))
    size_bytes = sum(entry.stat().st_size for entry in entries if entry.is_file())
    return len(entries) > LARGE_INPUT_FILES or size_bytes > LARGE_INPUT_BYTES


def approve(client: Client, items: list[dict[str, Any]]) -> None:
    if (directory := approval_directory(client.addresses)) is not None:
        for item in items:
            approval.approve(directory, run_config.digest(item["config"], item["work_id"]))
