"""Keeps PyTorch and the models loaded: runs ``selfplay`` or ``match`` once for each JSON line on standard input."""

import json
import sys

import match
import selfplay

for line in sys.stdin:
    item = json.loads(line)
    games, seed, params = item["num_games"], item["seed"], item["params"]
    if sys.argv[1] == "selfplay":
        result = selfplay.play(item["model"], games, int(params["simulations"]), seed, f"{item['out']}/games.jsonl")
    else:
        players = [item["candidate"], item["opponent"]]
        result = match.play(
            players, games, item["candidate_simulations"], seed, item["out"], item["opponent_simulations"]
        )
    print(json.dumps(result), flush=True)
