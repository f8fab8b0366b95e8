"""Writes the first games below a directory to games.viewer.jsonl there, as a board for each move."""

import json
import re
import sys
from pathlib import Path

from sgfmill import common, sgf, sgf_moves

GAMES = 2
STONES = {"b": "X", "w": "O", None: "."}
CHANCES = re.compile(r"(\d\.\d+) (\d\.\d+) ")
"""KataGo's comment on a move begins with White's and Black's chances of winning."""


def rows(board) -> list[str]:
    points = range(board.side)
    return ["".join(STONES[board.get(row, column)] for column in points) for row in reversed(points)]


def convert(record: bytes) -> dict:
    game = sgf.Sgf_game.from_bytes(record)
    board, _ = sgf_moves.get_setup_and_moves(game)
    root, *nodes = game.get_main_sequence()
    moves = [{"board": rows(board)}]
    for node in nodes:
        colour, point = node.get_move()
        if point is not None:
            board.play(*point, colour)
        move = {"board": rows(board), "move": f"{colour.upper()} {common.format_vertex(point)}"}
        chances = node.has_property("C") and CHANCES.match(node.get("C"))
        if chances:
            move["value"] = round(float(chances[2]) - float(chances[1]), 2)
        moves.append(move)
    players = [f"{game.get_player_name('b')} (Black)", f"{game.get_player_name('w')} (White)"]
    result = root.get("RE") if root.has_property("RE") else "Unfinished"
    return {"players": players, "result": "Draw" if result == "0" else result, "style": "go", "moves": moves}


if __name__ == "__main__":
    out = Path(sys.argv[1])
    records = [line for path in sorted(out.rglob("*.sgfs")) for line in path.read_bytes().splitlines()]
    (out / "games.viewer.jsonl").write_text("".join(json.dumps(convert(record)) + "\n" for record in records[:GAMES]))
