"""A rolling update on machines that are played: order, stops, going back. No SSH, no waiting."""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml

from ringraft.fleet.certificates import Certificates
from ringraft.fleet.deploy import Deployment, deploy
from ringraft.fleet.fanout import HostPool, Result
from ringraft.fleet.hosts import Cluster, Host
from ringraft.fleet.release import Release
from ringraft.fleet.remote import HostFailed, Kind
from ringraft.fleet.update import Pace, Update
from ringraft.settings.tree import NodeEntry

OLD, NEW = "1.0-old", "1.1-new"


class Stage:
    """Three voters and workers as one small model; what is asked of them is written down."""

    def __init__(self, tmp_path: Path, *names: str) -> None:
        self.hosts = tuple(Host(name, NodeEntry(host=name), name.startswith("n")) for name in names)
        self.current = dict.fromkeys(names, OLD)
        self.previous: dict[str, str | None] = dict.fromkeys(names)
        self.installed = {name: {OLD} for name in names}
        self.running: dict[str, str | None] = dict.fromkeys(names, OLD)
        self.settings = dict.fromkeys(names, "old settings")
        self.leader: str | None = "n1"
        self.behind = dict.fromkeys((host.name for host in self.hosts if host.is_voter), 0)
        self.done: list[str] = []
        self.faults: dict[tuple[str, str], Kind] = {}
        self.once: dict[tuple[str, str], Kind] = {}
        self.sick: set[tuple[str, str]] = set()
        self.transfers = True
        self.lock_held = False
        self.secrets: dict[str, str] = {}
        """What lies on each machine as its credential."""
        self.authorities: dict[str, str] = {}
        """``ca.pem`` where there is one: the program on a host then asks its node over TLS."""
        self.release_keys: dict[str, str] = {}
        self.speaks_tls: set[str] = set()
        """Whose node found one when it was started."""
        self.tokens: dict[str, str] = {}
        """Those that the cluster knows, by the node they are good for."""
        self.emptied: set[str] = set()
        self.concurrency = 10
        bundle = tmp_path / "bundle.tar"
        bundle.write_bytes(b"wheel")
        self.release = Release(NEW, "1.1", "ringraft.whl", bundle, "00", True, None)
        self.told: list[str] = []

    def pool(self) -> HostPool:
        async def connect(host: Host) -> Played:
            if kind := self.faults.get((host.name, "connect")):
                raise HostFailed(kind, "cannot be entered")
            return Played(self, host.name)

        return HostPool(
            connect, self.concurrency, lambda name, said: self.told.append(f"{name}: {said}"), "/opt/ringraft"
        )

    async def update(self, **more: Any) -> dict[str, Any]:
        release = more.pop("release", self.release)
        pace = Pace(**{"batch_size": 2, "settle_s": 0.0, **more.pop("pace", {})})
        plan = Deployment(Cluster(self.hosts, {}, ()), release, None, 1.0, certificates=more.pop("certificates", None))
        async with self.pool() as pool:
            update = Update(pool, self.hosts, plan, pace, "me-1", **more)
            return {result.name: result for result in await update.run()}

    @property
    def restarts(self) -> list[str]:
        return [line.split()[0] for line in self.done if line.endswith(" stop")]


class Played:
    """One machine of the stage."""

    address = "192.0.2.1"

    def __init__(self, stage: Stage, name: str) -> None:
        self.stage, self.name = stage, name

    async def put(self, source: Path, target: str) -> None:
        self.fail("put")

    async def close(self) -> None:
        pass

    def fail(self, verb: str) -> None:
        kind = self.stage.once.pop((self.name, verb), None) or self.stage.faults.get((self.name, verb))
        if kind is not None:
            raise HostFailed(kind, f"{verb} fails")

    async def call(self, verb: str, *, timeout_s: float, **asked: Any) -> dict[str, Any]:
        self.fail(verb)
        answer: Callable[..., dict[str, Any]] = getattr(self, f"on_{verb}")
        found = answer(**asked)
        if verb not in ("probe", "ask", "health"):
            self.stage.done.append(f"{self.name} {verb}")
        return {"ok": True, **found}

    def on_probe(self, url: str) -> dict[str, Any]:
        s, name = self.stage, self.name
        return {
            "python": "3.11", "machine": "x86_64", "disk_percent": 10.0, "has_systemd": False, "has_secret": True,
            "has_data": name not in s.emptied,
            "has_token": s.secrets.get(self.name, "").startswith("rrt_"),
            "authority": s.authorities.get(name), "release_key": s.release_keys.get(name),
            "current": s.current[name], "previous": s.previous[name],
            "releases": sorted(s.installed[name]), "address": self.address,
            "is_container": False, "pid": 7 if s.running[name] else None, "health": {"status": 200, "body": {}},
        }  # fmt: skip

    def on_install(self, release: str, key: str | None, **_: Any) -> dict[str, Any]:
        self.stage.installed[self.name].add(release)
        self.stage.release_keys |= {self.name: key} if key is not None else {}
        return {"installed": True}

    def on_configure(self, files: dict[str, str], unit: str | None, dry: bool) -> dict[str, Any]:
        earlier, authority = self.stage.settings[self.name], self.stage.authorities.get(self.name)
        wanted = files.get("node.yaml", earlier)
        if not dry:
            self.stage.settings[self.name] = wanted
            if files.get("ca.pem", authority) is not None:
                self.stage.authorities[self.name] = files.get("ca.pem", authority)
            else:
                self.stage.authorities.pop(self.name, None)
            self.stage.secrets |= {self.name: files["secret"].strip()} if "secret" in files else {}
        changed = ["node.yaml"] if wanted != earlier else []
        return {"changed": changed, "earlier": {"node.yaml": earlier, "ca.pem": authority}}

    def on_switch(self, release: str) -> dict[str, Any]:
        s = self.stage
        earlier = s.current[self.name]
        if earlier != release:
            s.current[self.name], s.previous[self.name] = release, earlier
        return {"earlier": earlier}

    def on_revert(self, release: str, previous: str | None) -> dict[str, Any]:
        self.stage.current[self.name], self.stage.previous[self.name] = release, previous
        return {}

    def on_stop(self, wait_s: float) -> dict[str, Any]:
        s = self.stage
        assert s.leader != self.name or len(s.behind) == 1, "who leads was stopped"
        s.running[self.name] = None
        alive = [name for name in s.behind if s.running[name]]
        assert self.name not in s.behind or len(s.behind) == 1 or len(alive) > len(s.behind) // 2, "the quorum was lost"
        return {"stopped": True, "killed": False}

    def on_start(self) -> dict[str, Any]:
        self.stage.running[self.name] = self.stage.current[self.name]
        self.stage.speaks_tls -= {self.name}
        self.stage.speaks_tls |= {self.name} & set(self.stage.authorities)
        return {"started": True, "pid": 8}

    def on_health(self, url: str, wait_s: float, version: str | None) -> dict[str, Any]:
        if (self.name, str(self.stage.running[self.name])) in self.stage.sick:
            raise HostFailed(Kind.UNHEALTHY, "it says: broken")
        if (self.name in self.stage.authorities) is not (self.name in self.stage.speaks_tls):
            raise HostFailed(Kind.UNHEALTHY, "it does not answer: [SSL: WRONG_VERSION_NUMBER]")
        return {"pid": 8}

    def on_prune(self, keep: int) -> dict[str, Any]:
        return {"removed": []}

    def on_ask(self, url: str, method: str, path: str, body: Any, **_: Any) -> dict[str, Any]:
        s = self.stage
        if not s.running[self.name]:
            return {"status": 0, "body": None, "detail": "refused"}
        if path == "/admin/tokens":
            assert self.name in s.behind and body["role"] == "worker"
            token = f"rrt_{len(s.done)}_{body['node_id']}"
            s.tokens[body["node_id"]] = token
            return {"status": 200, "body": {"token": token, "token_id": "t"}}
        if path == "/status" and "://w" not in url and self.name.startswith("w"):
            if ("n1" in s.speaks_tls) is not (self.name in s.authorities):
                return {"status": 0, "body": None, "detail": "closed"}
            is_known = s.tokens.get(self.name) == s.secrets[self.name]
            return {"status": 200 if is_known else 401, "body": {}}
        if path == "/status":
            rows = [{"node_id": n, "alive": bool(s.running[n]), "behind": b} for n, b in s.behind.items()]
            leads = s.leader == self.name
            return {"status": 200, "body": {"is_leader": leads, "term": 1, "has_quorum": True, "voters": rows}
                    | {"node_id": self.name}}  # fmt: skip
        if path == "/election/transfer":
            if not s.transfers:
                return {"status": 409, "body": {"detail": "leadership stays"}}
            s.leader = body["to"]
            s.done.append(f"{self.name} hands over to {body['to']}")
            return {"status": 200, "body": {}}
        if path == "/lease/request" and s.lock_held:
            return {"status": 409, "body": {"detail": "ops-other-1 holds it"}}
        s.done.append(f"lock {path}")
        return {"status": 200, "body": {"token": 5}}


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
    assert "rolled back to 1.1-new" in (await stage.update(release=bad, pace={"leaves_out_others": True}))["n2"].detail
    results = await stage.update(release=None, pace={"leaves_out_others": True})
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
    results = await stage.update(pace={"batch_size": 1})
    assert "going back to 1.0-old failed too" in results["w1"].detail
    assert stage.restarts == ["w1", "w1"]


async def test_no_voter_is_stopped_while_another_is_away(stage: Stage) -> None:
    stage.running["n3"] = None
    results = await stage.update()
    # n2 comes first, and without n3 the majority would go with it.
    assert results["n2"].kind == "quorum"
    assert "n3 is away or behind" in results["n2"].detail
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
    await stage.update(pace={"leaves_out_voters": True})
    assert sorted(stage.restarts) == ["w1", "w2", "w3"]
    stage.done.clear()
    await stage.update(pace={"leaves_out_others": True})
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
    assert results["n1"].detail == "runs 1.0-old; update restarts it"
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
