"""Three voters that a release ran on its recorded data are stopped, and only two come back with this release."""

from __future__ import annotations

import json
from contextlib import closing

import pytest

from chaos.live.builds import NO_HISTORY, has_history, release_code
from ringraft.state.encoding.versions import OLDEST_LIVE_VERSION
from tests.breadth import sampled
from tests.compat import receiver
from tests.compat.releases import RELEASES
from tests.compat.test_release import AS_RECORDED, SECRET, WITH_SECRET, assert_reads, unpacked
from tests.integration.backup_kit import address, ringraft
from tests.integration.cluster import Cluster, voter_process
from tests.waiting import eventually

pytestmark = [pytest.mark.process, pytest.mark.skipif(not has_history(), reason=NO_HISTORY)]

FLAGS = (*WITH_SECRET, *AS_RECORDED)
VOTERS = ("n1", "n2", "n3")


class Grown(Cluster):
    """The recorded voter n1, and two that join it."""

    def __init__(self, directory):
        super().__init__(directory)
        self.headers = {"Authorization": f"Bearer {SECRET}"}
        self.binds = {name: f"127.0.0.1:{port}" for name, port in zip(VOTERS, self.ports, strict=True)}

    def run(self, *names, build=None):
        first = self.binds["n1"]
        for name in names:
            words = (f"n1={first}", *FLAGS) if name == "n1" else (None, "--join", first, *FLAGS)
            environment = build and {"PYTHONPATH": str(build)}
            node = voter_process(self.directory, name, self.binds[name], *words, environment=environment)
            node.build, self.nodes[name] = build or node.build, node
            node.start()
        for name in names:
            self.nodes[name].wait_ready()

    def admit(self, name):
        eventually(lambda: self.post("n1", f"/raft/members/{name}", {"address": self.binds[name]}).status == 200)

    def assert_digests_agree(self, *names):
        def at_one_index():
            found = [self.get(name, "/raft/digest").ok() for name in names]
            return len({one["index"] for one in found}) == 1 and found

        assert len({one["sha256"] for one in eventually(at_one_index)}) == 1


@pytest.fixture
def cluster(release, tmp_path):
    recorded = RELEASES[release]
    build = release_code(recorded.commit, tmp_path / "build")
    with receiver.listening(eventually), closing(Grown(unpacked(recorded.directory, tmp_path))) as found:
        found.run(*VOTERS, build=build)
        found.admit("n2")
        found.admit("n3")
        found.add(work_id="before", work_type="probe")
        found.catch_up()
        found.close()
        found.run("n1", "n2")
        found.leader()
        yield found


def assert_items_as_recorded(cluster, release):
    expected = json.loads((RELEASES[release].directory / "expected.json").read_text())
    paths = (f"/work/item/{name}" for name in ("archived", "ran", "failed", "cancelled", "blocked", "trained"))
    assert_reads(cluster, {path: expected[path] for path in paths})
    assert cluster.item("before", "n2")["state"] == "PENDING"


@pytest.mark.parametrize("release", sampled(RELEASES, usual=["0.8.0"]))
def test_two_of_three_serve_the_data_and_take_work_once_the_third_is_upgraded(cluster, release):
    assert_items_as_recorded(cluster, release)
    cluster.assert_digests_agree("n1", "n2")
    if RELEASES[release].command_version < OLDEST_LIVE_VERSION:
        early = cluster.post("n2", "/work/add", {"work_type": "probe"}, headers={"X-Ringraft-Timeout": "1"})
        assert "start n3 with this release" in early.refused(503, "upgrading")["detail"]
    else:
        cluster.add("n2", work_type="probe")

    cluster.run("n3")
    assert cluster.item(cluster.add("n2", work_type="probe"), "n3")["state"] == "PENDING"
    assert_items_as_recorded(cluster, release)
    cluster.assert_digests_agree(*VOTERS)


@pytest.mark.parametrize("release", ["0.8.0"])
def test_two_of_three_take_work_once_the_third_is_removed(cluster, release):
    follower = next(name for name in ("n1", "n2") if name != cluster.leader())
    ringraft("node", "members", "remove", "n3", "--addr", address(cluster, follower), "--token", SECRET)
    assert cluster.item(cluster.add(work_type="probe"), "n2")["state"] == "PENDING"
    assert_items_as_recorded(cluster, release)
    cluster.assert_digests_agree("n1", "n2")
