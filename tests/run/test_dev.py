"""``ringraft run`` on a dev cluster: who may run commands, and the commands of the manual's pages on jobs."""

import hashlib
import json
import re
import signal
import subprocess
import sys

import pytest

from ringraft.items import run_config
from tests.docs.pages import assert_output_is_true, code, files, listed
from tests.forking import clean_environment
from tests.integration.cluster import call
from tests.node.processes import ROOT, STEADY, free_ports
from tests.waiting import eventually

pytestmark = pytest.mark.timeout(600)
END_S = 300
TUTORIAL = "docs/tutorials/sweep.md"


class Dev:
    def __init__(self, directory, *options, **variables):
        self.directory = directory
        self.printed = ""
        self.environment = clean_environment() | {"PYTHONPATH": str(ROOT), "TMPDIR": str(directory)} | variables
        self.environment["XDG_DATA_HOME"] = str(directory)
        command = [
            sys.executable,
            "-P",
            "-m",
            "ringraft",
            "dev",
            "--port",
            str(free_ports(1)[0]),
            *STEADY,
            *options,
        ]
        with (directory / "dev.err").open("w") as errors:
            self.process = subprocess.Popen(
                command, env=self.environment, text=True, stdout=subprocess.PIPE, stderr=errors
            )
        self.url = self.environment["RINGRAFT_ADDR"] = self.process.stdout.readline().strip()

    def type(self, line, code=0, **environment):
        script = f'ringraft() {{ "{sys.executable}" -P -m ringraft "$@"; }}\n{line}'
        done = subprocess.run(
            ["bash", "-c", script], cwd=self.directory, env=self.environment | environment, capture_output=True,
            text=True, timeout=END_S, check=False,
        )  # fmt: skip
        assert done.returncode == code, (line, done.stdout, done.stderr)
        self.printed += done.stdout + done.stderr
        return done

    def stop(self):
        self.process.send_signal(signal.SIGTERM)
        self.process.communicate(timeout=END_S)

    def check_output(self, name, command=None):
        """Compare a how-to page with what was printed since the last check."""
        assert_output_is_true(f"docs/how-to/{name}.md", self.printed, command)
        self.printed = ""


@pytest.fixture(scope="module")
def dev(tmp_path_factory):
    found = Dev(tmp_path_factory.mktemp("dev"), "--workers", "2")
    try:
        found.type(*how_to("run-a-program", "game init"))
        yield found
    finally:
        found.stop()


def test_a_large_file_is_stored_once_and_no_program_changes_it(dev):
    dev.type("ringraft run --id large --wait -- sh -c 'head -c 3000000 /dev/urandom > {out}/large.bin'")
    dev.type("ringraft work download large --to large")
    content = (dev.directory / "large/large.bin").read_bytes()
    stored = list(dev.directory.glob(f"ringraft/dev-*/*/files/??/{hashlib.sha256(content).hexdigest()}"))
    assert len(stored) == 2 and stored[0].samefile(stored[1])
    script = "ls -iL large.bin && chmod u+w large.bin && echo damage > large.bin"
    inode = stored[0].stat().st_ino
    printed = dev.type(f"ringraft run --input large/large.bin --follow -- sh -c '{script}'").stdout
    assert printed.split()[0] == str(inode)
    assert all(path.read_bytes() == content for path in stored)
    dev.printed = ""


def how_to(name, *fragments):
    """The commands of a how-to page that contain all the fragments."""
    return [line for line in listed(f"docs/how-to/{name}.md") if all(fragment in line for fragment in fragments)]


def test_only_the_user_who_started_the_cluster_runs_commands(dev, tmp_path):
    [item] = json.loads(dev.type("ringraft run --workdir examples/sweep --setup true --wait --json -- true").stdout)[
        "items"
    ]
    assert (item["state"], item["result"]) == ("COMPLETED", {})
    mark = tmp_path / "ran"
    # Another user has a different private directory, which has no state file of this dev cluster.
    assert "only the user who started it" in dev.type(f"ringraft run touch {mark}", 7, TMPDIR=str(tmp_path)).stderr
    own = {"work_type": item["work_type"], "work_id": item["work_id"], "config": item["config"]}
    changes = ({"command": ["touch", str(mark)]}, {"setup": f"touch {mark}"}, {"env": {"LD_PRELOAD": "x"}},
               {"inputs": {"true": "0" * 64}}, {"values": {"a": "b"}}, {"bundle": "0" * 64})  # fmt: skip
    for forged in (*(own | {"config": own["config"] | change} for change in changes), own | {"work_id": "copy"}):
        call(dev.url, "POST", "/work/add", forged).refused(403, "forbidden")
    del own["work_id"]
    call(dev.url, "POST", "/schedules", {"every_s": 60, "item": own}).refused(403, "forbidden")
    call(dev.url, "POST", "/campaigns", own | {"target": 1}).refused(403, "forbidden")

    # Without a secret any local user can write to the log, so the workers check the approval too.
    dev.type(f"ringraft work pause {run_config.RUN_TYPE} && ringraft run --id revoked touch {mark}")
    digest = run_config.digest({"command": ["touch", str(mark)]}, "revoked")
    [approval] = dev.directory.glob(f"ringraft/dev-*/approved-bundles/{digest}")
    approval.unlink()
    call(dev.url, "POST", f"/work/types/{run_config.RUN_TYPE}/resume", {}).ok()
    error = eventually(lambda: call(dev.url, "GET", "/work/item/revoked").ok()["error"])
    assert "only the user who started it" in error and not mark.exists()


@pytest.mark.long
def test_the_array_of_the_page_is_cancelled_retried_and_awaited(dev):
    lines = how_to("run-a-program", "seeds")
    *_, waited, _ = map(dev.type, lines)
    assert waited.stdout.count("COMPLETED") == 100


def test_the_input_of_the_page_reaches_its_program(dev):
    [line] = how_to("run-a-program", "--input")
    assert dev.type(line).stdout == "4 sweep.csv\n"
    dev.check_output("run-a-program", "--input")


def test_the_items_of_the_page_on_gpus_say_why_they_wait(dev):
    for line in how_to("gpus", "ringraft run"):
        dev.type(line)
    [why] = how_to("gpus", "work why")
    assert "w1 cannot run it" in dev.type(why, 1).stdout
    dev.check_output("gpus")


@pytest.mark.usefixtures("torch_python")
def test_the_single_run_of_the_page_is_followed_and_downloaded(dev):
    followed, shown, logs, _ = map(dev.type, how_to("run-a-program", "first-run"))
    assert "step 200: loss" in followed.stdout and logs.stdout == followed.stdout and "COMPLETED" in shown.stdout
    assert (dev.directory / "results" / "model.pt").is_file()
    dev.check_output("run-a-program", "first-run")


@pytest.mark.usefixtures("torch_python")
def test_the_sweep_of_the_tutorial_brings_back_a_model_for_each_row_and_is_compared(dev):
    [rows] = [text for text in code(TUTORIAL, "text") if text.startswith("lr,hidden")]
    (dev.directory / "mysweep").mkdir()
    for name, text in (files(TUTORIAL) | {"mysweep/sweep.csv": rows}).items():
        (dev.directory / name).write_text(text)
    for line in listed(TUTORIAL):
        if not line.startswith("ringraft dev"):  # This cluster is running.
            dev.type(line)
    assert len({path.read_bytes() for path in dev.directory.glob("results/*/model.pt")}) == 6
    by_last, by_lowest, *_ = (dev.type(line).stdout.splitlines() for line in how_to("sweeps"))
    assert [row.split()[0] for row in by_last] != [row.split()[0] for row in by_lowest]
    assert (dev.directory / "table.csv").read_text().startswith("work_id,state,hidden,lr,val_loss,")
    dev.check_output("sweeps")


@pytest.mark.usefixtures("torch_python")
def test_the_python_program_of_the_page_downloads_the_best_model(dev):
    [program] = code("docs/how-to/python.md", "python")
    (dev.directory / "page.py").write_text(program.replace("127.0.0.1:8770", dev.url))
    assert dev.type(f"{sys.executable} page.py").stdout.startswith("0.01 ")
    assert (dev.directory / "best" / "model.pt").is_file()
    dev.check_output("python", "SyncQueue")


@pytest.mark.usefixtures("torch_python")
@pytest.mark.parametrize(("launcher", "size"), [("python3", 2), ("torchrun", 4)])
def test_the_all_reduce_of_the_page_sums_over_both_workers(dev, launcher, size):
    [line] = how_to("several-machines", f"-- {launcher}")
    output = dev.type(line).stdout
    for rank in range(size):
        assert json.dumps({"rank": rank, "world_size": size, "sum": size * (size + 1) // 2}) in output
    assert "[rank 1] " in output
    dev.check_output("several-machines")


@pytest.mark.usefixtures("torch_python")
def test_the_training_of_the_page_resumes_after_its_worker_is_killed(dev):
    _, run, show, kill, logs = how_to("checkpoints")
    dev.type(run)
    item = eventually(
        lambda: "checkpoint" in (found := call(dev.url, "GET", "/work/item/resume").ok()) and found, END_S
    )
    assert "checkpoint" in dev.type(show).stdout
    dev.type(kill.replace("w1", item["lease"]["node_id"]))
    starts = re.findall(r"starting after step (\d+)", dev.type(logs).stdout)
    assert int(starts[-1]) > 0
    dev.check_output("checkpoints")


def test_the_page_on_secrets(dev):
    *_, used = [dev.type(line).stdout for line in how_to("secrets")]
    assert used == "the key is ***\n"
    dev.check_output("secrets")


def test_only_the_user_who_started_the_cluster_uses_exec(dev, tmp_path):
    dev.type("ringraft run --id entered -- sh -c 'echo ready; sleep 3600'")
    eventually(lambda: call(dev.url, "GET", "/work/item/entered/output").ok()["text"])
    assert dev.type("ringraft work exec entered -- printenv RINGRAFT_WORK_ID").stdout == "entered\n"
    assert "only the user who started it" in dev.type("ringraft work exec entered true", 7, TMPDIR=str(tmp_path)).stderr
    dev.type("ringraft work cancel entered")
