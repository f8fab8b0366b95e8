"""Bounds what a result says was played by what its item asked for.

Engines that play in parallel finish a few games too many, so a count that is too high is cut and not refused. The
worker's own figures stay in the result, under ``reported_counts``.
"""

from __future__ import annotations

import hashlib
from typing import Any, Final

from ringraft.base.schema import Fault, shown
from ringraft.games.arguments import GAMES_MAX
from ringraft.games.work_types import DEFAULT_GAMES
from ringraft.payloads.games import GameConfig, MatchResult, SelfplayResult
from ringraft.state.payloads import sha256_of, unpacked_map
from ringraft.state.records import Item
from ringraft.state.tables import Tables
from ringraft.state.training.continuous import is_continuous
from ringraft.state.training.datasets import key_of
from ringraft.state.training.results import data_files, is_viewer_file, stored_artifacts
from ringraft.training.ratings.results import model_of
from ringraft.training.requests import game_catalog

OUTCOMES: Final = ("wins", "draws", "losses")
REPORTED: Final = "reported_counts"
EMPTY_FILE: Final = hashlib.sha256(b"").digest()

Result = dict[str, Any]


def is_counted(tables: Tables, item: Item) -> bool:
    """Whether the cluster counts the games in the item's result. Other results are the user's own data."""
    new, source = item.spec.new, item.spec.campaign
    if new.class_key and new.work_type in ("selfplay", "evaluation"):
        return True
    campaign = None if source is None else tables.campaigns.get(source.name)
    return campaign is not None and campaign.order.sprt is not None


def games_asked(tables: Tables, item: Item, *, is_stranger: bool) -> int | None:
    """The most games that count. Without ``num_games``, or in continuous self-play, only a stranger has a limit."""
    new = item.spec.new
    asked = GameConfig.of(unpacked_map(new.config)).num_games
    if is_continuous(tables, item):
        return max(GAMES_MAX, asked if type(asked) is int else 0) if is_stranger else None
    if type(asked) is int:
        return max(0, asked)
    if not is_stranger:
        return None
    return GAMES_MAX if new.game is None else DEFAULT_GAMES.get(new.work_type, 1)


def bounded(result: Result, asked: int, rows_per_game: int | None) -> Result:
    """The result with at most ``asked`` games, or ``result`` itself if it has no more."""
    counts = {name: count for name, count in result.items() if type(count) is int and count > 0}
    kept: dict[str, int] = {name: min(counts[name], asked) for name in ("games", "errors") if name in counts}
    outcomes: dict[str, int] = {name: counts[name] for name in OUTCOMES if name in counts}
    if (played := sum(outcomes.values())) > asked:
        kept |= _scaled(outcomes, played, asked)
        if "distinct" in counts:
            kept |= MatchResult.fields(distinct=min(asked, -(-counts["distinct"] * asked // played)))
    if "rows" in counts and rows_per_game is not None:
        kept |= SelfplayResult.fields(rows=min(counts["rows"], asked * rows_per_game))
    cut = {name: counts[name] for name in sorted(kept) if kept[name] != counts[name]}
    return dict(sorted((result | kept | {REPORTED: cut}).items())) if cut else result


def with_viewer_files_marked(artifacts: Any) -> Any:
    """A self-play item's artifacts, in which no file for the viewer is data. Release 0.4 leaves them unmarked."""

    def is_unmarked(one: Any) -> bool:
        return isinstance(one, dict) and one.get("data") is not False and is_viewer_file(str(one.get("name")))

    if not isinstance(artifacts, list) or not any(map(is_unmarked, artifacts)):
        return artifacts
    return [dict(sorted((one | {"data": False}).items())) if is_unmarked(one) else one for one in artifacts]


def has_only_empty_files(result: Result, artifacts: Any) -> bool:
    """Whether a self-play item would add files to its dataset, and all of them have 0 bytes."""
    # An archive holds the smallest files.
    archives = {sha256 for one, sha256 in stored_artifacts(artifacts) if "packed" in one}
    return {sha256 for sha256, _ in data_files(result, artifacts)} - archives == {EMPTY_FILE}


def without_excess_files(result: Result, artifacts: Any, most: int) -> tuple[Result, list[Any]] | None:
    """A self-play item's report with only its first ``most`` files as data; None if it has no more."""
    if len(files := data_files(result, artifacts)) <= most:
        return None
    excess = {sha256 for sha256, _ in files[most:]}
    marked = [
        dict(sorted((one | {"data": False}).items()))
        if isinstance(one, dict) and sha256_of(one.get("sha256")) in excess
        else one
        for one in artifacts
    ]
    own = result[REPORTED] if isinstance(result.get(REPORTED), dict) else {}
    return dict(sorted((result | {REPORTED: dict(sorted((own | {"files": len(files)}).items()))}).items())), marked


def _scaled(outcomes: dict[str, int], played: int, asked: int) -> dict[str, int]:
    """Keep the proportions. The largest remainders get the games that are left, and of equal ones the worst outcome."""
    kept = {name: count * asked // played for name, count in outcomes.items()}
    by_remainder = sorted(reversed(outcomes), key=lambda name: -(outcomes[name] * asked % played))
    for name in by_remainder[: asked - sum(kept.values())]:
        kept[name] += 1
    return kept


def result_faults(tables: Tables, item: Item, result: Result) -> list[Fault]:
    """What a stranger's result says about agents or points that its item cannot have given."""
    new = item.spec.new
    if new.work_type == "tournament" and new.game is not None:
        points = MatchResult.of(result).points
        if isinstance(points, list) and not all(type(each) in (int, float) and 0 <= each <= 1 for each in points):
            return [Fault("/result/points", f"is {shown(points)}; give each seat its share of one point")]
    if new.work_type != "evaluation" or not new.class_key:
        return []
    config = unpacked_map(new.config)
    return [
        Fault(f"/result/{role}", f"is {shown(name)}, no agent of {key_of(new)}; name the {role} in the item's config")
        for role in ("candidate", "opponent")
        if role not in config and isinstance(name := result.get(role), str) and not _is_agent(tables, item, name)
    ]


def _is_agent(tables: Tables, item: Item, name: str) -> bool:
    """Whether a match that names no players may have chosen this one."""
    new, model = item.spec.new, model_of(name)[0]
    if model is None:
        return new.game is None or name in game_catalog.of_config(tables, unpacked_map(new.config)).agents
    lineage, best = tables.lineages.get(key_of(new)), tables.configs.get(key_of(new))
    known = (*(lineage.models if lineage else ()), *((best.model, *best.former[-1:]) if best else ()))
    return bytes.fromhex(model) in known
