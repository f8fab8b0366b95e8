"""Deployments and rolling updates on simulated hosts: restart order, stopping on failure, and rollback."""

from __future__ import annotations

import asyncio
import dataclasses
from pathlib import Path

import pytest
import yaml

from ringraft.fleet.certificates import Certificates
from ringraft.fleet.deploy import Deployment, deploy
from ringraft.fleet.fanout import HostPool, Result
from ringraft.fleet.hosts import Cluster, Host
from ringraft.fleet.remote import HostFailed, Kind
from ringraft.fleet.rotation import remaining_steps, rotate
from ringraft.fleet.update import Goal, UpdateOptions
from ringraft.fleet.way_back import version_step
from tests.fleet.fake_hosts import NEW, OLD, FakeFleet, FakeRemote
from tests.waiting import HANG_S
from tests.wording import Naming


@pytest.fixture
def fleet(tmp_path: Path) -> FakeFleet:
    return FakeFleet(tmp_path, "n1", "n2", "n3", "w1", "w2", "w3")


async def test_all_hosts_install_before_any_restart_and_voters_restart_one_by_one(fleet: FakeFleet) -> None:
    results = await fleet.update()
    assert all(result.is_ok for result in results.values())
    assert fleet.running == dict.fromkeys(fleet.running, NEW)
    assert [line.split()[1] for line in fleet.done[:6]] == ["install"] * 6
    assert sorted(fleet.restarts[:2]) == ["w1", "w2"]
    assert fleet.restarts[2:] == ["w3", "n2", "n3", "n1"]
    assert fleet.done.index("n1 transfers leadership to n2") < fleet.done.index("n1 stop")
    assert [line for line in fleet.done if "lock" in line][0::6] == ["lock /lease/request", "lock /lease/release"]


async def test_a_failed_installation_stops_the_update_before_any_restart(fleet: FakeFleet) -> None:
    fleet.faults[("w3", "put")] = Kind.DISK_FULL
    results = await fleet.update()
    assert results["w3"].kind == "disk_full"
    assert {results[name].kind for name in results if name != "w3"} == {"not_reached"}
    assert fleet.restarts == []


async def test_an_unhealthy_node_is_rolled_back_with_its_settings_and_the_update_stops(fleet: FakeFleet) -> None:
    fleet.unhealthy.add(("n2", NEW))
    results = await fleet.update()
    assert results["n2"].kind == "unhealthy"
    assert results["n2"].detail == Naming("rolled back", "1.0-old", "the node is broken")
    assert fleet.running == {"n1": OLD, "n2": OLD, "n3": OLD, "w1": NEW, "w2": NEW, "w3": NEW}
    assert fleet.settings["n2"] == "old settings"
    assert fleet.settings["w1"] != "old settings"
    assert (results["n1"].kind, results["n3"].kind, results["w1"].kind) == ("not_reached", "not_reached", None)


@pytest.mark.parametrize("failing", ["w1", "w3", "n2", "n3", "n1"])
@pytest.mark.parametrize("fault", ["unhealthy", "connect", "put", "start"])
@pytest.mark.parametrize("was_updated", [False, True], ids=["first update", "second update"])
async def test_a_rollback_undoes_an_update_that_failed_on_any_host_and_can_be_repeated(
    fleet: FakeFleet, failing: str, fault: str, was_updated: bool
) -> None:
    if was_updated:
        await fleet.update()
        fleet.leader = "n1"
    before = dict(fleet.running)
    if fault == "unhealthy":
        fleet.unhealthy.add((failing, "1.2-bad"))
    else:
        fleet.faults[failing, fault] = Kind.UNREACHABLE
    assert not (await fleet.update(release=dataclasses.replace(fleet.release, release_id="1.2-bad")))[failing].is_ok
    fleet.faults.clear()
    for _ in range(2):
        fleet.done.clear()
        results = await fleet.update(release=None)
        assert [result for result in results.values() if not result.is_ok] == []
        assert {name: result.facts["to"] for name, result in results.items()} == fleet.running == before
    assert fleet.restarts == []


async def test_a_host_out_of_reach_does_not_hold_up_a_rollback(fleet: FakeFleet) -> None:
    await fleet.update()
    fleet.faults["w2", "connect"] = Kind.UNREACHABLE
    results = await fleet.update(release=None)
    assert [name for name, result in results.items() if not result.is_ok] == ["w2"]
    assert [name for name, release in fleet.running.items() if release != OLD] == ["w2"]


async def test_a_rollback_can_name_its_release(fleet: FakeFleet) -> None:
    await fleet.update()
    await fleet.update(release=dataclasses.replace(fleet.release, release_id="1.2-newer"))
    assert (await fleet.update(release=None, back_to="0.9"))["n1"].detail == Naming("--to", "0.9", OLD, NEW)
    assert (await fleet.update(release=None, back_to="1."))["n1"].detail == Naming("several", OLD, NEW)
    assert all(result.is_ok for result in (await fleet.update(release=None, back_to="1.0")).values())
    assert set(fleet.running.values()) == {OLD}


async def test_a_fleet_that_was_never_updated_has_no_way_back(fleet: FakeFleet) -> None:
    results = await fleet.update(release=None)
    assert (results["n1"].detail, fleet.restarts) == (Naming("no previous release", OLD), [])


@pytest.mark.parametrize("verb", ["switch", "configure", "start"])
async def test_a_stopped_node_is_restarted_if_a_later_step_fails(fleet: FakeFleet, verb: str) -> None:
    """If a step between stop and start fails once, the node runs its previous release again."""
    fleet.once[("n2", verb)] = Kind.DISK_FULL
    results = await fleet.update()
    assert results["n2"].kind == "disk_full"
    assert fleet.running["n2"] == OLD
    assert fleet.settings["n2"] == "old settings"


async def test_a_failed_rollback_is_reported(fleet: FakeFleet) -> None:
    fleet.unhealthy |= {("w1", NEW), ("w1", OLD)}
    results = await fleet.update(options={"batch_size": 1})
    assert "rolling back to 1.0-old failed too" in results["w1"].detail
    assert fleet.restarts == ["w1", "w1"]


async def test_no_voter_is_stopped_while_another_is_down(fleet: FakeFleet) -> None:
    fleet.running["n3"] = None
    results = await fleet.update(nodes=["n1", "n2"])
    assert results["n2"].kind == "quorum"
    assert "n3 is down or behind" in results["n2"].detail
    assert fleet.running["n2"] == OLD
    await fleet.update(options={"skips_workers": True})
    assert fleet.restarts == ["n3", "n2", "n1"], "the voter that is down goes first"


async def test_no_voter_is_stopped_while_another_is_behind(fleet: FakeFleet) -> None:
    fleet.behind["n3"] = 100_000
    results = await fleet.update()
    assert results["n2"].kind == "quorum"
    assert not {"n1", "n2", "n3"} & set(fleet.restarts)


async def test_the_leader_is_not_stopped_if_the_leadership_transfer_fails(fleet: FakeFleet) -> None:
    fleet.transfers = False
    results = await fleet.update()
    assert results["n1"].kind == "quorum"
    assert "leadership stays" in results["n1"].detail
    assert fleet.running["n1"] == OLD


async def test_two_updates_at_once_are_refused(fleet: FakeFleet) -> None:
    fleet.lock_held = True
    results = await fleet.update()
    assert fleet.restarts == []
    assert any("ops-other-1 holds it" in result.detail for result in results.values())


async def test_repeating_an_update_restarts_no_node(fleet: FakeFleet) -> None:
    await fleet.update()
    before = len(fleet.restarts)
    results = await fleet.update()
    assert len(fleet.restarts) == before
    assert all(result.is_ok and "already" in result.detail for result in results.values())


async def test_rollback_returns_each_host_to_its_previous_release(fleet: FakeFleet) -> None:
    await fleet.update()
    results = await fleet.update(release=None)
    assert all(result.is_ok for result in results.values())
    assert set(fleet.running.values()) == {OLD}


async def test_voters_or_workers_can_be_skipped(fleet: FakeFleet) -> None:
    await fleet.update(options={"skips_voters": True})
    assert sorted(fleet.restarts) == ["w1", "w2", "w3"]
    fleet.done.clear()
    await fleet.update(options={"skips_workers": True})
    assert sorted(fleet.restarts) == ["n1", "n2", "n3"]


async def test_a_concurrency_of_one_does_not_deadlock(fleet: FakeFleet) -> None:
    """Updating one host queries the voters, which must not wait for the only concurrency slot."""
    fleet.concurrency = 1
    async with asyncio.timeout(HANG_S):
        results = await fleet.update()
    assert all(result.is_ok for result in results.values())


async def test_a_connection_is_reused_until_it_breaks(fleet: FakeFleet) -> None:
    connected: list[str] = []
    faults = {"n3": [Kind.UNREACHABLE]}

    async def connect(host: Host) -> FakeRemote:
        connected.append(host.name)
        await asyncio.sleep(0)
        return FakeRemote(fleet, host.name)

    async def query(host: Host) -> Result:
        await pool.remote(host)
        if faults.get(host.name):
            raise HostFailed(faults[host.name].pop(), "broke")
        raise HostFailed(Kind.UNHEALTHY, "the node is down")

    pool = HostPool(connect, 10, lambda name, message: None, "/opt/ringraft")
    await asyncio.gather(pool.each(fleet.hosts, query), pool.each(fleet.hosts, query))
    await pool.each(fleet.hosts, query)
    assert sorted(connected) == sorted([host.name for host in fleet.hosts] + ["n3"])


async def test_a_broken_connection_causes_no_rollback(fleet: FakeFleet) -> None:
    """The node's state is unknown, so the update leaves it for the next run to probe."""
    fleet.faults[("n2", "health")] = Kind.UNREACHABLE
    results = await fleet.update()
    assert results["n2"].kind == "unreachable"
    assert fleet.restarts[-1] == "n2"
    assert fleet.current["n2"] == NEW


async def test_deploy_never_restarts_a_running_node(fleet: FakeFleet) -> None:
    fleet.running["w1"] = None
    fleet.faults[("w2", "connect")] = Kind.REFUSED
    async with fleet.pool() as pool:
        plan = Deployment(Cluster(fleet.hosts, {}, ()), fleet.release, None, 1.0)
        results = {result.name: result for result in await deploy(pool, fleet.hosts, plan)}
    assert fleet.restarts == []
    assert fleet.running["w1"] == NEW
    assert fleet.running["n1"] == OLD
    assert results["n1"].detail == Naming("1.0-old", "ringraft fleet update")
    assert results["w2"].kind == "refused"
    assert results["w3"].is_ok


async def test_a_voter_that_lost_its_data_joins_the_others(fleet: FakeFleet) -> None:
    """As a configured voter it would bootstrap from the host list, which may no longer match the cluster."""
    fleet.running |= {"n2": None, "n3": None}
    fleet.emptied = {"n2"}
    fleet.behind = {"n1": 0, "n2": 0, "n3": 0}
    async with fleet.pool() as pool:
        plan = Deployment(Cluster(fleet.hosts, {"node.roles": ["voter", "worker"]}, ()), fleet.release, None, 1.0)
        assert all(result.is_ok for result in await deploy(pool, fleet.hosts, plan))
    settings = {name: yaml.safe_load(fleet.settings[name]) for name in ("n2", "n3")}
    assert settings["n2"]["cluster"] == {"voters": {}, "join": ["n1:8770", "n3:8770"]}
    assert settings["n2"]["node"]["roles"] == ["voter", "worker"], "the roles come from the host list"
    assert "cluster" not in settings["n3"]


async def test_running_nodes_that_do_not_respond_keep_their_scheme(fleet: FakeFleet, tmp_path: Path) -> None:
    fleet.faults = {(name, "ask"): Kind.TIMEOUT for name in ("n1", "n2", "n3")}
    plan = Deployment(
        Cluster(fleet.hosts, {}, ()), fleet.release, None, 1.0, certificates=Certificates(tmp_path / "tls")
    )
    voters = fleet.hosts[:3]
    async with fleet.pool() as pool:
        assert all(result.is_ok for result in await deploy(pool, voters, plan))
    assert all("insecure_transport: true" in fleet.settings[host.name] for host in voters)
    fleet.running = dict.fromkeys(fleet.running)
    async with fleet.pool() as pool:
        assert all(result.is_ok for result in await deploy(pool, voters, plan))
    assert all("cert_file" in fleet.settings[host.name] for host in voters), (
        "with all nodes stopped, the cluster can switch to TLS"
    )


async def test_a_running_worker_without_tls_is_reported_by_deploy_and_fixed_by_update(
    fleet: FakeFleet, tmp_path: Path
) -> None:
    fleet.running |= {"n1": None, "n2": None, "n3": None, "w2": None}
    certificates = Certificates(tmp_path / "tls")
    plan = Deployment(Cluster(fleet.hosts, {}, ()), fleet.release, None, 1.0, certificates=certificates)
    async with fleet.pool() as pool:
        results = {result.name: result for result in await deploy(pool, fleet.hosts, plan)}
    assert [name for name, result in results.items() if not result.is_ok] == ["w1", "w3"]
    assert "runs without TLS" in results["w1"].detail
    assert "fleet update" in results["w1"].detail
    assert (fleet.settings["w1"], fleet.running["w1"]) == ("old settings", OLD)
    fleet.unhealthy.add(("w1", NEW))
    results = await fleet.update(certificates=certificates)
    assert results["w1"].detail == Naming("rolled back", "1.0-old", "the node is broken"), (
        "it is probed without TLS again"
    )
    fleet.unhealthy.clear()
    results = await fleet.update(certificates=certificates)
    assert {name: result.detail for name, result in results.items() if not result.is_ok} == {}
    assert fleet.running == dict.fromkeys(fleet.running, NEW)
    assert fleet.uses_tls == set(fleet.running)


async def test_a_token_from_before_tls_is_replaced(fleet: FakeFleet, tmp_path: Path) -> None:
    """The old token was sent in clear text, and cannot be checked with a voter before the host has a certificate."""
    fleet.running = dict.fromkeys(fleet.running)
    fleet.secrets = dict.fromkeys(("w1", "w2", "w3"), "rrt_of_another_cluster")
    certificates = Certificates(tmp_path / "tls")
    plan = Deployment(Cluster(fleet.hosts, {}, ()), fleet.release, "the-secret\n", 1.0, certificates=certificates)
    for _ in range(2):
        async with fleet.pool() as pool:
            assert all(result.is_ok for result in await deploy(pool, fleet.hosts, plan))
        assert {name: fleet.secrets[name] for name in ("w1", "w2", "w3")} == fleet.tokens
    assert len([message for message in fleet.progress if "created its token" in message]) == 3, "one token per worker"


async def test_the_secret_goes_to_voters_and_a_token_of_its_own_to_each_worker(fleet: FakeFleet) -> None:
    async def run(settings: dict[str, str]) -> dict[str, str]:
        async with fleet.pool() as pool:
            plan = Deployment(Cluster(fleet.hosts, settings, ()), fleet.release, "the-secret\n", 1.0)
            assert all(result.is_ok for result in await deploy(pool, fleet.hosts, plan))
        return dict(fleet.secrets)

    fleet.running = dict.fromkeys(fleet.running)
    fleet.secrets["w1"] = "the-secret"  # Older deployments gave workers the secret.
    first = await run({})
    assert {first[name] for name in ("n1", "n2", "n3")} == {"the-secret"}
    workers = ("w1", "w2", "w3")
    assert {name: first[name] for name in workers} == fleet.tokens
    assert "token_file: /opt/ringraft/etc/secret" in fleet.settings["w1"]
    assert "secret_file: /opt/ringraft/etc/secret" in fleet.settings["n1"]
    assert await run({}) == first, "a valid token is kept"
    del fleet.tokens["w2"]
    again = await run({})
    assert {name for name in first if again[name] != first[name]} == {"w2"}, "a revoked token is replaced"
    assert set((await run({"membership.mode": "swim"})).values()) == {"the-secret"}, "swim mode needs it on all nodes"


async def test_a_written_setting_is_named_by_deploy_and_applied_by_update(fleet: FakeFleet) -> None:
    await fleet.update()
    fleet.done.clear()
    fleet.hosts = tuple(
        dataclasses.replace(host, settings={"worker.slots": 2}) if host.name == "w2" else host for host in fleet.hosts
    )
    async with fleet.pool() as pool:
        results = await deploy(pool, fleet.hosts, Deployment(Cluster(fleet.hosts, {}, ()), fleet.release, None, 1.0))
    stale = {result.name: result.detail for result in results if result.facts["needs_restart_for"]}
    assert stale == {"w2": Naming("restart", "worker.slots", "ringraft fleet update --settings-only")}
    assert (await fleet.update())["w2"].detail == f"runs {NEW}, restarted to apply worker.slots"
    assert fleet.restarts == ["w2"]


async def test_settings_alone_are_applied_without_a_release(fleet: FakeFleet) -> None:
    await fleet.update()
    fleet.done.clear()
    fleet.hosts = tuple(
        dataclasses.replace(host, settings={"worker.slots": 2}) if host.name == "w2" else host for host in fleet.hosts
    )
    results = await fleet.update(release=None, goal=Goal.SETTINGS)
    assert results["w2"].detail == f"runs {NEW}, restarted to apply worker.slots"
    assert (fleet.restarts, set(fleet.running.values()), fleet.previous["w2"]) == (["w2"], {NEW}, OLD)


@pytest.mark.parametrize("cause", ["command version", "settings"])
async def test_a_rollback_that_cannot_work_stops_no_node(fleet: FakeFleet, cause: str) -> None:
    fleet.command_versions[NEW] = 2 if cause == "command version" else 1
    await fleet.update()
    fleet.done.clear()
    fleet.refuses_settings = {OLD} if cause == "settings" else set()
    results = await fleet.update(release=None)
    assert (results["n1"].kind, cause in results["n1"].detail, fleet.restarts) == ("cannot_start", True, [])


async def test_voters_go_back_until_the_last_one_is_updated(fleet: FakeFleet) -> None:
    fleet.command_versions[NEW] = 2
    fleet.unhealthy = {("n3", NEW)}
    assert "rolled back to" in (await fleet.update())["n3"].detail
    async with fleet.pool() as pool:
        voters = fleet.hosts[:3]
        assert await version_step(pool, voters, voters[1:], 2) == []
        assert "rises from 1 to 2" in (await version_step(pool, voters, voters, 2))[0]
    fleet.unhealthy = {("n1", NEW)}
    assert "not rolled back, because" in (await fleet.update())["n1"].detail
    assert fleet.running["n1"] == NEW


async def test_a_rotation_that_stops_half_way_goes_on_from_its_step(fleet: FakeFleet) -> None:
    await fleet.update()
    fleet.secrets = dict.fromkeys(("n1", "n2", "n3"), "old")
    file = ["old"]

    def begin(lines: tuple[str, ...]) -> None:
        if lines == ("new", "old") != tuple(file):
            fleet.once[("n3", "start")] = Kind.FAILED
        file[:] = lines

    for expected in (False, True):
        async with fleet.pool() as pool:
            plan, options = Deployment(Cluster(fleet.hosts, {}, ()), None, None, 1.0), UpdateOptions(settle_s=0.0)
            assert (await rotate(pool, plan, options, "me", remaining_steps(file, "new"), begin))[1] is expected
    assert (file, {fleet.secrets[name] for name in ("n1", "n2", "n3")}) == (["new"], {"new"})
