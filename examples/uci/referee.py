"""Plays one game between two engines. A side that crashes, hangs, moves illegally or oversteps its time loses it."""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

import chess
from engines import MATE_CP, Answer, Engine, Fault

MARGIN_S = 0.25
"""A side may overstep its clock by this much, as in OpenBench, because the pipes take time too."""
STOP_S = 5
"""A side that is out of time and does not answer "stop" within this time hangs."""
TERMINATIONS = {"crash": "abandoned", "hang": "abandoned", "illegal": "illegal move", "time": "time forfeit"}
"""The PGN's word for each kind of fault."""


class Rules(NamedTuple):
    clock_s: tuple[float, ...] = ()
    """The seconds for the game and for each move."""
    nodes: int | None = None
    hang_s: float = 60
    """Without a clock, a side hangs if it needs this long for a move."""
    resign: Mapping[str, int] = {}
    """A side loses once its own score has been -``score`` or lower for ``movecount`` moves."""
    draw: Mapping[str, int] = {}
    """After ``movenumber`` moves, a game is drawn once both scores have been within ``score`` for ``movecount``."""


class Ending(NamedTuple):
    winner: chess.Color | None
    termination: str
    reason: str
    fault: str | None = None
    """Its kind, if the loser had one."""


@dataclass
class Game:
    board: chess.Board
    engines: Mapping[chess.Color, Engine]
    rules: Rules
    comments: list[str] = field(default_factory=list)
    """The score and the time of each move after the opening."""

    def __post_init__(self) -> None:
        root = self.board.root()
        start = "startpos" if root.fen() == chess.STARTING_FEN else f"fen {root.fen(shredder=root.chess960)}"
        self._start, self._moves = start, [move.uci() for move in self.board.move_stack]
        self._left_s = dict.fromkeys(chess.COLORS, sum(self.rules.clock_s))
        self._lost_moves = dict.fromkeys(chess.COLORS, 0)
        self._even_plies = 0

    def play(self) -> Ending:
        try:
            for colour in chess.COLORS:
                self.engines[colour].new_game(self.rules.hang_s)
            while (ending := self._by_the_laws() or self._adjudicated()) is None:
                colour = self.board.turn
                self._move(colour)
        except Fault as fault:
            self.engines[colour].close()
            return Ending(not colour, TERMINATIONS[fault.kind], f"{self.engines[colour].name} {fault}", fault.kind)
        return ending

    def _move(self, colour: chess.Color) -> None:
        began_s = time.monotonic()
        answer = self._search(colour)
        took_s = time.monotonic() - began_s
        try:
            move = self.board.parse_uci(answer.move)
        except ValueError:
            move = chess.Move.null()
        if not move:
            raise Fault("illegal", f"played the illegal move {answer.move[:20]!r}")
        if self.rules.clock_s:
            self._left_s[colour] = max(0, self._left_s[colour] - took_s) + self.rules.clock_s[1]
        self.board.push(move)
        self._moves.append(move.uci())
        self._count(colour, answer.score_cp)
        self.comments.append(f"{score_text(answer.score_cp)} {took_s:.3f}s".strip())

    def _search(self, colour: chess.Color) -> Answer:
        engine, rules = self.engines[colour], self.rules
        position = f"{self._start} moves {' '.join(self._moves)}" if self._moves else self._start
        limits = [f"nodes {rules.nodes}"] if rules.nodes else []
        if not rules.clock_s:
            return engine.search(position, " ".join(limits), rules.hang_s)
        times_s = {"wtime": self._left_s[chess.WHITE], "btime": self._left_s[chess.BLACK]}
        times_s |= {"winc": rules.clock_s[1], "binc": rules.clock_s[1]}
        limits += (f"{name} {round(1000 * seconds)}" for name, seconds in times_s.items())
        try:
            return engine.search(position, " ".join(limits), self._left_s[colour] + MARGIN_S)
        except Fault as fault:
            if fault.kind != "hang":
                raise
        engine.stop(STOP_S)
        raise Fault("time", "ran out of time")

    def _count(self, colour: chess.Color, score_cp: int | None) -> None:
        resign, draw = self.rules.resign, self.rules.draw
        is_lost = resign and score_cp is not None and score_cp < 0 and score_cp <= -resign["score"]
        self._lost_moves[colour] = self._lost_moves[colour] + 1 if is_lost else 0
        if not self.board.halfmove_clock:
            self._even_plies = 0
        is_even = draw and score_cp is not None and abs(score_cp) <= draw["score"]
        self._even_plies = self._even_plies + 1 if is_even else 0

    def _by_the_laws(self) -> Ending | None:
        """An engine cannot claim a draw, so the referee does so at once, as other match programs do."""
        board = self.board
        if not any(board.generate_legal_moves()):
            return Ending(not board.turn, "normal", "mate") if board.is_check() else Ending(None, "normal", "stalemate")
        if board.halfmove_clock >= 100:
            return Ending(None, "normal", "fifty moves")
        if board.is_insufficient_material():
            return Ending(None, "normal", "insufficient material")
        if board.halfmove_clock >= 8 and board.is_repetition():
            return Ending(None, "normal", "threefold repetition")
        return None

    def _adjudicated(self) -> Ending | None:
        resign, draw, mover = self.rules.resign, self.rules.draw, not self.board.turn
        if resign and self._lost_moves[mover] >= resign["movecount"]:
            return Ending(not mover, "adjudication", f"{self.engines[mover].name} resigns")
        if draw and self.board.fullmove_number > draw["movenumber"] and self._even_plies >= 2 * draw["movecount"]:
            return Ending(None, "adjudication", "both sides see a draw")
        return None


def score_text(score_cp: int | None) -> str:
    if score_cp is None:
        return ""
    if abs(score_cp) > MATE_CP / 2:
        return f"{'+' if score_cp > 0 else '-'}M{MATE_CP - abs(score_cp)}"
    return f"{score_cp / 100:+.2f}"
