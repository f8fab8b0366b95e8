"""A rolling update on machines that are played: order, stops, going back. No SSH, no waiting."""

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
from tests.fleet.fake_hosts import NEW, OLD, Played, Stage


@pytest.fixture
def stage(tmp_path: Path) -> Stage:
    return Stage(tmp_path, "n1", "n2", "n3", "w1", "w2", "w3")


async def test_everyone_has_it_before_anyone_is_restarted_and_voters_go_one_by_one(stage: Stage) -> None:
    results = await stage.update()
    assert all(result.is_ok for result in results.values())
    assert stage.running == dict.fromkeys(stage.running, NEW)
    assert [line.split()[1] for line in stage.done[:6]] == ["install"] * 6
    assert sorted(stage.restarts[:2]) == ["w1", "w2"]
    assert stage.restarts[2:] == ["w3", "n2", "n3", "n1"]
    assert stage.done.index("n1 hands over to n2") < stage.done.index("n1 stop")
    assert [line for line in stage.done if "lock" in line][0::6] == ["lock /lease/request", "lock /lease/release"]


async def test_a_machine_that_cannot_take_it_stops_it_before_any_restart(stage: Stage) -> None:
    stage.faults[("w3", "put")] = Kind.DISK_FULL
    results = await stage.update()
    assert results["w3"].kind == "disk_full"
    assert {results[name].kind for name in results if name != "w3"} == {"not_reached"}
    assert stage.restarts == []


async def test_a_sick_node_goes_back_settings_too_and_the_rest_is_left_alone(stage: Stage) -> None:
    stage.sick.add(("n2", NEW))
    results = await stage.update()
    assert results["n2"].kind == "unhealthy"
    assert "rolled back to 1.0-old: it says: broken" in results["n2"].detail
    assert stage.running == {"n1": OLD, "n2": OLD, "n3": OLD, "w1": NEW, "w2": NEW, "w3": NEW}
    assert stage.settings["n2"] == "old settings"
    assert stage.settings["w1"] != "old settings"
    assert (results["n1"].kind, results["n3"].kind, results["w1"].kind) == ("not_reached", "not_reached", None)


async def test_a_rollback_never_goes_to_what_did_not_run(stage: Stage) -> None:
    """The release before the present one is the one that ran, not the one that was tried meanwhile."""
    await stage.update()
    stage.leader = "n1"  # so that n2 is the first
    stage.sick.add(("n2", "1.2-bad"))
    bad = dataclasses.replace(stage.release, release_id="1.2-bad")
    assert "rolled back to 1.1-new" in (await stage.update(release=bad, options={"skips_workers": True}))["n2"].detail
    results = await stage.update(release=None, options={"skips_workers": True})
    assert all(result.is_ok for result in results.values())
    assert {stage.running[name] for name in ("n1", "n2", "n3")} == {OLD}


@pytest.mark.parametrize("verb", ["switch", "configure", "start"])
async def test_a_node_that_was_stopped_is_not_left_lying(stage: Stage, verb: str) -> None:
    """Whatever fails between its end and its start, once, it runs what it ran before."""
    stage.once[("n2", verb)] = Kind.DISK_FULL
    results = await stage.update()
    assert results["n2"].kind == "disk_full"
    assert stage.running["n2"] == OLD
    assert stage.settings["n2"] == "old settings"


async def test_one_that_is_sick_on_both_says_so(stage: Stage) -> None:
    stage.sick |= {("w1", NEW), ("w1", OLD)}
    results = await stage.update(options={"batch_size": 1})
    assert "rolling back to 1.0-old failed too" in results["w1"].detail
    assert stage.restarts == ["w1", "w1"]


async def test_no_voter_is_stopped_while_another_is_away(stage: Stage) -> None:
    stage.running["n3"] = None
    results = await stage.update()
    # n2 comes first, and without n3 the majority would go with it.
    assert results["n2"].kind == "quorum"
    assert "n3 is down or behind" in results["n2"].detail
    assert stage.running["n2"] == OLD


async def test_no_voter_is_stopped_while_another_lacks_the_log(stage: Stage) -> None:
    stage.behind["n3"] = 100_000
    results = await stage.update()
    assert results["n2"].kind == "quorum"
    assert not {"n1", "n2", "n3"} & set(stage.restarts)


async def test_who_leads_is_not_stopped_when_nobody_takes_over(stage: Stage) -> None:
    stage.transfers = False
    results = await stage.update()
    assert results["n1"].kind == "quorum"
    assert "leadership stays" in results["n1"].detail
    assert stage.running["n1"] == OLD


async def test_two_updates_at_once_are_refused(stage: Stage) -> None:
    stage.lock_held = True
    results = await stage.update()
    assert stage.restarts == []
    assert any("ops-other-1 holds it" in result.detail for result in results.values())


async def test_a_repeat_restarts_nobody(stage: Stage) -> None:
    await stage.update()
    before = len(stage.restarts)
    results = await stage.update()
    assert len(stage.restarts) == before
    assert all(result.is_ok and "already" in result.detail for result in results.values())


async def test_rollback_brings_each_to_what_it_had(stage: Stage) -> None:
    await stage.update()
    results = await stage.update(release=None)
    assert all(result.is_ok for result in results.values())
    assert set(stage.running.values()) == {OLD}


async def test_voters_or_the_others_can_be_left_out(stage: Stage) -> None:
    await stage.update(options={"skips_voters": True})
    assert sorted(stage.restarts) == ["w1", "w2", "w3"]
    stage.done.clear()
    await stage.update(options={"skips_workers": True})
    assert sorted(stage.restarts) == ["n1", "n2", "n3"]


async def test_one_at_a_time_does_not_wait_for_itself(stage: Stage) -> None:
    """While one host is worked on, the voters are asked."""
    stage.concurrency = 1
    async with asyncio.timeout(5):
        results = await stage.update()
    assert all(result.is_ok for result in results.values())


async def test_a_machine_is_entered_once_and_again_only_when_its_connection_broke(stage: Stage) -> None:
    entered: list[str] = []
    faults = {"n3": [Kind.UNREACHABLE]}

    async def connect(host: Host) -> Played:
        entered.append(host.name)
        await asyncio.sleep(0)
        return Played(stage, host.name)

    async def look(host: Host) -> Result:
        await pool.remote(host)
        if faults.get(host.name):
            raise HostFailed(faults[host.name].pop(), "broke")
        raise HostFailed(Kind.UNHEALTHY, "its node is away")

    pool = HostPool(connect, 10, lambda name, said: None, "/opt/ringraft")
    await asyncio.gather(pool.each(stage.hosts, look), pool.each(stage.hosts, look))
    await pool.each(stage.hosts, look)
    assert sorted(entered) == sorted([host.name for host in stage.hosts] + ["n3"])


async def test_a_broken_connection_is_no_reason_to_go_back(stage: Stage) -> None:
    """Nobody knows what became of the node; whoever comes next looks."""
    stage.faults[("n2", "health")] = Kind.UNREACHABLE
    results = await stage.update()
    assert results["n2"].kind == "unreachable"
    assert stage.restarts[-1] == "n2"
    assert stage.current["n2"] == NEW


async def test_deploying_never_restarts_what_runs(stage: Stage) -> None:
    stage.running["w1"] = None
    stage.faults[("w2", "connect")] = Kind.REFUSED
    async with stage.pool() as pool:
        plan = Deployment(Cluster(stage.hosts, {}, ()), stage.release, None, 1.0)
        results = {result.name: result for result in await deploy(pool, stage.hosts, plan)}
    assert stage.restarts == []
    assert stage.running["w1"] == NEW
    assert stage.running["n1"] == OLD
    assert results["n1"].detail == "runs 1.0-old; use ringraft fleet update to change it"
    assert results["w2"].kind == "refused"
    assert results["w3"].is_ok


async def test_a_voter_that_lost_its_data_joins_the_others(stage: Stage) -> None:
    """As one of the list it would look for the cluster that the list founds, which may be another one by now."""
    stage.running |= {"n2": None, "n3": None}
    stage.emptied = {"n2"}
    stage.behind = {"n1": 0, "n2": 0, "n3": 0}
    async with stage.pool() as pool:
        plan = Deployment(Cluster(stage.hosts, {"node.roles": ["voter", "worker"]}, ()), stage.release, None, 1.0)
        assert all(result.is_ok for result in await deploy(pool, stage.hosts, plan))
    told = {name: yaml.safe_load(stage.settings[name]) for name in ("n2", "n3")}
    assert told["n2"]["cluster"] == {"voters": {}, "join": ["n1:8770", "n3:8770"]}
    assert told["n2"]["node"]["roles"] == ["voter", "worker"], "as the list has it"
    assert "cluster" not in told["n3"]


async def test_nodes_that_run_and_do_not_answer_keep_speaking_as_they_do(stage: Stage, tmp_path: Path) -> None:
    stage.faults = {(name, "ask"): Kind.TIMEOUT for name in ("n1", "n2", "n3")}
    plan = Deployment(
        Cluster(stage.hosts, {}, ()), stage.release, None, 1.0, certificates=Certificates(tmp_path / "tls")
    )
    voters = stage.hosts[:3]
    async with stage.pool() as pool:
        assert all(result.is_ok for result in await deploy(pool, voters, plan))
    assert all("insecure_transport: true" in stage.settings[host.name] for host in voters)
    stage.running = dict.fromkeys(stage.running)
    async with stage.pool() as pool:
        assert all(result.is_ok for result in await deploy(pool, voters, plan))
    assert all("cert_file" in stage.settings[host.name] for host in voters), "nobody would be left alone"


async def test_a_worker_of_an_earlier_deployment_without_tls_is_told_of_and_then_updated(
    stage: Stage, tmp_path: Path
) -> None:
    stage.running |= {"n1": None, "n2": None, "n3": None, "w2": None}
    certificates = Certificates(tmp_path / "tls")
    plan = Deployment(Cluster(stage.hosts, {}, ()), stage.release, None, 1.0, certificates=certificates)
    async with stage.pool() as pool:
        results = {result.name: result for result in await deploy(pool, stage.hosts, plan)}
    assert [name for name, result in results.items() if not result.is_ok] == ["w1", "w3"]
    assert "runs without TLS" in results["w1"].detail
    assert "fleet update" in results["w1"].detail
    assert (stage.settings["w1"], stage.running["w1"]) == ("old settings", OLD)
    stage.sick.add(("w1", NEW))
    results = await stage.update(certificates=certificates)
    assert results["w1"].detail == "rolled back to 1.0-old: it says: broken", "and is asked as it then speaks"
    stage.sick.clear()
    results = await stage.update(certificates=certificates)
    assert {name: result.detail for name, result in results.items() if not result.is_ok} == {}
    assert stage.running == dict.fromkeys(stage.running, NEW)
    assert stage.speaks_tls == set(stage.running)


async def test_a_token_from_before_tls_is_replaced(stage: Stage, tmp_path: Path) -> None:
    """It was shown for all to read, and without a certificate no voter can be asked whether it is still good."""
    stage.running = dict.fromkeys(stage.running)
    stage.secrets = dict.fromkeys(("w1", "w2", "w3"), "rrt_of_another_cluster")
    certificates = Certificates(tmp_path / "tls")
    plan = Deployment(Cluster(stage.hosts, {}, ()), stage.release, "the-secret\n", 1.0, certificates=certificates)
    for _ in range(2):
        async with stage.pool() as pool:
            assert all(result.is_ok for result in await deploy(pool, stage.hosts, plan))
        assert {name: stage.secrets[name] for name in ("w1", "w2", "w3")} == stage.tokens
    assert len([said for said in stage.told if "created its token" in said]) == 3, "once each"


async def test_the_secret_goes_to_voters_and_a_token_of_its_own_to_each_worker(stage: Stage) -> None:
    async def run(settings: dict[str, str]) -> dict[str, str]:
        async with stage.pool() as pool:
            plan = Deployment(Cluster(stage.hosts, settings, ()), stage.release, "the-secret\n", 1.0)
            assert all(result.is_ok for result in await deploy(pool, stage.hosts, plan))
        return dict(stage.secrets)

    stage.running = dict.fromkeys(stage.running)
    stage.secrets["w1"] = "the-secret"  # as earlier deployments left it
    first = await run({})
    assert {first[name] for name in ("n1", "n2", "n3")} == {"the-secret"}
    workers = ("w1", "w2", "w3")
    assert {name: first[name] for name in workers} == stage.tokens
    assert "token_file: /opt/ringraft/etc/secret" in stage.settings["w1"]
    assert "secret_file: /opt/ringraft/etc/secret" in stage.settings["n1"]
    assert await run({}) == first, "a token that is good stays"
    del stage.tokens["w2"]
    again = await run({})
    assert {name for name in first if again[name] != first[name]} == {"w2"}, "it was revoked"
    assert set((await run({"membership.mode": "swim"})).values()) == {"the-secret"}, "SWIM alone needs it everywhere"
