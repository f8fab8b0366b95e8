"""Keeps PyTorch and the models loaded: runs ``selfplay`` or ``match`` once for each JSON line on standard input."""

import json
import sys

import match
import selfplay

for line in sys.stdin:
    item = json.loads(line)
    games, seed, params = item["num_games"], item["seed"], item["params"]
    if sys.argv[1] == "selfplay":
        selfplay.play(item["model"], games, int(params["simulations"]), seed, f"{item['out']}/games.jsonl")
        result = {"games": games}
    else:
        result = match.play([item["candidate"], item["opponent"]], games, int(params["match_simulations"]), seed)
    print(json.dumps(result), flush=True)
