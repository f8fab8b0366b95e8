"""Lost data directories and membership changes, with real voter processes."""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path

from tests import forking
from tests.integration.cluster import FAST, refused_start, voter_process
from tests.node.async_cluster import AsyncCluster, agree
from tests.node.items import add, held
from tests.node.processes import free_ports
from tests.waiting import leave_time_async, until


async def cli(*words: str) -> tuple[int, str, str]:
    """Run ``ringraft`` and return (exit code, stdout, stderr)."""
    done = await asyncio.to_thread(forking.run, "ringraft", *words)
    return done.returncode, done.stdout, done.stderr


async def test_a_wiped_voter_does_not_vote_and_is_admitted_when_it_has_caught_up(tmp_path: Path) -> None:
    async with AsyncCluster(tmp_path, *FAST) as cluster:
        await cluster.leader()
        assert await add(cluster, "n1", "a")
        await agree(cluster)
        cluster.voters["n3"].kill()
        assert await until(lambda: add(cluster, "n1", "kept-by-two"))
        cluster.voters["n1"].kill()
        shutil.rmtree(cluster.voters["n3"].data_dir)
        cluster.voters["n3"].start()
        cluster.voters["n3"].wait_ready()
        await leave_time_async(3, for_="two elections, neither of which may succeed")
        for name in ("n2", "n3"):
            assert (await cluster.get(name, "/health"))["leader_id"] is None
        assert (await cluster.get("n3", "/status"))["standing"] == "learner"
        async with cluster.session.get(cluster.voters["n3"].url + "/readyz") as answer:
            assert answer.status == 503
            assert "[-]voter learner: catching up" in await answer.text()
        cluster.voters["n1"].start()
        cluster.voters["n1"].wait_ready()

        async def is_member() -> bool:
            return bool((await cluster.get("n3", "/status"))["standing"] == "member")

        await until(is_member)
        await agree(cluster)
        cluster.voters["n1"].kill()
        assert await until(lambda: add(cluster, "n2", "with-the-new-directory"))

        async def has_all() -> bool:
            return bool(await held(cluster, "n3") == {"a", "kept-by-two", "with-the-new-directory"})

        await until(has_all)


async def test_a_voter_with_a_damaged_wal_refuses_to_start_and_rejoins_when_emptied(tmp_path: Path) -> None:
    async with AsyncCluster(tmp_path) as cluster:
        await cluster.leader()
        for number in range(20):
            assert await add(cluster, "n1", f"w{number}")
        await agree(cluster)
        broken = cluster.voters["n3"]
        broken.kill()
        [segment] = sorted((broken.data_dir / "log").glob("journal-*.seg"))
        data = bytearray(segment.read_bytes())
        data[len(data) // 3] ^= 0x10
        segment.write_bytes(bytes(data))
        stderr = refused_start(*broken.command)
        assert "damaged at offset" in stderr
        shutil.rmtree(broken.data_dir)
        broken.start()
        broken.wait_ready()
        await agree(cluster)
        assert len(await held(cluster, "n3")) == 20


async def test_a_voter_joins_by_the_command_line_and_the_leader_leaves(tmp_path: Path) -> None:
    async with AsyncCluster(tmp_path) as cluster:
        leader = await cluster.leader()
        assert await add(cluster, "n1", "a")
        address = f"127.0.0.1:{free_ports(1)[0]}"
        known = cluster.voters["n1"].url.removeprefix("http://")
        joining = voter_process(tmp_path, "n4", address, None, "--join", known)
        cluster.voters["n4"] = joining
        joining.start()
        joining.wait_ready()
        code, _, stderr = await cli("node", "members", "add", "n4", address, "--addr", known)
        assert (code, stderr.splitlines()[-1]) == (0, "n4 is a voter"), "earlier lines may tell of the copying"
        await agree(cluster)
        status = await cluster.get("n4", "/status")
        assert status["cluster_id"] == (await cluster.get("n1", "/status"))["cluster_id"]
        assert [voter["node_id"] for voter in status["voters"]] == ["n1", "n2", "n3", "n4"]
        assert status["quorum_size"] == 3

        code, _, stderr = await cli("node", "members", "remove", leader, "--addr", known)
        assert (code, stderr.splitlines()[-1]) == (0, f"{leader} was removed")
        assert status["cluster_id"] in stderr
        left = cluster.voters.pop(leader)
        assert await asyncio.to_thread(left.wait) == 0
        assert "was removed from the cluster" in left.errors()
        stderr = refused_start(*left.command)
        assert f"{leader} was removed from its cluster" in stderr
        assert await until(lambda: add(cluster, "n4", "b"))
        await agree(cluster)

        # n4's settings name no voters, so it must find them in its log.
        joining.kill()
        joining.start()
        joining.wait_ready()
        await agree(cluster)
        others = next(voter for name, voter in cluster.voters.items() if name != "n4").url
        code, out, _ = await cli("node", "members", "list", "--addr", others, "--json")
        assert code == 0
        assert '"n4"' in out and f'"{leader}"' not in out


async def test_two_of_three_voters_bootstrap_a_cluster_and_the_third_joins_later(tmp_path: Path) -> None:
    cluster = AsyncCluster(tmp_path, "--set", "raft.formation_wait_ms=300")
    late = cluster.voters.pop("n3")
    async with cluster:
        await cluster.leader()
        assert await add(cluster, "n1", "a")
        cluster.voters["n3"] = late
        late.start()
        late.wait_ready()
        await agree(cluster)
        assert await held(cluster, "n3") == {"a"}


async def test_a_voter_is_found_at_its_new_address(tmp_path: Path) -> None:
    async with AsyncCluster(tmp_path) as cluster:
        await cluster.leader()
        assert await add(cluster, "n1", "a")
        await agree(cluster)
        moved = cluster.voters["n3"]
        moved.kill()
        address = f"127.0.0.1:{free_ports(1)[0]}"
        peers = ",".join(
            f"{name}={voter.url.removeprefix('http://') if name != 'n3' else address}"
            for name, voter in cluster.voters.items()
        )
        cluster.voters["n3"] = again = voter_process(tmp_path, "n3", address, peers)
        again.start()
        again.wait_ready()

        async def is_known() -> bool:
            rows = (await cluster.get("n1", "/raft/members"))["items"]
            return any(row["node_id"] == "n3" and row["address"] == address and row["connected"] for row in rows)

        await until(is_known)
        assert await add(cluster, "n2", "b")
        await agree(cluster)


async def test_a_voter_is_connected_at_whichever_of_its_addresses_works(tmp_path: Path) -> None:
    """The voter moves, and the first address that it advertises is unreachable for the others."""
    async with AsyncCluster(tmp_path) as cluster:
        await cluster.leader()
        await agree(cluster)
        cluster.voters["n3"].kill()
        dead, works = (f"127.0.0.1:{port}" for port in free_ports(2))
        peers = ",".join(f"{name}={voter.url.removeprefix('http://')}" for name, voter in cluster.voters.items())
        named = ("--set", f"node.advertise={dead}", "--set", f"node.advertise_also={works}")
        cluster.voters["n3"] = again = voter_process(tmp_path, "n3", works, peers, *named)
        again.start()
        again.wait_ready()
        again.url = f"http://{works}"

        async def is_linked() -> bool:
            rows = [(await cluster.get(name, "/raft/members"))["items"] for name in ("n1", "n2")]
            return all((row["address"], row["connected"]) == (dead, True) for _, _, row in rows)

        await until(is_linked)
        assert await add(cluster, "n1", "a")
        await agree(cluster)


async def test_voters_that_have_all_moved_find_each_other(tmp_path: Path) -> None:
    """The log has the old addresses, and the settings have the new ones."""
    async with AsyncCluster(tmp_path) as cluster:
        await cluster.leader()
        assert await add(cluster, "n1", "a")
        await agree(cluster)
        for voter in cluster.voters.values():
            voter.kill()
        addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
        peers = ",".join(f"{name}={address}" for name, address in zip(cluster.voters, addresses, strict=True))
        for name, address in zip(list(cluster.voters), addresses, strict=True):
            cluster.voters[name] = voter_process(tmp_path, name, address, peers)
            cluster.voters[name].start()
        for voter in cluster.voters.values():
            voter.wait_ready()
        assert await until(lambda: add(cluster, "n1", "b"))
        await agree(cluster)
        assert await held(cluster, "n3") == {"a", "b"}


async def test_of_two_removals_at_once_the_one_that_would_leave_no_majority_is_refused(tmp_path: Path) -> None:
    """One of four voters is dead. Either of two others may be removed, but not both."""
    async with AsyncCluster(tmp_path, voters=4) as cluster:

        async def all_vote() -> bool:
            return {(await cluster.get(name, "/status"))["standing"] for name in cluster.voters} == {"member"}

        async def is_missed() -> bool:
            return {(await cluster.get(name, "/status"))["voters_alive"] for name in (leader, *leaving)} == {3}

        async def remove(name: str) -> int:
            async with cluster.session.delete(f"{cluster.voters[leader].url}/raft/members/{name}") as answer:
                return answer.status

        await until(all_vote)
        assert await until(lambda: add(cluster, "n1", "a"))
        leader = await cluster.leader()
        dead, *leaving = (name for name in cluster.voters if name != leader)
        cluster.voters[dead].kill()
        await until(is_missed)
        # Open two connections first, so that neither removal is ahead of the other.
        await asyncio.gather(*(cluster.get(leader, "/health") for _ in leaving))
        assert sorted(await asyncio.gather(*map(remove, leaving))) == [200, 409]
        assert await until(lambda: add(cluster, leader, "b"))
