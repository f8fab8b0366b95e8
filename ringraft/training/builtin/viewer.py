"""Writes a built-in game for the dashboard's viewer, with each position as OpenSpiel prints it."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from typing import Any, Final

from ringraft.games import viewer
from ringraft.responses.play import ViewerGame, ViewerMove
from ringraft.state.training.results import VIEWER_FILE
from ringraft.worker.task import Task, artifact

COLOURS: Final = re.compile(r"\x1b\[[0-9;]*m")
CELLS: Final = re.compile(r"[.xo]+")


def write(task: Task, game: Any, players: Sequence[str], history: Sequence[int]) -> dict[str, Any]:
    """Write one game, or as much of its start as the format allows, and return the artifact."""
    state = game.new_initial_state()
    moves: list[ViewerMove] = [{"board": _rows(state)}]
    for action in history:
        name = state.action_to_string(state.current_player(), action)
        state.apply_action(action)
        moves.append({"board": _rows(state), "move": name[: viewer.TEXT_CHARS_MAX]})
    shown: ViewerGame = {
        "players": list(players),
        "result": " : ".join(f"{points + 0.0:g}" for points in state.returns()),
        "style": "cells" if all(map(CELLS.fullmatch, moves[-1]["board"])) else "text",
        "moves": moves[: viewer.POSITIONS_MAX],
    }
    while len(json.dumps(shown)) >= viewer.BYTES_MAX:
        del shown["moves"][len(shown["moves"]) // 2 :]
    # Items share the output directory.
    path = task.output_dir / f"{task.work_id}.{VIEWER_FILE}"
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(shown) + "\n")
    return artifact(path, VIEWER_FILE) | {"data": False}


def _rows(state: Any) -> list[str]:
    rows = COLOURS.sub("", str(state)).rstrip().split("\n")
    return [row.rstrip()[: viewer.TEXT_CHARS_MAX] for row in rows[: viewer.ROWS_MAX]]
