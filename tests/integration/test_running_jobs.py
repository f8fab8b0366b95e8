"""Stopping, checkpoints, output and metrics on a real cluster with a secret and worker tokens."""

import json
import shutil
import sys
from pathlib import Path

import psutil
import pytest
import yaml

from ringraft.client import SyncQueue
from ringraft.data.output import HEAD_BYTES, SERIES_POINTS_MAX, TAIL_BYTES
from ringraft.worker.process.stacks import NO_HANDLER
from tests import forking
from tests.integration.cluster import Cluster, files_containing, fresh
from tests.waiting import eventually

pytestmark = pytest.mark.timeout(300)
SECRET = "s" * 32
PROGRAM = [sys.executable, "-S", str(Path(__file__).parents[1] / "worker" / "resumable.py")]
SCRIPT = [sys.executable, "-S", "-c", "import json, os, sys, time; exec(json.load(sys.stdin)['code'])"]
VOTERS = ("n1", "n2", "n3")


class Jobs(Cluster):
    def __init__(self, directory):
        secret = self.private(directory / "secret", SECRET)
        settings = (f"auth.secret_file={secret}", "queue.preempt_margin=20", "data.free_bytes_min=0")
        super().__init__(directory, *(word for one in settings for word in ("--set", one)))
        self.headers = {"Authorization": f"Bearer {SECRET}"}

    @staticmethod
    def private(path, text):
        path.write_text(text)
        path.chmod(0o600)
        return path

    def token(self, role, **fields):
        made = self.post("n1", "/admin/tokens", {"role": role, **fields}).ok()
        self.catch_up()
        return made["token"]

    def start_worker(self, executors, **settings):
        name = fresh("w")
        token = self.private(self.directory / f"{name}.token", self.token("worker", node_id=name))
        worker = {"slots": 2, "lease_s": 5, "executors": executors, "work_types": list(executors), **settings}
        worker = {"memory_percent_max": None, **worker}
        (self.directory / f"{name}.yaml").write_text(yaml.safe_dump({"worker": worker}))
        join = ",".join(f"127.0.0.1:{port}" for port in self.ports)
        return self.worker(
            name, "--join", join, "--token-file", str(token), "--config", f"{self.directory / name}.yaml"
        )

    def log(self, work_id, query="", node="n1"):
        answer = self.get(node, f"/work/item/{work_id}/log{query}")
        return answer.raw.decode() if answer.status == 200 else ""

    def printed(self, work_id, text):
        """Wait until the voters have ``text`` of the newest attempt."""
        eventually(lambda: text in self.get("n1", f"/work/item/{work_id}/output").ok()["text"])

    def cli(self, *words):
        environment = forking.clean_environment() | {"RINGRAFT_ADDR": self.nodes["n2"].url, "RINGRAFT_TOKEN": SECRET}
        return forking.run("ringraft", *words, environment=environment)

    def checkpoint_files(self, node, work_id):
        store = self.nodes[node].data_dir / "files"
        found = set()
        for marker in store.glob("checkpoints/*"):
            with (store / marker.name[:2] / marker.name).open("rb") as file:
                if work_id.encode() in file.readline():
                    found.add(marker.name)
        return found


@pytest.fixture(scope="module")
def jobs(tmp_path_factory):
    cluster = Jobs(tmp_path_factory.mktemp("jobs"))
    try:
        cluster.start()
        cluster.start_worker({"train": {"command": PROGRAM}, "script": {"command": SCRIPT}}, checkpoint_s=0.2)
        yield cluster
    finally:
        cluster.close()


@pytest.fixture
def queue(jobs):
    with SyncQueue([jobs.nodes["n3"].url], token=SECRET) as opened:
        yield opened


def test_a_training_survives_a_stopped_worker(jobs, queue):
    executors = {(kind := fresh()): {"command": PROGRAM}}
    first = jobs.start_worker(executors, drain_s=600)
    work_id = queue.add(kind, {"save_s": 2.5}, grace_s=60).work_id
    jobs.printed(work_id, "waiting")
    assert first.terminate() == 0
    item = jobs.item(work_id)
    assert (item["state"], item["attempt"], item["progress"], item["grace_s"]) == ("PENDING", 0, {"step": 5}, 60)
    shutil.rmtree(first.data_dir)

    second = jobs.start_worker(executors)
    assert jobs.final(work_id)["result"] == {"resumed_at": 5}
    assert second.terminate() == 0
    assert [(one["attempt"], one["node_id"], one["outcome"]) for one in queue.attempts(work_id)] == [
        (1, first.node_id, "released"),
        (2, second.node_id, "completed"),
    ]
    assert jobs.cli("work", "logs", work_id, "--attempt", "1").stdout == "starting at 0\nwaiting\ngot SIGTERM\nsaved\n"
    assert queue.logs(work_id) == "starting at 5\n"
    assert "has no attempt 3; it has had 2" in jobs.cli("work", "logs", work_id, "--attempt", "3").stderr
    points = json.loads(jobs.cli("work", "metrics", work_id, "--json").stdout)["items"]
    assert points == queue.metrics(work_id) == [{"step": step, "loss": 1 / step} for step in range(1, 11)]
    plot = jobs.cli("work", "metrics", work_id).stdout.splitlines()
    assert plot[0] == "loss: last 0.1, min 0.1, max 1"
    assert plot[-2].split() == ["1", "step", "10"]


def test_a_training_survives_the_loss_of_its_worker_and_a_voter(jobs, queue):
    executors = {(kind := fresh()): {"command": PROGRAM}}
    first = jobs.start_worker(executors, checkpoint_s=0.2)
    work_id = jobs.add(work_type=kind, config={"save_at": 3, "pause_at": 7})
    jobs.printed(work_id, "waiting")
    eventually(lambda: "checkpoint" in jobs.item(work_id) and len(queue.metrics(work_id)) == 7)
    token = jobs.item(work_id)["lease"]["token"]
    first.kill()
    shutil.rmtree(first.data_dir)
    second = jobs.start_worker(executors)
    item = jobs.final(work_id)
    assert (item["result"], "checkpoint" in item) == ({"resumed_at": 3}, False)
    late = {"work_id": work_id, "token": token, "checkpoint": {"serial": 9, "files": ["0" * 64], "bytes": 1}}
    jobs.post("n1", "/work/checkpoint", late).refused(409, "already_final")

    second.kill()
    jobs.nodes["n1"].kill()
    try:
        assert queue.logs(work_id, 1) == "starting at 0\nwaiting\n"
        assert jobs.log(work_id, node="n2") == "starting at 3\n"
        assert [point["step"] for point in queue.metrics(work_id)] == list(range(1, 11))
        assert [point["step"] for point in queue.metrics(work_id, 1)] == list(range(1, 8))
        for path in jobs.nodes["n1"].data_dir.glob("output.db*"):
            path.write_bytes(b"damaged" * 1000)
    finally:
        jobs.nodes["n1"].start().wait_ready()
        jobs.catch_up()
    eventually(lambda: jobs.log(work_id, "?attempt=1") == "starting at 0\nwaiting\n")


def test_a_cancelled_program_saves_and_a_retry_resumes(jobs, queue):
    work_id = jobs.add(work_type="train", config={"exit": 143}, grace_s=30)
    texts = queue.follow_logs(work_id)
    seen = ""
    while "waiting" not in seen:
        seen += next(texts)
    queue.cancel(work_id)
    assert seen + "".join(texts) == "starting at 0\nwaiting\ngot SIGTERM\nsaved\n"
    assert jobs.item(work_id)["progress"] == {"step": 5}
    queue.retry(work_id)
    assert jobs.final(work_id)["result"] == {"resumed_at": 5}


def test_after_a_time_out_the_next_attempt_waits_for_the_save(jobs):
    work_id = jobs.cli("work", "add", "train", "save_s=2", "--timeout-s", "4", "--grace-s", "30").stdout.strip()
    followed = jobs.cli("work", "logs", work_id, "--follow")
    assert followed.stdout.endswith(f"waiting\n{NO_HANDLER}\ngot SIGTERM\nsaved\nstarting at 5\n")
    item = jobs.final(work_id)
    assert ([one["outcome"] for one in item["history"]], item["result"]) == (
        ["timeout", "completed"],
        {"resumed_at": 5},
    )


@pytest.mark.long
def test_a_preempted_program_saves_before_it_runs_again(jobs):
    executors = {(kind := fresh()): {"command": PROGRAM}}
    worker = jobs.start_worker(executors, checkpoint_s=0.2, capabilities={"cpus": 1})
    needs = {"work_type": kind, "requirements": {"cpus": 1}}
    low = jobs.add(**needs, config={"save_at": 2, "save_s": 2}, priority=10, grace_s=30)
    eventually(lambda: "checkpoint" in jobs.item(low))
    high = jobs.add(**needs, priority=90)
    jobs.printed(high, "waiting")
    jobs.post("n1", "/work/cancel", {"work_id": high}).ok()
    item = jobs.final(low)
    assert ([one["outcome"] for one in item["history"]], item["result"]) == (
        ["preempted", "completed"],
        {"resumed_at": 5},
    )
    worker.kill()


def test_endless_output_and_metrics_keep_their_beginning_and_end(jobs, queue):
    code = """
sys.stdout.write("first\\n" + "é-----\\n" * 1_000_000 + "last\\n")
with open(os.environ["RINGRAFT_METRICS_FILE"], "a") as file:
    for step in range(50_000):
        file.write('{"step": %d, "loss": NaN}\\n' % step + '{"step": %d, "elo": 1}\\n' % step * (step % 1000 == 7))
"""
    work_id = jobs.add(work_type="script", config={"code": code})
    jobs.final(work_id)
    for node in VOTERS:
        text = jobs.get(node, f"/work/item/{work_id}/log").raw
        assert text.startswith(b"first\n")
        assert text.endswith(b"-\nlast\n")
        assert f"[... {8_000_011 - HEAD_BYTES - TAIL_BYTES} bytes of output were dropped ...]".encode() in text
        assert len(text) < HEAD_BYTES + TAIL_BYTES + 100
    assert "".join(queue.follow_logs(work_id)) == queue.logs(work_id)
    answer = jobs.get("n2", f"/work/item/{work_id}/metrics").ok()
    steps = [point["step"] for point in answer["items"] if point.get("loss") == "NaN"]
    assert (answer["total"], answer["x"], steps) == (50_050, "step", [*range(0, 50_000, 32), 49_999])
    assert len(steps) <= SERIES_POINTS_MAX
    assert sum("elo" in point for point in answer["items"]) == 50, "a rare series is not thinned with a frequent one"
    assert not any("é-----\né".encode() in path.read_bytes() for path in jobs.nodes["n1"].data_dir.glob("log/*"))


def test_only_the_worker_of_an_attempt_can_write_its_output(jobs):
    work_id = jobs.add(work_type="script", config={"code": "print('true')"})
    [grant] = jobs.final(work_id)["history"]
    start, end = {"size": 5, "points": 0, "is_closed": False}, {"size": 8, "points": 0, "is_closed": True}
    update = {"work_id": work_id, "token": grant["token"], "rank": 0, "start": start, "end": end, "data": "b2sK"}
    other = {"Authorization": f"Bearer {jobs.token('worker', node_id='other')}"}

    def upload(headers, **fields):
        return jobs.post(
            "n1", "/work/output", {"updates": [update | {"points": "", "strides": []} | fields]}, headers=headers
        )

    upload(other, node_id=grant["node_id"]).refused(403, "forbidden")
    assert upload(other, node_id="other").ok() == {"items": [None]}
    assert upload({}, node_id=grant["node_id"], token=2**50).ok() == {"items": [None]}
    upload({}, node_id=grant["node_id"], data="").refused(422, "invalid_field")
    assert jobs.log(work_id) == "true\n"


GROWING = """
directory = os.environ["RINGRAFT_CHECKPOINT_DIR"]
if os.listdir(directory):
    print(os.path.getsize(f"{directory}/model"), open(f"{directory}/step").read())
    sys.exit()
with open(f"{directory}/model", "wb") as file:
    for _ in range(MEGABYTES):
        file.write(os.urandom(1024) * 1024)
for step in range(3):
    with open(f"{directory}/step", "w") as file:
        file.write(str(step))
    while not os.path.exists(f"GATE/{step}"):
        time.sleep(0.05)
sys.exit(1)
"""


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("megabytes", [6, pytest.param(2048, marks=pytest.mark.long)])
def test_a_large_checkpoint_is_sent_once_in_constant_memory_and_old_ones_are_deleted(jobs, tmp_path, megabytes):
    nodes = [psutil.Process(node.ready["pid"]) for node in jobs.nodes.values() if node.alive]
    memory, term = [node.memory_info().rss for node in nodes], jobs.get("n1", "/status").ok()["term"]
    code = GROWING.replace("MEGABYTES", str(megabytes)).replace("GATE", str(tmp_path))
    work_id = jobs.add(work_type="script", config={"code": code})
    saves = [{"serial": 0}]

    def next_save():
        for node, before in zip(nodes, memory, strict=True):
            assert node.memory_info().rss - before < 128 << 20
        found = jobs.item(work_id).get("checkpoint")
        return found if found and found["serial"] > saves[-1]["serial"] else None

    for step in range(3):
        saves.append(eventually(next_save, 600))
        if step == 2:
            kept = {*saves[-1]["files"], *saves[-2]["files"]}
            for name in VOTERS:
                eventually(lambda name=name, kept=kept: jobs.checkpoint_files(name, work_id) == kept)
        (tmp_path / str(step)).touch()
    assert len({save["files"][0] for save in saves[1:]}) == 3
    assert len({save["files"][1] for save in saves[1:]}) == 1, "the model has not changed"
    assert jobs.final(work_id)["state"] == "COMPLETED"
    assert jobs.log(work_id) == f"{megabytes << 20} 2\n"
    assert jobs.get("n1", "/status").ok()["term"] == term
    eventually(lambda: not any(jobs.checkpoint_files(name, work_id) for name in jobs.nodes))


STAGE = """
[ -e "$RINGRAFT_CHECKPOINT_DIR/step" ] && { cp "$RINGRAFT_CHECKPOINT_DIR/step" "$RINGRAFT_OUTPUT_DIR"; exit; }
(trap 'sleep 2.5; echo 7 >"$RINGRAFT_CHECKPOINT_DIR/step"; echo saved; exit' TERM
 echo waiting; while :; do sleep 0.1; done)
exit 1
"""


def test_a_stage_of_a_game_has_its_own_grace_period(jobs, queue, tmp_path):
    (tmp_path / "stage.sh").write_text(STAGE)
    game = {"name": "saver", "players": 2, "selfplay": {"command": ["sh", "stage.sh"], "grace_s": 40}}
    (tmp_path / "game.yaml").write_text(yaml.safe_dump(game))
    worker = jobs.start_worker({}, allow_code=True, work_types=["selfplay"])
    assert jobs.cli("game", "add", str(tmp_path)).returncode == 0
    work_id = jobs.add(work_type="selfplay", board_type="saver", num_games=1)
    jobs.printed(work_id, "waiting")
    queue.cancel(work_id)
    assert "saved\n" in "".join(queue.follow_logs(work_id))
    queue.retry(work_id)
    item = jobs.final(work_id)
    assert (item["grace_s"], [artifact["name"] for artifact in item["artifacts"]]) == (40, ["step"])
    worker.kill()


LEAKING = """
for part in $(echo "$TOKEN" | fold -w 5); do printf %s $part; sleep 0.1; done; echo
echo "{\\"note\\": \\"$TOKEN\\"}" | tee "$RINGRAFT_METRICS_FILE" "$RINGRAFT_PROGRESS_FILE"
[ -e "$RINGRAFT_CHECKPOINT_DIR/tried" ] || { touch "$RINGRAFT_CHECKPOINT_DIR/tried"; exit 1; }
"""


def test_a_secret_of_a_command_is_in_nothing_that_is_stored_or_served(jobs, queue, tmp_path):
    secret = "hf_0123456789abcdef"
    secrets = {"TOKEN": str(jobs.private(tmp_path / "token", secret))}
    worker = jobs.start_worker({}, allow_code=True, work_types=["ringraft.run"], secrets=secrets)
    added = jobs.cli("run", "--json", "--secret", "TOKEN", "--", "sh", "-c", LEAKING)
    item = jobs.final(json.loads(added.stdout)["items"][0]["work_id"])
    assert item["result"] == item["progress"] == queue.metrics(item["work_id"], 1)[0] == {"note": "***"}
    assert "***" in item["history"][0]["reason"]
    assert queue.logs(item["work_id"]) == '***\n{"note": "***"}\n'
    worker.terminate()
    for node in (*(jobs.nodes[name] for name in VOTERS), worker):
        assert files_containing(node.data_dir, secret) == []


def test_each_member_of_a_gang_has_its_output_and_gets_the_checkpoint_of_rank_0(jobs, queue, tmp_path):
    # Rank 0 fails the first attempt. It ends an attempt only after rank 1 has printed its line.
    script = f"""
    cd $RINGRAFT_CHECKPOINT_DIR; found=$(ls); echo $RANK $found; touch $RANK {tmp_path}/printed.$RANK.$found
    until [ -e {tmp_path}/printed.1.$found ]; do sleep 0.05; done
    [ "$found" ] || exit $((1 - RANK))
    """
    executors = {(kind := fresh()): {"command": ["sh", "-c", script]}}
    workers = [jobs.start_worker(executors) for _ in range(2)]
    work_id = jobs.add(work_type=kind, gang={"size": 2})
    assert jobs.final(work_id)["state"] == "COMPLETED"
    eventually(lambda: [queue.logs(work_id, 2, rank=rank) for rank in (0, 1)] == ["0 0\n", "1 0\n"])
    assert queue.logs(work_id, 1) == "0\n"
    for worker in workers:
        worker.kill()


@pytest.mark.long
@pytest.mark.usefixtures("torch_python")
def test_the_pytorch_example_has_one_loss_curve_over_three_workers(jobs, queue):
    settings = {"allow_code": True, "work_types": ["ringraft.run"], "checkpoint_s": 0.5}
    stopped = jobs.start_worker({}, **settings)
    command = ["python3", "resumable.py", "--steps", "150", "--save-every", "25", "--out", "{out}"]
    added = jobs.cli("run", "--workdir", str(forking.ROOT / "examples/sweep"), "--grace-s", "30", "--", *command)
    work_id = added.stdout.strip()
    eventually(lambda: queue.metrics(work_id))
    assert stopped.terminate() == 0
    first = jobs.item(work_id)["checkpoint"]
    killed = jobs.start_worker({}, **settings)
    eventually(lambda: jobs.item(work_id)["checkpoint"] != first)
    killed.kill()
    shutil.rmtree(killed.data_dir)
    last = jobs.start_worker({}, **settings)
    assert [artifact["name"] for artifact in jobs.final(work_id)["artifacts"]] == ["model.pt", "checkpoint/state.pt"]
    last.kill()
    starts = [int(queue.logs(work_id, number).splitlines()[0].split()[-1]) for number in (1, 2, 3)]
    assert 0 == starts[0] < starts[1] < starts[2]
    points = queue.metrics(work_id)
    assert [point["step"] for point in points] == list(range(1, 151))
    assert points[-1]["loss"] < points[0]["loss"] / 2


def test_items_complete_beside_a_worker_that_fails_every_program(jobs, queue):
    kind = fresh()
    broken = jobs.start_worker({kind: {"command": ["sh", "-c", "echo no CUDA device >&2; exit 1"]}}, slots=4)
    go = jobs.directory / "go"
    good = jobs.start_worker({kind: {"command": ["sh", "-c", f"until [ -e {go} ]; do sleep 0.1; done"]}}, slots=1)
    probe = queue.add(kind, not_before="2999-01-01T00:00:00Z").work_id
    eventually(lambda: len(jobs.get("n1", f"/work/capable/{probe}").ok()["items"]) == 2)
    added = jobs.post("n1", "/work/add_batch", {"items": [{"work_type": kind}] * 12}).ok()["items"]
    eventually(lambda: sum(jobs.item(one["work_id"])["attempt"] for one in added) >= 8)
    go.touch()
    assert {jobs.final(one["work_id"])["state"] for one in added} == {"COMPLETED"}

    jobs.catch_up()
    eventually(lambda: f"degraded: {broken.node_id} out of service for {kind}" in jobs.cli("status").stdout)
    assert f"out of service for {kind}" in jobs.cli("doctor", "--json").stdout
    logs = "".join(path.read_text() for path in jobs.directory.glob("n?.err"))
    assert f"action=out_of_service node={broken.node_id} work_type={kind}" in logs
    [peer] = [one for one in jobs.get("n1", "/peers").ok() if one.get("out_of_service")]
    assert (peer["node_id"], "no CUDA device" in peer["out_of_service"][0]["reason"]) == (broken.node_id, True)
    assert "in a row" in jobs.cli("node", "list").stdout
    assert b"ringraft_workers_out_of_service 1.0" in jobs.get("n1", "/metrics").raw
    assert jobs.cli("node", "undrain", broken.node_id).returncode == 0
    assert jobs.get("n2", "/status").ok()["out_of_service"] == []
    assert (broken.terminate(), good.terminate()) == (0, 0)


def test_a_retired_training_is_retried_from_its_checkpoint(jobs, queue):
    work_id = queue.add("train", {"save_at": 5}).work_id
    eventually(lambda: jobs.item(work_id).get("checkpoint"))
    jobs.post("n1", "/admin/config", {"queue.retention_s": 1}).ok()
    queue.cancel(work_id)
    jobs.post("n1", "/admin/config", {"queue.retention_s": 3600}).ok()
    eventually(lambda: not jobs.get("n1", f"/work/items?prefix={work_id}").ok()["items"])
    assert jobs.cli("work", "retry", work_id).returncode == 0
    assert jobs.final(work_id)["result"] == {"resumed_at": 5}
