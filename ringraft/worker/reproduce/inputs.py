"""Finds the config, the games and the trainer's state that an attempt got.

The attempt's log has them. Without that, only what is certain is used: nothing is replaced by today's value.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import msgspec

from ringraft.client import ApiError, Client, Queue
from ringraft.client.output import read_invocation
from ringraft.games.arguments import GAMES_MAX
from ringraft.games.manifest import TOTALS
from ringraft.items.endings import ArgumentError
from ringraft.items.invocation import NotedInputs
from ringraft.payloads.games import GameConfig, SelfplayResult
from ringraft.responses.training import Dataset
from ringraft.responses.work import AttemptRow, WorkItem
from ringraft.worker.attempt.given import FILLED_FIELDS, AttemptInputs
from ringraft.worker.executors import Executor
from ringraft.worker.files.window import Listing, Windows
from ringraft.worker.item import read_item

NOT_NOTED: Final = "its log has expired, or it ran before release 0.7"


class Refused(Exception):
    """The item cannot be run on this machine. The message says why."""


class InputsGone(Exception):
    """Inputs have expired or are unknown. The message names them."""


@dataclass(frozen=True, slots=True)
class Original:
    """The attempt that is repeated."""

    item: WorkItem
    attempt: AttemptRow | None
    """As the API lists it. None if the item has not run, so that it gets the inputs of now."""
    inputs: NotedInputs | None
    """The line of inputs in its log, if that has one."""
    seed: int | None = None
    """The seed in its log. An engine of continuous self-play has that of its first item."""
    earlier_games: int = 0
    """Those that such an engine had played under earlier items."""

    @property
    def games_before_fault(self) -> int:
        """The games after which an engine failed. 0 for any other program, and for an engine without a fault."""
        result = self.item["result"]
        if self.attempt is not None and self.attempt["outcome"] in ("failed", "timeout"):
            return self.earlier_games
        if isinstance(result, dict) and "engine" in result and SelfplayResult.of(result).warning:
            return self.earlier_games + int(result["games"])
        return 0

    @property
    def noted(self) -> NotedInputs:
        """The line of inputs, or an empty one."""
        return self.inputs or {}


async def find_original(client: Client, item: WorkItem, number: int | None) -> Original:
    """Return the attempt with this number, by default the one that ``work show`` describes. Raises Refused."""
    attempts = await Queue(client).attempts(item["work_id"])
    if number is not None:
        count, attempts = len(attempts), [attempt for attempt in attempts if attempt["attempt"] == number]
        if not attempts:
            raise Refused(f"--attempt is {number}, but the number of its attempts is {count}; see ringraft work show")
    elif item["work_type"] == "selfplay" and isinstance(item["result"], dict) and "engine" in item["result"]:
        # The attempt after an engine's crash plays other games, so it says nothing about the crash.
        attempts = [attempt for attempt in attempts if attempt["outcome"] in ("failed", "timeout")] or attempts
    if not item.get("runs_code") and (noted := await read_invocation(client, item["work_id"], attempts)):
        return Original(item, noted[0], noted[1].inputs, noted[1].seed, noted[1].earlier_games)
    completed = [attempt for attempt in attempts if attempt["outcome"] == "completed"]
    return Original(item, next(reversed(completed or attempts), None), None)


async def find_config(client: Client, original: Original, executor: Executor) -> dict[str, Any]:
    """Return the config that the program got. Raises InputsGone, Refused, ClientError."""
    item = original.item
    config = item["config"]
    if original.inputs is not None:
        filled = original.noted.get("filled") or {}
        config = {**config, **{name: filled[name] for name in FILLED_FIELDS if name in filled}}
        config = {name: value for name, value in config.items() if value is not None or name == "judge"}
        if item["work_type"] == "selfplay" and original.seed is not None:
            config |= GameConfig.fields(seed=original.seed)
        if games := original.games_before_fault:
            config |= GameConfig.fields(num_games=min(GAMES_MAX, games + (GameConfig.of(config).num_games or 1)))
    elif executor.resolve is not None:
        config = dict(await _resolve_now(client, original, executor))
    if fault := executor.fault({name: value for name, value in config.items() if name not in (*TOTALS, "best_model")}):
        raise Refused(fault)
    return dict(config)


async def _resolve_now(client: Client, original: Original, executor: Executor) -> Mapping[str, Any]:
    assert executor.resolve is not None
    item = read_item(original.item)
    if item.work_type == "tournament" and "seats" not in item.config:
        raise Refused("it plays no game, and only adds a tournament; reproduce one of that tournament's items")
    if original.attempt is not None and original.attempt["attempt"] == 1:
        item = msgspec.structs.replace(item, history=[])
    try:
        config = (await executor.resolve(client, item)).config
    except ArgumentError as error:
        raise InputsGone(str(error)) from None
    given = AttemptInputs()
    given.note_config(item.config, config)
    certain = [*TOTALS] if item.window else []
    if item.has_state and "model" in item.config:
        certain += ["model", "best_model"]  # ``find_state`` checks that the state is still the same.
    defaults = [name for name, value in given.filled.items() if value is not None and name not in certain]
    if defaults and original.attempt is not None:
        raise InputsGone(f"it is unknown what the worker chose for {', '.join(defaults)}, because {NOT_NOTED}")
    return config


async def find_window(windows: Windows, original: Original) -> Listing:
    """Return the games that the training got, also those that were excluded since. Raises InputsGone, ClientError."""
    dataset = original.item["game_dataset"]
    window = dataset["window"]
    assert window is not None
    positions: Sequence[int] | None = None
    if ranges := original.noted.get("positions"):
        if not all(window["first"] <= first <= end <= window["end"] for first, end in ranges):
            raise InputsGone("a later attempt got another window, and only that one is stored; leave out --attempt")
        positions = [position for first, end in ranges for position in range(first, end)]
    elif original.attempt is not None and window["items"] == window["end"] - window["first"]:
        positions = range(window["first"], window["end"])
    only = None if positions is None else frozenset(positions)
    try:
        listing = await windows.read(dataset, only, in_planned_order=read_item(original.item).is_of_loop_with_end)
    except ArgumentError as error:
        raise InputsGone(str(error)) from None
    if positions is not None and len(listing.positions) != len(positions):
        unlisted = len(positions) - len(listing.positions)
        raise InputsGone(f"{dataset['dataset']} no longer lists {unlisted} of the window's {len(positions)} items")
    if positions is None and original.attempt is not None and len(listing.positions) != window["items"]:
        raise InputsGone("it is unknown which games the window left out, because the attempt's log does not say")
    missing = set(original.noted.get("missing") or ())
    return listing._replace(files=[file for file in listing.files if file[0] not in missing])


async def find_state(client: Client, original: Original) -> Sequence[str]:
    """Return the files of the trainer's state from before the training. Raises InputsGone, ClientError."""
    files = original.noted.get("state")
    if files is not None:
        return files
    try:
        dataset: Dataset = await client.get(f"/datasets/{original.item['game_dataset']['dataset']}")
        state = dataset["state"]
    except ApiError as error:
        if error.status != 404:
            raise
        state = None
    attempt = original.attempt
    is_replaced = attempt is not None and state is not None and state["token"] > attempt["token"]
    if is_replaced or original.item["state"] == "COMPLETED":
        raise InputsGone(f"it is unknown which trainer's state the training began with, because {NOT_NOTED}")
    return list(state["files"]) if state else []
