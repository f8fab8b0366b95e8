"""What runs where, and what to do about it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from ringraft.fleet.fanout import Crowd, Result
from ringraft.fleet.hosts import Host
from ringraft.fleet.remote import HostFailed, Kind
from ringraft.fleet.rollout import View, read_view

PROBE_S = 20.0
ASK_S = 10.0
DISK_FULL_PERCENT = 90.0
DISK_HIGH_PERCENT = 80.0
SECRET = "etc/secret"
ADVICE_BY_KIND: Mapping[str, str] = {
    Kind.DISK_FULL: "DISK FULL",
    Kind.HOST_KEY: "CHECK KEY",
    Kind.DENIED: "CHECK LOGIN",
    Kind.SSH_CONFIG: "CHECK LOGIN",
}


async def survey(crowd: Crowd, hosts: Sequence[Host]) -> list[Result]:
    """Every host at once: what it is, which release, how its node fares, what to do."""

    async def look(host: Host) -> Result:
        seen = await probe(crowd, host)
        return Result(host.name, "", facts=seen)

    found = await crowd.each(hosts, look)
    newest = newest_release(result.facts.get("current") for result in found)
    return [replace(result, facts={**result.facts, "advice": advice(result, newest)}) for result in found]


async def probe(crowd: Crowd, host: Host) -> dict[str, Any]:
    """What one host says of itself. Raises HostFailed."""
    remote = await crowd.remote(host)
    seen = await remote.call("probe", timeout_s=PROBE_S, url=host.own_url)
    seen.pop("ok")
    return {**seen, "reached_at": remote.address}


def newest_release(currents: Iterable[str | None]) -> str | None:
    """The release that most hosts run: what the others are measured against. Ties go to the higher name."""
    count: dict[str, int] = {}
    for current in currents:
        if current is not None:
            count[current] = count.get(current, 0) + 1
    return max(count, key=lambda name: (count[name], name)) if count else None


def advice(result: Result, usual: str | None) -> str:
    """One word or two on what to do about a host, the most urgent first."""
    facts = result.facts
    if not result.is_ok:
        return ADVICE_BY_KIND.get(str(result.kind), "UNREACHABLE")
    if facts["disk_percent"] > DISK_FULL_PERCENT:
        return "DISK FULL"
    if facts["current"] is None:
        return "DEPLOY"
    if facts["pid"] is None:
        return "START"
    if not is_healthy(facts):
        return "RESTART" if not (facts["health"] or {}).get("status") else "LOOK"
    if facts["current"] != usual:
        return "UPDATE"
    return "HIGH DISK" if facts["disk_percent"] > DISK_HIGH_PERCENT else "OK"


def is_healthy(facts: Mapping[str, Any]) -> bool:
    """Its node runs and answers that it is well, or degraded: it serves."""
    health = facts.get("health") or {}
    body = health.get("body")
    return health.get("status") == 200 and isinstance(body, Mapping) and bool(body.get("has_quorum", True))


async def ask(crowd: Crowd, host: Host, method: str, path: str, body: Any = None, *, timeout_s: float = ASK_S) -> Any:
    """One request to a host's own node, from the host; the body of a 2xx. Raises HostFailed."""
    remote = await crowd.remote(host)
    answer = await remote.call(
        "ask", timeout_s=timeout_s + ASK_S, url=host.own_url, method=method, path=path, body=body,
        secret=f"{crowd.prefix}/{SECRET}", within_s=timeout_s,
    )  # fmt: skip
    if not 200 <= answer["status"] < 300:
        said = answer["body"].get("detail") if isinstance(answer["body"], Mapping) else answer.get("detail")
        raise HostFailed(
            Kind.UNHEALTHY, f"{host.name}: {method} {path}: {answer['status'] or 'no answer'} {said or ''}"
        )
    return answer["body"]


async def statuses(crowd: Crowd, hosts: Sequence[Host], *, is_nested: bool = False) -> dict[str, Any]:
    """``/status`` of each host whose node answers."""

    async def look(host: Host) -> Result:
        return Result(host.name, "", facts={"status": await ask(crowd, host, "GET", "/status")})

    found = await crowd.each(hosts, look, is_quiet=True, is_nested=is_nested)
    return {result.name: result.facts["status"] for result in found if result.is_ok}


async def view(crowd: Crowd, voters: Sequence[Host]) -> View:
    """The voters as their leader sees them, asked of every one; they are few, so all are asked at once."""
    return read_view(await statuses(crowd, voters, is_nested=True))


async def running_scheme(crowd: Crowd, voters: Sequence[Host]) -> str | None:
    """How the voters speak that run, answering or not; None when none runs.

    A cluster that nobody can ask is not a new one: what is written now counts at a node's next start, and one that then
    speaks otherwise speaks alone.
    """

    async def look(host: Host) -> Result:
        return Result(host.name, "", facts=await probe(crowd, host))

    found = [result.facts for result in await crowd.each(voters, look, is_quiet=True) if result.is_ok]
    return min(("https" if one["authority"] else "http" for one in found if one["pid"] is not None), default=None)


def differences(hosts: Sequence[Host], told: Mapping[str, Mapping[str, Any]]) -> list[str]:
    """Where the list and what the nodes say do not agree, as sentences."""
    found: list[str] = []
    listed = {host.name for host in hosts}
    voters = {host.name for host in hosts if host.is_voter}
    leaders = {status["leader_id"] for status in told.values() if status.get("leader_id")}
    clusters = {status["cluster_id"] for status in told.values() if status.get("cluster_id")}
    if not leaders:
        found.append("nobody leads" if told else "no node answers")
    if len(leaders) > 1:
        found.append(f"nodes name different leaders: {', '.join(sorted(leaders))}")
    if len(clusters) > 1:
        found.append(f"nodes are of different clusters: {', '.join(sorted(clusters))}")
    # Who leads knows; another one may still be on its way through the log.
    knowing = [status for status in told.values() if status.get("is_leader")] or told.values()
    voting = {row["node_id"] for status in knowing for row in status.get("voters", ())}
    if voting:
        found += [f"{name} is listed as a voter and does not vote" for name in sorted(voters - voting)]
        found += [
            f"{name} votes and is not listed as a voter; if it is gone for good: ringraft node members remove {name}"
            for name in sorted(voting - voters)
        ]
    known = {
        name for status in told.values() for name, peer in status.get("peers", {}).items() if peer["state"] == "alive"
    }
    found += [f"{name} is in the cluster and not in the list" for name in sorted(known - listed - voting)]
    silent = listed - known - set(told)
    found += [f"{name} is in the list and the cluster does not hear it" for name in sorted(silent) if told]
    return found
