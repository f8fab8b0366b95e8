"""The games that a stage writes for the dashboard's viewer. docs/reference/game-records.md has the format.

Such a file may come from a stranger's machine. Only what passes these types and limits reaches a browser.
"""

from __future__ import annotations

import re
from typing import Final

import msgspec

from ringraft.responses.play import ViewerFile, ViewerGame

BYTES_MAX: Final = 1 << 19
GAMES_MAX: Final = 8
PLAYERS_MAX: Final = 8
POSITIONS_MAX: Final = 2000
ROWS_MAX: Final = 64
TEXT_CHARS_MAX: Final = 128
"""For a row of a board, a player, a result and a move."""
VALUE_MAX: Final = 1e15
NOT_FINITE: Final = re.compile(rb'"(\w{1,64})"\s*:\s*(NaN|-?Infinity)')

_decode_game = msgspec.json.Decoder(ViewerGame).decode


def parse(content: bytes) -> ViewerFile:
    """Return the games before the first fault, and that fault. Pass at least ``BYTES_MAX + 1`` bytes of a long file."""
    games: list[ViewerGame] = []
    lines = content[:BYTES_MAX].removeprefix(b"\xef\xbb\xbf").splitlines()
    fault = None
    if len(content) > BYTES_MAX:
        fault = f"it has more than {BYTES_MAX:,} bytes; write fewer games"
        lines.pop()
    for number, line in enumerate(lines, 1):
        if not line.strip():
            continue
        if len(games) == GAMES_MAX:
            return {"games": games, "fault": f"it has more than {GAMES_MAX} games; write fewer"}
        try:
            game = _decode_game(line)
            _check_limits(game)
            if game.get("style") == "hex":
                _check_hex_grid(game)
        except (msgspec.DecodeError, ValueError, RecursionError) as error:
            cause = _cause_of(error, line)[: 2 * TEXT_CHARS_MAX]
            return {"games": games, "fault": f'line {number}: {cause}; see "ringraft manual game-records"'}
        games.append(game)
    return {"games": games, "fault": fault}


def _cause_of(error: Exception, line: bytes) -> str:
    """Python's ``json`` writes NaN and Infinity, which msgspec refuses only as an invalid character."""
    if "JSON is malformed" in str(error) and (found := NOT_FINITE.search(line)):
        field, value = (part.decode("utf-8", "replace") for part in found.groups())
        return f"{field} is {value}, which JSON does not have; write null, or leave the field out"
    return str(error)


def _check_limits(game: ViewerGame) -> None:
    """Raises ValueError."""
    _check_count("players", len(game["players"]), PLAYERS_MAX)
    _check_count("moves", len(game["moves"]), POSITIONS_MAX)
    _check_texts("players", game["players"])
    _check_texts("result", [game["result"]])
    for number, position in enumerate(game["moves"]):
        _check_count(f"moves[{number}].board", len(position["board"]), ROWS_MAX)
        _check_texts(f"moves[{number}]", [*position["board"], position.get("move") or ""])
        value = position.get("value") or 0
        if abs(value) > VALUE_MAX:
            raise ValueError(f"moves[{number}].value is {value:g}, and the limit is ±{VALUE_MAX:g}")


def _check_hex_grid(game: ViewerGame) -> None:
    """Raises ValueError. A hex cell is two characters wide, and each row is shifted by one against the row above."""
    for number, position in enumerate(game["moves"]):
        offsets: set[int] = set()
        for line, row in enumerate(position["board"]):
            offsets.update((line + column) % 2 for column, character in enumerate(row) if character != " ")
        if len(offsets) > 1:
            raise ValueError(
                f"moves[{number}].board is no hex grid: put a space between the cells, "
                "and indent each row by one space more or less than the row above"
            )


def _check_count(field: str, count: int, most: int) -> None:
    if not 0 < count <= most:
        raise ValueError(f"{field} has {count} entries, and must have 1 to {most}")


def _check_texts(field: str, texts: list[str]) -> None:
    longest = max(map(len, texts))
    if longest > TEXT_CHARS_MAX:
        raise ValueError(f"{field} has a text of {longest} characters, and the limit is {TEXT_CHARS_MAX}")
