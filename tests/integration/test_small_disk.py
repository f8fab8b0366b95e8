"""A voter on a small ext4 file system runs out of bytes and then of inodes, under jobs and an endless loop."""

import contextlib
import hashlib
import itertools
import json
import os
import re
import subprocess

import pytest

from tests.integration.cluster import Cluster
from tests.integration.commands import SECRET, SECURED, answer, cli
from tests.waiting import eventually

pytestmark = pytest.mark.timeout(900)

MIB = 1 << 20
SETTINGS = (
    "data.sync_s=1",
    f"data.free_bytes_min={16 * MIB}",
    f"data.spare_bytes={4 * MIB}",
    "raft.snapshot_entries=100",
    "campaign.training_window=8",
)
GAME = {
    "game.yaml": """
name: toy
selfplay: {command: [sh, -c, 'head -c 40000 /dev/urandom > "$0/games.bin"; sleep 0.5', "{out}"]}
train: {command: [sh, -c, 'head -c 1000 /dev/urandom > "$0/model.bin"', "{out}"]}
match: {command: [sh, match.sh, "{num_games}"]}
""",
    "match.sh": """echo "{\\"wins\\": 0, \\"draws\\": $1, \\"losses\\": 0}" """,
}
LOOP = {"endless": True, "gate": False, "num_games": 8, "games_per_item": 1, "judge_games": 2, "window_games": 8}
JOBS = {
    "large": 'head -c 12000000 /dev/urandom > "$RINGRAFT_OUTPUT_DIR/weights"',
    "tiny": 'cd "$RINGRAFT_OUTPUT_DIR"; head -c 2000 /dev/urandom | split -b 20',
    "small": 'echo kept > "$RINGRAFT_OUTPUT_DIR/note"',
}
FILES_OF = {"large": 1, "tiny": 100, "small": 1}


@pytest.fixture
def disk(tmp_path):
    (path := tmp_path / "n1").mkdir()
    with (image := tmp_path / "disk.img").open("wb") as file:
        file.truncate(128 * MIB)
    commands = ["mkfs.ext4", "-q", "-b", "4096", "-N", "2000", "-m", "0", image], ["mount", "-o", "loop", image, path]
    try:
        for command in commands:
            subprocess.run(command, check=True, capture_output=True)
    except (OSError, subprocess.CalledProcessError):
        pytest.skip("cannot mount an ext4 image")
    (path / "lost+found").rmdir()
    path.chmod(0o700)
    yield path
    subprocess.run(["umount", "--lazy", path], check=True)


class User:
    def __init__(self, cluster):
        self.cluster, self.numbers = cluster, itertools.count()
        self.jobs, self.deleted = {}, set()
        """The kind and the id of each group's job, and the groups that were deleted."""

    def get(self, path):
        return self.cluster.get("n1", path).ok()

    def add(self, kind):
        group = f"{kind}{next(self.numbers)}"
        self.jobs[group] = kind, self.cluster.add(work_type=kind, group=group)
        return self.jobs[group][1]

    def fill(self, kind):
        """Run jobs until one has to wait for room, and return its id."""
        for _ in range(50):
            work_id = self.add(kind)
            if eventually(lambda work_id=work_id: self.outcome(work_id)) == "waiting":
                return work_id
        raise AssertionError("the disk never filled up")

    def outcome(self, work_id):
        item = self.cluster.item(work_id)
        return "waiting" if "upload" in item.get("waiting", "") else item["finished_at"]

    def status(self):
        return " ".join(cli(self.cluster, "status").stdout.split())

    def problems(self):
        return {problem["kind"]: problem for problem in self.get("/problems")["items"]}

    def follow_advice(self):
        """Take one step that ``status`` advises for the disk, and wait until it advises no more waiting."""
        eventually(lambda: "ringraft data usage" in self.status())
        advised = re.search(
            r"asks first: ringraft (delete --group (\S+))$", cli(self.cluster, "data", "usage").stderr, re.M
        )
        files = [one["sha256"] for one in self.cluster.item(self.jobs[advised[2]][1])["artifacts"]]
        answer(self.cluster, *advised[1].split(), "--yes")
        self.deleted.add(advised[2])
        eventually(lambda: not any((self.cluster.directory / "n1/files" / one[:2] / one).exists() for one in files))
        eventually(lambda: not self.get("/sync/status")["freeing_bytes"])

    def recover(self, work_id):
        """Follow the advice while there is any, and see the job and the loop go on."""

        def outlook():
            if {"disk_short", "disks_full"} & self.problems().keys():
                return "short"
            return self.cluster.item(work_id)["finished_at"]

        while eventually(outlook) == "short":
            self.follow_advice()
        promotions = self.promotions()
        eventually(lambda: self.promotions() > promotions)

    def reported_bytes(self):
        return next(node["disk_bytes"] for node in self.get("/sync/status")["nodes"] if node["node_id"] == "n1")

    def promotions(self):
        return self.cluster.get("n1", "/models/toy_2p").body.get("promotions", 0)


def stored_bytes(disk):
    """The loop adds and deletes files meanwhile."""
    blocks = 0
    for path in (disk / "files").glob("*/" + "?" * 64):
        with contextlib.suppress(FileNotFoundError):
            blocks += path.stat().st_blocks
    return 512 * blocks


def write_files(directory, files):
    directory.mkdir()
    for name, text in files.items():
        (directory / name).write_text(text)
    return directory


def test_following_the_advice_on_a_disk_without_bytes_and_then_without_inodes_loses_nothing(disk, tmp_path):
    executors = {kind: {"command": ["sh", "-c", script], "collect": True} for kind, script in JOBS.items()}
    (settings := tmp_path / "worker.yaml").write_text(json.dumps({"worker": {"executors": executors, "slots": 3}}))
    imported = {f"{number}.bin": f"imported game {number}" for number in range(30)}
    flags = [word for setting in SETTINGS for word in ("--set", setting)]
    with contextlib.closing(Cluster(tmp_path, *flags, voters=1, environment=SECURED)) as cluster:
        cluster.headers = {"Authorization": f"Bearer {SECRET}"}
        cluster.start().worker(
            "w1", "--config", str(settings), "--set", "worker.allow_code=true", *flags[:2], environment=SECURED
        )
        user = User(cluster)
        answer(cluster, "game", "add", write_files(tmp_path / "game", GAME))
        answer(cluster, "dataset", "import", "toy", write_files(tmp_path / "games", imported), "--games", 30)
        upload = answer(cluster, "data", "put", write_files(tmp_path / "up", {"book": "openings"}) / "book")["sha256"]
        cluster.final(user.add("small"))
        loop = cluster.post("n1", "/loop/start", {"board_type": "toy", **LOOP}).ok()["id"]
        eventually(lambda: user.promotions() >= 2)

        waiting = user.fill("large")
        assert "inodes" not in eventually(lambda: user.problems().get("disk_short"))["cause"]
        user.recover(waiting)

        waiting = user.fill("tiny")
        eventually(lambda: "inodes for only" in user.status())
        eventually(lambda: user.reported_bytes() == pytest.approx(stored_bytes(disk), rel=0.03))
        assert os.statvfs(disk).f_favail > 90, "the reserve"
        # The loop takes the inodes that are too few for the job, and then gives up its own games.
        assert "toy_2p" in eventually(lambda: user.problems().get("files_evicted"))["cause"]
        cluster.nodes["n1"].terminate()
        cluster.nodes["n1"].start().wait_ready()
        user.recover(waiting)

        answer(cluster, "loop", "pause", loop)
        assert {user.jobs[group][0] for group in user.deleted} == {"large", "tiny"}
        for group, (kind, work_id) in user.jobs.items():
            item = cluster.item(work_id)
            assert [attempt["outcome"] for attempt in item["history"]] == ["completed"]
            if group not in user.deleted:
                answer(cluster, "work", "download", work_id, "--to", tmp_path / group)
                assert sum(path.is_file() for path in (tmp_path / group).rglob("*")) == FILES_OF[kind]
        exported = answer(cluster, "dataset", "export", "toy", "--to", tmp_path / "export")
        assert exported["expired"] > 0 and exported["games"] == exported["files"]
        hashes = {hashlib.sha256(path.read_bytes()).digest() for path in (tmp_path / "export").glob("games/*/*")}
        assert {hashlib.sha256(text.encode()).digest() for text in imported.values()} <= hashes
        assert cluster.get("n1", f"/data/file/{upload}").raw == b"openings"
        assert answer(cluster, "data", "check")["missing"] == 0
