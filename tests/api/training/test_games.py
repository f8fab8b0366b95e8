"""The game routes: registering games, starting work on them, and warnings for items that no worker would run."""

import pytest

from ringraft.auth.principals import Credentials, Principal, Role
from ringraft.bundles.bundle import pack
from tests.api.fake_node import SECRET, ApiClient, one_node
from tests.api.finishing import control

GAME = """
name: {name}
players: {players}
params: {{simulations: 100}}
selfplay: {{command: [play], requirements: {{gpu: {{count: 0.25}}}}, timeout_s: 60}}
train: {{command: [train, "{{files}}"]}}
match: {{command: [match, {match}]}}
agents: [greedy, random]
"""
STOCK = {"selfplay": ["hex8", "open_spiel/othello"], "training": ["hex8"], "evaluation": ["hex8"]}


async def upload(node, tmp_path, name="mine", players=2, text=None):
    match = '"{candidate}", "{opponent}"' if players == 2 else '"{agents}"'
    (tmp_path / "game").mkdir(exist_ok=True)
    (tmp_path / "game" / "game.yaml").write_text(text or GAME.format(name=name, players=players, match=match))
    bundle = pack(tmp_path / "game", tmp_path / "bundle.tar")
    await node.files.keep(tmp_path / "bundle.tar")
    return {"bundle": bundle.sha256}


@pytest.fixture
async def api(cluster):
    """A client of the follower, in a cluster with one worker that has only the built-in games."""
    async with ApiClient(cluster.nodes["n2"]) as api:
        worker = {"node_id": "w1", "incarnation": 1, "roles": ["worker"], "work_types": [*STOCK, "plan"]}
        assert (await api.post("/nodes/register", worker | {"games": STOCK}))[1]["knows_games"]
        yield api


async def test_a_game_is_added_listed_used_and_removed(cluster, api, tmp_path):
    body = await upload(cluster.nodes["n2"], tmp_path)
    status, added, _ = await api.post("/games", body)
    assert (status, added["status"], added["version"]) == (200, "added", 1)
    assert "worker.allow_code" in added["warnings"][0]
    assert await cluster.nodes["n1"].files.has(body["bundle"])
    assert (await api.post("/games", body))[1]["status"] == "exists"
    listed = {each["name"]: each for each in (await api.get("/games"))[1]["items"]}
    assert (listed["mine"]["agents"], listed["mine"]["params"]) == (["greedy", "random"], {"simulations": 100})
    assert listed["hex8"]["source"] == listed["othello"]["source"] == "built_in"
    _, answer, _ = await api.post("/work/add", {"work_type": "selfplay", "board_type": "mine"})
    _, item, _ = await api.get(f"/work/item/{answer['work_id']}")
    assert item["game"] == {"name": "mine", "version": 1, "bundle": body["bundle"]}
    assert (item["requirements"], item["timeout_s"]) == ({"gpu": {"count": 0.25}}, 60)
    assert (await api.post("/games/mine/remove", {}))[1]["status"] == "removed"
    assert (await api.get("/games/mine"))[0] == 404


OPTIONAL = """
name: mine
selfplay: {command: [play], requirements: {cpus: 1}, optional_gpu: {count: 0.25}}
train: {command: [train, "{files}"], optional_gpu: {min_vram_gb: 80}}
"""


async def test_a_stage_requires_its_optional_gpu_if_a_worker_has_it_when_the_game_is_added(cluster, api, tmp_path):
    body = await upload(cluster.nodes["n2"], tmp_path, text=OPTIONAL)

    async def add():
        _, added, _ = await api.post("/games", body)
        _, answer, _ = await api.post("/work/add", {"work_type": "selfplay", "board_type": "mine"})
        _, item, _ = await api.get(f"/work/item/{answer['work_id']}")
        [without] = [warning.partition(":")[0] for warning in added["warnings"] if "optional_gpu" in warning]
        return added["version"], without, item["requirements"]

    assert await add() == (1, "selfplay, train", {"cpus": 1})
    capabilities = {"cpus": 4, "gpus": [{"name": "RTX 4090", "vram_gb": 24}]}
    await api.post(
        "/nodes/register", {"node_id": "w2", "incarnation": 1, "roles": ["worker"], "capabilities": capabilities}
    )
    assert await add() == await add() == (2, "train", {"cpus": 1, "gpu": {"count": 0.25}})


@pytest.mark.parametrize(
    ("text", "expected"),
    [("name: a\nselfplay: {command: [p], requirements: {gpu: L4}, optional_gpu: {count: 1}}", "selfplay.optional_gpu"),
     ("name: hex8\nmatch: {command: [m, '{candidate}', '{opponent}']}", "hex8 is a built-in game"),
     ("name: a\nselfplay: {command: [p, '{modle}']}", "game.yaml: selfplay.command")],
)  # fmt: skip
async def test_a_wrong_game_is_refused(cluster, api, tmp_path, text, expected):
    status, problem, _ = await api.post("/games", await upload(cluster.nodes["n1"], tmp_path, text=text))
    assert status == 422 and expected in problem["detail"]
    assert (await api.post("/games", {"bundle": "ab" * 32}))[0] == 404


async def test_only_a_developer_ships_code_and_a_submitter_cannot_name_a_bundle(tmp_path):
    tokens = {role.value: Principal(role.value, role) for role in (Role.DEVELOPER, Role.SUBMITTER)}
    async with one_node(credentials=Credentials(SECRET, tokens)) as node:
        body = await upload(node, tmp_path)
        async with ApiClient(node) as admin:
            assert (await admin.post("/admin/config", {"auth.reserve_model_imports": False}))[0] == 200
        async with ApiClient(node, "submitter") as submitter, ApiClient(node, "developer") as developer:
            assert (await submitter.post("/games", body))[0] == 403
            forged = {"work_type": "selfplay", "work_id": "a", "board_type": "mine", "game": body}
            assert (await submitter.post("/work/add", forged))[0] == 200
            assert "game" not in (await submitter.get("/work/item/a"))[1]
            assert (await submitter.post("/work/add", {"work_type": "a", "requirements": {"code": True}}))[0] == 422
            assert (await developer.post("/games", body))[0] == 200
            assert (await submitter.post("/loop/start", {"board_type": "mine"}))[0] == 200
            assert (await submitter.post("/games/mine/remove", {}))[0] == 403


@pytest.mark.parametrize("node_id", ["n2", "w2"])
async def test_a_developer_ships_code_through_a_follower_or_a_worker_and_is_audited(cluster, tmp_path, node_id):
    credentials = Credentials(SECRET, {"dev": Principal("developer:ci", Role.DEVELOPER)})
    nodes = {**cluster.nodes, "w2": await cluster.add_node("w2", is_worker=True)}
    nodes["w2"].cluster_addresses = [nodes["n2"].url]
    for node in nodes.values():
        node.service.credentials = credentials
    body = await upload(nodes["n1"], tmp_path)
    async with ApiClient(nodes[node_id], "dev") as developer, ApiClient(nodes["n1"]) as admin:
        assert (await developer.post("/games", body))[0] == 200
        assert (await developer.post("/games/mine/remove", {}))[0] == 200
        assert (await developer.post("/admin/audit", {"action": "a note"}))[0] == 403
        rows = (await admin.get("/admin/audit"))[1]["items"]
    assert [(row["by"], row["action"]) for row in rows] == [
        ("developer:ci", "POST /games/mine/remove"),
        ("developer:ci", "POST /games"),
    ]
    assert '"name": "mine"' in rows[1]["detail"] and body["bundle"] in rows[1]["detail"]


async def test_an_earlier_version_is_listed_and_restored_for_a_running_loop(cluster, api, tmp_path):
    bundles = [await upload(cluster.nodes["n1"], tmp_path, players=players) for players in (2, "[2, 3]")]
    for body in bundles:
        await api.post("/games", body)
    loop = (await api.post("/loop/start", {"board_type": "mine", "endless": True}))[1]["id"]
    for dry_run, current in ((True, 2), (False, 1)):
        _, done, _ = await api.post("/games/mine/restore", {"version": 1, "dry_run": dry_run})
        assert [done[key] for key in ("status", "replaced", "loops", "dry_run")] == ["restored", 2, [loop], dry_run]
        rows = (await api.get("/games/mine/versions"))[1]["items"]
        assert [(row["version"], row["is_current"]) for row in rows] == [(2, current == 2), (1, current == 1)]
    assert (await api.get("/games/mine"))[1]["players"] == [2]
    assert "POST /games/mine/restore" in str((await api.get("/admin/audit"))[1])
    assert (await api.post("/games/mine/restore", {"version": 3, "dry_run": True}))[0] == 404
    assert (await api.get("/games/hex8/versions"))[1] == {"items": []}
    again, back = [" ".join((await api.post("/games", body))[1]["warnings"]) for body in reversed(bundles)]
    assert "version 2" in again and "ringraft game restore mine 1" in again and "restore" not in back


async def test_a_plan_gets_the_properties_of_its_game(cluster, api, tmp_path):
    await api.post("/games", await upload(cluster.nodes["n1"], tmp_path, players=3))
    _, started, _ = await api.post("/loop/start", {"board_type": "mine", "simulations": 7})
    assert "items will wait" in started["warnings"][0]
    assert (await api.get(f"/work/item/{started['id']}"))[1]["config"] == {
        "baselines": ["greedy", "random"], "board_type": "mine", "num_players": 3, "params": {"simulations": 7},
        "planner": "loop", "source": "bundle", "first_generation": 1,
    }  # fmt: skip
    _, added, _ = await api.post("/work/add", {"work_type": "selfplay", "board_type": "mine"})
    assert (await api.get(f"/work/item/{added['work_id']}"))[1]["config"]["num_players"] == 3


@pytest.mark.parametrize(
    ("kind", "body", "expected"),
    [
        ("loop", {"board_type": "mnie"}, "did you mean 'mine'"),
        ("loop", {"board_type": "mine", "parallel_games": 4}, "under selfplay or match in game.yaml"),
        ("loop", {"board_type": "kuhn_poker"}, "it has hidden information"),
        ("loop", {"board_type": "mine", "num_players": 4}, "mine is for 2 players"),
        ("loop", {"board_type": "mine", "epochs": 4}, "use params for mine"),
        ("loop", {"board_type": "mine", "params": {"simulation": 4}}, "did you mean 'simulations'"),
        ("loop", {"board_type": "go", "params": {"size": 9}}, "go has no parameter 'size'"),
        ("loop", {"board_type": "mine", "model": "best.pt"}, "'best.pt' is not a model"),
        ("gauntlet", {"board_type": "mine", "candidate": "gredy"}, "did you mean 'greedy'"),
        ("tournament", {"board_type": "mine", "agents": ["greedy", "mcts-16"]}, "'mcts-16' is not an agent of mine"),
        ("cmaes", {"board_type": "mine"}, "game mine has no tune stage"),
        ("cmaes", {"mean": [1, 2]}, "has 8 weights"),
    ],
)
async def test_a_plan_that_does_not_fit_its_game_is_refused(cluster, api, tmp_path, kind, body, expected):
    await api.post("/games", await upload(cluster.nodes["n1"], tmp_path))
    status, problem, _ = await api.post(f"/{kind}/start", body)
    assert status == 422 and expected in problem["detail"]


async def test_a_plan_takes_any_game_that_a_declared_executor_may_play(api):
    assert (await api.post("/loop/start", {"board_type": "square8"}))[0] == 422
    own = {"node_id": "w2", "incarnation": 1, "roles": ["worker"], "work_types": ["selfplay", "training", "evaluation"]}
    await api.post("/nodes/register", own)
    status, started, _ = await api.post("/loop/start", {"board_type": "square8"})
    assert (status, started["warnings"]) == (200, [])


async def test_a_plan_whose_step_failed_says_why(api):
    _, started, _ = await api.post("/tournament/start", {"board_type": "hex8", "agents": ["random", "mcts-8"]})
    _, claimed, _ = await api.post("/work/claim", {"node_id": "w1"})
    grant = {"work_id": started["id"], "token": claimed["work"]["lease"]["token"]}
    await api.post("/work/fail", grant | {"error": "it cannot go on", "retryable": False})
    _, report, _ = await api.get(f"/tournament/status?id={started['id']}")
    assert (report["state"], report["why"]) == ("failed", "it cannot go on")


@pytest.mark.parametrize(
    ("config", "why"), [({"source": "bundle"}, "was removed"), ({"requirements": 7}, "no valid items")]
)
async def test_a_loop_whose_step_the_leader_cannot_compute_says_why(cluster, api, config, why):
    step = {"work_id": "loop-1", "work_type": "plan", "config": {"planner": "loop", "board_type": "hex8", **config}}
    await api.post("/work/add", step)
    await control(cluster.nodes["n1"])
    _, report, _ = await api.get("/loop/status?id=loop-1")
    assert report["state"] == "failed" and why in report["why"]


@pytest.mark.parametrize(
    ("work_type", "config", "expected"),
    [
        ("selfpaly", {"board_type": "hex8"}, "did you mean 'selfplay'"),
        ("match", {"board_type": "hex8"}, "did you mean 'evaluation'"),
        ("selfplay", {"game": "hex8"}, "board_type is missing"),
        ("selfplay", {"board_type": "otello"}, "did you mean 'othello'"),
        ("selfplay", {"board_type": "square8"}, "there is no game 'square8'"),
        ("selfplay", {"board_type": "kuhn_poker"}, "it has hidden information"),
        ("selfplay", {"board_type": "hex8", "num_game": 5}, "did you mean 'num_games'"),
        ("selfplay", {"board_type": "hex8", "num_players": 3}, "hex8 is for 2 players"),
        ("training", {"board_type": "hex8", "num_players": 2}, "no games of hex8_2p to train on"),
        ("gauntlet", {"board_type": "hex8", "num_players": 2}, "no model of hex8_2p"),
    ],
)
async def test_an_add_that_looks_wrong_warns_and_strict_refuses_it(api, work_type, config, expected):
    item = {"work_type": work_type, "config": config}
    status, problem, _ = await api.post("/work/add", item | {"strict": True})
    assert status == 422 and expected in problem["detail"]
    assert expected in (await api.post("/work/add", {"work_type": work_type, **config}))[1]["warnings"][0]
    fine = {"work_type": "selfplay", "config": {"board_type": "hex8", "num_games": 5}}
    _, batch, _ = await api.post("/work/add_batch", {"items": [fine, item, item, fine]})
    assert [expected in "".join(each["warnings"]) for each in batch["items"]] == [False, True, True, False]
    assert batch["items"][0]["warnings"] == []


async def test_a_built_in_game_that_no_worker_plays_names_the_extra(api):
    for game, is_named in (("hex5", True), ("go", True), ("hex8", False), ("othello", False)):
        for path, body in (
            ("/work/add", {"work_type": "selfplay", "board_type": game}),
            ("/campaigns", {"work_type": "selfplay", "config": {"board_type": game}}),
            ("/loop/start", {"board_type": game}),
        ):
            warnings = (await api.post(path, body))[1]["warnings"]
            advice = "ringraft[selfplay], on Python 3.14 or older"
            assert any(advice in warning for warning in warnings) == is_named, (path, warnings)


async def test_a_claim_gets_the_games_that_it_names(api):
    for game in ("a", "b"):
        await api.post("/work/add", {"work_type": "selfplay", "board_type": game, "work_id": game})
    for body, work_ids in (
        ({"node_id": "w1"}, []),
        ({"node_id": "x", "games": ["b"]}, ["b"]),
        ({"node_id": "x"}, ["a"]),
    ):
        _, claimed, _ = await api.post("/work/claim", body | {"max_items": 9})
        assert [each["work_id"] for each in claimed["items"]] == work_ids


async def test_strict_accepts_any_game_for_a_worker_that_takes_every_type(api):
    await api.post("/nodes/register", {"node_id": "w2", "incarnation": 1, "roles": ["worker"]})
    for config in ({"board_type": "square8"}, {"board_type": "hex8", "own_option": 1}):
        status, added, _ = await api.post("/work/add", {"work_type": "selfplay", "config": config, "strict": True})
        assert (status, added.get("warnings")) == (200, [])


async def test_strict_accepts_a_later_training_without_games(api):
    training = {"work_type": "training", "config": {"board_type": "hex8"}, "strict": True}
    assert (await api.post("/schedules", {"item": training, "every_s": 3600}))[0] == 200
    await api.post("/work/add", {"work_type": "selfplay", "board_type": "hex8", "work_id": "a"})
    _, claimed, _ = await api.post("/work/claim", {"node_id": "w1"})
    grant = {"work_id": "a", "token": claimed["work"]["lease"]["token"], "result": {"sha256": "ab" * 32}}
    assert (await api.post("/work/complete", grant | {"spawn": [training], "then": training}))[0] == 200


async def test_a_warning_names_the_config_with_the_games_own_number_of_players(cluster, api, tmp_path):
    await api.post("/games", await upload(cluster.nodes["n1"], tmp_path, players=3))
    _, added, _ = await api.post("/work/add", {"work_type": "training", "board_type": "mine"})
    assert "no games of mine_3p" in added["warnings"][0]


async def test_each_item_of_a_batch_gets_its_own_warnings(api):
    items = [{"work_type": "selfplay", "config": {"board_type": "hex8", "num_players": count}} for count in (3, 2, 4)]
    training = {"work_type": "training", "config": {"board_type": "hex8"}}
    items += [training | {"work_id": "first"}, training | {"depends_on": ["first"]}]
    _, batch, _ = await api.post("/work/add_batch", {"items": items})
    assert [len(each["warnings"]) for each in batch["items"]] == [1, 0, 1, 1, 0]


async def test_a_game_that_inherits_the_files_of_another_gets_a_warning(cluster, api, tmp_path):
    await api.post("/work/add", {"work_type": "selfplay", "board_type": "othello", "work_id": "a"})
    _, claimed, _ = await api.post("/work/claim", {"node_id": "w1"})
    grant = {"work_id": "a", "token": claimed["work"]["lease"]["token"]}
    await api.post("/work/complete", grant | {"result": {"sha256": "ab" * 32}})
    _, added, _ = await api.post("/games", await upload(cluster.nodes["n1"], tmp_path, name="othello"))
    assert "othello_2p already has games or models" in added["warnings"][-1]


async def test_more_weights_than_cmaes_takes_are_refused(cluster, api, tmp_path):
    text = f"name: mine\ntune: {{command: [tune, '{{weights}}'], weights: {[0] * 513}}}"
    assert (await api.post("/games", await upload(cluster.nodes["n1"], tmp_path, text=text)))[0] == 200
    status, problem, _ = await api.post("/cmaes/start", {"board_type": "mine"})
    assert status == 422 and "at most 512" in problem["detail"]
