"""A worker behind a slow link, which the kernel shapes, and which breaks in the middle of each transfer."""

import asyncio
import json
import os
from contextlib import AsyncExitStack

import pytest

from chaos.live.object_store import MISSING, find_weed
from tests.relay.nat_cluster import COMMAND_S, NEEDS_NAT, OPERATOR, NatCluster
from tests.waiting import leave_time_async, until

pytestmark = [NEEDS_NAT, pytest.mark.timeout(900)]
NEEDS_STORE = pytest.mark.skipif(find_weed() is None, reason=MISSING)
UP, DOWN = "out", "in2"
RESET = "table ip broken {\n chain forward { type filter hook forward priority -10; reject with tcp reset; }\n}\n"
FILES = 4


class ThinCluster(NatCluster):
    def __init__(self, folder, stack, kbit_per_s, *, has_store=False):
        super().__init__(folder, stack, has_store=has_store)
        self.router = self.network.hosts["router"]
        token = self.cli("token", "create", "join", "--timeout", "60")
        flags = ("--set", "worker.allow_code=true", "--set", "worker.slots=2")
        assert self.start("w1", "ringraft.cli.worker", *flags, RINGRAFT_JOIN_TOKEN=token).stdout.readline()
        for device in (UP, DOWN):
            self.router.run(*f"tc qdisc add dev {device} root tbf rate {kbit_per_s}kbit burst 16kb latency 1s".split())

    def sent_bytes(self, device):
        return json.loads(self.router.run("tc", "-j", "-s", "qdisc", "show", "dev", device))[0]["bytes"]

    async def break_after(self, device, size_bytes):
        await until(lambda: self.sent_bytes(device) > size_bytes, timeout_s=COMMAND_S)
        self.router.run("nft", "-f", "-", given=RESET)
        await leave_time_async(2, for_="every connection to be reset")
        self.router.run("nft", "delete", "table", "ip", "broken")


@pytest.mark.parametrize(
    ("kbit_per_s", "file_bytes", "has_store"),
    [
        # A break loses the pieces under way whatever the size, so the transfer must be long against one piece.
        (2000, 2_000_000, False),
        pytest.param(500, 1_000_000, False, marks=pytest.mark.long),
        pytest.param(500, 1_000_000, True, marks=[pytest.mark.long, NEEDS_STORE]),
    ],
)
async def test_inputs_and_results_arrive_under_one_lease_and_little_is_sent_twice(
    tmp_path, kbit_per_s, file_bytes, has_store
):
    async with AsyncExitStack() as stack:
        cluster, size_bytes = ThinCluster(tmp_path, stack, kbit_per_s, has_store=has_store), FILES * file_bytes
        (tmp_path / "code").mkdir()
        (tmp_path / "code" / "job.sh").write_text(f'split -n {FILES} given "$1/part-"')
        (tmp_path / "given").write_bytes(given := os.urandom(size_bytes))
        words = ("run", "--id", "job", "--workdir", "code", "--input", "given", "--download", "got", "--timeout", "60")
        run = cluster.start("client", "ringraft", *words, "--", "sh", "job.sh", "{out}", **OPERATOR)
        await cluster.break_after(DOWN, size_bytes // 2)
        await cluster.break_after(UP, size_bytes // 2)
        await asyncio.to_thread(run.communicate, timeout=COMMAND_S)
        assert b"".join(path.read_bytes() for path in sorted((tmp_path / "got").rglob("part-*"))) == given
        item = json.loads(cluster.cli("work", "show", "job", "--json"))
        assert [one["outcome"] for one in item["history"]] == ["completed"]
        times = {device: cluster.sent_bytes(device) / size_bytes for device in (UP, DOWN)}
        # Headers, acknowledgements, heartbeats and renewals count too. A store keeps nothing of a broken upload.
        # A transfer that began again after the break would send 1.6 times its bytes.
        assert times[DOWN] < 1.35 and times[UP] < (1.9 if has_store else 1.35), times


async def test_a_loop_completes(tmp_path):
    async with AsyncExitStack() as stack:
        cluster = ThinCluster(tmp_path, stack, 2000)
        sizes = ("generations=1", "num_games=4", "games_per_item=2", "judge_games=2", "final_games=2")
        loop = json.loads(cluster.cli("loop", "start", "board_type=hex5", *sizes, "--wait", "--json"))
        assert loop["state"] == "done"
