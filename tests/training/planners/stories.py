"""Loops with an end under random faults, rollbacks, resumes and changes, as far as a user can see them."""

import hashlib
import json
import random
from dataclasses import replace

from ringraft.training.planners.standing import Standing
from ringraft.training.planners.steps import FinishedItem

GAME = {"board_type": "nim", "source": "bundle", "baselines": ["greedy"], "planner": "loop"}
SIZES = {"generations": 4, "num_games": 50, "final_games": 30}
OPTIONS = {"gate": False, "model": None, "games_from": "a", "name": "b", "window": 4, "rating_share": 0, "seed": 7}
STEPS_MAX = 40


def digest(value):
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()


def outcome(item, rng, failure_rate):
    config = item["config"]
    if rng.random() < failure_rate:
        return FinishedItem("FAILED", None, "no engine")
    if item["work_type"] == "selfplay":
        return FinishedItem("COMPLETED", {"sha256": digest(item["work_id"])})
    if item["work_type"] == "training":
        model = rng.choice([None, config["model"], *[digest(item["work_id"])] * 6])
        return FinishedItem("COMPLETED", {"model": model, "value_loss": rng.choice([None, 0.5])})
    wins = round(config["num_games"] * rng.choice([0.3, 0.7, 0.7, 1]))
    return FinishedItem("COMPLETED", {"wins": wins, "draws": 0, "losses": config["num_games"] - wins})


def tell(seed, plan):
    """Yield the id, the result and the new items of each step."""
    rng = random.Random(seed)
    config = GAME | SIZES | {name: value for name, value in OPTIONS.items() if rng.random() < 0.2}
    config |= {"first_generation": 5} if seed % 4 else {}
    cluster = {"has_dataset": seed % 4 > 0, "workers": 3, "choices": 0}
    best = rng.choice([None, digest("earlier")])
    work_id = "loop-1"
    done = {}
    for number in range(STEPS_MAX):
        if rng.random() < 0.04:
            best = digest(number)
            cluster |= {"choices": number, "generation": rng.randrange(9), "newest": 5 + number}
        if rng.random() < 0.03:
            cluster["changes"] = {"generations": rng.randint(1, 5), "num_games": 30}
        step = plan(work_id, config, done, Standing(best=best, **cluster))
        # Release 0.4 kept no record of a rejected model.
        history = [{key: entry[key] for key in entry.keys() - {"record"}} for entry in step.result["history"]]
        yield work_id, step.result | {"history": history}, [item | {"origin": None} for item in step.spawn]
        best = step.result.get("promote", {}).get("model", best)
        if step.result["state"] == "done":
            return
        if step.then is None:
            config |= {"plan": config["plan"] + 1, "resumed": True}
        else:
            config = json.loads(json.dumps(step.then["config"]))
        work_id = f"loop-1.{config['plan']}"
        failure_rate = rng.choice([0, 0, 0, 0.4, 1])
        # That release judged a match by whatever was left of it, so these fail as a whole or not at all.
        gate = [item for item in step.spawn if ".judge." in item["work_id"] or ".final." in item["work_id"]]
        is_gate_lost = failure_rate == 1 and any(item["config"]["first_game"] == 0 for item in gate)
        done = {}
        for item in step.spawn:
            ended = outcome(item, rng, is_gate_lost if item in gate else failure_rate)
            done[item["work_id"]] = replace(ended, config=item["config"], node=rng.choice("aab"))
