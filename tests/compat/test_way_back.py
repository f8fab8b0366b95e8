"""The steps of docs/operations/upgrade.md that take an upgraded cluster back, with the older release's real code."""

import subprocess
import sys

import pytest

from chaos.live.builds import LAST_RELEASE, NO_HISTORY, has_history, release_code
from ringraft.rescue.backup import state_chunks
from ringraft.state.machine import StateMachine
from ringraft.state.model import COMMAND_VERSION
from tests import forking
from tests.compat.releases import RELEASES
from tests.integration.cluster import Cluster
from tests.integration.commands import SECRET, SECURED
from tests.node.processes import ROOT
from tests.waiting import HANG_S, eventually

pytestmark = [pytest.mark.long, pytest.mark.timeout(900), pytest.mark.skipif(not has_history(), reason=NO_HISTORY)]


@pytest.fixture
def cluster(tmp_path):
    cluster = Cluster(tmp_path, "--set", "queue.retention_s=1", voters=1, environment=SECURED)
    cluster.headers = {"Authorization": f"Bearer {SECRET}"}
    yield cluster
    cluster.close()


@pytest.mark.parametrize("release", ["last", "0.9.0"])
def test_the_way_back_keeps_an_upload_and_a_finished_jobs_model(cluster, tmp_path, release):
    old = release_code(LAST_RELEASE if release == "last" else RELEASES[release].commit, tmp_path / "old")
    voter = cluster.nodes["n1"]

    def old_cli(*words):
        given = {"PYTHONPATH": str(old), "RINGRAFT_ADDR": voter.url, "RINGRAFT_TOKEN": SECRET}
        command = [sys.executable, "-m", "ringraft", *map(str, words)]
        environment = forking.clean_environment() | given
        ran = subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=HANG_S, check=False
        )
        assert ran.returncode == 0, ran.stderr
        return ran.stdout

    def run_job(model):
        work_id = old_cli("run", "--", "sh", "-c", f'echo {model} > "$0/model.pt"', "{out}").strip()
        assert cluster.final(work_id)["state"] == "COMPLETED"
        return work_id

    def agreed_version():
        (path := tmp_path / "probe.backup").write_bytes(cluster.get("n1", "/admin/backup").raw)
        return StateMachine.restore(state_chunks(path)).voter_table.version

    def switch(node, build):
        node.terminate()
        node.build = build
        node.start().wait_ready()

    voter.build = old
    cluster.start()
    worker = cluster.worker("w1", "--set", "worker.allow_code=true", environment=SECURED)
    switch(worker, old)
    work_id = run_job("weights")
    (tmp_path / "data.bin").write_text("uploaded")
    upload = old_cli("data", "put", "data.bin").split()[0]
    eventually(lambda: not cluster.get("n1", "/work/status").ok()["by_status"]["COMPLETED"])
    old_cli("backup", "create", "before-upgrade.backup", "--files", "backup-files")

    old_version = agreed_version()
    assert old_version < COMMAND_VERSION
    switch(worker, ROOT)
    switch(voter, ROOT)
    eventually(lambda: agreed_version() == COMMAND_VERSION)

    worker.terminate()
    voter.terminate()
    upgraded = voter.data_dir.rename(tmp_path / "n1.upgraded")
    place = ("--data-dir", voter.data_dir, "--node-id", "n1", "--peers", cluster.peers)
    old_cli("backup", "restore", "before-upgrade.backup", "--files", "backup-files", *place)
    if release == "0.9.0":
        assert not [path for path in voter.data_dir.glob("files/??/*") if path.read_text() == "weights\n"]
        subprocess.run(["cp", "-aln", f"{upgraded}/files/.", f"{voter.data_dir}/files/"], check=True)
    voter.build = worker.build = old
    cluster.start()

    assert agreed_version() == old_version
    old_cli("data", "check")
    old_cli("work", "download", work_id, "--to", "job")
    old_cli("data", "get", upload, "--to", "upload.bin")
    assert [path.read_text() for path in (tmp_path / "job").rglob("model.pt")] == ["weights\n"]
    assert (tmp_path / "upload.bin").read_text() == "uploaded"
    run_job("more weights")
