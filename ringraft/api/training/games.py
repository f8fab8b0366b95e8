"""Routes that register, list and remove games, and restore their earlier versions."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from ringraft.access import approval
from ringraft.api.server import strictjson
from ringraft.api.server.leader import at_leader, commit
from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.server.verbs import Body, Verb
from ringraft.auth.principals import Principal, Role
from ringraft.auth.problems import Problem, problem_from_rejection
from ringraft.base.schema import ID, Checker, Field, Object, shown
from ringraft.bundles.bundle import BundleError, read_member
from ringraft.bundles.git_commit import stored_commit
from ringraft.data.store import StoreError
from ringraft.data.transfer import TransferFailed
from ringraft.games import manifest
from ringraft.games.description import Description
from ringraft.games.functions import SOURCE_BYTES_MAX
from ringraft.games.points import Rounds
from ringraft.games.stage_hashes import hash_stages
from ringraft.games.work_types import STAGE_NAMES
from ringraft.items.item_fields import packed_requirements
from ringraft.payloads.games import GameConfig
from ringraft.pools.document import pool_of
from ringraft.problems.training import trainings
from ringraft.requests.games import GameRestore, GamesQuery, NewGame
from ringraft.responses.parts import Items, Page
from ringraft.responses.training import Game, GameAdded, GameRemoved, GameRestored, GameVersion
from ringraft.run_key import RunKey
from ringraft.state.commands import AddGame, RemoveGame, RestoreGame
from ringraft.state.encoding.versions import fit_to_version
from ringraft.state.matching import mismatch
from ringraft.state.model import ATTEMPTS_DEFAULT, NewItem, Rejected
from ringraft.state.queue.scheduling.policy import unsatisfiable_because
from ringraft.state.records import FAILED, GameRecord, ItemSpec
from ringraft.state.schedules.decide import page as page_of
from ringraft.state.tables import Tables
from ringraft.state.training import declaration
from ringraft.state.training.boards import game_named, registered_name
from ringraft.state.training.continuous import running_engines
from ringraft.state.training.datasets import has_games
from ringraft.state.training.decide.game import VERSIONS_KEPT, as_record, restoring
from ringraft.state.training.games import loops_of, merged, versions_of, with_game
from ringraft.state.training.stage_code import code_of_item, code_of_stage
from ringraft.state.view import git_view, rfc3339
from ringraft.training import catalog
from ringraft.training.controller.versions import check as check_version
from ringraft.training.requests import game_catalog, variants

NAMED = {"name": Field(ID, "The game. To read it, one of its boards or variants will do.")}
AUDITED_NAME_S = 5.0
"""How long the audit entry of a new version waits for its bundle, which has the game's name."""
ROUNDS_READ_S = 5.0
"""How long the warning on the length of a round waits for the bundles of two versions."""
WITHOUT_GPU = "no worker has the optional_gpu, so CPUs do the work; add the game again when one has it"
ADDED = Verb("games", Role.DEVELOPER, True, False, Checker(NewGame.schema()))
RESTORED = Verb("games/restore", Role.DEVELOPER, True, False, Checker(GameRestore.schema()))
REMOVED = Verb("games/remove", Role.DEVELOPER, True, False, Checker(Object(NAMED)))


async def add(call: Call) -> GameAdded:
    """Register the game in an uploaded bundle.

    The leader reads game.yaml from the bundle itself, so the registered description matches what workers will run.
    """
    asked = call.body_as(NewGame)
    sha256 = asked.bundle
    await _require_approval(call, sha256)
    await at_leader(call)
    game, stage_hashes = await _manifest(call, sha256)
    game = game.with_optional_gpus(partial(_has_gpu_for, call.node.replica.machine.tables))
    replaced = call.node.replica.machine.tables.games.get(game.name)
    is_new = replaced is None
    op = registration(game, sha256, call.principal, stage_hashes)
    op = replace(op, git=stored_commit(asked.git))
    returning = _taken_back(call.node.replica.machine.tables, op)
    of_boards = _board_warnings(call.node.replica.machine.tables, game)
    of_work = _check_work(call.node.replica.machine.tables, as_record(op, version=0, wall_ms=0))
    added: GameAdded = await commit(call, call.command(ADDED, op), ADDED)
    tables = call.node.replica.machine.tables
    if engines := running_engines(tables, game.name):
        code = code_of_stage(tables, as_record(op, version=0, wall_ms=0), "selfplay")
        restarting = sum(code_of_item(tables, item.spec.new) != code for item in engines)
        added = {**added, "engines": len(engines), "engines_restarting": restarting}
    warnings = _warnings(tables, game) + (_inherited(tables, game) if is_new else returning) + of_boards + of_work
    newest = (one.loop for one in trainings(tables) if one.loop and registered_name(tables, one.key) == game.name)
    loops, failed = loops_of(tables, game.name), [one.loop_id for one in newest if one.state == FAILED]
    warnings += await _rounds_warnings(call, replaced)
    return {**added, "bundle": sha256, "loops": loops, "failed_loops": failed, "warnings": warnings}


def _has_gpu_for(tables: Tables, requirements: Mapping[str, Any]) -> bool:
    """Whether a registered worker has the hardware for these requirements, or a pool rents machines with GPUs."""
    packed = packed_requirements(requirements)
    if any(node.is_worker and mismatch(packed, node.capabilities) is None for node in tables.nodes.values()):
        return True
    return any(pool_of(pool.order).spec.gpu_count > 0 for pool in tables.pools.values())


async def _require_approval(call: Call, sha256: str) -> None:
    """Raise Problem if a cluster without a secret takes only approved bundles, and this is none."""
    auth = call.node.settings.auth
    if call.service.credentials.is_open and auth.approved_bundles_dir is not None:
        why = await asyncio.to_thread(approval.refusal, auth.approved_bundles_dir, sha256)
        if why is not None:
            raise Problem("forbidden", why)


async def _audited_name(call: Call) -> Body:
    """Return the name of the bundle's game for the audit log. Empty if it cannot be read, which ``add`` reports."""
    sha256 = call.body_as(NewGame).bundle
    with suppress(Problem, TimeoutError, TransferFailed, StoreError, BundleError, manifest.ManifestError):
        await _require_approval(call, sha256)
        async with asyncio.timeout(min(AUDITED_NAME_S, call.left_s() / 2)):
            return {"name": (await _read_manifest(call, sha256)).name}
    return {}


async def _read_manifest(call: Call, sha256: str) -> manifest.Manifest:
    """Fetch a bundle and return its game.yaml. Raises TransferFailed, StoreError, BundleError, ManifestError."""
    await call.node.transfers.fetch(sha256)
    path = call.node.files.store.path(sha256)
    return await asyncio.to_thread(_manifest_in, path)


def _manifest_in(bundle: Path) -> manifest.Manifest:
    data = read_member(bundle, manifest.FILE_NAME, manifest.BYTES_MAX)
    sources = {name: read_member(bundle, name, SOURCE_BYTES_MAX) for name in manifest.source_names(data)}
    return manifest.parse(data, sources)


def _check_work(tables: Tables, version: GameRecord) -> list[str]:
    """Return the warnings for the game's loops, campaigns and schedules. Raises Problem if one cannot follow."""
    compatibility = check_version(tables, version)
    if compatibility.refusal is not None:
        raise Problem("conflict", compatibility.refusal)
    return compatibility.warnings


async def _manifest(call: Call, sha256: str) -> tuple[manifest.Manifest, dict[str, str]]:
    """Fetch a bundle, replicate it to other nodes, and return its game.yaml and its stages' hashes. Raises Problem."""
    node = call.node
    try:
        async with asyncio.timeout_at(call.end_s):
            game = await _read_manifest(call, sha256)
            _require_upgraded_voters(call, registration(game, sha256, call.principal))
            stage_hashes = await asyncio.to_thread(hash_stages, game, node.files.store.path(sha256))
            await node.transfers.deliver(sha256)
    except TimeoutError:
        raise Problem("starting", f"bundle {sha256} is still being copied; send the request again") from None
    except (TransferFailed, StoreError) as error:
        raise Problem("not_found", f"bundle {sha256} is not in the content store; upload it first ({error})") from None
    except (BundleError, manifest.ManifestError) as error:
        raise Problem("invalid_field", f"bundle {sha256}: {error}") from None
    if game.name in catalog.RESERVED:
        message = (
            f"{manifest.FILE_NAME}: name: {game.name} is a built-in game; choose another name, such as my_{game.name}"
        )
        raise Problem("invalid_field", message)
    return game, stage_hashes


def _require_upgraded_voters(call: Call, op: AddGame) -> None:
    """Raise Problem if older voters remain. Copying would hide that cause, because it waits for one that restarts."""
    supported = fit_to_version(call.command(ADDED, op), call.node.replica.machine.voter_table)
    if isinstance(supported, Rejected):
        raise problem_from_rejection(supported)


def registration(
    game: manifest.Manifest,
    sha256: str,
    principal: Principal,
    stage_hashes: dict[str, str] | None = None,
) -> AddGame:
    """Return the command that registers a game. Raises Problem."""
    stages = tuple(
        (
            work_type,
            _requirements(game, stage),
            None if stage.timeout_s is None else max(1, round(stage.timeout_s * 1000)),
            stage.max_attempts or ATTEMPTS_DEFAULT,
        )
        for work_type, name in STAGE_NAMES.items()
        if (stage := game.stages.get(name)) is not None
    )
    graces = tuple(
        (work_type, round(stage.grace_s * 1000))
        for work_type, name in STAGE_NAMES.items()
        if (stage := game.stages.get(name)) is not None and stage.grace_s is not None
    )
    op = AddGame(
        name=game.name,
        bundle=bytes.fromhex(sha256),
        agents=game.agents,
        stages=stages,
        description=declaration.encode(replace(manifest.declaration_of(game), stage_hashes=stage_hashes or {})),
        by=principal.name,
        graces=graces,
        has_state=game.has_state,
        boards=tuple(game.boards),
        has_first_game=game.has_first_game,
        trainer_plays=game.trainer_plays,
        is_continuous=game.is_continuous,
    )
    return op.needing(game.oldest_release)


def _requirements(game: manifest.Manifest, stage: manifest.Stage) -> bytes:
    """Return a stage's packed requirements with its secrets and the setup's."""
    requirements = packed_requirements(_ordered(stage.requirements or {}))
    names = sorted({*game.setup_secrets, *stage.secrets})
    if names:
        return merged(requirements, strictjson.pack({"secrets": names}))
    return requirements


def _variants(name: str, boards: Iterable[str], players: tuple[int, ...]) -> list[str]:
    """The variants of a registered game, the default first."""
    board_types = [RunKey.join_board(name, board) for board in boards] or [name]
    return [RunKey.join_players(board_type, count) for board_type in board_types for count in players]


def _ordered(value: Any) -> Any:
    """Sort keys recursively, as in a parsed request, so that equal requirements have equal bytes."""
    return {name: _ordered(value[name]) for name in sorted(value)} if isinstance(value, dict) else value


def _warnings(tables: Tables, game: manifest.Manifest) -> list[str]:
    """Return one warning for each reason why some of the game's stages cannot run, or not on a GPU."""
    stages: dict[str, list[str]] = {}
    for work_type, name in STAGE_NAMES.items():
        if name in game.stages and work_type != "tournament":
            new = with_game(
                tables, NewItem(work_type, b"", class_key=_variants(game.name, game.boards, game.players)[0])
            )
            why = unsatisfiable_because(tables, ItemSpec("", 0, new, None, 0).shape)
            if why is not None:
                stages.setdefault(why, []).append(name)
            if game.stages[name].optional_gpu is not None:
                stages.setdefault(WITHOUT_GPU, []).append(name)
    return [f"{', '.join(names)}: {why}" for why, names in stages.items()]


def _taken_back(tables: Tables, op: AddGame) -> list[str]:
    """Warn if this is code that a restore has replaced. The user's directory still has it."""
    current = tables.games.get(op.name)
    if current is None or current.bundle == op.bundle:
        return []
    return [
        f"this is the same code as version {one.version}, which a restore replaced; "
        f"to take it back again, run ringraft game restore {op.name} {current.version}"
        for one in versions_of(tables, op.name)
        if one.bundle == op.bundle and one.version > current.version
    ][-1:]


def _board_warnings(tables: Tables, game: manifest.Manifest) -> list[str]:
    """Warn if a version changes a board that has games or models, or gives boards to a game that has such."""
    current, warnings = tables.games.get(game.name), []
    had_boards = current is not None and bool(current.boards)
    if game.boards and not had_boards and game_catalog.has_runs_without_board(tables, game.name):
        first = game.on_board(next(iter(game.boards))).board_type
        warnings.append(
            f"{game.name} alone still stands for its earlier runs, which are of no board; "
            f"name a board, as in {first}, and take a model there with from={game.name}@N"
        )
    if current is None:
        return warnings
    used = {RunKey.of(key).variant for key in game_catalog.used_keys(tables)}
    for board in (game.on_board(name) for name in game.boards if name in current.boards):
        before = catalog.registered(current, board.board_type)
        names = sorted((before.fixed_params | game.board_params) & before.params.keys() & board.params.keys())
        changed = [
            f"{name} from {shown(before.params[name])} to {shown(board.params[name])}"
            for name in names
            if before.params[name] != board.params[name]
        ]
        if changed and not used.isdisjoint(_variants(game.name, [board.board], before.players)):
            warnings.append(
                f"this version changes {', '.join(changed)} on {board.board_type}, whose old and new games and ratings "
                f"will be mixed; to keep them apart, add a board of another name, after "
                f"ringraft game restore {game.name} {current.version}"
            )
    return warnings


async def _rounds_warnings(call: Call, replaced: GameRecord | None) -> list[str]:
    """Warn if the version that has just become current changes ``points`` or the length of a round."""
    tables = call.node.replica.machine.tables
    current = None if replaced is None else tables.games.get(replaced.name)
    if replaced is None or current is None or current.bundle == replaced.bundle:
        return []
    until = rfc3339(tables.wall_ms)
    change = await _rounds_change(call, replaced, current)
    if change is None:
        return []
    before, after = (_variants(game.name, game.boards, game.declaration.players) for game in (replaced, current))
    mixed = [variant for variant in after if variant in before]
    if not mixed:
        return [f"this version {change}, so its runs and ratings are those of {after[0]}, and not of {before[0]}"]
    others = f", and likewise for {', '.join(mixed[1:])}" if mixed[1:] else ""
    return [
        f"this version {change}, so the ratings will mix results that are not comparable; to drop the old ones, run "
        f"`ringraft elo exclude {mixed[0]} --until {until}`{others}; "
        "if matches of the old version are still running, give the time of their end"
    ]


async def _rounds_change(call: Call, old: GameRecord, new: GameRecord) -> str | None:
    """Return how the rounds of two versions differ, in words. Only their bundles have the deals of a round."""
    if bool(old.declaration.seats) != bool(new.declaration.seats):
        return "is played for points" if new.declaration.seats else "is no longer played for points"
    if not new.declaration.seats:
        return None
    try:
        async with asyncio.timeout(min(ROUNDS_READ_S, call.left_s() / 2)):
            before, after = [(await _read_manifest(call, game.bundle.hex())).rounds for game in (old, new)]
    except (TimeoutError, TransferFailed, StoreError, BundleError, manifest.ManifestError):
        return None
    if before is None or after is None or before == after:
        return None
    return f"changes a round from {_round_text(before)} to {_round_text(after)}"


def _round_text(rounds: Rounds) -> str:
    deals = "1 deal" if rounds.deals == 1 else f"{rounds.deals} deals"
    return deals if rounds.seats == 1 else f"{deals} of {rounds.seats} players"


def _inherited(tables: Tables, game: manifest.Manifest) -> list[str]:
    """Warn if a new game will inherit games or models from an earlier game of the same name, such as OpenSpiel's."""
    return [
        f"{key} already has games or models, which the new game will inherit; "
        "if another program made them, rename the new game"
        for key in _variants(game.name, game.boards, game.players)
        if key in tables.lineages or has_games(tables, key) or (key in tables.configs and tables.configs[key].model)
    ]


async def remove(call: Call) -> GameRemoved:
    """Remove a registered game. Existing items keep using its bundle."""
    name = _whole_game(call)
    command = call.command(REMOVED, RemoveGame(name, call.principal.name), {"name": name})
    removed: GameRemoved = await commit(call, command, REMOVED)
    return removed


def _whole_game(call: Call) -> str:
    """The name in the path of a request that acts on all boards of a game. Raises Problem for one board."""
    name: str = call.params["name"]
    record = game_named(call.node.replica.machine.tables, name)
    if record is not None and record.name != name:
        raise Problem("not_found", f"{name} is a board, and all boards share their game's code; give {record.name}")
    return name


async def restore(call: Call) -> GameRestored:
    """Make a kept version the current one."""
    name, asked = _whole_game(call), call.body_as(GameRestore)
    op = RestoreGame(name, asked.version, call.principal.name)
    await at_leader(call, Consistency.LINEARIZABLE if asked.dry_run else Consistency.LEADER)
    tables = call.node.replica.machine.tables
    version = next((kept for kept in versions_of(tables, name) if kept.version == op.version), None)
    warnings = [] if version is None else _check_work(tables, version)
    if not asked.dry_run:
        command = call.command(RESTORED, op, {**call.body, "name": name})
        replaced = tables.games.get(name)
        restored: GameRestored = await commit(call, command, RESTORED)
        warnings += await _rounds_warnings(call, replaced)
        return {**restored, "warnings": warnings}
    found = restoring(tables, op)
    if isinstance(found, Rejected):
        raise problem_from_rejection(found)
    return {**found, "dry_run": True, "warnings": warnings}


async def versions(call: Call) -> Items[GameVersion]:
    """The current and the kept versions of a game, newest first. A built-in game has none."""
    tables, current = call.node.replica.machine.tables, await game(call)
    rows: list[GameVersion] = [
        {
            "version": one.version,
            "bundle": one.bundle.hex(),
            "added_at": rfc3339(one.added_wall_ms),
            "added_by": one.by,
            "git": git_view(one.git) if one.git else None,
            "is_current": one.version == current["version"],
        }
        for one in sorted(versions_of(tables, current["name"]), key=lambda one: -one.version)
    ]
    return {"items": rows}


async def games(call: Call) -> Page[Game]:
    """A page of the registered and the built-in games."""
    tables = call.node.replica.machine.tables
    known = {
        **catalog.GAMES,
        **{name: catalog.registered(record) for name, record in tables.games.items()},
    }
    query = call.query_as(GamesQuery)
    page, next_cursor = page_of(known, query.cursor, query.limit)
    return {"items": [_view(tables, description) for description in page], "next_cursor": next_cursor}


async def game(call: Call) -> Game:
    tables = call.node.replica.machine.tables
    name = GameConfig.of(variants.split_variant(tables, GameConfig.fields(board_type=call.params["name"]))).board_type
    found = game_catalog.find(tables, call.params["name"]) or game_catalog.find(tables, name)
    if found is None:
        raise Problem("not_found", game_catalog.why_unknown(tables, call.params["name"]))
    record = game_named(tables, found.name)
    return _view(tables, found if record is None else catalog.registered(record))


def _view(tables: Tables, game: Description) -> Game:
    record = tables.games.get(game.name)
    all_variants = [game.variant(GameConfig.fields(num_players=players)) for players in game.players]
    if game.boards:
        all_variants = _variants(game.name, game.boards, game.players)
    return {
        "name": game.name,
        "source": game.source,
        "players": list(game.players),
        "seats": game.seats or None,
        "stages": list(game.stages),
        "agents": list(game.agents),
        "params": dict(game.params),
        "boards": {name: dict(values) for name, values in game.boards.items()},
        "variants": all_variants,
        "gate": game.gate,
        "trainer_plays": game.trainer_plays,
        "version": record.version if record else None,
        "bundle": record.bundle.hex() if record else None,
        "added_at": rfc3339(record.added_wall_ms) if record else None,
        "added_by": record.by if record else None,
        "git": git_view(record.git) if record and record.git else None,
    }


def routes() -> list[Route]:
    return [
        Route("POST", "/games", add, (Role.DEVELOPER,), "Register a game, or a new version of it", "training",
              answers=[Answer(200, "The game is registered. New items use this version.", GameAdded)],
              problems=("not_found", "conflict", "idempotency_mismatch", "queue_full"), writes=True,
              body=NewGame.schema(), body_example={"bundle": "0f" * 32}, audit_fields=_audited_name,
              doc="The bundle is a file in the content store with `game.yaml` at its top. `ringraft game add` packs, "
                  "uploads and registers a directory. Refused while a loop, campaign or schedule could not run on it."),
        Route("GET", "/games", games, (Role.READER,), "List registered and built-in games", "training",
              answers=[Answer(200, "A page, sorted by name.", Page[Game])],
              query=GamesQuery.schema(), consistency=Consistency.STALE),
        Route("GET", "/games/{name}", game, (Role.READER,), "Get a game", "training",
              answers=[Answer(200, "The game. A registered game shadows a built-in one with the same name.", Game)],
              problems=("not_found",), path_fields=NAMED, consistency=Consistency.LINEARIZABLE),
        Route("GET", "/games/{name}/versions", versions, (Role.READER,), "List a game's versions", "training",
              answers=[Answer(200, "Newest first. A built-in game has none.", Items[GameVersion])],
              problems=("not_found",), path_fields=NAMED, consistency=Consistency.LINEARIZABLE,
              doc=f"Besides the current version, the {VERSIONS_KEPT} that were replaced last are kept."),
        Route("POST", "/games/{name}/restore", restore, (Role.DEVELOPER,), "Restore a version of a game", "training",
              answers=[Answer(200, "The version is the current one, under its own number.", GameRestored)],
              problems=("not_found", "conflict", "idempotency_mismatch", "queue_full"), path_fields=NAMED, writes=True,
              body=GameRestore.schema(), body_example={"version": 1},
              doc="New items use it, and so do the waiting items of loops and campaigns. Running attempts go on."),
        Route("POST", "/games/{name}/remove", remove, (Role.DEVELOPER,), "Remove a registered game", "training",
              answers=[Answer(200, "The game was removed. Its existing items still run.", GameRemoved)],
              problems=("not_found", "conflict", "idempotency_mismatch", "queue_full"), path_fields=NAMED, writes=True,
              doc="Refused while a campaign or a schedule uses the game. Its models and ratings stay."),
    ]  # fmt: skip
