"""Surveys the hosts: their release, their node's health, and the recommended action."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from ringraft.fleet.certificates import CA_FILE, NODE_FILE, days_left, serves_expired
from ringraft.fleet.drift import SECRET, restart_notice, unapplied
from ringraft.fleet.facts import Facts
from ringraft.fleet.fanout import HostPool, Result
from ringraft.fleet.hosts import Cluster, Host
from ringraft.fleet.onhost.prefix import UNIT_FILE
from ringraft.fleet.remote import HostFailed, Kind
from ringraft.fleet.rollout import View, read_view
from ringraft.responses.cluster import ClusterStatus
from ringraft.settings.limits import LIMIT_OF
from ringraft.tls.contexts import WARN_DAYS

PROBE_S = 20.0
ASK_S = 10.0
TOKENS_PAGE = 1000
DISK_FULL_PERCENT = 90.0
DISK_HIGH_PERCENT = 80.0
RENEWS = "ringraft fleet deploy renews it"
ROUTINE_FILES = frozenset({CA_FILE, NODE_FILE, UNIT_FILE.name})
"""A deployment may replace these files although the host list has not changed."""
ADVICE_BY_KIND: Mapping[str, str] = {
    Kind.DISK_FULL: "DISK FULL",
    Kind.HOST_KEY: "CHECK KEY",
    Kind.DENIED: "CHECK LOGIN",
    Kind.SSH_CONFIG: "CHECK LOGIN",
}


async def survey(pool: HostPool, cluster: Cluster, hosts: Sequence[Host]) -> list[Result]:
    """Query all hosts concurrently, and add a recommended action, such as ``UPDATE``, to each result."""

    async def query(host: Host) -> Result:
        probed = await probe(pool, host)
        facts: Facts = {**probed, "needs_restart_for": await unapplied(pool, host, cluster, probed)}
        detail = f"its certificate has expired; {RENEWS}" if _has_expired(facts) else ""
        return Result(host.name, detail, facts=facts)

    found = await pool.each(hosts, query)
    usual = most_common_release(result.facts.get("current") for result in found)
    return [replace(result, facts={**result.facts, "advice": advice(result, usual)}) for result in found]


def _has_expired(facts: Facts) -> bool:
    left = facts.get("certificate_days_left")
    return serves_expired(facts) or (left is not None and left <= 0)


def reminders(found: Sequence[Result]) -> list[str]:
    """Return a message for each thing that is due on hosts that may be healthy now: a renewal, or a restart."""
    hosts: dict[str, list[str]] = {}
    for result in found:
        left = result.facts.get("certificate_days_left")
        if left is not None and left < WARN_DAYS and not _has_expired(result.facts):
            when = "a day" if left <= 1 else f"{math.ceil(left)} days"
            hosts.setdefault(f"the certificate expires within {when}; {RENEWS}", []).append(result.name)
        if changes := result.facts.get("needs_restart_for"):
            hosts.setdefault(f"the node {restart_notice(changes)}", []).append(result.name)
    return [f"on {', '.join(names)}, {message}" for message, names in hosts.items()]


def unapplied_settings(found: Sequence[Result]) -> list[str]:
    """Return a message if nodes run with other settings or credentials than the host list gives them."""
    stale = [result.name for result in found if set(result.facts.get("needs_restart_for", ())) - ROUTINE_FILES]
    return [f"settings have changed since the start of {', '.join(stale)}"] if stale else []


async def probe(pool: HostPool, host: Host) -> Facts:
    """Return the facts that a host reports, such as its release, disk use and node health. Raises HostFailed."""
    remote = await pool.remote(host)
    answer: Any = await remote.call("probe", timeout_s=PROBE_S, url=host.own_url)
    answer.pop("ok")
    left = days_left(answer.pop("certificate"))
    probed: Facts = answer
    return {**probed, "certificate_days_left": left, "reached_at": remote.address}


def most_common_release(currents: Iterable[str | None]) -> str | None:
    """Return the release that most hosts run. In a tie, the name that sorts last wins."""
    count: dict[str, int] = {}
    for current in currents:
        if current is not None:
            count[current] = count.get(current, 0) + 1
    return max(count, key=lambda name: (count[name], name)) if count else None


def advice(result: Result, usual: str | None) -> str:
    """Return the most urgent action or problem of a host as a label, such as ``START`` or ``DISK FULL``.

    ``usual`` is the release that most hosts run.
    """
    facts = result.facts
    if not result.is_ok:
        return ADVICE_BY_KIND.get(str(result.kind), "UNREACHABLE")
    if facts["disk_percent"] > DISK_FULL_PERCENT:
        return "DISK FULL"
    if facts["current"] is None:
        return "DEPLOY"
    if _has_expired(facts):
        return "RENEW"
    if facts["pid"] is None:
        return "START"
    if not is_healthy(facts):
        return "LOOK" if facts["health"] and facts["health"]["status"] else "RESTART"
    if facts["current"] != usual:
        return "UPDATE"
    return "HIGH DISK" if facts["disk_percent"] > DISK_HIGH_PERCENT else "OK"


def is_healthy(facts: Facts) -> bool:
    """Return True if the host's node runs and serves, even if it is degraded."""
    health = facts.get("health")
    if not health or health["status"] != 200:
        return False
    return isinstance(health["body"], Mapping) and bool(health["body"].get("has_quorum", True))


async def ask(pool: HostPool, host: Host, method: str, path: str, body: Any = None, *, timeout_s: float = ASK_S) -> Any:
    """Send a request to a host's node from that host, and return the body of a 2xx response. Raises HostFailed."""
    remote = await pool.remote(host)
    answer = await remote.call(
        "ask", timeout_s=timeout_s + ASK_S, url=host.own_url, method=method, path=path, body=body,
        secret=f"{pool.prefix}/{SECRET}", within_s=timeout_s,
    )  # fmt: skip
    if not 200 <= answer["status"] < 300:
        message = answer["body"].get("detail") if isinstance(answer["body"], Mapping) else answer.get("detail")
        raise HostFailed(
            Kind.UNHEALTHY, f"{host.name}: {method} {path}: {answer['status'] or 'no answer'} {message or ''}"
        )
    return answer["body"]


async def ask_any(pool: HostPool, voters: Sequence[Host], path: str) -> Any:
    """Return the first voter's answer to a GET request, or None if none answers."""
    for voter in voters:
        with suppress(HostFailed):
            return await ask(pool, voter, "GET", path)
    return None


async def unapplied_limits(pool: HostPool, cluster: Cluster) -> list[str]:
    """Return a message for each cluster-wide setting of the host list that has another value in the cluster's log."""
    commands = {"consensus.mode": "node mode {value}", "membership.mode": "api /admin/config {key}={value}"}
    keys = [key for key in cluster.settings if key in LIMIT_OF or key in commands]
    known = (await ask_any(pool, cluster.voters, "/admin/config") or {}).get("settings", {}) if keys else {}
    warnings = []
    for key in keys:
        value, row = cluster.setting(cluster.voters[0], key), known.get(key, {})
        if value is not None and row.get("origin") == "log" and row["value"] != value:
            command = commands.get(key, "config set {key}={value}").format(key=key, value=value)
            warnings.append(
                f"{key} is {value} in the host list, but {row['value']} in the cluster, and no restart changes that; "
                f"correct the host list, or run: ringraft {command}"
            )
    return warnings


async def statuses(pool: HostPool, hosts: Sequence[Host], *, is_nested: bool = False) -> dict[str, ClusterStatus]:
    """Return the ``/status`` of each host whose node responds, by host name."""

    async def query(host: Host) -> Result:
        return Result(host.name, "", facts={"status": await ask(pool, host, "GET", "/status")})

    found = await pool.each(hosts, query, is_quiet=True, is_nested=is_nested)
    return {result.name: result.facts["status"] for result in found if result.is_ok}


async def view(pool: HostPool, voters: Sequence[Host]) -> View:
    """Query all voters concurrently, and return the status of each as the leader reports it."""
    return read_view(await statuses(pool, voters, is_nested=True))


async def running_scheme(pool: HostPool, voters: Sequence[Host]) -> str | None:
    """Return ``http`` or ``https``, whichever the running voters use, even if they do not respond. None if none runs.

    A cluster that does not respond is not a new cluster. A node configured with another scheme would be cut off at its
    next start.
    """
    return _scheme_of_running(await _reachable_probes(pool, voters))


async def deployed_scheme(pool: HostPool, voters: Sequence[Host]) -> str | None:
    """Return the running voters' scheme, or else ``https`` if a stopped one trusts an authority, or else None."""
    probes = await _reachable_probes(pool, voters)
    return _scheme_of_running(probes) or ("https" if any(probed["authority"] for probed in probes) else None)


def _scheme_of_running(probes: Sequence[Facts]) -> str | None:
    running = [probed for probed in probes if probed["pid"] is not None]
    return min(("https" if probed["authority"] else "http" for probed in running), default=None)


async def _reachable_probes(pool: HostPool, hosts: Sequence[Host]) -> list[Facts]:
    async def query(host: Host) -> Result:
        return Result(host.name, "", facts=await probe(pool, host))

    return [result.facts for result in await pool.each(hosts, query, is_quiet=True) if result.is_ok]


async def joined_workers(pool: HostPool, voters: Sequence[Host]) -> set[str]:
    """Return the node ids of the workers that a join token has enrolled, a pool's machines among them."""
    joined: set[str] = set()
    query = ""
    while page := await ask_any(pool, voters, f"/admin/tokens?limit={TOKENS_PAGE}{query}"):
        joined |= {row["node_id"] for row in page["items"] if row["role"] == "worker" and row["by"].startswith("join:")}
        if page["next_cursor"] is None:
            break
        query = f"&cursor={page['next_cursor']}"
    return joined


def differences(
    hosts: Sequence[Host], reported: Mapping[str, Mapping[str, Any]], joined: Iterable[str] = ()
) -> list[str]:
    """Return a message for each difference between the host list and what the nodes report.

    The workers in ``joined`` need no entry in the list.
    """
    wrong: list[str] = []
    listed = {host.name for host in hosts}
    voters = {host.name for host in hosts if host.is_voter}
    leaders = {status["leader_id"] for status in reported.values() if status.get("leader_id")}
    clusters = {status["cluster_id"] for status in reported.values() if status.get("cluster_id")}
    # A node that has not learnt the founding id shows only the first part of a cluster's id.
    clusters -= {name.rpartition("-")[0] for name in clusters}
    if not leaders:
        wrong.append("there is no leader" if reported else "no node answers")
    if len(leaders) > 1:
        wrong.append(f"nodes report different leaders: {', '.join(sorted(leaders))}")
    if len(clusters) > 1:
        wrong.append(f"nodes belong to different clusters: {', '.join(sorted(clusters))}")
    # Prefer the leader's answer, since a follower may be behind.
    sources = [status for status in reported.values() if status.get("is_leader")] or reported.values()
    voting = {row["node_id"] for status in sources for row in status.get("voters", ())}
    if voting:
        wrong += [f"{name} is a voter in the host list, but not in the cluster" for name in sorted(voters - voting)]
        wrong += [
            f"{name} is a voter in the cluster, but not in the host list; "
            f"if it is gone for good, run: ringraft node members remove {name}"
            for name in sorted(voting - voters)
        ]
    members = {
        name
        for status in reported.values()
        for name, peer in status.get("peers", {}).items()
        if peer["state"] == "alive"
    }
    unlisted = members.difference(listed, voting, joined)
    wrong += [f"{name} is in the cluster, but not in the host list" for name in sorted(unlisted)]
    silent = listed - members - set(reported)
    wrong += [f"{name} is in the host list, but sends the cluster no heartbeats" for name in sorted(silent) if reported]
    return wrong
