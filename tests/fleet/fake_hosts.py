"""Simulated hosts for the tests of deployments and updates."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

from ringraft.fleet.deploy import Deployment
from ringraft.fleet.fanout import HostPool
from ringraft.fleet.hosts import Cluster, Host, cluster_file
from ringraft.fleet.release import Release
from ringraft.fleet.remote import HostFailed, Kind
from ringraft.fleet.update import Update, UpdateOptions
from ringraft.settings.tree import NodeEntry

OLD, NEW = "1.0-old", "1.1-new"


class FakeFleet:
    """An in-memory model of a fleet that records every operation. Hosts whose names start with ``n`` are voters."""

    def __init__(self, tmp_path: Path, *names: str) -> None:
        self.hosts = tuple(Host(name, NodeEntry(host=name), name.startswith("n")) for name in names)
        self.current = dict.fromkeys(names, OLD)
        self.previous: dict[str, str | None] = dict.fromkeys(names)
        self.last_update: dict[str, dict[str, Any] | None] = dict.fromkeys(names)
        self.installed = {name: {OLD} for name in names}
        self.running: dict[str, str | None] = dict.fromkeys(names, OLD)
        self.settings = dict.fromkeys(names, "old settings")
        self.loaded = dict(self.settings)
        """The ``node.yaml`` that each node was started with."""
        self.command_versions = {OLD: 1, NEW: 1}
        self.announced = dict.fromkeys((host.name for host in self.hosts if host.is_voter), 1)
        self.refuses_settings: set[str] = set()
        """The releases that do not start with the hosts' settings."""
        self.leader: str | None = "n1"
        self.behind = dict.fromkeys((host.name for host in self.hosts if host.is_voter), 0)
        self.done: list[str] = []
        self.faults: dict[tuple[str, str], Kind] = {}
        self.once: dict[tuple[str, str], Kind] = {}
        self.unhealthy: set[tuple[str, str]] = set()
        self.transfers = True
        self.lock_held = False
        self.secrets: dict[str, str] = {}
        """The credential that is stored on each host."""
        self.authorities: dict[str, str] = {}
        """The ``ca.pem`` of each host that has one. The on-host program then contacts its node over TLS."""
        self.release_keys: dict[str, str] = {}
        self.uses_tls: set[str] = set()
        """The hosts whose node was started with a certificate."""
        self.tokens: dict[str, str] = {}
        """The worker tokens that the cluster accepts, by node id."""
        self.emptied: set[str] = set()
        self.concurrency = 10
        bundle = tmp_path / "bundle.tar"
        bundle.write_bytes(b"wheel")
        self.release = Release(NEW, "1.1", "ringraft.whl", bundle, "00", True, None)
        self.progress: list[str] = []

    def pool(self) -> HostPool:
        async def connect(host: Host) -> FakeRemote:
            if kind := self.faults.get((host.name, "connect")):
                raise HostFailed(kind, "cannot connect")
            return FakeRemote(self, host.name)

        return HostPool(
            connect, self.concurrency, lambda name, message: self.progress.append(f"{name}: {message}"), "/opt/ringraft"
        )

    async def update(self, **more: Any) -> dict[str, Any]:
        release = more.pop("release", self.release)
        options = UpdateOptions(**{"batch_size": 2, "settle_s": 0.0, **more.pop("options", {})})
        plan = Deployment(Cluster(self.hosts, {}, ()), release, None, 1.0, certificates=more.pop("certificates", None))
        async with self.pool() as pool:
            nodes = more.pop("nodes", self.running)
            update = Update(pool, [host for host in self.hosts if host.name in nodes], plan, options, "me-1", **more)
            return {result.name: result for result in await update.run()}

    @property
    def restarts(self) -> list[str]:
        return [line.split()[0] for line in self.done if line.endswith(" stop")]


class FakeRemote:
    """The connection to one host of a ``FakeFleet``."""

    address = "192.0.2.1"

    def __init__(self, fleet: FakeFleet, name: str) -> None:
        self.fleet, self.name = fleet, name

    async def put(self, source: Path, target: str) -> None:
        self.fail("put")

    async def close(self) -> None:
        pass

    def fail(self, verb: str) -> None:
        kind = self.fleet.once.pop((self.name, verb), None) or self.fleet.faults.get((self.name, verb))
        if kind is not None:
            raise HostFailed(kind, f"{verb} fails")

    async def call(self, verb: str, *, timeout_s: float, **params: Any) -> dict[str, Any]:
        self.fail(verb)
        answer: Callable[..., dict[str, Any]] = getattr(self, f"on_{verb}")
        found = answer(**params)
        if verb not in ("probe", "ask", "health", "settings", "try_settings", "note_update"):
            self.fleet.done.append(f"{self.name} {verb}")
        return {"ok": True, **found}

    def on_probe(self, url: str) -> dict[str, Any]:
        s, name = self.fleet, self.name
        return {
            "python": "3.11", "machine": "x86_64", "disk_percent": 10.0, "has_systemd": False, "has_secret": True,
            "has_data": name not in s.emptied,
            "has_token": s.secrets.get(self.name, "").startswith("rrt_"),
            "authority": s.authorities.get(name), "release_key": s.release_keys.get(name),
            "current": s.current[name], "previous": s.previous[name], "last_update": s.last_update[name],
            "releases": sorted(s.installed[name]), "address": self.address,
            "is_container": False, "pid": 7 if s.running[name] else None, "health": {"status": 200, "body": {}},
            "has_unit": False, "certificate": None,
            "command_versions": {release: s.command_versions.get(release, 1) for release in s.installed[name]},
        }  # fmt: skip

    def on_install(self, release: str, key: str | None, **_: Any) -> dict[str, Any]:
        self.fleet.installed[self.name].add(release)
        self.fleet.release_keys |= {self.name: key} if key is not None else {}
        return {"installed": True}

    def on_configure(self, files: dict[str, str], unit: str | None, dry: bool) -> dict[str, Any]:
        earlier, authority = self.fleet.settings[self.name], self.fleet.authorities.get(self.name)
        wanted = files.get("node.yaml", earlier)
        held = self.fleet.secrets.get(self.name)
        if not dry:
            self.fleet.settings[self.name] = wanted
            if files.get("ca.pem", authority) is not None:
                self.fleet.authorities[self.name] = files.get("ca.pem", authority)
            else:
                self.fleet.authorities.pop(self.name, None)
            self.fleet.secrets |= {self.name: files["secret"].strip()} if "secret" in files else {}
        changed = ["node.yaml"] if wanted != earlier else []
        changed += ["secret"] if "secret" in files and files["secret"].strip() != held else []
        return {"changed": changed, "earlier": {"node.yaml": earlier, "ca.pem": authority}}

    def on_settings(self) -> dict[str, Any]:
        written, loaded = (
            {"cluster.yaml": "", "node.yaml": of[self.name]} for of in (self.fleet.settings, self.fleet.loaded)
        )
        listed = cluster_file(Cluster(self.fleet.hosts, {}, ()))
        return {
            "written": written | {"cluster.yaml": listed},
            "loaded": loaded | {"cluster.yaml": listed},
            "replaced": [],
        }

    def on_try_settings(self, release: str, files: dict[str, str]) -> dict[str, Any]:
        return {"fault": "unknown setting" if release in self.fleet.refuses_settings else None}

    def on_note_update(self, release: str, at_s: float) -> dict[str, Any]:
        if (current := self.fleet.current[self.name]) != release:
            self.fleet.last_update[self.name] = {"from": current, "to": release, "at_s": at_s}
        return {}

    def on_switch(self, release: str) -> dict[str, Any]:
        s = self.fleet
        earlier = s.current[self.name]
        if earlier != release:
            s.current[self.name], s.previous[self.name] = release, earlier
        return {"earlier": earlier}

    def on_revert(self, release: str, previous: str | None) -> dict[str, Any]:
        self.fleet.current[self.name], self.fleet.previous[self.name] = release, previous
        return {}

    def on_stop(self, wait_s: float) -> dict[str, Any]:
        s = self.fleet
        assert s.leader != self.name or len(s.behind) == 1, "the leader was stopped"
        s.running[self.name] = None
        alive = [name for name in s.behind if s.running[name]]
        assert self.name not in s.behind or len(s.behind) == 1 or len(alive) > len(s.behind) // 2, "the quorum was lost"
        return {"stopped": True, "killed": False}

    def on_start(self) -> dict[str, Any]:
        self.fleet.running[self.name] = self.fleet.current[self.name]
        self.fleet.loaded[self.name] = self.fleet.settings[self.name]
        if self.name in self.fleet.announced:
            self.fleet.announced[self.name] = self.fleet.command_versions.get(self.fleet.current[self.name], 1)
        self.fleet.uses_tls -= {self.name}
        self.fleet.uses_tls |= {self.name} & set(self.fleet.authorities)
        return {"started": True, "pid": 8}

    def on_health(self, url: str, wait_s: float, version: str | None) -> dict[str, Any]:
        if (self.name, str(self.fleet.running[self.name])) in self.fleet.unhealthy:
            raise HostFailed(Kind.UNHEALTHY, "the node is broken")
        if (self.name in self.fleet.authorities) is not (self.name in self.fleet.uses_tls):
            raise HostFailed(Kind.UNHEALTHY, "the node does not answer: [SSL: WRONG_VERSION_NUMBER]")
        return {"pid": 8}

    def on_prune(self, keep: int) -> dict[str, Any]:
        return {"removed": []}

    def on_ask(self, url: str, method: str, path: str, body: Any, **_: Any) -> dict[str, Any]:
        s = self.fleet
        if not s.running[self.name]:
            return {"status": 0, "body": None, "detail": "refused"}
        if path == "/admin/tokens":
            assert self.name in s.behind and body["role"] == "worker"
            token = f"rrt_{len(s.done)}_{body['node_id']}"
            s.tokens[body["node_id"]] = token
            return {"status": 200, "body": {"token": token, "token_id": "t"}}
        if path == "/status" and "://w" not in url and self.name.startswith("w"):
            if ("n1" in s.uses_tls) is not (self.name in s.authorities):
                return {"status": 0, "body": None, "detail": "closed"}
            is_known = s.tokens.get(self.name) == s.secrets[self.name]
            return {"status": 200 if is_known else 401, "body": {}}
        if path == "/status":
            rows = [{"node_id": n, "alive": bool(s.running[n]), "behind": b} for n, b in s.behind.items()]
            leads = s.leader == self.name
            return {"status": 200, "body": {"is_leader": leads, "term": 1, "has_quorum": True, "voters": rows}
                    | {"node_id": self.name}}  # fmt: skip
        if path == "/raft/members":
            rows = [
                {"node_id": n, "role": "voter", "data_id": "d", "command_version": v} for n, v in s.announced.items()
            ]
            return {"status": 200, "body": {"items": rows}}
        if path == "/election/transfer":
            if not s.transfers:
                return {"status": 409, "body": {"detail": "leadership stays"}}
            s.leader = body["to"]
            s.done.append(f"{self.name} transfers leadership to {body['to']}")
            return {"status": 200, "body": {}}
        if path == "/lease/request" and s.lock_held:
            return {"status": 409, "body": {"detail": "ops-other-1 holds it"}}
        s.done.append(f"lock {path}")
        return {"status": 200, "body": {"token": 5}}
