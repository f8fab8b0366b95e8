"""The whole training as one script, without a cluster: python3 script.py --generations 8"""

import argparse
import json
import time

from alphazero import AlphaZero

THRESHOLD = 0.55
WINDOW_GENERATIONS = 2
TICTACTOE = {"game": "tic_tac_toe", "moves": 9, "simulations": 4, "channels": 8, "blocks": 0, "batch": 256}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--generations", type=int, default=8)
    parser.add_argument("--games", type=int, default=4096, help="of self-play in each generation")
    parser.add_argument("--match-games", type=int, default=400, help="of the gate, and again against the first model")
    parser.add_argument("--params", type=json.loads, default={}, help="as in game.yaml, as JSON")
    options = parser.parse_args()

    alphazero = AlphaZero(**{**TICTACTOE, "steps": 200, **options.params})
    trainer = alphazero.untrained
    first = best = trainer.weights
    window = []
    began = time.monotonic()
    for generation in range(1, options.generations + 1):
        window.append(alphazero.play(best, options.games, seed=generation))
        del window[:-WINDOW_GENERATIONS]
        trainer, loss = alphazero.train(trainer, window, seed=generation)
        gate = alphazero.match(trainer.weights, best, options.match_games, seed=generation)
        if gate["wins"] + gate["draws"] / 2 >= THRESHOLD * options.match_games:
            best = trainer.weights
        against_first = alphazero.match(best, first, options.match_games, seed=generation)
        seconds = round(time.monotonic() - began, 3)
        report = {"generation": generation, "seconds": seconds, "loss": round(loss, 3)}
        print(json.dumps({**report, "gate": gate, "against_first": against_first}), flush=True)


if __name__ == "__main__":
    main()
