"""Reads an export, or files of games, a model and a trainer's state, and adds them to a run."""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import shlex
import tempfile
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, Final, NamedTuple, TypedDict

from ringraft.base.byte_sizes import HIGHEST_FILE_LIMIT_BYTES
from ringraft.base.rows import RowsError
from ringraft.base.schema import Checker
from ringraft.base.scratch import scratch_directory
from ringraft.bounds import IMPORT_MODELS_MAX
from ringraft.bundles import bundle, credential_files
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import count_bar, plural
from ringraft.cli.support.reasons import warn
from ringraft.cli.training import result_files
from ringraft.cli.training.dataset_export import manifest_in
from ringraft.cli.training.export_format import ITEMS, MANIFEST, ExportedItem, Manifest
from ringraft.cli.training.model_files import measure_model, put_model
from ringraft.cli.training.result_export import is_generation_label
from ringraft.cli.training.result_import import import_exported
from ringraft.client import Client
from ringraft.client.fields import fields_of, if_given
from ringraft.client.file_limit import check_sizes
from ringraft.client.many_uploads import put_files
from ringraft.client.ratings import Ratings
from ringraft.client.subject import or_none
from ringraft.client.training import Datasets, Games, Models
from ringraft.client.transfer import put_file
from ringraft.data.checkpoints import TRAINER_STATE
from ringraft.data.store import Store, StoreError
from ringraft.games.loop_settings import SETTINGS
from ringraft.items.checkpoint_archive import BadCheckpoint
from ringraft.requests.datasets import DatasetImport, ImportedFile, ImportedItem, ItemOrigin
from ringraft.requests.leases import PackedState
from ringraft.responses.parts import Json
from ringraft.responses.training import Imported, WindowLimits
from ringraft.run_key import RunKey
from ringraft.state.training.results import VIEWER_FILE
from ringraft.worker.files.checkpoint_files import (
    SEPARATE_BYTES_MIN,
    SEPARATE_FILES_MAX,
    STATE,
    Changed,
    Packer,
    Tree,
    scan,
)

REQUEST_FILES: Final = 200
"""Files per request, and so at most the uploads that an interrupted import repeats."""
ITEM: Final = Checker(ExportedItem.schema())
EXPORT: Final = Checker(Manifest.schema())


class Played(NamedTuple):
    """One item of the dataset."""

    games: int
    rows: int
    time_ms: int
    files: Sequence[Path]
    origin: ItemOrigin = ItemOrigin()


@dataclass(frozen=True, slots=True)
class Source:
    """Everything that one import adds."""

    digest: str
    """Identifies the games, so that the cluster recognises a repeated import."""
    items: list[Played]
    model: Path | None = None
    state: Path | None = None
    trained: list[Path] = field(default_factory=list)
    window: WindowLimits | None = None
    variant: str = ""
    """The variant that an export is of."""
    named: tuple[str, ...] = ()
    """Which of ``model`` and ``state`` the user named, and so wants to be replaced."""
    numbers: dict[Path, int] = field(default_factory=dict)
    """The generations of those in ``trained`` that have one. They come first there, in this order."""
    state_model: Path | None = None
    """The model whose training left ``state``. Default: the last one."""
    results: Sequence[result_files.ResultFile] = ()
    code: Path | None = None
    loop: dict[str, Any] | None = None
    """The settings that trained an export's best model."""


class Added(TypedDict):
    """What an import has added."""

    dataset: str
    games: int
    rows: int
    files: int
    skipped: int
    model: str | None
    state: bool
    generations: int
    rating_games: int
    next: str | None
    warnings: list[str]


def _usage(message: str) -> CommandFailed:
    return CommandFailed(ExitCode.USAGE, message)


def read_source(
    paths: Sequence[Path], games: int | None, rows: int | None, model: Path | None, state: Path | None
) -> Source:
    """Check the arguments and list the files, before anything is uploaded. Raises CommandFailed, OSError."""
    for path in paths:
        if not path.exists():
            raise _usage(f"{path} is missing; give a file of games, a directory of them, or an export's directory")
    if model is not None and not (model.is_file() or model.is_dir()):
        what = "is not a regular file" if model.exists() else "is missing"
        raise _usage(f"--model {model} {what}; give the model's file or directory")
    if state is not None and not state.is_dir():
        what = "is not a directory" if state.exists() else "is missing"
        raise _usage(f"--state {state} {what}; give the directory in which the trainer keeps its state")
    if not (paths or model or state):
        raise _usage("there is nothing to import; give the files of games, --model or --state")
    exports = [path for path in paths if manifest_in(path) is not None]
    if exports and len(paths) > 1:
        raise _usage(f"{exports[0]} is an export; import it by itself, and the other paths with a second command")
    source = _export(exports[0], games, rows) if exports else _plain(paths, games, rows or 0)
    if model:
        source = replace(source, trained=[*source.trained, model], model=model, state_model=None)
    named = tuple(name for name, path in (("model", model), ("state", state)) if path)
    return replace(source, state=state or source.state, named=named)


def _plain(paths: Sequence[Path], games: int | None, rows: int) -> Source:
    """Make an item of each file that can hold games, with an equal share of the games and rows."""
    files: dict[str, Path] = {}
    for given in paths:
        listed = list(_walk(given))
        if given.is_dir():
            credentials = {one for one in listed if credential_files.is_credential(given, str(one.relative_to(given)))}
            warn(credential_files.left_out(sorted(map(str, credentials))))
            listed = [one for one in listed if one not in credentials]
        if not listed:
            raise _usage(f"{given} holds no file; give the directory of the files of games")
        files |= {os.path.realpath(path): path for path in listed}
    if not files and (games or rows):
        raise _usage("--games and --rows need a PATH; give the files of games")
    stats = {path: path.stat() for path in files.values()}
    ordered = sorted(stats, key=lambda path: (stats[path].st_mtime_ns, path))
    with_games = [path for path in ordered if stats[path].st_size and path.name != VIEWER_FILE]
    if ordered and not with_games:
        raise _usage(f"all {len(ordered)} files have 0 bytes or are a {VIEWER_FILE}; give the files of games")
    if games is None and with_games:
        raise _usage(f"--games is missing; give the number of games in {plural(len(with_games), 'file')} to import")

    def share(total: int, number: int) -> int:
        return total * (number + 1) // len(with_games) - total * number // len(with_games)

    items = [
        Played(share(games or 0, number), share(rows, number), max(0, stats[path].st_mtime_ns // 1_000_000), [path])
        for number, path in enumerate(with_games)
    ]
    described = json.dumps([(path.name, stats[path].st_size, stats[path].st_mtime_ns) for path in ordered])
    return Source(hashlib.sha256(described.encode()).hexdigest(), items)


def _walk(path: Path) -> Iterator[Path]:
    """The file ``path``, or the files below it. Hidden files and links to directories are left out."""
    if path.is_file():
        yield path
    elif path.is_dir():
        for entry in path.iterdir():
            if not entry.name.startswith(".") and not (entry.is_symlink() and entry.is_dir()):
                yield from _walk(entry)


def _export(directory: Path, games: int | None, rows: int | None) -> Source:
    fields, again = manifest_in(directory) or {}, "run `ringraft dataset export` into this directory again"
    if not fields.get("is_complete"):
        raise _usage(f"the export in {directory} was interrupted; {again}")
    for fault in EXPORT.faults(fields)[:1]:
        raise _usage(f"{directory / MANIFEST}: {fault.pointer} {fault.message}; {again}")
    manifest, root = Manifest.of(fields), os.path.realpath(directory)

    def inside(name: str) -> Path:
        if "\0" in name or not os.path.realpath(directory / name).startswith(root + os.sep):
            raise _usage(f"the export in {directory} names {name!r}, which is outside it; {again}")
        if not (directory / name).exists():
            raise _usage(f"{directory / name} is missing; {again}")
        return directory / name

    items, start = [], list[tuple[int, int, int]]()
    for number, line in enumerate(inside(ITEMS).read_bytes().splitlines(), 1):
        if not line.strip():
            continue
        try:
            fields = json.loads(line)
        except (ValueError, RecursionError):
            raise _usage(f"{directory / ITEMS}: line {number} is not JSON; {again}") from None
        for fault in ITEM.faults(fields)[:1]:
            raise _usage(f"{directory / ITEMS}: line {number}: {fault.pointer} {fault.message}; {again}")
        item = ExportedItem.of(fields)
        start = start or [(item.games, item.rows, item.time_ms)]
        # Excluded games have no files, so they must not take the place of others in a window.
        count = 0 if item.excluded else item.games
        items.append(Played(count, item.rows, item.time_ms, [inside(name) for name in item.files], item))
    for name, given in (("games", games), ("rows", rows)):
        if given not in (None, total := sum(getattr(one, name) for one in items)):
            raise _usage(f"--{name} is {given}, but the export in {directory} has {total}; leave --{name} out")
    model, state = (inside(name) if name else None for name in (manifest.model, manifest.state))
    # A later export into the same directory starts with the same items, so its import adds only the new ones.
    described = json.dumps([manifest.dataset or None, manifest.born, start])
    digest, variant = hashlib.sha256(described.encode()).hexdigest(), RunKey.of(manifest.dataset).variant
    source = Source(digest, items, model, state, window=manifest.window_size, variant=variant)
    return _with_history(source, manifest, inside)


def _with_history(source: Source, manifest: Manifest, inside: Callable[[str], Path]) -> Source:
    """Add an export's generations, results, code and settings. One of release 0.9 has only its ``trained`` models."""
    files = {row.generation: inside(row.file) for row in manifest.generations}
    numbers: dict[Path, int] = {}
    for number in sorted(files):
        numbers.setdefault(files[number], number)
    try:
        results = [result_files.read(str(inside(name))) for name in manifest.results]
    except RowsError as error:
        raise _usage(str(error)) from None
    for file in results:
        file.names = {model: name for model, name in file.names.items() if not is_generation_label(name)}
    return replace(
        source,
        trained=list(numbers) or [inside(name) for name in manifest.trained],
        numbers=numbers,
        state_model=files.get(manifest.state_generation or 0),
        results=[file for file in results if file.entries],
        code=inside(manifest.code) if manifest.code else None,
        loop=manifest.loop,
    )


async def upload(client: Client, name: str, source: Source, *, may_replace: bool, any_game: bool) -> Added:
    """Upload what the dataset lacks, and return what was added. Raises CommandFailed, ClientError, OSError."""
    fields = partial(fields_of(lambda: DatasetImport), source=source.digest)

    async def send(request: Json) -> Imported:
        return await Datasets(client).add(name, **request)

    warnings = [] if any_game else await _check_code(client, source)
    begun = await send(fields())
    offset, new = begun["offset"], source.items[begun["offset"] :]
    if source.variant not in ("", variant := RunKey.of(begun["dataset"]).variant) and not any_game:
        fix = f"import it into {source.variant}, or pass --any-game if its games and models fit {variant}"
        raise _usage(f"this is an export of {source.variant}, not of {variant}; {fix}")
    if source.window is not None and new and not offset:
        await _refuse_the_original(client, begun["dataset"], new[0])
    sizes = await asyncio.to_thread(_stored_sizes, replace(source, items=new))
    await check_sizes(client, sizes, "make it smaller, or leave it out")
    # A window tells the cluster that the games have been trained on.
    window = source.window if source.trained or source.model or source.state else None
    model = await put_model(client, source.model) if source.model else None
    state = await _put_state(client, source.state) if source.state else None
    if not may_replace:
        await _refuse_to_replace(
            client,
            begun["dataset"],
            None if "model" in source.named else model,
            None if "state" in source.named else state,
        )
    # The results come before the models, or a model that is only rated would be listed as the run's newest.
    rating_games = 0
    for file in source.results if source.variant == variant else ():
        done = await import_exported(Ratings(client), variant, file)
        rating_games += done["games"]
        warnings += done["warnings"]
    # The models and the state come before the games, which may start a training at once.
    *earlier, last = await _put_models(client, source)
    for hashes, numbers in earlier:
        await send(fields(models=hashes, generations=if_given(numbers)))
    hashes, numbers = last
    packed = state and fields_of(lambda: PackedState)(files=state.files, bytes=state.bytes)
    request = fields(models=hashes, generations=if_given(numbers), window=window, model=model, state=packed)
    warnings += (await send(request)).get("warnings", [])
    with count_bar("items") as progress:
        for some in _requests(new):
            progress(offset, len(source.items))
            await send(fields(offset=offset, items=await _put_games(client, some)))
            offset += len(some)
    return {
        "dataset": begun["dataset"],
        "games": sum(one.games for one in new),
        "rows": sum(one.rows for one in new),
        "files": sum(len(one.files) for one in new),
        "skipped": sum(len(one.files) for one in source.items[: begun["offset"]]),
        "model": model,
        "state": state is not None,
        "generations": len(source.numbers),
        "rating_games": rating_games,
        "next": None if source.loop is None else _start_line(begun["dataset"], source.loop),
        "warnings": warnings,
    }


async def _put_games(client: Client, items: Sequence[Played]) -> list[Any]:
    """Upload the items' files, and return the items as a request lists them."""
    hashes = await put_files(client, [path for one in items for path in one.files])
    sizes = await asyncio.to_thread(lambda: {path: path.stat().st_size for path in hashes})
    rows = []
    for item in items:
        origin = item.origin
        row = fields_of(lambda: ImportedItem)(
            games=item.games,
            rows=item.rows,
            time_ms=item.time_ms,
            work_id=if_given(origin.work_id),
            node=if_given(origin.node),
            model=if_given(origin.model),
            generation=if_given(origin.generation),
            version=if_given(origin.version),
            opponent=if_given(origin.opponent),
            files=[fields_of(lambda: ImportedFile)(sha256=hashes[path], bytes=sizes[path]) for path in item.files],
        )
        rows.append(row)
    return rows


async def _check_code(client: Client, source: Source) -> list[str]:
    """Warn if the game has other code than the export. Raises CommandFailed if it has none, or is missing.

    The user adds the code, because workers will run it, and because all runs of a game share it. A built-in game of
    the same name is another game, and would rate the export's models as other agents.
    """
    if source.code is None:
        return []
    add = f"ringraft game add {shlex.quote(str(source.code))}"
    game = await or_none(Games(client).get(source.variant))
    if game is None or not game["bundle"]:
        lack = "only a built-in game by the name" if game else "no game"
        raise _usage(f"this cluster has {lack} {source.variant}; add the export's code first, if you trust it: {add}")
    with scratch_directory() as scratch, suppress(bundle.BundleError):
        if (await asyncio.to_thread(bundle.pack, source.code, scratch / "bundle.tar")).sha256 == game["bundle"]:
            return []
    return [f"{game['name']} has other code here than the export; to use the export's in all its runs, run: {add}"]


async def _put_models(client: Client, source: Source) -> list[tuple[list[str], list[int] | None]]:
    """Upload the trained models, and return the hashes and the generations for each of one or more requests."""
    hashes = {}
    with count_bar("models") as progress:
        for done, path in enumerate(source.trained):
            progress(done, len(source.trained))
            hashes[path] = await put_model(client, path)
    size = IMPORT_MODELS_MAX - 1
    batches = [source.trained[first : first + size] for first in range(0, max(1, len(source.trained)), size)]
    if source.state_model is not None:
        batches[-1] = [*(path for path in batches[-1] if path != source.state_model), source.state_model]
    requests = []
    for paths in batches:
        numbers = [source.numbers[path] for path in paths if path in source.numbers]
        requests.append(([hashes[path] for path in paths], numbers or None))
    return requests


def _start_line(key: str, settings: dict[str, Any]) -> str:
    """Return the command that starts a loop with these settings."""
    known = {name: value for name, value in settings.items() if name in SETTINGS}
    pairs = (f"{name}={value if isinstance(value, str) else json.dumps(value)}" for name, value in known.items())
    return shlex.join(("ringraft", "loop", "start", key, *pairs))


def _stored_sizes(source: Source) -> dict[str, int]:
    """Return the size of each file that an import stores, by its label. Does blocking file I/O."""
    sizes = {str(path): path.stat().st_size for item in source.items for path in item.files}
    for model in filter(None, [*source.trained, source.model]):
        sizes[str(model)] = measure_model(model).size_bytes
    if source.state is not None:
        # Packer stores the largest files by themselves, and the others in one archive, whose headers are not counted.
        tree = _scan_state(source.state)
        large = [name for name, entry in tree.items() if entry.size >= SEPARATE_BYTES_MIN]
        separate = set(sorted(large, key=lambda name: tree[name].size)[-SEPARATE_FILES_MAX:])
        for name in separate:
            sizes[str(source.state / name)] = len(TRAINER_STATE.header()) + tree[name].size
        sizes[f"the archive of --state {source.state}"] = sum(tree[name].size for name in tree.keys() - separate)
    return sizes


async def _refuse_the_original(client: Client, key: str, first: Played) -> None:
    """Raise CommandFailed if an export goes back into the dataset that it came from, whose games would count twice."""
    if key in [one["dataset"] for one in await Datasets(client).all(consistency="leader")]:
        has_exclusions = bool((await Datasets(client).get(key))["exclusions"])
        for one in (await Datasets(client).items(key, end=1, excluded=has_exclusions))["items"]:
            if first.games in (0, one["games"]) and (one["rows"], one["time_ms"]) == first[1:3]:
                raise _usage(f"{key} already has the games of this export; import it into another run, as GAME:NAME")


async def _refuse_to_replace(client: Client, key: str, model: str | None, state: PackedState | None) -> None:
    """Raise CommandFailed if the dataset has a best model or a trainer's state that differs from the given one."""
    lost = []
    run = await or_none(Models(client).get(key)) if model else None
    if run and run["model"] not in (None, model):
        lost.append("best model")
    dataset = await or_none(Datasets(client).get(key)) if state else None
    if state and dataset and dataset["state"] and dataset["state"].get("files") != state.files:
        lost.append("trainer's state")
    if lost:
        fix = "import it into a new run, as GAME:NAME, or pass --replace"
        raise _usage(f"this export would replace the {' and the '.join(lost)} of {key}, so nothing was imported; {fix}")


def _requests(items: Sequence[Played]) -> Iterator[list[Played]]:
    some: list[Played] = []
    files = 0
    for one in items:
        if some and files + len(one.files) > REQUEST_FILES:
            yield some
            some, files = [], 0
        some.append(one)
        files += max(1, len(one.files))
    if some:
        yield some


def _scan_state(directory: Path) -> Tree:
    try:
        return scan(directory.resolve(), STATE)
    except BadCheckpoint as error:
        raise CommandFailed(ExitCode.ERROR, f"--state {directory} cannot be packed: {error}") from None


class _PackingStore(Store):
    """A temporary store that tells ``on_chunk`` what it writes. It leaves the limit for one file to the cluster."""

    def __init__(self, root: Path, on_chunk: Callable[[int], None]) -> None:
        super().__init__(root, file_bytes_max=HIGHEST_FILE_LIMIT_BYTES, free_bytes_min=0)
        self._on_chunk = on_chunk

    def write(self, file: BinaryIO, chunk: bytes) -> None:
        super().write(file, chunk)
        self._on_chunk(len(chunk))


async def _put_state(client: Client, directory: Path) -> PackedState:
    """Pack a directory like a checkpoint, and upload its files."""
    real, tree = await asyncio.to_thread(lambda: (directory.resolve(), _scan_state(directory)))
    credentials = await asyncio.to_thread(lambda: {name for name in tree if credential_files.is_credential(real, name)})
    warn(credential_files.left_out(sorted(str(directory / name) for name in credentials)))
    tree = {name: entry for name, entry in tree.items() if name not in credentials}
    with tempfile.TemporaryDirectory(prefix="ringraft-state-") as scratch:
        try:
            with client.waits.reading(f"packing {directory}", sum(entry.size for entry in tree.values())) as on_read:
                store = _PackingStore(Path(scratch), on_read)
                packer = Packer(store, real, TRAINER_STATE, None, threading.Event(), STATE)
                packed = await asyncio.to_thread(packer.pack, tree, None)
        except Changed:
            raise _usage(f"--state {directory} changed while it was read; stop the trainer first") from None
        except (BadCheckpoint, StoreError) as error:
            raise CommandFailed(ExitCode.ERROR, f"--state {directory} cannot be packed in {scratch}: {error}") from None
        for number, sha256 in enumerate(packed.files, 1):
            await put_file(client, store.path(sha256), label=f"part {number}/{len(packed.files)} of {directory}")
    return PackedState(list(packed.files), packed.size_bytes)
