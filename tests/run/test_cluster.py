"""``ringraft run`` and ``Queue.run`` on a real cluster with a secret, tokens, and three kinds of worker."""

import asyncio
import csv
import json
import math
import shutil
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from ringraft.client import ApiError, Client, SyncQueue, TransferError, batches
from ringraft.client.runs import LARGE_INPUT_BYTES
from ringraft.items.run_config import RUN_TYPE
from tests import forking
from tests.cli.kit import on_terminal
from tests.integration.cluster import files_containing, fresh
from tests.run.secured import SECRET, SecuredCluster, private
from tests.waiting import HANG_S, eventually

pytestmark = pytest.mark.timeout(400)
API_KEY = "key-5e1f0c9b77d24a38"
ARGUMENTS = [sys.executable, "-c", "import json, sys; print(json.dumps({'argv': sys.argv[1:]}))"]
GANG_VARIABLES = ("MASTER_ADDR", "MASTER_PORT", "NODE_RANK", "NNODES", "RANK", "WORLD_SIZE")


def print_gang_variables(marker):
    """A command for a gang of two. Rank 0 waits for rank 1, because its exit would stop the other member."""
    values = " ".join(f"${name}" for name in GANG_VARIABLES)
    return ["sh", "-c", f"echo {values}; touch {marker}.$RANK; until [ -e {marker}.1 ]; do sleep 0.05; done"]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    found = SecuredCluster(tmp_path_factory.mktemp("run"))
    try:
        found.start()
        key = private(found.directory / "key", f"\ufeff{API_KEY}\r\n")
        variables = {"command": print_gang_variables(found.directory / "declared")}
        found.start_worker(
            "keyed", allow_code=True, secrets={"API_KEY": str(key), "LOST": "/no/such"}, executors={"g": variables}
        )
        found.start_worker("code", allow_code=True)
        forward = ["sh", "-c", 'cat > "$RINGRAFT_RESULT_FILE"']
        found.start_worker("stock", executors={"run": {"command": forward}, "g": variables})
        eventually(lambda: len([one for one in found.get("n1", "/peers").ok() if "worker" in one["roles"]]) == 3)
        yield found
    finally:
        found.close()


@pytest.fixture
def queue(cluster):
    with SyncQueue([cluster.nodes["n1"].url], token=cluster.token("developer"), timeout_s=60) as found:
        yield found


def test_a_sweep_over_a_csv_file_downloads_its_artifacts(cluster, tmp_path):
    code = tmp_path / "code"
    code.mkdir()
    (code / "job.py").write_text(
        "import json, os, pathlib, sys\n"
        "name, out = sys.argv[1], pathlib.Path(sys.argv[2])\n"
        "(out / 'sub').mkdir(); (out / 'sub' / 'name.txt').write_text(name)\n"
        "print(json.dumps({'argv': sys.argv[3:], 'made': open('made').read(), 'net': open('net.bin.gz').read(),\n"
        "    'mode': os.stat('net.bin.gz').st_mode & 0o222,\n"
        "    'env': [os.environ[n] for n in ('FIXED', 'LR', 'RINGRAFT_ARRAY_INDEX', 'CUDA_VISIBLE_DEVICES')]}))\n"
    )
    (tmp_path / "net.bin.gz").write_text("weights")
    hostile = f'a b; touch {tmp_path}/x $(id) "q" {{out}} {{lr}}'
    quoted = hostile.replace('"', '""')
    (tmp_path / "rows.csv").write_bytes(f'\ufeffname;lr\r\n"{quoted}";1e-3\r\n;\r\n\r\né;0.10\r\nc;3\r\n'.encode())
    done = cluster.cli(
        "run", "--workdir", code, "--setup", f"printf $FIXED > made; echo ran >> {tmp_path}/setups",
        "--env", "FIXED=é=1", "--env", "LR={lr}", "--input", tmp_path / "net.bin.gz", "--each", tmp_path / "rows.csv",
        "--target-node", "code", "--download", tmp_path / "out", "--json", "--",
        sys.executable, "job.py", "{name}", "{out}", "--lr={lr}", "{index}", "{other} {} {{x}} ${lr}",
    )  # fmt: skip
    answer = json.loads(done.stdout)
    assert {item["group"] for item in answer["items"]} == {answer["group"]}
    for index, (item, name, lr) in enumerate(
        zip(answer["items"], (hostile, "é", "c"), ("1e-3", "0.10", "3"), strict=True), 1
    ):
        assert item["result"] == {
            "argv": [f"--lr={lr}", str(index), "{other} {} {{x}} ${lr}"], "made": "é=1", "net": "weights", "mode": 0,
            "env": ["é=1", lr, str(index), ""],
        }  # fmt: skip
        assert (tmp_path / "out" / item["work_id"] / "sub" / "name.txt").read_text() == name
    assert (tmp_path / "setups").read_text() == "ran\n" and not (tmp_path / "x").exists()


TRAINING = """
import json, os, sys
lr = float(sys.argv[1])
with open(os.environ["RINGRAFT_METRICS_FILE"], "a") as file:
    for step in range(5):
        loss = float("nan") if lr > 1 and step >= 3 else lr - 0.5 + 1 / (1 + step)
        print(json.dumps({"step": step, "loss": loss}), file=file)
if lr == 0:
    sys.exit("no rate")
print(json.dumps({"lr": lr, "loss": loss}))
"""


def test_the_best_row_of_a_sweep_with_a_failure_and_a_divergence_comes_first(cluster, queue):
    rows = [{"lr": 2, "=tag": "=1+1"}, {"lr": 0, "=tag": "a;@b"}, {"lr": 0.8, "=tag": "-x"}, {"lr": 0.05, "=tag": -3}]
    job = queue.run([sys.executable, "-S", "-c", TRAINING, "{lr}"], each=rows, max_attempts=1)
    diverged, failed, second, best = (item.work_id for item in queue.wait_all(job))
    eventually(lambda: all(len(points) == 5 for points in queue.metrics_many(job.work_ids).values()))
    found = queue.compare(job.group, sort="loss")
    assert [row["work_id"] for row in found] == [best, second, failed, diverged]
    assert math.isnan(found[-1]["loss"]) and queue.item(diverged).result["loss"] == "NaN"
    assert list(queue.metrics_many(group=job.group, sort="-loss", limit=2)) == [second, best]

    table = list(csv.reader(cluster.cli("work", "compare", "--group", job.group, "-o", "csv").stdout.splitlines()))
    assert [row[2:6] for row in table] == [
        ["'=tag", "lr", "loss", "diverged"], ["-3", "0.05", "-0.25", "false"], ["'-x", "0.8", "0.5", "false"],
        ["a;'@b", "0", "-0.3", "false"], ["'=1+1", "2", "NaN", "true"],
    ]  # fmt: skip
    assert "=tag, lr, loss" in cluster.cli("work", "compare", "--group", job.group, "--sort", "-x", code=2).stderr
    plot = cluster.cli("work", "metrics", best, diverged, "loss").stdout.splitlines()
    assert plot[2].startswith(f"B {diverged}  diverged, NaN from step 3,") and "x" in plot[-3]
    of_group = cluster.cli("work", "metrics", "--group", job.group, "loss", "--limit", "2", "--json")
    assert [one["work_id"] for one in json.loads(of_group.stdout)["items"]] == [best, second]
    points = json.loads(cluster.cli("work", "metrics", "--group", job.group, "--json").stdout)["items"]
    assert [list(one["diverged"]) for one in points] == [[], [], [], ["loss"]]

    lines, _ = on_terminal(["-m", "ringraft", "work", "compare", best, second], columns=44, env=cluster.environment())
    assert lines[1].startswith(best) and "-0.25" in lines[1] and max(map(len, lines)) <= 44
    assert f"write --group {job.group}x" in cluster.cli("work", "compare", f"{job.group}x", code=4).stderr


def test_a_narrow_terminal_hides_the_results_that_are_the_same_in_all_rows(cluster, queue):
    result = '{"epochs": 10, "time": 100{index}, "loss": {index}}'
    job = queue.run(["echo", result], array="1-2", work_id="narrow")
    queue.wait_all(job)
    command = ["-m", "ringraft", "work", "compare", "--group", job.group]
    lines, _ = on_terminal(command, columns=42, env=cluster.environment())
    assert lines[0].split() == ["WORK", "ID", "STATE", "index", "loss", "time"]


def test_a_changed_setup_runs_again_and_a_failed_one_shows_its_output(queue):
    jobs = [queue.run(["cat", "made"], setup=f"echo '{{\"n\": {n}}}' > made", target_node="code") for n in (1, 2)]
    assert [queue.wait_all(job, wait_s=HANG_S)[0].result for job in jobs] == [{"n": 1}, {"n": 2}]
    broken = queue.run(["true"], setup="echo no compiler; exit 9", target_node="code", max_attempts=1)
    [item] = queue.wait_all(broken, wait_s=HANG_S)
    assert item.state == "FAILED" and "no compiler" in item.error


def test_an_input_stays_executable_and_a_large_one_is_uploaded_once(queue, tmp_path):
    (tmp_path / "engine").write_text('#!/bin/sh\necho "{\\"size\\": $(wc -c < data.bin)}"\n')
    (tmp_path / "engine").chmod(0o755)
    (tmp_path / "data.bin").write_bytes(bytes(LARGE_INPUT_BYTES + 1))
    totals = {}
    job = queue.run(
        ["./engine"],
        workdir=tmp_path,
        inputs=tmp_path.iterdir(),
        progress=lambda step, _, total: totals.update({step: total}),
    )
    assert queue.wait_all(job, wait_s=HANG_S)[0].result == {"size": LARGE_INPUT_BYTES + 1}
    assert totals["bundle"] < LARGE_INPUT_BYTES < totals["input data.bin"]


def test_a_quick_array_is_read_in_pages_and_not_item_by_item(cluster, queue, monkeypatch):
    monkeypatch.setattr(batches, "SINGLE_READS_MAX", 4)
    monkeypatch.setattr(batches, "POLL_S", 30)
    job, reads = queue.run(["echo", '{"n": {index}}'], array=range(8), target_node="code"), []

    async def wait():
        async with Client([cluster.nodes["n1"].url], token=SECRET, timeout_s=HANG_S) as client:
            get = client.get
            monkeypatch.setattr(client, "get", lambda path, **options: reads.append(path) or get(path, **options))
            return await batches.wait_all(client, job.group, job.work_ids, None)

    assert [item["result"]["n"] for item in asyncio.run(wait())] == list(range(8))
    assert sum(path.startswith("/work/item/") for path in reads) < 8


def test_an_id_that_is_in_use_adds_nothing_and_says_so(queue):
    first, second = (queue.run(["true"], work_id="once", array="1-2") for _ in range(2))
    assert first.work_ids == second.work_ids == ("once-1", "once-2")
    assert "not added again" in second.warnings[0] and not first.warnings


def test_follow_prints_the_output_and_exits_with_the_outcome(cluster):
    assert cluster.cli("run", "--follow", "--", "echo", "one  two").stdout == "one  two\n"
    script = "echo row $1; test $1 != 4"
    done = cluster.cli(
        "run", "-f", "--array", "2-4:2", "--id", "f", "--max-attempts", 1, "sh", "-c", script, "sh", "{index}", code=3
    )
    assert {"[f-2] row 2", "[f-4] row 4"} <= set(done.stdout.splitlines())
    assert "Traceback" not in done.stdout, "the output holds nothing of the worker's own code"
    assert "f-4 FAILED: " in done.stderr and "exit code 1" in done.stderr and "work retry --group f" in done.stderr


def test_follow_names_each_later_attempt(cluster, tmp_path):
    script = f"test -e {tmp_path}/again && echo second || {{ echo first; touch {tmp_path}/again; exit 1; }}"
    done = cluster.cli("run", "-f", "--array", "1", "--id", "again", "--target-node", "code", "sh", "-c", script)
    assert "[again-1] attempt 2, on code:\n" in done.stderr and "attempt 1" not in done.stderr
    assert done.stdout.endswith("[again-1] second\n")


def test_a_wait_says_why_the_item_has_not_started(cluster):
    words = ("run", "--follow", "--id", "later", "--not-before", "+1h", "true")
    with subprocess.Popen(
        [sys.executable, "-m", "ringraft", *words], env=cluster.environment(), stderr=subprocess.PIPE, text=True
    ) as process:
        try:
            line = next(line for line in process.stderr if line.startswith("later is "))
        finally:
            process.terminate()
    assert "it waits until" in line and line.endswith("see ringraft work why later\n")


def test_the_client_reads_decimal_commas_and_refuses_a_count_as_an_array(queue, tmp_path):
    (tmp_path / "rows.csv").write_text("lr;n\r\n0,5;1\r\n")
    job = queue.run([*ARGUMENTS, "{lr}"], each=tmp_path / "rows.csv", commas="decimal")
    assert queue.wait_all(job, wait_s=HANG_S)[0].result == {"argv": ["0.5"]}
    with pytest.raises(ValueError, match="commas is 'dot'"):
        queue.run(["true"], each=tmp_path / "rows.csv", commas="dot")
    with pytest.raises(ValueError, match="array is 3; give the indexes"):
        queue.run(["true"], array=3)


def test_ctrl_c_detaches_and_the_printed_command_cancels_within_the_grace(cluster, tmp_path):
    script = f"trap 'sleep 2.5; touch {tmp_path}/saved; exit' TERM; echo begun; while :; do sleep 0.1; done"
    command = [
        sys.executable,
        "-m",
        "ringraft",
        "run",
        "--follow",
        "--id",
        "long",
        "--grace-s",
        "60",
        "sh",
        "-c",
        script,
    ]
    with subprocess.Popen(
        command, env=cluster.environment(), stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    ) as process:  # fmt: skip
        assert process.stdout.readline() == "begun\n"
        process.send_signal(signal.SIGINT)
        errors = process.communicate(timeout=HANG_S)[1]
    assert process.returncode == 130 and "ringraft work cancel long" in errors
    assert cluster.item("long")["state"] == "RUNNING"
    cluster.cli("work", "cancel", "long")
    eventually((tmp_path / "saved").exists)


def test_the_scheduling_flags_reach_the_item(cluster):
    flags = ("--gpus", 0.25, "--cpus", 2, "--memory-gb", 3, "--nodes", 2, "--priority", 70, "--timeout-s", 9)
    done = cluster.cli("run", *flags, "--group", "flags", "--json", "--", "true")
    answer = json.loads(done.stdout)
    [work_id] = [item["work_id"] for item in answer["items"]]
    assert answer == {"group": "flags", "items": [{"work_id": work_id}]} and "warning" in done.stderr
    item = cluster.item(work_id)
    assert item["requirements"] == {"cpus": 2, "gpu": {"count": 0.25}, "memory_gb": 3}
    assert (item["gang"]["size"], item["priority"], item["timeout_s"]) == (2, 70, 9)


def test_a_secret_reaches_the_program_and_is_never_stored_or_served(cluster, queue):
    script = """echo "key $API_KEY ${#API_KEY}"; echo "{\\"k\\": \\"$API_KEY\\"}" | tee -a "$RINGRAFT_METRICS_FILE"
        [ $1 = 1 ] || { echo "bad $API_KEY" >&2; exit 1; }"""
    job = queue.run(["sh", "-c", script, "sh", "{index}"], secrets=["API_KEY"], array=[1, 2], max_attempts=1)
    good, bad = queue.wait_all(job, wait_s=HANG_S)
    assert (good.result, bad.state) == ({"k": "***"}, "FAILED") and "***" in bad.error
    assert {item.raw["history"][-1]["node_id"] for item in (good, bad)} == {"keyed"}
    assert f"key *** {len(API_KEY)}\n" in queue.logs(good.work_id)
    [plain] = queue.wait_all(queue.run(["sh", "-c", 'test -z "$API_KEY"'], target_node="keyed"), wait_s=HANG_S)
    assert plain.is_completed
    assert [path.name for path in files_containing(cluster.directory, API_KEY) if "runs" not in path.parts] == ["key"]


def test_why_names_the_missing_secret_and_the_workers_that_allow_no_code(cluster, queue):
    job = queue.run(["true"], secrets=["LOST"])
    assert "has the secret LOST in worker.secrets" in job.warnings[0]
    why = cluster.cli("work", "why", job.work_ids[0], code=1).stdout
    assert "has the secret LOST in worker.secrets" in why and "allow_code" in why
    assert "worker.secrets.LOST: /no/such cannot be read" in (cluster.directory / "keyed.err").read_text()
    for types in (None, [RUN_TYPE]):
        claimed = cluster.post("n1", "/work/claim", {"node_id": "any", "work_types": types, "max_items": 100}).ok()
        assert len(claimed["items"]) < 100 and RUN_TYPE not in {item["work_type"] for item in claimed["items"]}


def test_every_member_of_a_gang_gets_the_variables_of_torch_distributed(cluster, queue, tmp_path):
    command = print_gang_variables(tmp_path / "run")
    for work_id in (queue.run(command, nodes=2).work_ids[0], queue.add("g", gang={"size": 2}).work_id):
        assert queue.wait(work_id, wait_s=HANG_S).is_completed
        first, second = (eventually(lambda w=work_id, r=rank: queue.logs(w, rank=r)).split() for rank in (0, 1))
        assert first == ["127.0.0.1", first[1], "0", "2", "0", "2"] and 20_000 <= int(first[1]) < 30_000
        assert second == ["127.0.0.1", first[1], "1", "2", "1", "2"]


@pytest.mark.parametrize("size", [1200, pytest.param(10_000, marks=pytest.mark.long)])
def test_a_large_array_is_one_upload_and_one_row_and_is_cancelled_and_retried_as_one(cluster, queue, tmp_path, size):
    (tmp_path / "job.py").write_text(fresh())
    steps = []
    job = queue.run(
        ["true"], workdir=tmp_path, array=f"1-{size}", target_node="absent", progress=lambda *step: steps.append(step)
    )
    assert [step[0] for step in steps].count("bundle") == 1 and steps[-1] == ("items", size, size) and len(steps) > 2
    assert len(job.work_ids) == size and queue.group_counts(job.group) == {"PENDING": size}
    [row] = [line.split() for line in cluster.cli("work", "list").stdout.splitlines() if job.group in line]
    assert row[:4] == [job.group, RUN_TYPE, str(size), str(size)]
    assert queue.cancel(group=job.group) == size
    assert queue.retry(group=job.group) == size and queue.group_counts(job.group) == {"PENDING": size}
    queue.cancel(group=job.group)
    found = queue.wait_all(job, wait_s=HANG_S)
    assert [(item.config["index"], item.state) for item in found] == [(n, "CANCELLED") for n in range(1, size + 1)]


def test_work_add_reads_rows_from_a_file_or_standard_input(cluster, tmp_path):
    (tmp_path / "a.csv").write_text("work_id;Priority;n;fast;note\r\n007;70;1;TRUE;\r\n008;;2;FALSE;a,b\r\n")
    assert (
        cluster.cli("work", "add", "t", "n=9", "k=v", "--from", tmp_path / "a.csv", "--priority", 10).stdout
        == "007\n008\n"
    )
    assert [(item["priority"], item["config"]) for item in map(cluster.item, ("007", "008"))] == [
        (70, {"fast": True, "k": "v", "n": 1}), (10, {"fast": False, "k": "v", "n": 2, "note": "a,b"}),
    ]  # fmt: skip
    lines = '{"work_type": "t", "work_id": "j1", "lr": 0.5}\n\n{"work_type": "t", "priority": 500}\n'
    command = [sys.executable, "-m", "ringraft", "work", "add", "--from", "-"]
    done = subprocess.run(command, input=lines, env=cluster.environment(), capture_output=True, text=True, check=False)
    assert (
        done.returncode == 1
        and "standard input: line 3: priority" in done.stderr
        and "nothing was added" in done.stderr
    )
    assert cluster.get("n1", "/work/item/j1").status == 404


COMMAND = {"work_type": RUN_TYPE, "config": {"command": ["true"]}, "requirements": {"labels": {"never": "run"}}}
ROUTES = {
    "add": ("/work/add", COMMAND),
    "top-level keys": ("/work/add", {"work_type": RUN_TYPE, "command": ["true"], "target_node": "absent"}),
    "batch": ("/work/add_batch", {"items": [{"work_type": "t"}, COMMAND]}),
    "offline": ("/work/add?local=1", COMMAND | {"work_id": "offline"}),
    "campaign": ("/campaigns", COMMAND | {"target": 1}),
    "schedule": ("/schedules", {"every_s": 3600, "item": COMMAND}),
}


@pytest.mark.parametrize("node", ["n1", "stock"])
@pytest.mark.parametrize("route", ROUTES)
def test_only_a_developer_or_admin_adds_a_command_by_any_route_and_node(cluster, route, node):
    before = cluster.get("n1", "/work/status").ok()["total_items"]
    assert "role developer" in cluster.post_as("submitter", *ROUTES[route], node).refused(403, "forbidden")["detail"]
    assert cluster.get("n1", "/work/status").ok()["total_items"] == before
    cluster.post_as("developer", *ROUTES[route], node).ok()


@pytest.mark.parametrize("node", ["n1", "stock"])
async def test_a_submitter_adds_no_command_over_the_stream(cluster, node):
    async with Client([cluster.nodes[node].url], token=cluster.token("submitter")) as client, client.stream() as stream:
        answers = await stream.calls(
            [("add", COMMAND), ("add_batch", {"items": [COMMAND]}), ("add", {"work_type": "t"})]
        )
    assert [getattr(answer, "code", None) for answer in answers] == ["forbidden", "forbidden", None]


def test_a_worker_spawns_no_command(cluster):
    cluster.token("worker", node_id="rest")
    work_id = cluster.add(work_type="parent")
    lease = cluster.post_as("worker", "/work/claim", {"node_id": "rest", "work_types": ["parent"]}).ok()["work"][
        "lease"
    ]
    for follow_up in ({"spawn": [COMMAND]}, {"then": COMMAND}):
        body = {"work_id": work_id, "token": lease["token"], **follow_up}
        cluster.post_as("worker", "/work/complete", body).refused(403, "forbidden")
        cluster.post_as("worker", "/work/complete_batch", {"items": [body]}).refused(403, "forbidden")
        # The executor of this type writes its config to the result file.
        forwarded = cluster.final(
            cluster.post_as("submitter", "/work/add", {"work_type": "run", "config": follow_up}).ok()["work_id"]
        )
        assert forwarded["state"] == "FAILED" and "may not spawn" in forwarded["error"]


def test_a_submitter_cannot_forge_change_or_import_a_command(cluster, queue, tmp_path):
    cluster.post_as("submitter", "/work/add", {"work_type": "t", "requirements": {"code": True}}).refused(
        422, "unknown_field"
    )
    [work_id] = queue.run(["true"], target_node="absent").work_ids
    queue.cancel(work_id)
    cluster.post_as("submitter", "/work/retry", {"work_id": work_id, "config": {"command": ["id"]}}).refused(
        422, "unknown_field"
    )
    assert "role developer" in cluster.cli("run", "--", "true", role="submitter", code=7).stderr
    (tmp_path / "rows.jsonl").write_text(json.dumps(COMMAND))
    cluster.cli("work", "add", "--from", tmp_path / "rows.jsonl", role="submitter", code=7)
    with closing(sqlite3.connect(tmp_path / "old.db")) as database, database:
        database.execute("CREATE TABLE work_items (work_id, work_type, status, created_at, config)")
        database.execute(
            "INSERT INTO work_items VALUES ('old', ?, 'pending', 1, ?)", (RUN_TYPE, '{"command": ["true"]}')
        )
    refused = forking.run("ringraft", "import", str(tmp_path / "old.db"), environment=cluster.environment("submitter"))
    assert refused.returncode != 0 and "role developer" in refused.stdout + refused.stderr
    assert cluster.get("n1", "/work/item/old").status == 404


def test_a_work_type_named_run_is_still_the_users_own(cluster):
    added = cluster.post_as(
        "submitter", "/work/add", {"work_type": "run", "config": {"result": {"command": ["id"]}}}
    ).ok()
    assert cluster.final(added["work_id"])["result"] == {"command": ["id"]}


def test_a_campaign_and_a_schedule_run_their_command(cluster, queue):
    item = {"work_type": RUN_TYPE, "config": {"command": [*ARGUMENTS, "x"]}}
    cluster.post_as("developer", "/campaigns", item | {"campaign_id": "twice", "target": 2}).ok()
    cluster.post_as("developer", "/schedules", {"schedule_id": "nightly", "every_s": 86400, "item": item}).ok()
    cluster.post_as("submitter", "/schedules/nightly/run", {}).ok()

    def results():
        found = [
            one.result for one in queue.items(state="COMPLETED", work_type=RUN_TYPE) if one.config == item["config"]
        ]
        return len(found) == 3 and found

    assert eventually(results) == [{"argv": ["x"]}] * 3


def test_a_wrong_config_is_refused_with_its_field(queue):
    with pytest.raises(ApiError, match="/config/command must be"):
        queue.add(RUN_TYPE, {"command": "echo hello"})
    with pytest.raises(ApiError, match=r"/config/inputs/\.\."):
        queue.add(RUN_TYPE, {"command": ["true"], "inputs": {"..": "0" * 64}})


def write(root, files):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    return root


def ran(queue, command, **options):
    [item] = queue.wait_all(queue.run(command, **options), wait_s=HANG_S)
    return item


INSTALL = """
echo ran >> $COUNT; echo "key $API_KEY"; [ -n "$API_KEY" ]
$PYTHON -m venv --without-pip .venv; site=$(echo .venv/lib/*/site-packages)
echo $PWD/src > $site/project.pth
printf '#!%s\nimport project\n' $PWD/.venv/bin/python > .venv/bin/train; chmod +x .venv/bin/train
mkdir $site/large; cd $site/large; seq 1001 | xargs touch; echo installed > data
"""
"""Leaves what an installer does for an editable project with one script and one large dependency."""


def test_an_edit_reuses_the_setup_and_each_item_has_its_own_environment(queue, tmp_path):
    project = write(tmp_path / "project", {"install.sh": INSTALL, "lock": "1"})

    def run(version, script=".venv/bin/train"):
        write(project, {"src/project.py": f"print('{{\"version\": {version}}}')"})
        item = ran(
            queue, ["sh", "-ec", script], workdir=project, setup="sh -e install.sh", secrets=["API_KEY"],
            setup_files=["install.sh", project / "lock"], env={"COUNT": tmp_path / "count", "PYTHON": sys.executable},
        )  # fmt: skip
        assert item.result == {"version": version}, item.error
        return len((tmp_path / "count").read_text().split()), queue.logs(item.work_id)

    site = "$(echo .venv/lib/*/site-packages)"
    count, output = run(1, f".venv/bin/train; echo /nowhere > {site}/project.pth; rm {site}/large/data")
    assert count == 1 and "key ***" in output
    assert run(1, f"grep -q installed {site}/large/data; .venv/bin/train")[0] == 1
    assert run(2, f"chmod u+w {site}/large/data; echo damaged > {site}/large/data; .venv/bin/train")[0] == 1
    count, output = run(3, f"grep -q installed {site}/large/data; .venv/bin/train")
    assert count == 2 and "an earlier item wrote into its file" in output
    write(project, {"lock": "2"})
    assert run(3)[0] == 3


def test_a_setup_runs_again_when_a_file_that_it_has_read_changes(queue, tmp_path):
    project, count = tmp_path / "project", tmp_path / "count"
    setup = f"echo ran >> {count}; cat $(cut -c4- requirements.txt) > installed"

    def run(files):
        write(project, files)
        options = {"workdir": project, "setup": setup, "setup_files": ["requirements.txt"], "target_node": "code"}
        item = ran(queue, ["cat", "installed"], **options)
        return item.result["six"], len(count.read_text().split()), "it reads pins/base" in queue.logs(item.work_id)

    assert run({"requirements.txt": "-r pins/base.txt", "pins/base.txt": '{"six": 16}', "a.py": ""}) == (16, 1, False)
    assert run({"a.py": "edited"}) == (16, 1, False)
    assert run({"pins/base.txt": '{"six": 17}'}) == (17, 2, True)
    assert run({"pins/base.txt": '{"six": 16}', "a.py": "edited again"}) == (16, 2, False)


def test_a_setup_that_changes_other_files_is_not_reused(queue, tmp_path):
    options = {"workdir": tmp_path, "setup": "sed -i s/x/1/ result", "setup_files": ["lock"], "target_node": "code"}
    for name in "ab":
        write(tmp_path, {"lock": "", "result": f'{{"{name}": x}}'})
        item = ran(queue, ["cat", "result"], **options)
        assert item.result == {name: 1}
    assert "because it changed result, which is not a setup file" in queue.logs(item.work_id)
    with pytest.raises(ValueError, match="--setup-file other is not a file"):
        queue.run(["true"], **options | {"setup_files": ["other"]})
    write(tmp_path, {".gitignore": "lock"})
    with pytest.raises(ValueError, match="the setup file lock is not in the bundle"):
        queue.run(["true"], **options)


def test_variables_reach_the_program_and_credentials_do_not(cluster, queue, tmp_path):
    job = write(tmp_path / "job", {".env": "LR=0.1\nSEED=1\n", "data/vast.key": "made up", "data/a": ""})
    script = 'echo "{\\"seen\\": \\"$SEED $LR $(echo $(find .env data -type f))\\"}"'
    words = ("--workdir", job, "--input", job / "data", "--env-file", job / ".env", "--wait", "--json")
    done = cluster.cli("run", *words, "--", "SEED=3", "sh", "-c", script)
    [item] = json.loads(done.stdout)["items"]
    assert item["result"] == {"seen": "3 0.1 data/a"}
    assert ".env, data/vast.key" in done.stderr and f"{job}/data/vast.key" in done.stderr
    again = cluster.cli("work", "rerun", item["work_id"], "--json", "--", "SEED=4", "true")
    [row] = json.loads(again.stdout)["items"]
    assert cluster.get("n1", f"/work/item/{row['work_id']}").ok()["config"]["env"] == {"LR": "0.1", "SEED": "4"}


def test_an_input_may_be_a_directory(queue, tmp_path):
    data = write(tmp_path / "données 1", {".gitignore": "*", "a/b.json": '{"found": true}'})
    assert ran(queue, ["cat", "données 1/a/b.json"], inputs=[f"{data}/"]).result == {"found": True}


@pytest.mark.parametrize("fault", ["exit 1", "ln -s /etc/passwd $1/link", "echo '[' > $RINGRAFT_RESULT_FILE"])
def test_the_model_of_a_failed_item_can_be_downloaded(cluster, queue, tmp_path, fault):
    script = f"echo weights > $1/model.pt; {fault}"
    item = ran(queue, ["sh", "-c", script, "sh", "{out}"], max_attempts=1)
    assert (item.raw["state"], item.raw["artifacts"]) == ("FAILED", None)
    assert "did not complete" in cluster.cli("work", "download", item.work_id, "--to", tmp_path, code=1).stderr
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {"model.pt": "weights\n"}


def test_no_download_passes_unfinished_files_off_as_whole(cluster, queue, tmp_path, caplog):
    group = fresh()
    good, empty = (ran(queue, ["sh", "-c", script, "sh", "{out}"], max_attempts=1, group=group)
                   for script in ("echo whole > $1/model.pt", "exit 1"))  # fmt: skip
    cluster.cli("work", "download", "--group", group, "--to", tmp_path / "whole")
    cluster.cli("work", "download", empty.work_id, "--to", tmp_path / "nothing", code=1)
    bad = ran(queue, ["sh", "-c", "echo half > $1/model.pt; exit 1", "sh", "{out}"], max_attempts=1, group=group)

    done = cluster.cli("work", "download", "--group", group, "--json", "--to", tmp_path / "command")
    assert len(json.loads(done.stdout)["items"]) == 2 and bad.work_id in json.loads(done.stdout)["not_completed"]
    assert bad.work_id in done.stderr
    assert queue.download(group=group, to=tmp_path / "python") == [tmp_path / "python" / good.work_id / "model.pt"]
    assert f"the files of {bad.work_id} are from attempts that did not complete" in caplog.text
    with pytest.raises(TransferError, match="is FAILED"):
        queue.download(bad.work_id, tmp_path / "one" / bad.work_id)
    for name in ("command", "python", "one"):
        assert (tmp_path / name / bad.work_id / "model.pt").read_text() == "half\n"


def test_python_downloads_a_failed_items_checkpoint_as_the_command_does(cluster, queue, tmp_path):
    script = "echo 7 >$1/step; head -c 200000 /dev/zero >$1/large; ln -s step $1/last; exit 1"
    item = ran(queue, ["sh", "-c", script, "sh", "{checkpoint}"], max_attempts=1)
    cluster.cli("work", "download", item.work_id, "--to", tmp_path / "command", code=1)
    with pytest.raises(TransferError, match="may be unfinished"):
        queue.download(item.work_id, tmp_path / "python")
    for name in ("command", "python"):
        files = {path.name: path.read_text() for path in (tmp_path / name / "checkpoint").iterdir()}
        assert files == {"step": "7\n", "last": "7\n", "large": "\0" * 200_000}


def test_a_command_under_setsid_is_waited_for(queue):
    """In the leader of a process group, ``setsid`` forks and exits with 0 at once."""
    assert ran(queue, ["setsid", "sh", "-c", """echo '{"ok": 1}'"""]).result == {"ok": 1}
    assert "exit code 7" in ran(queue, ["setsid", "sh", "-c", "exit 7"], max_attempts=1).raw["error"]


def test_run_warns_of_the_files_of_a_failed_program(cluster, tmp_path):
    command = ("sh", "-c", "echo weights > $1/model.pt; exit 1", "sh", "{out}")
    done = cluster.cli("run", "--max-attempts", "1", "--download", tmp_path, "--", *command, code=3)
    assert "may be unfinished" in done.stderr and (tmp_path / "model.pt").exists()


def test_a_save_that_was_cut_off_between_two_files_is_passed_over(queue):
    script = """
        cd $RINGRAFT_CHECKPOINT_DIR
        save() { mkdir checkpoint-$1; echo $1 > checkpoint-$1/model; [ $2 ] || echo $1 > checkpoint-$1/state; }
        [ -e checkpoint-100 ] || { save 100; save 200 half; exit 1; }
        step=$(cat $(ls | tail -1)/state) && echo "{\\"resumed\\": $step}"
    """
    item = ran(queue, ["sh", "-c", script])
    assert item.result == {"resumed": 100}
    assert "resuming without checkpoint-200" in queue.logs(item.work_id)


def test_every_rank_finds_the_shards_of_all_and_its_own_first(queue, tmp_path):
    script = f"""
        cd $RINGRAFT_CHECKPOINT_DIR
        if [ ! -e own ]; then echo $RANK | tee own > shard-$RANK; touch {tmp_path}/$RANK
            until [ -e {tmp_path}/0 -a -e {tmp_path}/1 ]; do sleep 0.05; done; exit 1; fi
        echo $(cat own shard-*) > {tmp_path}/new.$RANK; mv {tmp_path}/new.$RANK {tmp_path}/seen.$RANK
        until [ -e {tmp_path}/seen.1 ]; do sleep 0.05; done
    """
    ran(queue, ["sh", "-c", "trap '' TERM;" + script], nodes=2)
    assert [(tmp_path / f"seen.{rank}").read_text() for rank in (0, 1)] == ["0 0 1\n", "1 0 1\n"]


TENSORBOARD_PROGRAM = """
import importlib, os, sys, time
writer = importlib.import_module(sys.argv[1]).SummaryWriter(**({"flush_secs": 1} if "X" in sys.argv[1] else {}))
for step in range(3):
    writer.add_scalar("train/loss", 1 / 2**step, step)
while not os.path.exists(sys.argv[2]):
    time.sleep(0.05)
writer.add_scalar("train/loss", float("nan"), 3)
writer.close()
"""


@pytest.mark.parametrize(
    "module", ["tensorboardX", pytest.param("torch.utils.tensorboard", marks=(pytest.mark.long, pytest.mark.torch))]
)
def test_tensorboard_scalars_are_metrics_while_the_program_runs(cluster, queue, tmp_path, module):
    python = sys.executable if module == "tensorboardX" else shutil.which("python3")
    if module != "tensorboardX" and subprocess.run([python, "-c", f"import {module}"], check=False).returncode:
        pytest.skip("the python3 on PATH has no torch or no tensorboard")
    work_id = queue.run([python, "-c", TENSORBOARD_PROGRAM, module, str(tmp_path / "go")]).work_ids[0]

    def losses():
        return [point["train/loss"] for point in cluster.get("n1", f"/work/item/{work_id}/metrics").ok()["items"]]

    eventually(lambda: losses() == [1, 0.5, 0.25])
    (tmp_path / "go").touch()
    assert cluster.final(work_id)["state"] == "COMPLETED"
    assert losses() == [1, 0.5, 0.25, "NaN"]
