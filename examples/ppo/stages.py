"""Runs ``train`` or ``match`` once for each JSON line on standard input, so that PyTorch is imported once."""

import json
import sys

from connect_four import play
from learner import load_learner, load_player
from stable_baselines3.common.utils import set_random_seed

STATS = ("approx_kl", "clip_fraction", "entropy_loss", "explained_variance")


def train(item: dict) -> dict:
    model = load_learner(item["model"], load_player(item["opponent"] or "random"), item["seed"])
    model.learn(item["params"]["steps"])
    model.save(f"{item['out']}/model.zip")
    logged = model.logger.name_to_value
    return {"loss": logged["train/loss"], "stats": {name: float(logged[f"train/{name}"]) for name in STATS}}


def match(item: dict) -> dict:
    players = load_player(item["candidate"]), load_player(item["opponent"])
    set_random_seed(item["seed"])  # Loading a model has set the seed that it was trained with.
    numbers = range(item["first_game"], item["first_game"] + item["num_games"])
    games = [play(*players, seat=number % 2, seed=item["seed"] + number // 2) for number in numbers]
    rewards = [reward for reward, _ in games]
    return {"wins": rewards.count(1), "draws": rewards.count(0), "losses": rewards.count(-1), "distinct": len({*games})}


stage = {"train": train, "match": match}[sys.argv[1]]
for line in sys.stdin:
    print(json.dumps(stage(json.loads(line))), flush=True)
