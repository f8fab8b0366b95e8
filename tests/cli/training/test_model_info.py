"""``model download`` and the file that it writes beside a model."""

import asyncio
import hashlib
import json
import os

import pytest

from ringraft.cli.training import model_files, model_info
from ringraft.responses.generations import GenerationDetails
from ringraft.responses.training import Models
from tests.api.fake_node import ApiClient, one_node
from tests.api.finishing import finish, ok
from tests.api.training.experiments import HEX
from tests.api.training.played_run import MODELS, play_run
from tests.cli.fake_node import FakeNode
from tests.cli.responses import whole
from tests.wording import Naming

MODEL = hashlib.sha256(b"net").hexdigest()


@pytest.fixture
def download(run_at, monkeypatch, tmp_path):
    """Return a function that downloads into ``got``, where each model is ``net.pt``."""

    async def get_model(_client, sha256, to):
        to.mkdir(exist_ok=True)
        (to / "net.pt").write_text(sha256)
        return to / "net.pt"

    monkeypatch.setattr(model_files, "get_model", get_model)
    return lambda address, *words: run_at(address, "model", "download", *words, "--to", str(tmp_path / "got"))


@pytest.fixture
def info_path(tmp_path):
    return tmp_path / "got" / "net.pt.info.json"


@pytest.fixture
def node():
    """A voter without the details of generations."""
    with FakeNode() as fake:
        fake.answers["GET", "/models/toy"] = (200, whole(Models, config="toy_1p", model=MODEL, generation=3))
        fake.answers["GET", "/elo/leaderboard"] = (200, {"items": []})
        yield fake


async def test_the_info_agrees_with_the_cluster_however_the_model_is_named(download, info_path, tmp_path):
    async with one_node(secret=None) as node, ApiClient(node, None) as api:
        await play_run(api, tmp_path)
        rows = (await ok(api.get("/models/hex5/details")))["items"]
        for name, number in (("hex5@2", 2), ("hex5", 3), (MODELS[1], 2), (MODELS[0][:8], 1)):
            code, stdout, _ = await asyncio.to_thread(download, node.url, name, "--info")
            assert (code, stdout) == (0, f"{info_path.with_name('net.pt')}\n")
            info, row = json.loads(info_path.read_text()), rows[number - 1]
            assert (info["run"], info["generation"], info["model"]) == ("hex5_2p", number, MODELS[number - 1])
            assert info["settings"]["num_games"] == (88 if number == 3 else 77)
            interval = [row["elo"] - row["error"], row["elo"], row["elo"] + row["error"]]
            assert [info["elo"][part] for part in ("low", "value", "high")] == pytest.approx(interval, abs=0.1)
            assert (info["elo"]["anchor"], info["trained_at"]) == ({"agent": "random", "elo": 400}, row["created_at"])


async def test_a_forks_first_model_has_its_parents_facts_until_that_is_deleted(download, info_path):
    async def info_of(name):
        stderr = (await asyncio.to_thread(download, node.url, name, "--info"))[2]
        return json.loads(info_path.read_text()), stderr

    async with one_node(secret=None) as node, ApiClient(node, None) as api:
        loop = await ok(api.post("/loop/start", HEX | {"name": "a", "generations": 1, "seed": 7}))
        await ok(api.post("/loop/cancel", {"id": loop["id"]}))
        training = {"work_type": "training", "config": HEX, "game_dataset": {"name": "a"}}
        await finish(api, {**training, "work_type": "selfplay"}, result={"games": 10, "sha256": MODELS[0]})
        await finish(api, training | {"work_id": f"{loop['id']}.g1.train"}, result={"model": MODEL})
        node.clock.advance_ms(60_000)
        fork = await ok(api.post("/loop/start", HEX | {"name": "fork", "from": "hex5:a@1", "endless": True}))
        await ok(api.post("/loop/cancel", {"id": fork["id"]}))
        parent, _ = await info_of("hex5:a@1")
        info, _ = await info_of("hex5:fork@1")
        assert (parent["forked_from"], info["seed"], info["trained_at"]) == (None, 7, parent["trained_at"])
        assert info["forked_from"] == {"run": "hex5_2p:a", "generation": 1, "is_deleted": False}

        await ok(api.post("/training/delete", {"runs": ["hex5:a"]}))
        info, note = await info_of("hex5:fork@1")
        assert (info["seed"], info["params"], info["trained_at"]) == (None, None, parent["trained_at"])
        assert info["forked_from"] == {"run": "hex5_2p:a", "generation": 1, "is_deleted": True}
        assert note == Naming("generation", "no record", "parameters")


def test_the_info_has_the_parameters_the_version_and_the_mean_points(node, download, info_path):
    row = whole(GenerationDetails, model=MODEL, version=4, settings={"params.lr": 0.1, "gate": False})
    mean = {"value": 50, "low": 40, "high": 60}
    node.answers["GET", "/models/toy_1p/details"] = (200, {"items": [row]})
    node.answers["GET", "/training/progress"] = (200, {"points": [{"generation": 3, "rounds": 9, "points": mean}]})
    assert json.loads(download(node.address, "toy", "--info", "--json")[1])["info"] == str(info_path)
    info = json.loads(info_path.read_text())
    assert (info["version"], info["params"], info["settings"]) == (4, {"lr": 0.1}, {"gate": False})
    assert info["points"] == mean | {"rounds": 9, "against": None}


def test_a_script_gets_only_the_model_and_no_info_of_an_earlier_one(node, download, info_path):
    download(node.address, "toy", "--info")
    assert json.loads(info_path.read_text())["generation"] == 3
    assert download(node.address, "toy")[::2] == (0, "")
    assert os.listdir(info_path.parent) == ["net.pt"]


@pytest.mark.parametrize(("words", "is_written"), [((), True), (("--no-info",), False)])
def test_a_person_gets_the_info_unasked(node, download, info_path, monkeypatch, words, is_written):
    monkeypatch.setattr(model_info, "is_typed_at_prompt", lambda: True)
    download(node.address, "toy", *words)
    assert info_path.exists() == is_written


def test_a_users_file_of_that_name_stays(node, download, info_path):
    info_path.parent.mkdir()
    info_path.write_text('{"mine": 1}')
    code, stdout, stderr = download(node.address, "toy", "--info")
    assert (code, info_path.read_text()) == (1, '{"mine": 1}')
    assert stdout.endswith("net.pt\n") and str(info_path) in stderr
