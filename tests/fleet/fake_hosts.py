"""Simulated hosts for the tests of deployments and updates."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

from ringraft.fleet.deploy import Deployment
from ringraft.fleet.fanout import HostPool
from ringraft.fleet.hosts import Cluster, Host
from ringraft.fleet.release import Release
from ringraft.fleet.remote import HostFailed, Kind
from ringraft.fleet.update import Update, UpdateOptions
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
        options = UpdateOptions(**{"batch_size": 2, "settle_s": 0.0, **more.pop("options", {})})
        plan = Deployment(Cluster(self.hosts, {}, ()), release, None, 1.0, certificates=more.pop("certificates", None))
        async with self.pool() as pool:
            update = Update(pool, self.hosts, plan, options, "me-1", **more)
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
