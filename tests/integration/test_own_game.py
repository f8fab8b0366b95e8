"""Users' games on a cluster with a secret, TLS and worker tokens: registered games, and one run by configured
executors.
"""

import json
import ssl
import subprocess
import sys

import pytest
import yaml

from tests.forking import clean_environment
from tests.integration.cluster import Cluster
from tests.node.processes import ROOT
from tests.tls.kit import CertificateDirectory
from tests.waiting import eventually

pytestmark = pytest.mark.timeout(400)
SECRET = "s" * 32

PROGRAM = """
import json, os, sys
stage, config, out = sys.argv[1], json.load(sys.stdin), os.environ["RINGRAFT_OUTPUT_DIR"]
if stage == "match":
    with open(os.environ["RINGRAFT_RESULT_FILE"], "w") as file:
        json.dump({"result": {"wins": config["num_games"], "draws": 0, "losses": 0}}, file)
else:
    with open(os.path.join(out, stage), "w") as file:
        json.dump([config, os.getpid()], file)
"""

COIN_TOSS = """
import json, random, sys
stage, seed, value = sys.argv[1:4]
if stage == "match":
    rng, games = random.Random(seed), int(value)
    wins = sum(rng.random() < 0.5 for _ in range(games))
    print(json.dumps({"wins": wins, "draws": 0, "losses": games - wins}))
else:
    with open(f"{value}/{stage}", "w") as file:
        file.write(stage + seed)
"""


class Secured(Cluster):
    def __init__(self, directory):
        self.vault = CertificateDirectory(directory / "tls")
        self.vault.issue("n1")
        secret = self.private(directory / "secret", SECRET)
        tls = ssl.create_default_context(cafile=self.vault.ca_file)
        tls.check_hostname = False
        super().__init__(directory, "--set", f"auth.secret_file={secret}", *self.vault.flags("n1"), voters=1, tls=tls)
        self.headers = {"Authorization": f"Bearer {SECRET}"}

    @staticmethod
    def private(path, text):
        path.write_text(text)
        path.chmod(0o600)
        return path

    def token(self, role, **fields):
        return self.post("n1", "/admin/tokens", {"role": role, **fields}).ok()["token"]

    def start_worker(self, name, **settings):
        self.vault.issue(name, is_voter=False)
        token = self.private(self.directory / f"{name}.token", self.token("worker", node_id=name))
        (self.directory / f"{name}.yaml").write_text(yaml.safe_dump({"worker": {"slots": 2, **settings}}))
        self.worker(
            name, "--token-file", str(token), "--config", f"{self.directory / name}.yaml", *self.vault.flags(name)
        )

    def cli(self, role, *words):
        environment = clean_environment() | {
            "PYTHONPATH": str(ROOT), "RINGRAFT_ADDR": self.nodes["n1"].url, "RINGRAFT_TOKEN": self.token(role),
            "RINGRAFT_CA_FILE": str(self.vault.ca_file),
        }  # fmt: skip
        command = [sys.executable, "-m", "ringraft", *words]
        return subprocess.run(command, env=environment, cwd=self.directory, capture_output=True, text=True, check=False)

    def plan(self, kind, **body):
        name = self.post("n1", f"/{kind}/start", body).ok()["id"]
        return self.ended(kind, name)

    def ended(self, kind, name):
        def look():
            report = self.get("n1", f"/{kind}/status?id={name}").ok()
            return report if report["state"] in ("done", "failed") else None

        return eventually(look)

    def run(self, work_type, board_type, **config):
        work_id = self.add(work_type=work_type, board_type=board_type, num_players=2, **config)
        return eventually(lambda: (item := self.item(work_id))["finished_at"] and item)

    def ratings(self, config):
        return {row["agent"]: row for row in self.get("n1", f"/elo/leaderboard?config={config}").ok()["items"]}

    def add_coin_toss(self, name, **fields):
        """Register a game whose models are all as strong as `random`."""
        program = [sys.executable, "-I", "-S", "toss.py"]
        stages = {stage: {"command": [*program, stage, "{seed}", "{out}"]} for stage in ("selfplay", "train")}
        stages["match"] = {"command": [*program, "match", "{seed}", "{num_games}", "{candidate}", "{opponent}"]}
        (self.directory / name).mkdir()
        (self.directory / name / "toss.py").write_text(COIN_TOSS)
        (self.directory / name / "game.yaml").write_text(yaml.safe_dump({"name": name, **stages, **fields}))
        added = self.cli("developer", "game", "add", name)
        assert added.returncode == 0, added.stderr

    def improve_by_campaigns(self, name, games):
        judge = {"games_per_round": 40, "games_per_item": 40, "elo1": 150}
        play = {"work_type": "selfplay", "config": {"board_type": name}, "target": games, "item_units": games // 2}
        train = {"work_type": "training", "config": {"board_type": name, "judge": judge}, "target": 1}
        for campaign in (train | {"training": {"min_games": games}}, play):
            assert self.post("n1", "/campaigns", campaign).ok()["warnings"] == []
        return eventually(lambda: self.get("n1", f"/models/{name}_2p").body.get("model"))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    found = Secured(tmp_path_factory.mktemp("secured"))
    try:
        found.start()
        found.start_worker("code", allow_code=True)
        found.start_worker("stock")
        (found.directory / "own.py").write_text(PROGRAM)
        declared = {
            work_type: {
                "command": [sys.executable, str(found.directory / "own.py"), stage],
                "collect": True,
                "games": ["square8"],
            }
            for work_type, stage in (("selfplay", "games"), ("training", "model"), ("evaluation", "match"))
        }
        found.start_worker("declared", executors=declared)
        eventually(lambda: len([one for one in found.get("n1", "/peers").ok() if "worker" in one["roles"]]) == 3)
        assert found.cli("reader", "game", "init", "nim").returncode == 0
        refused = found.cli("submitter", "game", "add", "nim")
        assert refused.returncode == 7 and "role developer" in refused.stderr
        added = found.cli("developer", "game", "add", "nim", "--json")
        assert json.loads(added.stdout)["status"] == "added", added.stderr
        yield found
    finally:
        found.close()


def test_campaigns_train_judge_promote_and_rate_a_registered_game(cluster):
    model = cluster.improve_by_campaigns("nim", 400)
    assert eventually(lambda: cluster.ratings("nim_2p").get(model))["elo"] > 400
    ran = cluster.get("n1", "/work/items?work_type=selfplay").ok()["items"]
    assert {item["history"][-1]["node_id"] for item in ran if "game" in item} == {"code"}


def test_the_game_of_declared_executors_goes_through_campaigns_and_a_loop(cluster):
    model = cluster.improve_by_campaigns("square8", 4)
    report = cluster.plan("loop", board_type="square8", generations=1, num_games=2, judge_games=2, final_games=2)
    assert (report["state"], report["final"]["against"]) == ("done", model)
    assert cluster.get("n1", "/models/square8_2p").ok()["model"] == report["best"] != model
    eventually(lambda: cluster.ratings("square8_2p").get(report["best"]))


@pytest.mark.long
def test_a_game_of_coin_tosses_shows_no_gain(cluster):
    cluster.add_coin_toss("coin")
    report = cluster.plan("loop", board_type="coin", generations=10, games_per_item=200, threshold=0.5, seed=1)
    assert sum(entry["promoted"] for entry in report["history"]) > 2, "luck promotes some"
    progress = cluster.get("n1", "/training/progress?config=coin_2p").ok()
    verdict, best = progress["verdict"], cluster.ratings("coin_2p")[report["best"]]
    assert verdict["state"] in ("unclear", "plateau") and verdict["gain"]["low"] < 0 < verdict["gain"]["high"]
    assert abs(best["elo"] - 400) < best["error"] and not best["is_provisional"]


def test_campaigns_without_a_gate_promote_every_model_and_rate_it_against_the_one_before(cluster):
    cluster.add_coin_toss("open", gate=False)
    train = {"work_type": "training", "config": {"board_type": "open"}, "training": {"min_games": 90, "cooldown_s": 0}}
    assert cluster.post("n1", "/campaigns", train | {"target": 2}).ok()["warnings"] == []
    for count in (1, 2):
        cluster.run("selfplay", "open", num_games=90)
        eventually(lambda count=count: cluster.get("n1", "/models/open_2p").body.get("promotions") == count)
    models = cluster.get("n1", "/models/open_2p").ok()
    assert [*(each["model"] for each in models["earlier"]), models["model"]] == models["trained"]
    eventually(lambda: cluster.get("n1", "/training/progress?config=open_2p").ok()["verdict"]["gain"])
    [warning] = cluster.post("n1", "/campaigns", train | {"config": {"board_type": "open", "judge": None}}).ok()[
        "warnings"
    ]
    assert 'judge={"gate": false}' in warning


@pytest.mark.long
def test_gauntlets_tournaments_and_tuning_take_a_registered_game(cluster):
    judged = cluster.plan("gauntlet", board_type="nim", candidate="perfect", opponents=["random"], games_per_item=40)
    assert judged["passed"]
    table = cluster.plan("tournament", board_type="nim", agents=["random", "perfect"])
    assert (table["played"], table["standings"][0]["agent"]) == (2, "perfect")
    tuned = cluster.plan("cmaes", board_type="nim", population=4, generations=1, num_games=4)
    assert (tuned["state"], len(tuned["best"]["weights"])) == ("done", 4)


def test_items_that_name_only_their_game_take_the_newest_games_and_models(cluster):
    assert cluster.cli("developer", "game", "init", "bare", "--name", "bare").returncode == 0
    assert cluster.cli("developer", "game", "add", "bare").returncode == 0
    assert "no games of bare_2p" in cluster.run("training", "bare")["error"]
    models = []
    for sweeps in (1, 2):
        assert cluster.run("selfplay", "bare", num_games=20)["state"] == "COMPLETED"
        models.append(cluster.run("training", "bare", params={"sweeps": sweeps})["result"]["model"])
    cluster.post("n1", "/models", {"config": "bare_2p", "model": models[0]}).ok()
    judged = cluster.run("evaluation", "bare")["result"]
    assert [judged["opponent"], judged["candidate"]] == models
    eventually(lambda: set(models) <= cluster.ratings("bare_2p").keys())
    table = cluster.ended("tournament", cluster.run("tournament", "bare")["result"]["tournament"])
    assert (table["played"], {row["agent"] for row in table["standings"]}) == (2, set(models))
