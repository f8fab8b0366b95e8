"""What a completed self-play or training means for its config, whichever program ran it.

Results and artifacts come from users' programs: anything of another form counts as nothing.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgpack

SHA256_BYTES = 32
PLAN_PRIORITY = 90
"""A plan's step is quick, and other items wait for it."""
PLAN_ATTEMPTS = 10


def unpacked(packed: bytes | None) -> Any:
    """The value of a payload; None when it is empty or no msgpack."""
    try:
        return msgpack.unpackb(packed, strict_map_key=False) if packed else None
    except (ValueError, TypeError, RecursionError, msgpack.exceptions.UnpackException):
        return None


def unpacked_map(packed: bytes | None) -> dict[str, Any]:
    """The value of a payload; empty unless it is a map."""
    found = unpacked(packed)
    return found if isinstance(found, dict) else {}


def sha256_of(value: Any) -> bytes | None:
    """The digest that a hexadecimal text spells."""
    if not isinstance(value, str) or len(value) != 2 * SHA256_BYTES:
        return None
    try:
        found = bytes.fromhex(value)
    except ValueError:
        return None
    return found if len(found) == SHA256_BYTES else None


def _stored(artifacts: Any) -> list[tuple[Mapping[str, Any], bytes]]:
    listed = [each for each in artifacts if isinstance(each, Mapping)] if isinstance(artifacts, list) else []
    return [(each, digest) for each in listed if (digest := sha256_of(each.get("sha256"))) is not None]


def game_files(result: Any, artifacts: Any) -> list[bytes]:
    """The files of a self-play: the one that its result names as ``sha256``, or else all its artifacts."""
    named = sha256_of(result.get("sha256")) if isinstance(result, Mapping) else None
    return [named] if named is not None else list(dict.fromkeys(digest for _, digest in _stored(artifacts)))


def games_played(result: Any, config: Any) -> int:
    """The games of a self-play: as many as its result says, or else as were asked for."""
    for said, name in ((result, "games"), (config, "num_games")):
        if isinstance(said, Mapping) and type(said.get(name)) is int:
            return max(0, int(said[name]))
    return 0


def trained_model(result: Any, artifacts: Any) -> bytes | None:
    """The model of a training: what its result names as ``model``, by hash or by name, or else its only artifact."""
    said = result.get("model") if isinstance(result, Mapping) else None
    stored = _stored(artifacts)
    if said is None:
        return stored[0][1] if len(stored) == 1 else None
    by_name = (digest for each, digest in stored if said in (each.get("name"), each.get("path")))
    return sha256_of(said) or next(by_name, None)


def judgement(config: Any, model: bytes, *, is_of_campaign: bool) -> dict[str, Any] | None:
    """The config of the plan that judges a trained model and promotes it; None when the training asks for none.

    A campaign's trainings are judged unless their ``judge`` is null. Other trainings need a ``judge``.
    """
    judge = config.get("judge", {} if is_of_campaign else None) if isinstance(config, Mapping) else None
    if not isinstance(judge, Mapping) or not all(isinstance(name, str) for name in judge):
        return None
    game = {name: config[name] for name in ("board_type", "num_players", "params") if name in config}
    return {**game, **judge, "planner": "gauntlet", "candidate": model.hex(), "opponents": [], "promote": True}
