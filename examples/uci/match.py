"""Plays two UCI engines against each other and prints the first one's result as JSON."""

from __future__ import annotations

import argparse
import json
import math
import random
import time
from pathlib import Path

import chess
import chess.engine
import chess.pgn
from engines import start

BOOK = [
    "e4 e5 Nf3 Nc6 Bb5 a6",
    "e4 e5 Nf3 Nc6 Bc4 Bc5",
    "e4 c5 Nf3 d6 Bb5+ Bd7",
    "e4 c5 Nc3 Nc6 g3 g6",
    "e4 e6 d4 d5 Nc3 Bb4",
    "e4 c6 d4 d5 e5 Bf5",
    "d4 d5 c4 e6 Nc3 Nf6",
    "d4 d5 c4 c6 Nf3 Nf6",
    "d4 Nf6 c4 g6 Nc3 Bg7",
    "d4 Nf6 c4 e6 Nc3 Bb4",
    "c4 e5 Nc3 Nf6 g3 d5",
    "Nf3 d5 g3 Nf6 Bg2 e6",
]
RANDOM_PLIES = 4
"""Random moves after a line of the book. Without them, deterministic engines would have only 24 games to play."""
VALUES = {chess.PAWN: 1, chess.KNIGHT: 3, chess.BISHOP: 3, chess.ROOK: 5, chess.QUEEN: 9, chess.KING: 100}
PLIES_MAX = 400
"""A longer game is a draw."""
VIEWER_GAMES = 2


def has_loose_piece(board: chess.Board) -> bool:
    """Return True if a piece is attacked by a cheaper one, or by more pieces than defend it."""
    for square, piece in board.piece_map().items():
        attackers = [VALUES[board.piece_type_at(each)] for each in board.attackers(not piece.color, square)]
        defenders = board.attackers(piece.color, square)
        if attackers and (min(attackers) < VALUES[piece.piece_type] or len(attackers) > len(defenders)):
            return True
    return False


def opening_of(pair: int, seed: int) -> chess.Board:
    """Return the opening of a pair of games: the book's next line, and random moves that lose or leave no material."""
    rng = random.Random(f"{seed} {pair}")
    while True:
        board = chess.Board()
        for move in BOOK[pair % len(BOOK)].split():
            board.push_san(move)
        for _ in range(RANDOM_PLIES):
            quiet = [move for move in board.legal_moves if not board.is_capture(move) and not board.gives_check(move)]
            board.push(rng.choice([move for move in quiet if move.from_square != board.king(board.turn)]))
        if not has_loose_piece(board):
            return board


def play(
    white: chess.engine.SimpleEngine,
    black: chess.engine.SimpleEngine,
    opening: chess.Board,
    nodes: int,
    clock_s: tuple[float, ...] = (),
) -> chess.Board:
    """Play with ``clock_s``, the seconds for the game and for each move, or else with ``nodes`` for each move."""
    board, game = opening.copy(), object()  # A new game object makes python-chess send ucinewgame.
    start_s, increment_s = clock_s or (math.inf, 0)
    left_s = dict.fromkeys(chess.COLORS, start_s)
    # UCI engines cannot claim a draw, so only a fivefold repetition or 75 moves without progress end a game as one.
    while not board.is_game_over() and board.ply() < PLIES_MAX:
        limit = chess.engine.Limit(nodes=nodes)
        if clock_s:
            clocks = {"white_clock": left_s[chess.WHITE], "black_clock": left_s[chess.BLACK]}
            limit = chess.engine.Limit(**clocks, white_inc=increment_s, black_inc=increment_s)
        began_s = time.monotonic()
        move = (white if board.turn == chess.WHITE else black).play(board, limit, game=game).move
        left_s[board.turn] -= time.monotonic() - began_s
        if left_s[board.turn] < 0:
            break
        left_s[board.turn] += increment_s
        board.push(move)
    return board


def winner_of(board: chess.Board) -> chess.Color | None:
    """A game that has stopped early was lost on time."""
    if outcome := board.outcome():
        return outcome.winner
    return not board.turn if board.ply() < PLIES_MAX else None


def seconds_of(clock: str) -> tuple[float, ...]:
    """Parse a clock such as 10+0.1, or 10."""
    start, _, increment = clock.partition("+")
    return (float(start), float(increment or 0)) if clock else ()


def for_viewer(record: chess.pgn.Game) -> dict:
    """Return a game as a board for each move."""
    board = record.board()
    moves = [{"board": str(board).replace(" ", "").split()}]
    for move in record.mainline_moves():
        name = board.san_and_push(move)
        moves.append({"board": str(board).replace(" ", "").split(), "move": name})
    players = [f"{record.headers[side]} ({side})" for side in ("White", "Black")]
    return {"players": players, "result": record.headers["Result"], "style": "chess", "moves": moves}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs=2, metavar="ENGINE", help="a build's directory, or a name in engines.json")
    parser.add_argument("--options", nargs=2, type=json.loads, default=[{}, {}], help="each engine's, as JSON")
    parser.add_argument("--games", type=int, default=2)
    parser.add_argument("--first-game", type=int, default=0, help="the number of the first game in its match")
    parser.add_argument("--nodes", type=int, default=2000)
    parser.add_argument("--clock", type=seconds_of, default=(), help="in place of --nodes, as in 10+0.1")
    parser.add_argument("--clock-scale", type=float, default=1.0)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--pgn", required=True, help="where the games are written")
    args = parser.parse_args()

    counts, played = {"wins": 0, "draws": 0, "losses": 0}, set()
    records, by_opening = [], {}
    clock_s = tuple(args.clock_scale * seconds for seconds in args.clock)
    names = [role if "/" in name else name for role, name in zip(("candidate", "opponent"), args.names)]
    with (
        start(args.names[0], args.options[0]) as first,
        start(args.names[1], args.options[1]) as second,
        open(args.pgn, "w") as pgn,
    ):
        for number in range(args.first_game, args.first_game + args.games):
            # Each opening is played twice, with the colours swapped.
            colour, order = (chess.WHITE, 1) if number % 2 == 0 else (chess.BLACK, -1)
            board = play(*[first, second][::order], opening_of(number // 2, args.seed), args.nodes, clock_s)
            played.add((colour, *board.move_stack))
            winner = winner_of(board)
            counts["draws" if winner is None else "wins" if winner == colour else "losses"] += 1
            by_opening.setdefault(number // 2, []).append(0.5 if winner is None else int(winner == colour))
            white, black = names[::order]
            result = {chess.WHITE: "1-0", chess.BLACK: "0-1", None: "1/2-1/2"}[winner]
            record = chess.pgn.Game.from_board(board)
            record.headers.update(Round=str(number + 1), White=white, Black=black, Result=result)
            print(record, end="\n\n", file=pgn)
            records.append(record)
            print(f"game {len(records)} of {args.games}: {white} against {black}, {result} after {board.ply()} plies")
    lines = [json.dumps(for_viewer(record)) + "\n" for record in records[:VIEWER_GAMES]]
    Path(args.pgn).with_name("games.viewer.jsonl").write_text("".join(lines))
    pairs = [sum(points) for points in by_opening.values() if len(points) == 2]
    print(json.dumps(counts | {"distinct": len(played), "pairs": pairs}))


if __name__ == "__main__":
    main()
