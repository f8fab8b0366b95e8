"""Batches of results from elsewhere, the names of models, and search budgets in a registered game."""

import json

import pytest

from ringraft.archive.row import to_row
from ringraft.games import manifest
from ringraft.state.model import FINAL
from ringraft.state.training.decide import agent_name
from ringraft.training.history.result_table import digest_of
from ringraft.training.ratings import imports
from ringraft.training.ratings.results import RECORDED, GameResult
from tests.api.training import test_result_exclusions
from tests.api.training.test_games import upload

A, B = "ab" * 32, "cd" * 32
RESULTS = [
    {"key": f"game {number}", "candidate": "Stockfish 9", "opponent": "random", "wins": 1} for number in range(3)
]
BATCH = {"config": "hex5", "import_id": "import-1", "results": RESULTS}

cluster, api = test_result_exclusions.cluster, test_result_exclusions.api


async def archive(node):
    machine = node.replica.machine
    final = [item for item in machine.tables.items.values() if item.state in FINAL]
    await node.real_archive.store([to_row(item, machine.pack(item)) for item in final], [], machine.index)


async def test_results_count_once_even_if_a_new_leader_has_not_seen_them(cluster, api):
    await api.post("/elo/import", BATCH | {"results": RESULTS[:2]})
    await archive(cluster.nodes["n1"])
    assert (await api.post("/elo/import", BATCH | {"dry_run": True}))[1]["known"] == ["import-1", "import-1", None]
    cluster.lead("n2")
    assert (await api.post("/elo/import", BATCH | {"import_id": "import-2"}))[1]["known"] == [None] * 3
    digests = set()
    for node in cluster.nodes.values():
        await archive(node)
        assert [(row.model, row.games) for row in await node.results.leaderboard("hex5_2p")] == [
            ("Stockfish 9", 3),
            ("random", 3),
        ]
        digests.add(digest_of(await node.results.buckets()))
    assert len(digests) == 1


async def test_a_voter_that_missed_an_import_fetches_it(cluster, api):
    await api.post("/elo/import", BATCH)
    await archive(cluster.nodes["n1"])
    assert (await api.post("/elo/sync/trigger", {}))[1]["pulled"] == 3
    assert (await api.post("/elo/import", BATCH))[1]["known"] == ["import-1"] * 3


def test_a_batch_gives_back_its_results_in_their_order_and_drops_invalid_ones():
    outcomes = [{"counts": list(counts)} for counts in (*imports.ONE_GAME.values(), (2, 0, 0))]
    outcomes += [{"counts": [1, 0, 0], "void": 1}, {"points": [1.0, 0.0]}, {"counts": [0, 0, 1]}]
    rows = [{"key": imports.key_of(str(one)), "agents": ["a", "Zoë 2"], **one} for one in outcomes]
    rows.append({"key": "loop-1.rate.0@1769860800000", "agents": ["a", "Zoë 2"], "counts": [1, 0, 0]})
    config = imports.pack("hex5_2p", rows)
    digits = "0" * imports.KEY_DIGITS
    config["agents"].append("two  spaces")
    config["results"] += [["0", 0, 1, "w"], [digits, 0, 2, "w"], [digits, -1, 0, "w"], [digits, 0, 1, "x"]]
    common = {"config": "hex5_2p", "work_id": "import-1", "source": RECORDED, "at_wall_ms": 5}
    assert imports.unpack(config, "import-1.ab", 5) == [GameResult.of_map(row | common) for row in rows]
    assert imports.unpack(config | {"config": "hex5"}, "import-1.ab", 5) == []


@pytest.mark.parametrize("name", ["a", "Zoë 2", '"\\/<&>', "\x7f", "\b\t\n\x1f"])
@pytest.mark.parametrize("outcome", [{"counts": (1, 2, 3), "shared": (1,), "void": 1}, {"points": (1e-7, 1e9)}])
def test_the_encoding_of_a_result_is_the_one_that_older_voters_hash(name, outcome):
    body = GameResult("key", "hex5_4p", "id", RECORDED, 1 << 53, (name, "b"), gate=True, **outcome).body()
    assert body == json.dumps(json.loads(body), sort_keys=True, separators=(",", ":")).encode()


async def test_a_name_that_the_result_log_would_drop_is_refused(api):
    for name in ("two  spaces", "a\tb", "Zoe\u0308"):
        assert (await api.post("/elo/import", BATCH | {"results": [RESULTS[0] | {"candidate": name}]}))[0] == 422


async def test_a_name_stands_for_its_model_and_the_names_have_a_limit(api, monkeypatch):
    monkeypatch.setattr(agent_name, "NAMES_MAX", 1)
    assert (await api.post("/elo/name", {"config": "hex5", "agent": A, "name": "wide"}))[0] == 200
    assert (await api.post("/elo/name", {"config": "hex5", "agent": B, "name": "deep"}))[1]["code"] == "queue_full"
    _, started, _ = await api.post("/tournament/start", {"board_type": "hex5", "agents": ["wide", "wide@800", B]})
    _, status, _ = await api.get(f"/tournament/status?id={started['id']}")
    assert status["agent_names"] == {A: "wide", f"{A}@800": "wide@800"}


def game(command, **match):
    stage = {"command": ["match", "{candidate}", "{opponent}", *command], **match}
    return json.dumps({"name": "mine", "params": {"visits": 16}, "match": stage})


async def test_a_registered_game_takes_a_search_budget_once_it_says_how(cluster, api, tmp_path):
    plan = {"board_type": "mine", "agents": [f"{A}@800", A]}
    await api.post("/games", await upload(cluster.nodes["n1"], tmp_path, text=game([])))
    status, refusal, _ = await api.post("/tournament/start", plan)
    assert status == 422 and "match.simulations" in refusal["detail"]
    await api.post(
        "/games", await upload(cluster.nodes["n1"], tmp_path, text=game([], warm=True, simulations="visits"))
    )
    assert (await api.post("/tournament/start", plan))[0] == 200


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (game(["{candidate_simulations}"]), "has no default"),
        (game([], simulations="nodes"), "declared under params"),
        (game(["{candidate_simulations}"], simulations="visits"), "add {opponent_simulations}"),
    ],
)
def test_a_search_budget_that_would_not_reach_the_program_is_refused(text, message):
    with pytest.raises(manifest.ManifestError, match=message):
        manifest.parse(text.encode())
