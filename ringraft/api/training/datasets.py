"""Routes of datasets: the games, models and trainer's state of a variant or an experiment."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from contextlib import suppress
from typing import cast

from ringraft.api.files.check import FILE_CHECK
from ringraft.api.server.leader import at_leader, commit
from ringraft.api.server.route import Answer, BodyLimit, Call, Consistency, Route
from ringraft.api.training import exclusions, older_games
from ringraft.api.training.dataset_names import NAMED, dataset_of, key_of
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.duties.missing_files import Undecided
from ringraft.requests.datasets import DatasetImport, DatasetItemsQuery, ImportedItem
from ringraft.requests.work import WindowQuery, window_size
from ringraft.responses.parts import Items
from ringraft.responses.training import (
    Dataset,
    DatasetDeleted,
    DatasetItems,
    DatasetRow,
    Imported,
    PlayedItem,
    StatesInUse,
    TrainerState,
)
from ringraft.run_key import RunKey
from ringraft.state.commands import DeleteDataset, ImportGames
from ringraft.state.model import Command, NewItem, WindowSize
from ringraft.state.records import DatasetRecord, VolumeRecord
from ringraft.state.tables import Tables
from ringraft.state.training import datasets, generations
from ringraft.state.training.boards import share_boards
from ringraft.state.training.exclusions import Filter, filter_of, rules_of
from ringraft.state.training.health import use_view
from ringraft.state.training.loops import live_items
from ringraft.state.training.pages import UNKNOWN, Origin, Played, items_of, rows_of
from ringraft.state.training.totals import Totals
from ringraft.state.training.volumes import volumes_of
from ringraft.state.view import rfc3339, totals_view, window_view
from ringraft.training.history.loops import max_lag_of, next_window
from ringraft.training.requests import lineage_warnings

PAGE_FILES = 2000
"""A page of items ends once it has this many files or items, which take a few milliseconds to encode."""
PAGES_MAX = 100
"""It also ends after this many stored pages, so it may be empty where games are excluded."""


def _row(tables: Tables, dataset: DatasetRecord) -> DatasetRow:
    variant, experiment = RunKey.split(dataset.key)
    return {
        "dataset": dataset.key,
        "config": variant,
        "name": experiment or None,
        "games_from": dataset.games_from or None,
        **totals_view(datasets.games_of(tables, dataset.key).totals),
    }


def _before(tables: Tables, dataset: DatasetRecord, volumes: Iterator[VolumeRecord]) -> Totals:
    """The totals before the first of the volumes, or else before the pages in the state."""
    return datasets.unlisted(tables, dataset) if (first := next(volumes, None)) is None else first.before


def _view(
    tables: Tables, dataset: DatasetRecord, size: WindowSize | None, excluded: Totals, uncounted: Totals
) -> Dataset:
    size, games = size or dataset.window or datasets.default_size(tables), datasets.games_of(tables, dataset.key)
    best, lineage = tables.configs.get(dataset.key), tables.lineages.get(dataset.key)
    of_state = generations.of_state(tables, dataset.key)
    state: TrainerState = {
        "files": [sha256.hex() for sha256 in dataset.state],
        "bytes": dataset.state_bytes,
        "work_id": dataset.state_by or None,
        "saved_at": rfc3339(dataset.state_wall_ms),
        "token": dataset.state_token,
        "generation": generations.ancestry_of(tables, dataset.key).state_of or None,
        "model": None if of_state is None else of_state.model.hex(),
    }
    return {
        **_row(tables, dataset),
        "window": window_view(next_window(tables, dataset.key, size)),
        "window_size": {"games": size[0], "items": size[1], "files": size[2]},
        "max_lag": max_lag_of(tables, dataset.key),
        "unlisted": totals_view(_before(tables, games, volumes_of(tables, games))),
        "expired": totals_view(
            _before(tables, games, (one for one in volumes_of(tables, games) if not one.is_expired))
        ),
        "uncounted": totals_view(uncounted),
        "excluded": totals_view(excluded),
        "exclusions": exclusions.rules_view(tables, rules_of(tables, games.key)),
        "model": best.model.hex() if best is not None and best.model else None,
        "trained": [] if lineage is None else [each.hex() for each in lineage.models],
        "state": state if dataset.state else None,
        "use": use_view(dataset),
    }


async def list_datasets(call: Call) -> Items[DatasetRow]:
    tables = call.node.replica.machine.tables
    return {"items": [_row(tables, tables.datasets[key]) for key in sorted(tables.datasets)]}


async def show(call: Call) -> Dataset:
    tables = call.node.replica.machine.tables
    games = datasets.games_of(tables, dataset_of(call).key)
    (excluded,), uncounted = await exclusions.count(call, games, filter_of(tables, games), wait_s=older_games.SHOW_S)
    query = call.query_as(WindowQuery)
    size = window_size(query.window_games, query.window)
    return _view(call.node.replica.machine.tables, dataset_of(call), size, excluded, uncounted)


async def states(call: Call) -> StatesInUse:
    """Return the files of the present and the kept states. A fork shares them, so all runs of its game count."""
    tables, dataset = call.node.replica.machine.tables, dataset_of(call)
    variant, files = RunKey.of(dataset.key).variant, set[bytes]()
    for key in (
        one for one in tables.datasets if RunKey.of(one).variant == variant or share_boards(tables, one, variant)
    ):
        files.update(tables.datasets[key].state)
        files.update(*(tables.generations[key, number].state for number in generations.kept(tables, key)))
    return {"token": dataset.state_token, "files": sorted(sha256.hex() for sha256 in files)}


async def items(call: Call) -> DatasetItems:
    """Return a page of a dataset's items, oldest first. Workers of every release read their windows here."""
    query = call.query_as(DatasetItemsQuery)
    if not query.gone:
        return await _page(call, query)
    await at_leader(call)
    page = await _page(call, query)
    with suppress(Undecided):
        files = [file["sha256"] for item in page["items"] for file in item["files"]]
        page["gone"] = sorted(await call.request.app[FILE_CHECK].gone(files))
    return page


async def _page(call: Call, query: DatasetItemsQuery) -> DatasetItems:
    tables = call.node.replica.machine.tables
    dataset = datasets.games_of(tables, dataset_of(call).key)
    if query.born not in (None, dataset.born):
        raise Problem("not_found", f"the dataset {dataset.key} that had this window was deleted")
    rows: list[PlayedItem] = []
    trainer = dataset_of(call).trainer or None
    files, rules = 0, filter_of(tables, dataset)
    first, end = query.first, dataset.totals.items if query.end is None else query.end
    older = await older_games.pages_from(call, dataset, first, None if query.excluded else rules) if first < end else []
    if older:
        rules = Filter(rules.selections)  # The shared filter would keep these pages in memory.
        older = older[max(0, bisect_right(older, first, key=lambda page: page.before.items) - 1) :]
    if not query.excluded and (training := _training_that_reads(tables, dataset_of(call).key, query)):
        rules = datasets.rules_for(tables, training, rules)
    for count, page in enumerate(older or datasets.pages_of(tables, dataset, first, end)):
        if count >= PAGES_MAX:
            return {"items": rows, "next": page.before.items, "trainer": trainer}
        flags = rules.of_page(page, datasets.totals_after(tables, page)).numbers if rules else b""
        for number, played in enumerate(items_of(page) if query.excluded or not flags or 0 in flags else ()):
            position, is_excluded = page.before.items + number, bool(flags and flags[number])
            if first <= position < end and (query.excluded or not is_excluded):
                if max(files, len(rows)) >= PAGE_FILES:
                    return {"items": rows, "next": position, "trainer": trainer}
                rows.append(_item_view(position, played, is_excluded=is_excluded))
                files += len(played.files)
    following = older[-1].before.items + len(rows_of(older[-1])) if older else end
    return {"items": rows, "next": following if following < end else None, "trainer": trainer}


def _training_that_reads(tables: Tables, key: str, query: DatasetItemsQuery) -> NewItem | None:
    """Return the started training with gaps from ``max_lag`` whose window a query names.

    Workers of every release name a window only by ``born`` and its positions. An export asks for ``excluded`` too.
    """
    loops = (loop for loop in tables.loops.values() if loop.key == key and not loop.has_ended)
    for item in (item for loop in loops for item in live_items(tables, loop.loop_id) if item.grant is not None):
        training, span = item.spec.new, datasets.span_of(item.spec.new)
        if span is None or training.left_out is None or not datasets.skips_old_games(tables, training):
            continue
        is_same_end = (query.born, query.end) == (span.born, span.end.items)
        if is_same_end and query.first >= span.start.items:
            return training
    return None


def _item_view(position: int, played: Played, *, is_excluded: bool) -> PlayedItem:
    origin = played.origin
    view: PlayedItem = {
        "games": played.games,
        "rows": played.rows,
        "time_ms": played.wall_ms,
        "files": [{"sha256": sha256.hex(), "bytes": size} for sha256, size in played.files],
        "work_id": origin.work_id or None,
        "node": origin.node or None,
        "model": origin.model.hex() or None,
        "generation": origin.generation,
        "version": origin.version,
        "position": position,
        "excluded": is_excluded,
    }
    if origin.opponent:
        view["opponent"] = origin.opponent
    return view


def _origin_of(item: ImportedItem) -> Origin:
    return Origin(item.work_id or "", item.node or "", bytes.fromhex(item.model or ""), item.generation, item.version)


def _without_opponent(origin: Origin) -> tuple[str, str, bytes, int | None, int | None]:
    return origin.work_id, origin.node, origin.model, origin.generation, origin.version


def _import_op(key: str, asked: DatasetImport) -> ImportGames:
    variant, experiment = RunKey.split(key)
    window, state = asked.window, asked.state
    played = tuple(
        (item.time_ms, item.games, item.rows, tuple((bytes.fromhex(file.sha256), file.bytes) for file in item.files))
        for item in asked.items
    )
    origins = [_origin_of(item) for item in asked.items]
    opponents = tuple(item.opponent or "" for item in asked.items)
    return ImportGames(
        variant,
        experiment,
        bytes.fromhex(asked.source),
        asked.offset,
        played,
        (window["games"], window["items"], window["files"]) if window else None,
        tuple(map(bytes.fromhex, dict.fromkeys(asked.models))),
        bytes.fromhex(asked.model or ""),
        tuple(map(bytes.fromhex, state.files)) if state else (),
        state.bytes if state else 0,
        tuple(map(_without_opponent, origins)) if any(origin != UNKNOWN for origin in origins) else (),
        opponents if any(opponents) else (),
        tuple(zip(map(bytes.fromhex, asked.models), asked.generations, strict=False)),
    )


async def change(call: Call) -> Imported | DatasetDeleted:
    """Import into a dataset, or delete it. Both can be repeated, so they need no idempotency key."""
    await at_leader(call)  # Only the leader is sure to know the game.
    key, is_import = key_of(call), call.request.path.endswith("/import")
    op = _import_op(key, call.body_as(DatasetImport)) if is_import else DeleteDataset(key)
    tables = call.node.replica.machine.tables
    if isinstance(op, ImportGames):
        warnings = lineage_warnings.of_state_import(tables, key, op.state)
    else:
        warnings = lineage_warnings.of_deletion(tables, key)
    done = await commit(call, Command(op))
    if isinstance(op, ImportGames) and op.best and not op.state:
        warnings = lineage_warnings.of_promotion(call.node.replica.machine.tables, key, op.best)
    return cast("Imported | DatasetDeleted", done | ({"warnings": warnings} if warnings else {}))


ITEM_EXAMPLE = {"games": 20, "rows": 800, "time_ms": 1769860800000, "files": [{"sha256": "2d" * 32, "bytes": 9}]}


def routes() -> list[Route]:
    return [
        Route("GET", "/datasets", list_datasets, (Role.READER,), "List datasets", "training",
              answers=[Answer(200, "Sorted by key.", Items[DatasetRow])],
              consistency=Consistency.STALE),
        Route("GET", "/datasets/{dataset}", show, (Role.READER,), "Get a dataset", "training",
              answers=[Answer(200, "Its totals, window, models and trainer's state.", Dataset)],
              problems=("not_found",), path_fields=NAMED, query=WindowQuery.schema(),
              consistency=Consistency.LINEARIZABLE,
              doc="By default the window has the size that the newest training asked for. `unlisted` sums the items "
                  "that are too old to be listed, and `excluded` those that `exclusions` keep out of windows. Both "
                  "count in the totals. `use` has the games that left the window without being trained on, "
                  "how often each of the others was, and those in files that repeat earlier ones."),
        Route("GET", "/datasets/{dataset}/items", items, (Role.READER,), "List the games of a dataset", "training",
              answers=[Answer(200, "A page, in order of play.", DatasetItems)],
              query=DatasetItemsQuery.schema(),
              problems=("not_found", "store_unavailable"), path_fields=NAMED, consistency=Consistency.LINEARIZABLE,
              doc="A training item has `first`, `end` and `born` under `game_dataset.window`. Only a null `next` "
                  "ends the list. An origin that is unknown is null."),
        Route("GET", "/datasets/{dataset}/states", states, (Role.READER,), "List the files of trainers' states",
              "training", answers=[Answer(200, "Those of all the variant's runs.", StatesInUse)],
              problems=("not_found",), path_fields=NAMED, consistency=Consistency.LINEARIZABLE,
              doc="A node deletes any other file that a training with a lower `token` added to this dataset's state."),
        Route("POST", "/datasets/{dataset}/import", change, (Role.SUBMITTER,), "Import games", "training",
              answers=[Answer(200, "`offset` is the number of this import's items that the dataset has.", Imported)],
              problems=("not_found", "conflict", "queue_full"), path_fields=NAMED, writes=True,
              body=DatasetImport.schema(),
              body_limit=BodyLimit.BATCH, body_example={"source": "3c" * 32, "items": [ITEM_EXAMPLE]},
              doc="Upload the files first. Items that the same `source` has already added are skipped."),
        Route("POST", "/datasets/{dataset}/delete", change, (Role.ADMIN,), "Delete a dataset", "training",
              answers=[Answer(200, "Repeat the request while the status is `deleting`.", DatasetDeleted)],
              problems=("not_found", "conflict"), path_fields=NAMED, writes=True,
              doc="Its files of games and its trainer's state are then unused. Its models and ratings stay."),
        *exclusions.routes(),
    ]  # fmt: skip
