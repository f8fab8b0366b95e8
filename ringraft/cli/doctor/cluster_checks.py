"""The checks of the cluster: reachability, quorum, versions, clocks, disks, state digests, access and workers."""

from __future__ import annotations

import asyncio
import ipaddress
import re
import statistics
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from ringraft.cli.cluster.problems import problems_of
from ringraft.cli.doctor.finding import Finding, fail, ok, warn
from ringraft.cli.doctor.node_checks import SYNC_FAIL_MS, SYNC_WARN_MS, exposure_finding
from ringraft.cli.support.output import plural
from ringraft.client import ApiError, Client, ClientError
from ringraft.client.cluster import UNTRUSTED
from ringraft.client.nodes import RELAY, Nodes, Raft
from ringraft.problems.problem import FILE_KINDS, HEALTH_FIXES, then_check
from ringraft.responses.problem_kinds import Kind
from ringraft.settings.exposure import REPORT_KEY

if TYPE_CHECKING:
    from ringraft.cli.cluster.problems import ShownProblems
    from ringraft.responses.cluster import ClusterStatus

REQUEST_TIMEOUT_S = 3.0
SKEW_MAX_S = 1.0
"""The largest tolerated clock difference between nodes.

Timestamps, schedules and ``not_before`` follow the leader's clock, so users notice a larger difference when the leader
changes.
"""
DIGEST_TRIES = 5
"""Attempts to compare the voters' state digests. Under load, the voters are rarely at the same log index."""
CHECKS: dict[str, str] = {
    **dict.fromkeys(FILE_KINDS, "files"),
    **dict.fromkeys((Kind.WORKERS_DOWN, Kind.WORKER_OUT_OF_SERVICE, Kind.NO_WORKER), "workers"),
    Kind.FILES_UNCHECKED: "files",
    Kind.DISK_SHORT: "files",
    Kind.TOO_FEW_COPIES: "files",
    Kind.STORE_FAILING: "store",
    Kind.VOTER_DOWN: "quorum",
    Kind.WORKER_UNHEALTHY: "machine",
    Kind.JOIN_REFUSED: "joins",
    Kind.RELEASE_NOT_PACKED: "release",
}
"""The check under which each kind of problem is reported. Any other kind is a check of its own."""
OF_CLUSTER = ("files", "pools", "quorum", "joins", "release")
"""The checks whose subject is always the cluster."""
ONLY_WARNED = (
    Kind.VOTER_DOWN,
    Kind.WORKER_OUT_OF_SERVICE,
    Kind.QUEUE_FULL,
    Kind.LOOP_FAILED,
    Kind.LOOP_STUCK,
    Kind.QUARANTINE,
)
"""Errors that do not change the exit code, because scripts rely on it for the cluster's own faults."""

LESS_LOAD = "the voters are overloaded: stop some clients or workers, and run this again"


@dataclass(frozen=True, slots=True)
class Health:
    """One node's answer to ``/health``, with the local times of the request and the answer."""

    url: str
    node_id: str
    version: str
    at_s: float | None
    """The node's clock, or None if the answer has no time."""
    failed: tuple[tuple[str, str], ...]
    """The name and detail of each failed check."""
    started_s: float
    ended_s: float

    @classmethod
    def read(cls, url: str, body: Any, started_s: float) -> Health | None:
        """Parse the body of a ``/health`` response. Return None if it did not come from a ringraft node."""
        if not isinstance(body, dict) or not isinstance(body.get("node_id"), str):
            return None
        checks = body.get("checks")
        rows = [row for row in checks if isinstance(row, dict)] if isinstance(checks, list) else []
        failed = tuple((str(row.get("name")), str(row.get("detail"))) for row in rows if not row.get("ok"))
        version = str(body.get("version") or "unknown")
        return cls(url, body["node_id"], version, _time_s(body.get("at")), failed, started_s, time.time())


async def cluster_findings(client: Client) -> list[Finding]:
    """Run all checks of the cluster. If no node answers, report only that."""
    asked = await asyncio.gather(*(_health(client, url) for url in client.addresses))
    findings: list[Finding] = []
    try:
        cluster = await Nodes(client, deadline_s=REQUEST_TIMEOUT_S).status()
        listed = await Nodes(client, deadline_s=REQUEST_TIMEOUT_S).all()
    except ClientError as error:
        findings += _ports(asked)
        if UNTRUSTED in str(error) and any(one.check == "certificate" for one in findings):
            return findings
        fix = "start a node, or pass --addr HOST:PORT of a running one"
        if _is_overloaded(asked) or (isinstance(error, ApiError) and error.status == 429):
            fix = LESS_LOAD
        elif any(isinstance(one, Health) for one in asked):
            fix = "a node runs, but does not give its status; run this again, and read its log"
        if isinstance(error, ApiError) and error.status in (401, 403):
            fix = "pass a token with read access: --token-file FILE"
            return [*findings, fail("secrets", "cluster", str(error), fix)]
        return [*findings, fail("quorum", "cluster", str(error), fix)]
    voters = [row["url"] for row in cluster["voters"] if row["url"] and row["alive"]]
    client.trust(voters)
    tried = {urlsplit(url).netloc for url in client.addresses}
    relayed = {peer["node_id"]: peer["state"] for peer in listed if peer["reachable_via"] == "relay"}
    others = [
        client.url(peer["addresses"][0])
        for peer in listed
        if peer["node_id"] not in relayed
        if peer["addresses"] and peer["state"] != "left" and peer["addresses"][0] not in tried
    ]
    asked += await asyncio.gather(*(_health(client, url) for url in others))
    asked += await asyncio.gather(*(_health(client, RELAY + name) for name in relayed if relayed[name] == "alive"))
    # A node that is known under two addresses answers twice.
    answers = list({one.node_id: one for one in asked if isinstance(one, Health)}.values())
    is_overloaded = _is_overloaded(asked)
    findings += _ports(asked)
    findings += _quorum(cluster, {one.node_id for one in answers}, is_overloaded=is_overloaded)
    findings += _versions(answers)
    findings += _clocks(answers)
    findings += _health_checks(answers)
    findings += await _fsync_times(client, voters)
    findings += [await _digests(client, voters)]
    findings += [await _secrets(client)]
    running = [peer for peer in listed if peer["state"] in ("alive", "suspect")]
    findings += [exposure_finding(peer["node_id"]) for peer in running if peer["resources"].get(REPORT_KEY)]
    findings += _listed(await problems_of(client, cluster), cluster, answers) if cluster["leader_id"] else ()
    findings += _cgroups(cluster)
    return findings


async def _health(client: Client, url: str) -> Health | tuple[str, str]:
    """Ask the node at ``url``, which for a relayed worker is its path on any voter."""
    started_s = time.time()
    node_id, address = (url.removeprefix(RELAY), None) if url.startswith(RELAY) else (None, url)
    try:
        answer = await Nodes(client, address=address, deadline_s=REQUEST_TIMEOUT_S).health(node_id)
    except ApiError as error:
        if address is None and "code" in error.problem:
            return url, error.detail
        answer = error.body
    except (ClientError, ValueError) as error:
        return url, str(error)
    return Health.read(url, answer, started_s) or (url, f"{url} answers, but is not a ringraft node")


def _time_s(text: Any) -> float | None:
    try:
        return datetime.fromisoformat(text).timestamp()
    except (TypeError, ValueError, OverflowError):
        return None


def _is_overloaded(asked: Sequence[Health | tuple[str, str]]) -> bool:
    return any(isinstance(one, Health) and "load" in dict(one.failed) for one in asked)


def _ports(asked: Sequence[Health | tuple[str, str]]) -> Iterator[Finding]:
    for answer in asked:
        if isinstance(answer, Health):
            took_ms = (answer.ended_s - answer.started_s) * 1000
            how = " through the relay" if answer.url.startswith(RELAY) else ""
            yield ok("ports", answer.url, f"{answer.node_id} answers{how} in {took_ms:.0f} ms")
        elif answer[0].startswith(RELAY):
            yield warn("ports", answer[0], answer[1], "see ringraft relay status, and that worker's log")
        elif refused := re.search(rf"({UNTRUSTED} \(.*?\)); ([^\n]*)", answer[1]):
            yield fail("certificate", answer[0], refused[1], refused[2])
        else:
            fix = "start the node, and open this port in its firewall"
            if _is_overloaded(asked) and not answer[1].startswith("cannot connect"):
                fix = LESS_LOAD
            yield fail("ports", answer[0], answer[1], fix)


def _quorum(cluster: ClusterStatus, running: set[str], *, is_overloaded: bool) -> Iterator[Finding]:
    """``running`` are the nodes that have answered this command, whatever the cluster says of them."""
    alive, total, needed = cluster["voters_alive"], len(cluster["voters"]), cluster["quorum_size"]
    observed = f"{alive} of {total} voters answer, quorum is {needed}; leader {cluster['leader_id'] or 'none'}"
    down = [row["node_id"] for row in cluster["voters"] if not row["alive"]]
    is_stopped = not cluster["has_quorum"] or not cluster["leader_id"]
    silent, unheard = (", ".join(name for name in down if (name in running) == runs) for runs in (False, True))
    fixes = []
    if is_overloaded:
        fixes.append(LESS_LOAD)
    elif unheard:
        fixes.append(f"check the network and the load of {unheard}, which this command reaches")
    if silent and is_overloaded:
        fixes.append(f"{silent} may only be too busy to answer")
    elif silent and is_stopped:
        fixes.append(f"start {silent}; if they are lost, see ringraft recover")
    elif silent:
        fixes.append(f"start {silent}, or replace lost voters with ringraft node members")
    if is_stopped:
        yield fail("quorum", "cluster", observed, "; ".join(fixes) or "wait a few seconds")
    elif down:
        yield warn("quorum", "cluster", observed, "; ".join(fixes))
    elif total < 3:
        yield warn("quorum", "cluster", observed, "run three or five voters to tolerate a failure")
    else:
        yield ok("quorum", "cluster", observed)


def _versions(answers: Sequence[Health]) -> Iterator[Finding]:
    by_version: dict[str, list[str]] = {}
    for one in answers:
        by_version.setdefault(one.version, []).append(one.node_id)
    observed = "; ".join(f"{version}: {', '.join(nodes)}" for version, nodes in sorted(by_version.items()))
    if len(by_version) > 1:
        yield warn("versions", "cluster", observed, "finish the upgrade, for example with ringraft fleet update")
    elif by_version:
        yield ok("versions", "cluster", observed)


def _clocks(answers: Sequence[Health]) -> Iterator[Finding]:
    offsets = {one.node_id: _offset_s(one, one.at_s) for one in answers if one.at_s is not None}
    if not offsets:
        return
    middle_s = statistics.median(offset_s for offset_s, _ in offsets.values())
    is_ok = True
    for node_id, (offset_s, error_s) in sorted(offsets.items()):
        skew_s = offset_s - middle_s
        if abs(skew_s) - error_s > SKEW_MAX_S:
            is_ok = False
            observed = f"its clock is {abs(skew_s):.1f} s {'ahead of' if skew_s > 0 else 'behind'} the others"
            yield fail(
                "clock", node_id, observed, "run NTP on that node: systemctl enable --now chrony, then chronyc makestep"
            )
    if is_ok:
        yield ok("clock", "cluster", f"{len(offsets)} clocks agree within {SKEW_MAX_S:g} s")


def _offset_s(one: Health, at_s: float) -> tuple[float, float]:
    """The offset of a node's clock from this machine's, and its uncertainty: half the round trip."""
    return at_s - (one.started_s + one.ended_s) / 2, (one.ended_s - one.started_s) / 2


def _health_checks(answers: Sequence[Health]) -> Iterator[Finding]:
    for one in answers:
        for name, detail in one.failed:
            yield fail(name, one.node_id, detail, HEALTH_FIXES.get(name, "read the node's log"))


async def _fsync_times(client: Client, voters: Sequence[str]) -> list[Finding]:
    findings = []
    for url in voters:
        try:
            status = await Raft(client, address=url, deadline_s=REQUEST_TIMEOUT_S).status()
        except ClientError:
            continue  # The port check has already reported this node.
        p99_ms = status["sync_p99_ms"]
        if p99_ms is None:
            continue
        observed = f"the 99th percentile of fsync is {p99_ms:.1f} ms"
        fix = "run ringraft doctor on that node; put node.data_dir on a local SSD, away from training data"
        make = fail if p99_ms > SYNC_FAIL_MS else warn
        findings.append(
            make("disk speed", status["node_id"], observed, fix)
            if p99_ms > SYNC_WARN_MS
            else ok("disk speed", status["node_id"], observed)
        )
    return findings


async def _digests(client: Client, voters: Sequence[str]) -> Finding:
    """Check that the voters have the same state: their digests at the same index must be equal."""
    for _ in range(DIGEST_TRIES):
        try:
            answers = await asyncio.gather(
                *(Raft(client, address=url, deadline_s=REQUEST_TIMEOUT_S).digest() for url in voters)
            )
        except ClientError as error:
            return warn("digest", "cluster", f"not compared: {error}", "fix the problems above and run this again")
        by_index: dict[int, set[str]] = {}
        for answer in answers:
            by_index.setdefault(answer["index"], set()).add(answer["sha256"])
        if any(len(digests) > 1 for digests in by_index.values()):
            fix = (
                "stop the voter that differs from the majority, save its data directory for a bug report, "
                "and restart it with an empty one"
            )
            found = ", ".join(
                f"{url} has {one['sha256'][:12]} at {one['index']}" for url, one in zip(voters, answers, strict=True)
            )
            return fail("digest", "cluster", f"the voters' states differ at the same log index: {found}", fix)
        if len(by_index) == 1:
            return ok("digest", "cluster", f"the state is the same on {plural(len(voters), 'voter')}")
    return warn(
        "digest",
        "cluster",
        "the voters' states were not compared: they were never at the same log index",
        "run this again when the cluster has fewer writes",
    )


async def _secrets(client: Client) -> Finding:
    """Check whether the cluster answers requests without a credential.

    Only a read is tried: a cluster that allows anonymous reads also allows anonymous writes.
    """
    refusal: str | None = None
    async with Client(client.addresses, tls=client.tls) as anonymous:
        try:
            await Nodes(anonymous, deadline_s=REQUEST_TIMEOUT_S).status()
        except ClientError as error:
            refusal = str(error)
    return secrets_finding(refusal, client.addresses)


def secrets_finding(refusal: str | None, urls: Sequence[str]) -> Finding:
    """Return the finding for an unauthenticated request. ``refusal`` is its error, or None if the request succeeded."""
    beyond = [url for url in urls if not _is_loopback(url)]
    if refusal is not None:
        return ok("secrets", "cluster", f"a request without a credential is refused ({refusal})")
    if beyond:
        fix = "set auth.secret_file on every node"
        return fail("secrets", "cluster", f"{beyond[0]} answers without a credential", fix)
    return ok("secrets", "cluster", "no authentication, but reachable from this machine only")


def _is_loopback(url: str) -> bool:
    host = urlsplit(url).hostname or ""
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def _listed(problems: ShownProblems, cluster: ClusterStatus, answers: Sequence[Health]) -> Iterator[Finding]:
    """The leader's list, without the nodes that the quorum's line or their own ``/health`` has reported."""
    reported = {(f"{role}_unhealthy", one.node_id) for one in answers if one.failed for role in ("worker", "voter")}
    reported |= {(Kind.STORE_FAILING, "") for one in answers if "store" in dict(one.failed)}
    reported |= {(Kind.VOTER_DOWN, row["node_id"]) for row in cluster["voters"] if not row["alive"]}
    if not any(one["kind"] in (*FILE_KINDS, Kind.FILES_UNCHECKED, "list_incomplete") for one in problems["items"]):
        yield ok("files", "cluster", "no file is known to be missing, and the voters have room for more")
    for problem in problems["items"]:
        kind = problem["kind"]
        if kind == Kind.POOL_WAITING:
            yield ok("pools", "cluster", problem["cause"])
        elif (kind, problem["subject"]) not in reported:
            check = "pools" if kind.startswith("pool_") else CHECKS.get(kind, kind.replace("_", " "))
            subject = "cluster" if check in OF_CLUSTER else problem["subject"] or "cluster"
            make = fail if problem["severity"] == "error" and kind not in ONLY_WARNED else warn
            yield make(check, subject, problem["cause"], problem["fix"].removesuffix(then_check("")))
    if more := problems["total"] - len(problems["items"]):
        yield warn("problems", "cluster", f"{more} more are not listed", "fix those above, and run this again")


def _cgroups(asked: ClusterStatus) -> Iterator[Finding]:
    """Check that items run in their own cgroups, if the node that answered is a worker."""
    if not asked.get("worker"):
        return
    why = asked["worker"]["no_groups"]
    if why is None:
        yield ok("control groups", asked["node_id"], "each item runs in its own cgroup")
    else:
        fix = "run the worker under systemd with Delegate=yes; ringraft fleet unit --worker prints such a unit"
        yield warn("control groups", asked["node_id"], f"items share the worker's cgroup: {why}", fix)
