"""Routes of datasets: the games, models and trainer's state of a variant or an experiment."""

from __future__ import annotations

from typing import cast

from ringraft.api.server import game_catalog
from ringraft.api.server.bodies import TRAINER_STATE, WINDOW_FIELDS, window_size
from ringraft.api.server.leader import at_leader, commit
from ringraft.api.server.route import Answer, BodyLimit, Call, Consistency, Route
from ringraft.api.server.verbs import Body
from ringraft.api.training import variants
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.schema import ID, ID_CHARS_MAX, INTEGER_MAX, Array, Checker, Field, Integer, Nullable, Object, String
from ringraft.responses.parts import Items
from ringraft.responses.training import (
    Dataset,
    DatasetDeleted,
    DatasetItems,
    DatasetRow,
    Imported,
    PlayedFile,
    PlayedItem,
    StatesInUse,
    TrainerState,
)
from ringraft.state.commands import DeleteDataset, ImportGames
from ringraft.state.model import Command, WindowSize
from ringraft.state.queue.scheduling.offers import UNNAMED_GAMES_RELEASES
from ringraft.state.records import DatasetRecord
from ringraft.state.tables import Tables
from ringraft.state.training import datasets, generations
from ringraft.state.training.datasets import COUNT_MAX, SEPARATOR, Totals
from ringraft.state.training.decide.dataset import IMPORT_FILES_MAX
from ringraft.state.training.decide.file import MODEL_HISTORY_MAX
from ringraft.state.training.health import use_view
from ringraft.state.view import rfc3339, totals_view, window_view
from ringraft.training.plan_item import WORK_TYPE

PAGE_FILES = 2000
"""A page of items ends once it has this many files or items, which take a few milliseconds to encode."""
NAMES_SHOWN = 10
SHA256 = String(64, 64, "^[0-9a-f]{64}$", "a SHA-256")
AMOUNT = Integer(0, COUNT_MAX)
POSITION = Integer(0, INTEGER_MAX)
FILE = Object({"sha256": Field(SHA256, required=True), "bytes": Field(AMOUNT, required=True)})
PLAYED = Object(
    {
        "games": Field(AMOUNT, required=True),
        "rows": Field(AMOUNT, "Default: 0."),
        "time_ms": Field(POSITION, "When they were played, in milliseconds since 1970. Default: now."),
        "files": Field(Array(FILE, IMPORT_FILES_MAX), required=True),
    }
)
IMPORT = Object(
    {
        "source": Field(SHA256, "Identifies the import, such as a hash of its list of files.", required=True),
        "offset": Field(AMOUNT, "The number of the import's items before `items`. Default: 0.", refers=True),
        "items": Field(
            Array(PLAYED, IMPORT_FILES_MAX),
            f"Oldest first, with at most {IMPORT_FILES_MAX} files in all.",
            refers=True,
            always_valid=Array(PLAYED, 1),
        ),
        "window": Field(
            Nullable(Object({name: Field(AMOUNT, required=True) for name in ("games", "items", "files")})),
            "The dataset's window size until the next training.",
        ),
        "models": Field(Array(SHA256, MODEL_HISTORY_MAX), "Trained models, oldest first."),
        "model": Field(Nullable(SHA256), "The new best model."),
        "state": Field(Nullable(TRAINER_STATE), "The trainer's state, as a packed directory."),
    }
)
_is_id = Checker(ID).accepts


def _key(call: Call) -> str:
    """The key of the dataset that the path names. A game's name stands for its default variant. Raises Problem."""
    tables, given = call.node.replica.machine.tables, call.params["dataset"]
    name, separator, experiment = given.partition(SEPARATOR)
    if separator and not _is_id(experiment):
        rule = f"use up to {ID_CHARS_MAX} letters, digits, dots, dashes and underscores"
        raise Problem("invalid_field", f"{experiment[:80]!r} is not a valid name of an experiment: {rule}")
    if given in tables.datasets:
        return given
    key = variants.resolved(tables, given)
    variant, game = key.partition(SEPARATOR)[0], name.rpartition("_")[0] if key == given else name
    if key not in tables.datasets and variant not in tables.configs:
        found = variants.find_game(tables, game)
        if found is None:
            raise Problem("not_found", game_catalog.why_unknown(tables, game))
        if found.players and int(variant.rpartition("_")[2][:-1]) not in found.players:
            raise Problem(
                "not_found", f"{game} is for {' or '.join(map(str, found.players))} players, unlike {variant}"
            )
    return key


def _dataset(call: Call) -> DatasetRecord:
    """The dataset that the path names. That of a variant without games is empty. Raises Problem."""
    tables, key = call.node.replica.machine.tables, _key(call)
    if tables.version < datasets.DATASETS_SINCE:
        raise Problem("not_found", "there are no datasets until every voter runs release 0.3 or later: upgrade them")
    variant, _, experiment = key.partition(SEPARATOR)
    if experiment and key not in tables.datasets:
        known = sorted(name.partition(SEPARATOR)[2] for name in tables.datasets if name.startswith(variant + SEPARATOR))
        hint = f"its experiments are {', '.join(known[:NAMES_SHOWN])}" if known else "leave the name out"
        raise Problem("not_found", f"{variant} has no games under the name {experiment}: {hint}")
    return tables.datasets.get(key) or DatasetRecord(key, 0)


def why_no_windows(tables: Tables) -> str | None:
    """The reason why loops cannot train on windows of datasets yet, or None."""
    if tables.version < datasets.DATASETS_SINCE:
        return "upgrade all voters first"
    workers = (node for node in tables.nodes.values() if node.is_up and WORK_TYPE in (node.work_types or ()))
    older = sorted(node.node_id for node in workers if node.version.startswith(UNNAMED_GAMES_RELEASES))
    return f"upgrade the workers {', '.join(older[:NAMES_SHOWN])} first" if older else None


def _row(dataset: DatasetRecord) -> DatasetRow:
    variant, _, experiment = dataset.key.partition(SEPARATOR)
    return {
        "dataset": dataset.key,
        "config": variant,
        "name": experiment or None,
        **totals_view(Totals(*dataset.totals)),
    }


def _view(tables: Tables, dataset: DatasetRecord, size: WindowSize | None) -> Dataset:
    size = size or dataset.window or datasets.default_size(tables)
    best, lineage = tables.configs.get(dataset.key), tables.lineages.get(dataset.key)
    state: TrainerState = {
        "files": [sha256.hex() for sha256 in dataset.state],
        "bytes": dataset.state_bytes,
        "work_id": dataset.state_by or None,
        "saved_at": rfc3339(dataset.state_wall_ms),
        "token": dataset.state_token,
        "generation": generations.ancestry_of(tables, dataset.key).state_of or None,
    }
    return {
        **_row(dataset),
        "window": window_view(datasets.span_of(tables, dataset, size)),
        "window_size": {"games": size[0], "items": size[1], "files": size[2]},
        "unlisted": totals_view(datasets.unlisted(tables, dataset)),
        "model": best.model.hex() if best is not None and best.model else None,
        "trained": [] if lineage is None else [each.hex() for each in lineage.models],
        "state": state if dataset.state else None,
        "use": use_view(dataset),
    }


async def list_datasets(call: Call) -> Items[DatasetRow]:
    tables = call.node.replica.machine.tables
    return {"items": [_row(tables.datasets[key]) for key in sorted(tables.datasets)]}


async def show(call: Call) -> Dataset:
    return _view(call.node.replica.machine.tables, _dataset(call), window_size(call.query))


async def states(call: Call) -> StatesInUse:
    """Return the files of the present and the kept states. A fork shares them, so all experiments count."""
    tables, dataset = call.node.replica.machine.tables, _dataset(call)
    variant, files = dataset.key.partition(SEPARATOR)[0], set[bytes]()
    for key in (one for one in tables.datasets if one.partition(SEPARATOR)[0] == variant):
        files.update(tables.datasets[key].state)
        files.update(*(tables.generations[key, number].state for number in generations.kept(tables, key)))
    return {"token": dataset.state_token, "files": sorted(sha256.hex() for sha256 in files)}


async def items(call: Call) -> DatasetItems:
    """Return a page of a dataset's items, oldest first."""
    tables, dataset = call.node.replica.machine.tables, _dataset(call)
    if call.query.get("born", dataset.born) != dataset.born:
        raise Problem("not_found", f"the dataset {dataset.key} that had this window was deleted")
    rows: list[PlayedItem] = []
    files = 0
    end = call.query.get("end", dataset.totals[0])
    for position, one in datasets.listed(tables, dataset, call.query.get("first", 0), end):
        if max(files, len(rows)) >= PAGE_FILES:
            return {"items": rows, "next": position}
        own: list[PlayedFile] = [{"sha256": sha256.hex(), "bytes": size} for sha256, size in one.files]
        rows.append({"games": one.games, "rows": one.rows, "time_ms": one.wall_ms, "files": own})
        files += len(own)
    return {"items": rows, "next": None}


def _import_op(key: str, body: Body) -> ImportGames:
    variant, _, experiment = key.partition(SEPARATOR)
    window, state = body.get("window"), body.get("state") or {}
    played = tuple(
        (
            one.get("time_ms", INTEGER_MAX),
            one["games"],
            one.get("rows", 0),
            tuple((bytes.fromhex(file["sha256"]), file["bytes"]) for file in one["files"]),
        )
        for one in body.get("items", ())
    )
    return ImportGames(
        variant,
        experiment,
        bytes.fromhex(body["source"]),
        body.get("offset", 0),
        played,
        (window["games"], window["items"], window["files"]) if window else None,
        tuple(map(bytes.fromhex, dict.fromkeys(body.get("models", ())))),
        bytes.fromhex(body.get("model") or ""),
        tuple(map(bytes.fromhex, state.get("files", ()))),
        state.get("bytes", 0),
    )


async def change(call: Call) -> Imported | DatasetDeleted:
    """Import into a dataset, or delete it. Both can be repeated, so they need no idempotency key."""
    # Only the leader is sure to know the game. An older leader lacks the route, so this node refuses the command.
    if call.node.replica.machine.tables.version >= datasets.DATASETS_SINCE:
        await at_leader(call)
    key = _key(call)
    op = _import_op(key, call.body) if call.request.path.endswith("/import") else DeleteDataset(key)
    return cast("Imported | DatasetDeleted", await commit(call, Command(op)))


ITEM_EXAMPLE = {"games": 20, "rows": 800, "time_ms": 1769860800000, "files": [{"sha256": "2d" * 32, "bytes": 9}]}


def routes() -> list[Route]:
    named = {"dataset": Field(String(256, 1), variants.WHAT)}
    return [
        Route("GET", "/datasets", list_datasets, (Role.READER,), "List datasets", "training",
              answers=[Answer(200, "Sorted by key.", Items[DatasetRow])],
              consistency=Consistency.STALE),
        Route("GET", "/datasets/{dataset}", show, (Role.READER,), "Get a dataset", "training",
              answers=[Answer(200, "Its totals, window, models and trainer's state.", Dataset)],
              problems=("not_found",), path_fields=named, query=WINDOW_FIELDS, consistency=Consistency.LINEARIZABLE,
              doc="By default the window has the size that the newest training asked for. `unlisted` sums the items "
                  "that are too old to be listed. `use` has the games that left the window without being trained on, "
                  "how often each of the others was, and those in files that repeat earlier ones."),
        Route("GET", "/datasets/{dataset}/items", items, (Role.READER,), "List the games of a dataset", "training",
              answers=[Answer(200, "A page, in order of play.", DatasetItems)],
              query={"first": Field(POSITION, "The first position: a window's, or `next` of the previous page.",
                                    refers=True),
                     "end": Field(POSITION, "The position after the last item."),
                     "born": Field(POSITION, "From the window. The request fails if that dataset was deleted.")},
              problems=("not_found",), path_fields=named, consistency=Consistency.LINEARIZABLE,
              doc="A training item has these three values under `game_dataset.window`."),
        Route("GET", "/datasets/{dataset}/states", states, (Role.READER,), "List the files of trainers' states",
              "training", answers=[Answer(200, "Those of the variant and all of its experiments.", StatesInUse)],
              problems=("not_found",), path_fields=named, consistency=Consistency.LINEARIZABLE,
              doc="A node deletes any other file that a training with a lower `token` added to this dataset's state."),
        Route("POST", "/datasets/{dataset}/import", change, (Role.SUBMITTER,), "Import games", "training",
              answers=[Answer(200, "`offset` is the number of this import's items that the dataset has.", Imported)],
              problems=("not_found", "conflict", "queue_full"), path_fields=named, writes=True, body=IMPORT,
              body_limit=BodyLimit.BATCH, body_example={"source": "3c" * 32, "items": [ITEM_EXAMPLE]},
              doc="Upload the files first. Items that the same `source` has already added are skipped."),
        Route("POST", "/datasets/{dataset}/delete", change, (Role.ADMIN,), "Delete a dataset", "training",
              answers=[Answer(200, "Repeat the request while the status is `deleting`.", DatasetDeleted)],
              problems=("not_found", "conflict"), path_fields=named, writes=True,
              doc="Its files of games and its trainer's state then expire. Its models and ratings stay."),
    ]  # fmt: skip
