"""An endless loop with a trainer's state, its controller and workers, and an owner who rolls it back and forks it.

Each file's hash says what it was made from, so ``faults`` needs no second model of the state machine. Its first half
names the attempt that made it. The second half of a model or a state names the state that the training read, and that
of a file of games names the model that played.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any, Final

import msgpack

from ringraft.state import commands as ops
from ringraft.state.payloads import unpacked_map
from ringraft.state.records import (
    ACTIVE,
    CampaignOrder,
    DatasetRecord,
    EndlessOrder,
    GenerationRecord,
    Item,
    Selection,
    is_of_loop,
)
from ringraft.state.tables import Tables
from ringraft.state.training import datasets, generations
from ringraft.state.training.exclusions import rules_of
from ringraft.training.controller.run import decide

KEY: Final = "toy_2p"
LOOP: Final = "loop-toy"
HALF: Final = 16
NOTHING: Final = bytes(HALF)
WORKERS: Final = ("trainer", "stranger")
REPORT_CHANCES: Final = {"trainer": 0.7, "stranger": 0.3}
"""The chance that a worker's attempt reports in a round. The slower one also reports items that a copy has finished."""
COPY_CHANCE: Final = 0.15
"""Claims also ask for copies at random, because no promise may depend on which ones the leader chooses."""
SLOTS: Final = 3
FORKS: Final = 20
GAME: Final = ops.AddGame("toy", bytes(32), ("random",), (), b"\x80", has_state=True)
PLAY: Final = CampaignOrder("selfplay", b"\x80", KEY, max_attempts=99, item_units=1, takes_best=True, loop=LOOP)
TRAIN: Final = replace(PLAY, work_type="training", games=2, window=1, window_games=8)
GATE: Final = {"planner": "gauntlet", "board_type": "toy", "promote": True, "opponents": []}
MATCH: Final = {"threshold": 0.55, "num_games": 2, "rating_share": 0}
ORDER: Final = EndlessOrder(PLAY, TRAIN, msgpack.packb(GATE | MATCH), b"\x80", 2)


class TrainingRun:
    """Creates commands from a view of the state. They may be lost, late or applied to a newer state."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._results: dict[int, tuple[str, ops.Complete]] = {}
        """By fencing token: each attempt's worker and its report, from what it read when it began."""

    def commands(self, tables: Tables, *, is_over: bool = False) -> Iterator[ops.Op]:
        rng = self._rng
        if LOOP not in tables.loops:
            yield from () if is_over else (ops.StartLoop(LOOP, b"\x80", ORDER) if GAME.name in tables.games else GAME,)
            return
        if is_over:
            yield from () if tables.loops[LOOP].has_ended else (ops.ControlLoop(LOOP, "cancel"),)
            return
        held = {node: sorted(tables.indexes.leases.get(node, ())) for node in WORKERS}
        leased = [tables.items[name] for names in held.values() for name in names]
        copies = [
            copy.holding(tables.items[name]) for name, copy in sorted(tables.copies.items()) if not copy.is_beaten
        ]
        for item in leased + copies:
            assert item.grant is not None
            if item.grant.token not in self._results and not _cannot_know_its_model(tables, item):
                self._results[item.grant.token] = item.grant.node_id, self._result(tables, item, item.grant.token)
            if item.grant.started_log_ms is None:
                yield ops.Start(item.spec.work_id, item.grant.token)
        yield from self._reclaims(tables)
        yield from self._owner(tables)
        yield from decide(tables, KEY, tables.wall_ms)
        for token in [token for token, (node, _) in self._results.items() if rng.random() < REPORT_CHANCES[node]]:
            yield self._results.pop(token)[1]
        for node in rng.sample(WORKERS, len(WORKERS)):
            chosen = [item for item in leased if is_of_loop(item.spec) and rng.random() < COPY_CHANCE]
            leases = tuple((item.spec.id, item.grant.token) for item in chosen if item.grant is not None)
            yield ops.Claim(node, None, max(1, SLOTS - len(held[node])), 5000, None, copies=leases)

    def _reclaims(self, tables: Tables) -> Iterator[ops.Op]:
        """Each attempt whose item waits again asks for a new lease, whatever has ended its last one."""
        for token, (node, report) in self._results.items():
            if (item := tables.item(report.work_id)) is not None and item.is_ready:
                yield ops.Reclaim(report.work_id, token, node)

    def _owner(self, tables: Tables) -> Iterator[ops.Op]:
        rng, kept = self._rng, generations.kept(tables, KEY)
        if tables.loops[LOOP].state != ACTIVE:
            yield ops.ControlLoop(LOOP, "resume")
        elif rng.random() < 0.03:
            yield ops.ControlLoop(LOOP, "pause")
        if len(kept) > 1 and rng.random() < 0.08:
            yield ops.RollBack(KEY, rng.choice([*kept, *kept, kept[0] + 1]))
        if kept and rng.random() < 0.2:
            games = Selection(node=rng.choice(WORKERS))
            yield rng.choice(
                (
                    ops.Fork(f"{KEY}:f{rng.randrange(FORKS)}", KEY, rng.choice(kept)),
                    ops.TrustNode(WORKERS[1]) if tables.distrusts else ops.DistrustNode(WORKERS[1]),
                    ops.IncludeGames(KEY, games)
                    if games.node in _unwanted(tables, KEY)
                    else ops.ExcludeGames(KEY, games),
                    rng.choice((replace(GAME, bundle=rng.randbytes(32)), ops.RestoreGame(GAME.name, 1))),
                )
            )

    def _result(self, tables: Tables, item: Item, token: int) -> ops.Complete:
        new, own = item.spec.new, token.to_bytes(HALF, "big")
        config, state = unpacked_map(new.config), None
        result: dict[str, Any]
        if new.work_type == "selfplay":
            best = tables.configs[KEY].model.hex() if _reads_best_model(item) and KEY in tables.configs else ""
            model = config.get("model") or best or NOTHING.hex()
            result = {"games": 1, "sha256": own.hex() + model[: 2 * HALF]}
        elif new.work_type == "training":
            read = tables.datasets[KEY].state
            made = own + (read[0][:HALF] if read else NOTHING)
            result, state = {"model": made.hex()}, ((made,), 1)
        else:
            wins = config["num_games"] if self._rng.random() < 0.8 else 0
            result = {"wins": wins, "draws": 0, "losses": config["num_games"] - wins}
        return ops.Complete(item.spec.work_id, token, msgpack.packb(result), trainer_state=state)


def _reads_best_model(item: Item) -> bool:
    """A real worker does so for self-play that names no model, unless its own claim has made the item."""
    new, is_made_at_claim = item.spec.new, item.spec.campaign is not None and not item.history
    return new.work_type == "selfplay" and "model" not in unpacked_map(new.config) and not is_made_at_claim


def _cannot_know_its_model(tables: Tables, item: Item) -> bool:
    """A worker reads the best model after the item's start. That may be to come, or the best changed."""
    grant, best = item.grant, tables.configs.get(KEY)
    if grant is None or not _reads_best_model(item):
        return False
    if grant.started_wall_ms is None or tables.wall_ms == grant.started_wall_ms:
        return True  # A real worker needs longer than the millisecond of its start, and sees the promotions in it.
    return best is not None and (best.promoted_wall_ms or 0) > grant.started_wall_ms


def winning_copies(tables: Tables) -> int:
    return sum(copy.was_first for copy in tables.copies.values())


def rollbacks(tables: Tables) -> int:
    return generations.ancestry_of(tables, KEY).choices


def _unwanted(tables: Tables, key: str) -> set[str]:
    """The workers whose games the owner has taken out of a dataset."""
    return {*tables.distrusts, *(one.selection.node for one in rules_of(tables, key))}


def _line(by_name: Mapping[bytes, GenerationRecord], state: bytes) -> set[bytes]:
    """The trainings that have led to a state."""
    line, name = {NOTHING}, state[:HALF]
    while name != NOTHING:
        line.add(name)
        name = by_name[name].model[HALF:]
    return line


def _window_faults(tables: Tables, dataset: DatasetRecord, line: set[bytes]) -> Iterator[str]:
    usable = {one.files[0][0] for _, one in datasets.kept(tables, dataset, 0, dataset.totals.items)}
    unwanted = _unwanted(tables, dataset.key)
    listed = Counter(one.origin.work_id for _, one in datasets.listed(tables, dataset, 0, dataset.totals.items))
    yield from (f"the games of {work_id} count twice in {dataset.key}" for work_id in listed if listed[work_id] > 1)
    for _, played in datasets.listed(tables, dataset, 0, dataset.totals.items):
        if ((file := played.files[0][0]) in usable) != (file[HALF:] in line and played.origin.node not in unwanted):
            where = "in" if file in usable else "out of"
            yield f"the games of {played.origin.work_id} are {where} the window of {dataset.key}"


def faults(tables: Tables) -> Iterator[str]:
    """How the state breaks the promises of generations, rollbacks, forks and exclusions."""
    own = {number: tables.generations[KEY, number] for number in generations.numbers(tables, KEY)}
    if not own:
        return
    by_name = {one.model[:HALF]: one for one in own.values()}
    line = _line(by_name, tables.datasets[KEY].state[0])
    for number, one in own.items():
        read = by_name.get(one.model[HALF:])
        if one.parent != (read.number if read else 0):
            yield f"generation {number} shows the parent {one.parent}, but resumed another's state"
        if generations.is_abandoned(tables, KEY, number) == (one.model[:HALF] in line):
            yield f"the trainer's state and the abandoned branches disagree about generation {number}"
        if one.state not in ((), (one.model,)):
            yield f"generation {number} keeps another's state"
    if (tables.configs[KEY].model[:HALF] or NOTHING) not in line:
        yield "the best model is on an abandoned branch"
    for key, dataset in tables.datasets.items():
        if key.startswith(KEY):
            yield from _window_faults(tables, dataset, _line(by_name, dataset.state[0]))
            if key != KEY and dataset.state != (tables.configs[key].model,):
                yield f"the fork {key} has the model of one generation and the state of another"
    for item in (tables.items[name] for name in tables.indexes.loop_items.get(LOOP, ())):
        config = unpacked_map(item.spec.new.config)
        if (bytes.fromhex(config.get("candidate") or config.get("model") or "")[:HALF] or NOTHING) not in line:
            yield f"{item.spec.work_id} goes on with an abandoned model"
