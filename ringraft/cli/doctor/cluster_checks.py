"""What ``ringraft doctor`` asks the cluster: reach, quorum, versions, clocks, disks, digests, secrets, workers."""

from __future__ import annotations

import asyncio
import ipaddress
import statistics
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from urllib.parse import urlsplit

from ringraft.cli.doctor.finding import Finding, fail, ok, warn
from ringraft.cli.doctor.node_checks import SYNC_FAIL_MS, SYNC_WARN_MS
from ringraft.client import ApiError, Client, ClientError

ASK_S = 3.0
SKEW_MAX_S = 1.0
"""``..._at`` fields, schedules and ``not_before`` follow the leader's clock; a larger step is seen by users."""
DIGEST_TRIES = 5
"""Under load the voters are seldom at one index when they are asked."""
OPEN_CHECKS = {
    "disk": "free some space on its data directory",
    "loops": "read its log, then restart it",
    "voter": "wait until it has caught up, or add it: ringraft node members add",
    "leader": "see quorum", "quorum": "see quorum", "log": "read its log",
    "cluster": "check --join and the way to the voters", "process": "wait, or start it",
    "machine": "mend that; it takes work again by itself",
}  # fmt: skip
"""What to do about each check of ``/health``."""

Answer = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class Heard:
    """What one node's ``/health`` says, and when it was asked and answered by this machine's clock."""

    url: str
    node_id: str
    version: str
    at_s: float | None
    """Its clock then; None where it does not say."""
    failed: tuple[tuple[str, str], ...]
    """Its checks that do not pass: name and detail."""
    begun_s: float
    ended_s: float

    @classmethod
    def read(cls, url: str, body: Any, begun_s: float) -> Heard | None:
        """What ``body`` says, whoever wrote it; None when no node speaks so."""
        if not isinstance(body, dict) or not isinstance(body.get("node_id"), str):
            return None
        checks = body.get("checks")
        rows = [row for row in checks if isinstance(row, dict)] if isinstance(checks, list) else []
        failed = tuple((str(row.get("name")), str(row.get("detail"))) for row in rows if not row.get("ok"))
        version = str(body.get("version") or "unknown")
        return cls(url, body["node_id"], version, _time_s(body.get("at")), failed, begun_s, time.time())


async def cluster_findings(client: Client) -> list[Finding]:
    """Each check of the cluster; without any node that answers only that is said."""
    asked = await asyncio.gather(*(_health(client, url) for url in client.addresses))
    found: list[Finding] = []
    try:
        cluster = await client.get("/status", deadline_s=ASK_S)
        peers = await client.get("/peers", deadline_s=ASK_S)
        work = await client.get("/work/status", params={"consistency": "stale"}, deadline_s=ASK_S)
    except ClientError as error:
        found += _ports(asked)
        mend = "start a node, or give --addr HOST:PORT of one that runs"
        if isinstance(error, ApiError) and error.status in (401, 403):
            mend = "show a credential that may read: --token-file FILE"
            return [*found, fail("secrets", "cluster", str(error), mend)]
        return [*found, fail("quorum", "cluster", str(error), mend)]
    voters = [row["url"] for row in cluster["voters"] if row["url"] and row.get("alive", True)]
    client.trust(voters)
    listed = peers["items"] if isinstance(peers, dict) else peers
    known = {urlsplit(url).netloc for url in client.addresses}
    others = [
        client.url(peer["addresses"][0])
        for peer in listed
        if peer["addresses"] and peer["state"] != "left" and peer["addresses"][0] not in known
    ]
    asked += await asyncio.gather(*(_health(client, url) for url in others))
    heard = [one for one in asked if isinstance(one, Heard)]
    found += _ports(asked)
    found += _quorum(cluster)
    found += _versions(heard)
    found += _clocks(heard)
    found += _health_checks(heard)
    found += await _syncs(client, voters)
    found += [await _digests(client, voters)]
    found += [await _secrets(client)]
    found += _workers(listed, work)
    found += _groups(cluster)
    return found


async def _health(client: Client, url: str) -> Heard | tuple[str, str]:
    begun_s = time.time()
    try:
        answer = (await client.request("GET", "/health", address=url, deadline_s=ASK_S)).body
    except ApiError as error:
        answer = error.body
    except (ClientError, ValueError) as error:
        return url, str(error)
    return Heard.read(url, answer, begun_s) or (url, f"{url} answers, and is no node")


def _time_s(text: Any) -> float | None:
    try:
        return datetime.fromisoformat(text).timestamp()
    except (TypeError, ValueError, OverflowError):
        return None


def _ports(asked: Sequence[Heard | tuple[str, str]]) -> Iterator[Finding]:
    for one in asked:
        if isinstance(one, Heard):
            took_ms = (one.ended_s - one.begun_s) * 1000
            yield ok("ports", one.url, f"{one.node_id} answers in {took_ms:.0f} ms")
        else:
            mend = "start it there, and let this port through its firewall"
            yield fail("ports", one[0], one[1], mend)


def _quorum(cluster: Answer) -> Iterator[Finding]:
    alive, total, needed = cluster["voters_alive"], len(cluster["voters"]), cluster["quorum_size"]
    said = f"{alive} of {total} voters answer, {needed} are needed; leader {cluster['leader_id'] or 'none'}"
    down = [row["node_id"] for row in cluster["voters"] if not row.get("alive", True)]
    if not cluster["has_quorum"] or not cluster["leader_id"]:
        mend = f"start {', '.join(down)}; if they are gone for ever: ringraft recover" if down else "wait a few seconds"
        yield fail("quorum", "cluster", said, mend)
    elif down:
        yield warn("quorum", "cluster", said, f"start {', '.join(down)}, or replace: ringraft node members add, remove")
    elif total < 3:
        yield warn("quorum", "cluster", said, "run three voters or five, so that one may be lost")
    else:
        yield ok("quorum", "cluster", said)


def _versions(heard: Sequence[Heard]) -> Iterator[Finding]:
    by_version: dict[str, list[str]] = {}
    for one in heard:
        by_version.setdefault(one.version, []).append(one.node_id)
    said = "; ".join(f"{version}: {', '.join(nodes)}" for version, nodes in sorted(by_version.items()))
    if len(by_version) > 1:
        yield warn("versions", "cluster", said, "finish the update: ringraft fleet update, or start the old ones anew")
    elif by_version:
        yield ok("versions", "cluster", said)


def _clocks(heard: Sequence[Heard]) -> Iterator[Finding]:
    offsets = {one.node_id: _offset_s(one, one.at_s) for one in heard if one.at_s is not None}
    if not offsets:
        return
    middle_s = statistics.median(offset_s for offset_s, _ in offsets.values())
    is_well = True
    for node_id, (offset_s, unsure_s) in sorted(offsets.items()):
        skew_s = offset_s - middle_s
        if abs(skew_s) - unsure_s > SKEW_MAX_S:
            is_well = False
            said = f"its clock is {abs(skew_s):.1f} s {'ahead of' if skew_s > 0 else 'behind'} the others"
            yield fail("clock", node_id, said, "run NTP there: systemctl enable --now chrony, then chronyc makestep")
    if is_well:
        yield ok("clock", "cluster", f"{len(offsets)} clocks agree within {SKEW_MAX_S:g} s")


def _offset_s(one: Heard, at_s: float) -> tuple[float, float]:
    """How far a node's clock is ahead of this machine's, and how unsure that is: half the way there and back."""
    return at_s - (one.begun_s + one.ended_s) / 2, (one.ended_s - one.begun_s) / 2


def _health_checks(heard: Sequence[Heard]) -> Iterator[Finding]:
    for one in heard:
        for name, detail in one.failed:
            yield fail(name, one.node_id, detail, OPEN_CHECKS.get(name, "read its log"))


async def _syncs(client: Client, voters: Sequence[str]) -> list[Finding]:
    found = []
    for url in voters:
        try:
            said = (await client.request("GET", "/raft/status", address=url, deadline_s=ASK_S)).body
        except ClientError:
            continue  # That it does not answer is said already.
        p99_ms = said.get("sync_p99_ms")
        if p99_ms is None:
            continue
        told = f"one sync in a hundred takes over {p99_ms:.1f} ms"
        mend = "ringraft doctor there measures its disk; put node.data_dir on a local SSD, away from training data"
        make = fail if p99_ms > SYNC_FAIL_MS else warn
        found.append(
            make("disk speed", said["node_id"], told, mend)
            if p99_ms > SYNC_WARN_MS
            else ok("disk speed", said["node_id"], told)
        )
    return found


async def _digests(client: Client, voters: Sequence[str]) -> Finding:
    """Whether the voters hold the same state: digests of one index must be equal."""
    for _ in range(DIGEST_TRIES):
        try:
            answers = await asyncio.gather(
                *(client.request("GET", "/raft/digest", address=url, deadline_s=ASK_S) for url in voters)
            )
        except ClientError as error:
            return warn("digest", "cluster", f"not compared: {error}", "mend what is above, and look again")
        by_index: dict[int, set[str]] = {}
        for answer in answers:
            by_index.setdefault(answer.body["index"], set()).add(answer.body["sha256"])
        if any(len(digests) > 1 for digests in by_index.values()):
            mend = "stop the voter that differs from the majority, keep its directory for a report, start it with none"
            return fail("digest", "cluster", f"voters differ at one index: {by_index}", mend)
        if len(by_index) == 1:
            return ok("digest", "cluster", f"{len(voters)} voters hold the same state")
    return warn("digest", "cluster", "too much is written to compare", "look again while less is written")


async def _secrets(client: Client) -> Finding:
    """Whether a stranger may read, and so write."""
    refusal: str | None = None
    async with Client(client.addresses, tls=client.tls) as stranger:
        try:
            await stranger.get("/status", deadline_s=ASK_S)
        except ClientError as error:
            refusal = str(error)
    return secrets_finding(refusal, client.addresses)


def secrets_finding(refusal: str | None, urls: Sequence[str]) -> Finding:
    """What a stranger's refusal, or that there was none, says of a cluster at ``urls``."""
    beyond = [url for url in urls if not _is_loopback(url)]
    if refusal is not None:
        return ok("secrets", "cluster", f"a stranger is refused ({refusal})")
    if beyond:
        mend = "set auth.secret_file on every node"
        return fail("secrets", "cluster", f"{beyond[0]} answers without a credential", mend)
    return ok("secrets", "cluster", "open, and on this machine only")


def _is_loopback(url: str) -> bool:
    host = urlsplit(url).hostname or ""
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def _groups(asked: Answer) -> Iterator[Finding]:
    """Whether what items begin is bounded and ended, where the node that was asked runs any."""
    if not asked.get("worker"):
        return
    why = asked["worker"].get("no_groups")
    if why is None:
        yield ok("control groups", asked["node_id"], "each item has one of its own")
    else:
        mend = "start it by systemd with Delegate=yes: ringraft fleet unit --worker prints such a unit"
        yield warn("control groups", asked["node_id"], f"items share the worker's: {why}", mend)


def _workers(peers: Sequence[Answer], work: Answer) -> Iterator[Finding]:
    gone = [peer["node_id"] for peer in peers if "worker" in peer["roles"] and peer["state"] in ("suspect", "dead")]
    if gone:
        yield warn("workers", "cluster", f"{', '.join(gone[:5])} of {len(gone)} silent workers", "start them again")
    for demand in work["demands"]:
        told = f"{demand['count']} items of {demand['work_type']} wait: {demand['detail']}"
        yield warn("workers", demand["work_type"], told, "start a worker that can; ringraft work why ID says more")
