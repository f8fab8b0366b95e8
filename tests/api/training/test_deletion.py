"""Deleting runs through the API: the space by run, what readers see afterwards, and when the files go."""

from itertools import pairwise

import msgpack
import pytest

from ringraft.client.admin import BACKUP_LOCK_PREFIX
from ringraft.duties.deletions import Deletions
from ringraft.duties.duty import DutyContext
from ringraft.run_key import RunKey
from ringraft.state import commands as ops
from ringraft.state.model import Command, Done, Limits, NewItem
from ringraft.state.training import pages, volumes
from tests.api.fake_node import ApiClient, one_node
from tests.api.files.keeping import HEX as HEX8
from tests.api.files.keeping import Cluster, name_of
from tests.api.files.test_volumes import sealer
from tests.api.finishing import archive, finish, ok
from tests.api.training.experiments import HEX, A, B, C, games, generation, lose_match, step
from tests.wording import Naming

PATH = "/training/delete"
HOUR_S = 3600


@pytest.fixture
async def api():
    async with one_node() as node, ApiClient(node) as api:
        yield api


async def delete(api, *runs, **fields):
    answer = await ok(api.post(PATH, ({"runs": list(runs)} if runs else {}) | fields))
    api.node.clock.advance_ms(1000)
    return answer


async def ratings(api):
    return {row["agent"]: row for row in (await ok(api.get("/elo/leaderboard")))["items"]}


async def listed(api, path, field):
    return [row[field] for row in (await ok(api.get(path)))["items"]]


async def test_a_deleted_run_leaves_every_list_and_the_ratings_of_the_others_stay(api):
    await generation(api, "deep", A)
    await generation(api, "wide", B)
    await games(api, f"{A}@8", "random", 30, 10)
    match = await ok(api.post("/training/match", {"config": "hex5", "names": ["deep", "wide"], "num_games": 40}))
    await step(api)
    await lose_match(api, 2)
    loop = await ok(api.post("/loop/start", HEX | {"name": "deep", "generations": 1}))
    assert (await api.post(PATH, {"runs": ["hex5:deep"]}))[1]["detail"] == Naming(f"loop cancel {loop['id']}")
    await ok(api.post("/loop/cancel", {"id": loop["id"]}))
    await archive(api.node)
    before, datasets = await ratings(api), api.node.replica.machine.tables.datasets.copy()
    assert (await delete(api, "hex5:deep", dry_run=True))["status"] == "planned"
    assert api.node.replica.machine.tables.datasets == datasets

    [row] = (await delete(api, "hex5:deep"))["runs"]
    assert (row["run"], row["generations"], row["games"], row["loops"]) == ("hex5_2p:deep", 1, 10, 1)
    after = await ratings(api)
    assert after.keys() == {"random", f"{B}@8"}
    assert (after[f"{B}@8"]["elo"], after[f"{B}@8"]["is_anchored"]) == (before[f"{B}@8"]["elo"], True)
    assert await listed(api, "/training/runs", "config") == await listed(api, "/data/usage", "run") == ["hex5_2p:wide"]
    assert not await listed(api, "/loop/list", "id") and not await listed(api, "/gauntlet/list", "id")
    for path in ("/training/configs", "/models", "/datasets", "/training/experiments?config=hex5", "/metrics"):
        assert "deep" not in str(await ok(api.get(path))), path
    assert all(f"{B}@8" in agents for agents in await listed(api, "/elo/history", "agents"))
    assert (await api.get(f"/loop/status?id={loop['id']}"))[0] == 404
    assert (await api.get(f"/gauntlet/status?id={match['id']}"))[0] == 404
    assert "POST /training/delete" in await listed(api, "/admin/audit", "action")

    assert (await delete(api, "hex5:deep", "hex5:wide"))["already_deleted"] == ["hex5:deep"]
    assert not await listed(api, "/training/configs", "config")
    assert (await api.post(PATH, {"runs": ["hex5:wdie"]}))[0] == 404


async def test_a_new_unnamed_run_inherits_no_models_games_or_losses(api):
    async def train(model, loss):
        await finish(api, {"work_type": "selfplay", "config": HEX}, result={"games": 10, "sha256": C})
        await finish(api, {"work_type": "training", "config": HEX}, result={"model": model, "loss": loss})

    for model in (A, B):
        await train(model, 5)
        await games(api, f"{model}@8", "random", 30, 10)
    await delete(api, "hex5")
    assert (await ok(api.get("/training/progress?config=hex5")))["models"] == []
    await train(B, 2)
    progress = await ok(api.get("/training/progress?config=hex5"))
    assert [(row["generation"], row["model"], row["losses"]) for row in progress["models"]] == [(1, B, {"loss": 2})]
    assert progress["games"]["total"] == 10
    assert (await ratings(api))[f"{B}@8"]["generation"] == 1


async def rated_run(api, *models):
    """Train the run ``a``, whose loop rates each model against the one before it, and the first against ``random``."""
    loop = (await ok(api.post("/loop/start", HEX | {"name": "a", "endless": True})))["id"]
    await ok(api.post("/loop/cancel", {"id": loop}))
    for number, (opponent, model) in enumerate(pairwise(("random", *models))):
        await generation(api, "a", model)
        config = HEX | {"candidate": model, "opponent": opponent, "num_games": 20, "simulations": 8}
        item = {"work_type": "evaluation", "work_id": f"{loop}.rate{number}", "config": config}
        await finish(api, item, result={"wins": 15, "draws": 0, "losses": 5})


async def fork_of_a(api, number):
    loop = await ok(api.post("/loop/start", HEX | {"name": "fork", "from": f"hex5:a@{number}", "endless": True}))
    await ok(api.post("/loop/cancel", {"id": loop["id"]}))


async def test_a_run_that_repeats_a_deleted_one_does_not_count_its_games_twice(api):
    for _ in range(2):
        await rated_run(api, A)
        assert (await ratings(api))[f"{A}@8"]["games"] == 20
        await delete(api, "hex5:a")
    await rated_run(api, A)
    await fork_of_a(api, 1)
    await delete(api, "hex5:a")
    assert (await ratings(api))[f"{A}@8"]["games"] == 20


async def test_a_fork_keeps_its_rating_when_a_new_run_repeats_its_deleted_parent(api):
    await rated_run(api, A, B)
    await fork_of_a(api, 2)
    before = (await ratings(api))[f"{B}@8"]
    await delete(api, "hex5:a")
    for models in ([A], [A, B]):
        await rated_run(api, *models)
        after = (await ratings(api))[f"{B}@8"]
        assert (after["elo"], after["games"]) == (before["elo"], 20)
        await delete(api, "hex5:a")


async def test_an_opponent_keeps_its_rating_when_a_new_run_begins_to_repeat_a_deleted_one(api):
    await rated_run(api, A, B)
    await generation(api, "other", C)
    await games(api, f"{C}@8", f"{B}@8", 30, 10)
    before = (await ratings(api))[f"{C}@8"]["elo"]
    await delete(api, "hex5:a")
    await rated_run(api, A)
    assert (await ratings(api))[f"{C}@8"]["elo"] == before


async def test_a_plan_that_was_added_by_hand_is_found_after_a_deletion(api):
    await generation(api, "a", A)
    await delete(api, "hex5:a")
    for config in ({"board_type": 7}, {"board_type": "hex5", "name": [1], "params": 3}, {"num_players": "x"}):
        step = NewItem("plan", msgpack.packb({"planner": "gauntlet", **config}))
        work_id = api.node.cluster.append(Command(ops.Add(step))).value["work_id"]
        assert (await api.get(f"/gauntlet/status?id={work_id}"))[0] == 200


async def test_a_run_is_not_deleted_during_its_match(api):
    await generation(api, "deep", A)
    await generation(api, "wide", B)
    match = await ok(api.post("/training/match", {"config": "hex5", "names": ["deep", "wide"], "num_games": 40}))
    await step(api)
    advice = f"work cancel --group {match['id']}"
    assert (await api.post(PATH, {"runs": ["hex5:wide"]}))[1].get("detail") == Naming("hex5_2p:wide", advice)
    await ok(api.post("/work/cancel", {"group": match["id"]}))
    assert (await delete(api, "hex5:wide"))["status"] == "deleted"


async def test_a_deleted_game_has_no_ratings_and_a_repeated_request_spares_a_new_run(api):
    await generation(api, "a", A)
    await games(api, "greedy", "random", 30, 10)
    key = {"Idempotency-Key": "once"}
    await ok(api.post(PATH, {"game": "hex5"}, headers=key))
    assert not await ratings(api) and not await listed(api, "/elo/history", "key")
    assert (await delete(api, game="hex5"))["already_deleted"] == ["hex5"]
    await generation(api, "a", B)
    await games(api, "greedy", "random", 1, 1)
    await ok(api.post(PATH, {"game": "hex5"}, headers=key))
    assert await listed(api, "/data/usage", "run") == ["hex5_2p:a"]
    assert (await ratings(api))["greedy"]["games"] == 2


async def test_only_an_admin_deletes_and_what_a_run_has_cost_stays_counted(api):
    await ok(api.post("/nodes/register", {"node_id": "w1", "incarnation": 1, "roles": ["worker"], "cost_per_hour": 36}))
    await generation(api, "a", A)
    token = (await ok(api.post("/admin/tokens", {"role": "developer"})))["token"]
    async with ApiClient(api.node, token) as developer:
        assert (await developer.post(PATH, {"runs": ["hex5:a"]}))[0] == 403
    [spent] = await listed(api, "/training/runs", "dollars")
    await delete(api, "hex5:a")
    assert (await ok(api.get("/data/usage")))["deleted"]["dollars"] == spent > 0


# -- files -------------------------------------------------------------------------------------------------------

PARENT, FORK = f"{HEX8}:a", f"{HEX8}:b"
GAMES = [f"game{number}" for number in range(40)]
FILES = [*GAMES, "model1", "model2", "state1", "state2", "upload"]


def stored(label):
    return bytes.fromhex(name_of(label))


def complete(cluster, key, work_type, result, artifacts=None, **report):
    own = {"experiment": RunKey.of(key).name, "has_state": work_type == "training"}
    work_id, token = cluster.begin(work_type, **own)
    outcome = cluster.do(ops.Complete(work_id, token, msgpack.packb(result), msgpack.packb(artifacts), **report))
    assert isinstance(outcome, Done), outcome


def play(cluster, numbers, key):
    for number in numbers:
        complete(cluster, key, "selfplay", {"games": 2}, [{"sha256": name_of(f"game{number}"), "bytes": 100}])


@pytest.fixture
async def cluster(monkeypatch, tmp_path):
    """A run with 40 files of games, most of them in volumes, and a fork that has the first 10. One file is pinned."""
    monkeypatch.setattr(pages, "PAGE_BYTES", 90)
    monkeypatch.setattr(volumes, "VOLUME_PAGES_MAX", 3)
    cluster = await Cluster().start()
    cluster.do(ops.Configure(Limits(training_window=2, listed_files_max=6)))
    for number, played in ((1, range(10)), (2, range(10, 40))):
        play(cluster, played, PARENT)
        state = (stored(f"state{number}"),), 100
        complete(cluster, PARENT, "training", {"model": name_of(f"model{number}")}, trainer_state=state)
        cluster.do(ops.PromoteModel(PARENT, stored(f"model{number}")))
        if number == 1:
            assert cluster.do(ops.Fork(FORK, PARENT, 1)).value["status"] == "forked"
    cluster.do(ops.PinFile(stored("game20")))
    await cluster.retire()
    await sealer(cluster, tmp_path).run()
    assert {key for key, _ in cluster.tables.volumes} == {PARENT, FORK}
    await cluster.announce(dict.fromkeys(FILES, 2 * HOUR_S))
    yield cluster
    await cluster.close()


def duty_of(cluster):
    node = cluster.nodes[cluster.leader]
    context = DutyContext(node.replica, node.consensus, cluster.clock, cluster.files.leads)
    return Deletions(context, node.archive, node.transfers, cluster.files)


async def expiring(cluster, **ages_s):
    ages_s = dict.fromkeys(FILES, 2 * HOUR_S) | ages_s
    await cluster.announce(ages_s)
    await duty_of(cluster).release()
    return await cluster.expiring(ages_s)


ONLY_PARENTS = {*GAMES[10:], "model2", "state2"} - {"game20"}


async def test_the_space_that_is_shown_as_freed_is_what_expires_also_under_another_leader(cluster):
    rows = {row["run"]: row for row in (await cluster.get("/data/usage"))["items"]}
    parent = rows[PARENT]
    assert (parent["models_bytes"], parent["states_bytes"], parent["shared_bytes"]) == (200, 200, 1300)
    assert rows[FORK]["shared_bytes"] == 1200
    assert not await expiring(cluster)
    async with ApiClient(cluster.nodes["n3"]) as api:
        done = await delete(api, "hex8:a")
    in_volumes = parent["games_bytes"] - 4000
    assert done["freed"]["bytes"] == parent["freed_bytes"] == 100 * len(ONLY_PARENTS) + in_volumes
    assert [(row["owner"], row["bytes"]) for row in done["kept"]] == [(FORK, 1200), ("pins", 100)]
    cluster.lead("n2")
    assert await expiring(cluster) == ONLY_PARENTS
    assert (await cluster.get("/data/usage"))["deleted"]["waiting_bytes"] == 100 * len(ONLY_PARENTS)


async def test_a_file_that_finds_another_use_keeps_its_usual_time(cluster):
    async with ApiClient(cluster.nodes["n1"]) as api:
        await delete(api, "hex8:a")
    play(cluster, [11, 12, 13, 14], f"{HEX8}:other")
    await cluster.retire()
    cluster.clock.advance_ms(HOUR_S * 1000)
    ages_s = dict.fromkeys(FILES, 5 * HOUR_S) | {"model2": 2 * HOUR_S}
    assert await expiring(cluster, **ages_s) == ONLY_PARENTS - {"model2", *GAMES[11:15]}


async def test_a_backup_that_began_before_the_deletion_keeps_the_files(cluster):
    async with ApiClient(cluster.nodes["n1"]) as api:
        lock = {"name": f"{BACKUP_LOCK_PREFIX}1", "holder": "laptop"}
        token = (await ok(api.post("/lease/request", lock | {"ttl_s": 300})))["token"]
        assert (await delete(api, "hex8:a"))["warnings"] == [Naming("backup", "laptop", "5 minutes")]
        assert not await expiring(cluster)
        await ok(api.post("/lease/release", lock | {"token": token}))
    assert await expiring(cluster) == ONLY_PARENTS


async def test_a_full_disk_does_not_prevent_a_deletion(cluster, monkeypatch):
    for node in cluster.nodes.values():
        node.files.store.free_bytes_min = 1 << 20
        monkeypatch.setattr(node.files.store, "room_bytes", lambda: 0)
    async with ApiClient(cluster.nodes["n1"]) as api:
        await delete(api, "hex8:a")
    assert await expiring(cluster) == ONLY_PARENTS


async def test_a_new_leader_finishes_a_deletion_and_forgets_it_once_the_files_are_gone(cluster):
    cluster.do(ops.DeleteRuns((PARENT, FORK)))
    cluster.lead("n2")
    await duty_of(cluster).advance()
    assert not (cluster.tables.datasets or cluster.tables.generations or cluster.tables.volumes)
    cluster.clock.advance_ms(HOUR_S * 1000)
    await cluster.announce()
    await cluster.files.preview()
    await duty_of(cluster).release()
    assert not cluster.tables.deletions


async def test_a_file_of_two_deleted_runs_counts_once_as_waiting(cluster):
    async with ApiClient(cluster.nodes["n1"]) as api:
        for run in ("hex8:a", "hex8:b"):
            await delete(api, run)
    expired = await expiring(cluster)
    assert (await cluster.get("/data/usage"))["deleted"]["waiting_bytes"] == 100 * len(expired)


async def test_a_refusal_counts_what_uses_the_runs_and_has_one_command_for_their_loops(api):
    loops = [(await ok(api.post("/loop/start", HEX | {"name": name, "endless": True})))["id"] for name in "abc"]
    refusal = (await api.post(PATH, {"runs": ["hex5:a", "hex5:b"]}))[1]["detail"]
    assert refusal == Naming("2 loops", f"loop cancel {' '.join(sorted(loops[:2]))}")
    await ok(api.post("/work/add", {"work_type": "selfplay", "config": HEX, "work_id": "mine"}))
    refusal = (await api.post(PATH, {"game": "hex5", "dry_run": True}))[1]["detail"]
    assert refusal == Naming("3 loops", "loop cancel hex5 --all-runs", "1 more", "work cancel mine")


async def test_a_deleted_game_leaves_the_priorities_at_once(api):
    await generation(api, "a", A)
    api.node.cluster.append(Command(ops.SetFactors((), (("hex5_2p", 20, ()), ("hex8_2p", 20, ())))))
    await delete(api, game="hex5")
    assert await listed(api, "/priorities", "config") == ["hex8_2p"]
