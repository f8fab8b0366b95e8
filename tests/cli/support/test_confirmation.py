"""A command that destroys something says what, whose and on which cluster, and takes no more than that."""

import asyncio

import pytest

from ringraft.cli.demo.ports import free_ports
from ringraft.rescue.file_copies import CLUSTERS, FileCopies
from tests.api.fake_node import SECRET, ApiClient, one_node
from tests.api.finishing import finish, ok
from tests.api.training.experiments import HEX, A, B, generation
from tests.cli.fake_node import FakeNode
from tests.waiting import HANG_S
from tests.wording import Naming

JOB = {"work_type": "job", "group": "sweep"}


@pytest.fixture
async def admin():
    async with one_node() as node, ApiClient(node) as api:
        yield api


@pytest.fixture
async def ada(admin):
    created = await ok(admin.post("/admin/tokens", {"role": "developer", "name": "ada"}))
    async with ApiClient(admin.node, created["token"]) as api:
        yield api


@pytest.fixture
def run(admin, run_at):
    return lambda *words: asyncio.to_thread(run_at, admin.node.url, *words, "--token", SECRET)


async def finish_job(api):
    content = str(api.node.clock.wall_ms()).encode()
    sha256 = api.node.files.store.put([content], len(content), "output").sha256
    await finish(api, JOB, result={}, artifacts=[{"name": "output", "sha256": sha256}])


async def test_each_command_names_the_cluster_and_the_owner(admin, ada, run):
    cluster_id = (await ok(admin.get("/status")))["cluster_id"]
    sha256 = admin.node.files.store.put([b"book"], 4, "book").sha256
    for model in (A, B):
        await generation(admin, "a", model)
    for path, body in (
        ("/work/add", JOB),
        ("/work/add", {"work_type": "job", "work_id": "single"}),
        ("/work/add", {"work_type": "job"}),
        ("/data/pin", {"sha256": sha256}),
        ("/campaigns", {"campaign_id": "many", "work_type": "job", "config": {}}),
        ("/schedules", {"schedule_id": "nightly", "every_s": 3600, "item": {"work_type": "job"}}),
        ("/loop/start", HEX | {"name": "a", "endless": True}),
        ("/loop/start", HEX | {"name": "b", "endless": True}),
    ):
        await ok(ada.post(path, body))
    tournament = await ok(ada.post("/tournament/start", HEX | {"agents": ["random", "mcts-16"]}))
    [token] = (await ok(admin.get("/admin/tokens")))["items"]
    silent = {}
    for line in (
        "work cancel single",
        "work cancel --group sweep --yes",
        f"tournament cancel {tournament['id']}",
        f"work reset --confirm {cluster_id}",
        f"data unpin {sha256}",
        "campaign cancel many",
        "schedule delete nightly",
        "model rollback hex5:a@1",
        "loop cancel hex5:a",
        "loop cancel hex5 --all-runs",
        "dataset delete hex5:a --yes",
        "delete hex5:a --yes",
        "game delete hex5 --dry-run",
        f"token revoke {token['token_id']}",
    ):
        code, stdout, stderr = await run(*line.split())
        assert code == 0 and not stderr.endswith(":\n"), stderr
        if stderr + stdout != Naming(f"cluster {cluster_id}", "developer:ada"):
            silent[line] = stderr + stdout
    assert not silent


async def test_a_rollback_lists_nothing_in_flight_for_a_run_whose_loop_has_ended(admin, run):
    for model in (A, B):
        await generation(admin, "a", model)
    started = await ok(admin.post("/loop/start", HEX | {"name": "a", "endless": True}))
    assert "in flight" in (await run("model", "rollback", "hex5:a@1", "--dry-run"))[2]
    await ok(admin.post("/loop/cancel", {"id": started["id"]}))
    code, _, stderr = await run("model", "rollback", "hex5:a@1")
    assert (code, stderr) == (0, Naming("cluster c-test")) and "in flight" not in stderr


@pytest.mark.parametrize(
    ("line", "add"),
    [
        ("work cancel --group sweep", lambda api, _: ok(api.post("/work/add", JOB))),
        ("delete --group sweep", lambda api, _: finish_job(api)),
        ("delete hex5:a", lambda api, model: generation(api, "a", model)),
        ("dataset delete hex5:a", lambda api, model: generation(api, "a", model)),
        ("game delete hex5", lambda api, model: generation(api, model[0], model)),
    ],
)
async def test_what_appears_between_the_question_and_the_answer_is_not_taken(admin, run, monkeypatch, line, add):
    loop = asyncio.get_running_loop()

    def answer_late(_):
        asyncio.run_coroutine_threadsafe(add(admin, B), loop).result(HANG_S)
        return "y"

    await add(admin, A)
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr("click.termui.visible_prompt_func", answer_late)
    code, _, stderr = await run(*line.split())
    assert (code, stderr) == (1, Naming("nothing was done"))
    monkeypatch.setattr("click.termui.visible_prompt_func", lambda _: "y")
    code, _, stderr = await run(*line.split())
    assert (code, stderr) == (0, Naming("cluster c-test")) and "cancelled 0" not in stderr


@pytest.mark.parametrize("words", [("shutdown", "--yes"), ("reset", "--confirm", "c")])
def test_no_node_is_stopped_in_the_place_of_one_that_is_down(run_at, words):
    with FakeNode() as other:
        run_at(f"127.0.0.1:{free_ports(1)[0]},{other.address}", "node", *words, "--timeout", "0.3")
        assert not other.requests


async def test_a_backup_prunes_no_directory_that_another_cluster_backs_up_to(admin, run, tmp_path):
    sha256 = admin.node.files.store.put([b"model"], 5, "model").sha256
    files = tmp_path / "files"
    words = ("backup", "create", str(tmp_path / "backup"), "--force", "--files", str(files), "--prune")
    await ok(admin.post("/data/pin", {"sha256": sha256}))
    await run(*words)
    await ok(admin.post("/data/unpin", {"sha256": sha256}))
    FileCopies(files).note_cluster("theirs")
    assert await run(*words) == (0, "", Naming("theirs", "nothing was pruned", str(files / CLUSTERS)))
    assert FileCopies(files).has(sha256)
    (files / CLUSTERS).unlink()
    await run(*words)
    assert not FileCopies(files).has(sha256) and FileCopies(files).note_cluster("theirs")
