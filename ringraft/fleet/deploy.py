"""Installs a release on hosts and starts the nodes that are not running.

It restarts no running node, except one that nobody can reach because its certificate has expired.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from ringraft.fleet.certificates import CA_FILE, CA_KEY_FILE, Certificates, is_shared, serves_expired
from ringraft.fleet.credentials import credential_of, provider_keys_of, store_keys_of
from ringraft.fleet.drift import SECRET, Equipment, restart_notice, settings_files, unapplied
from ringraft.fleet.facts import Facts
from ringraft.fleet.fanout import HostPool, Result
from ringraft.fleet.hosts import Cluster, Host
from ringraft.fleet.release import Release
from ringraft.fleet.remote import HostFailed, Kind
from ringraft.fleet.signing import SignatureError, check
from ringraft.fleet.survey import ask, deployed_scheme, is_healthy, probe, view
from ringraft.fleet.unit import STOP_S, WORKER_STOP_S, unit_text
from ringraft.tls.authority import InvalidAuthority

INSTALL_S = 3600.0
CONFIGURE_S = 150.0
SWITCH_S = 30.0
START_S = 150.0
ANSWER_S = 30.0
PROMOTION_POLL_S = 5.0
UNIT_FILE = "ringraft-node.service"
RELEASES_KEPT = 1
"""The number of old releases that are kept besides the current one and the rollback target."""


@dataclass(frozen=True, slots=True)
class Deployment:
    """The desired state of the hosts. ``secret`` is the cluster secret for the voters; None keeps the existing one."""

    cluster: Cluster
    release: Release | None
    secret: str | None
    health_s: float
    configures: bool = True
    certificates: Certificates | None = None
    """None keeps the existing certificates. Hosts without any use plain HTTP."""
    scheme: str | None = None
    """The URL scheme of the running cluster, ``http`` or ``https``. New nodes must use the same."""

    def for_scheme(self, scheme: str | None) -> Deployment:
        """Adapt this deployment to the cluster's URL ``scheme``, which is None for a new cluster.

        If the authority's key is kept elsewhere, the cluster uses TLS, and hosts keep their certificates.
        """
        can_sign = self.certificates is not None and self.certificates.can_sign
        if scheme is None and self.certificates is not None and self.certificates.has_authority and not can_sign:
            scheme = "https"
        has_use = scheme is None or (scheme == "https" and can_sign)
        return replace(self, scheme=scheme, certificates=self.certificates if has_use else None)

    def gives_first_tls(self, probed: Facts) -> bool:
        """Return True if a probed host has no certificate and will get one."""
        return self.certificates is not None and probed["authority"] is None


async def deploy(pool: HostPool, hosts: Sequence[Host], plan: Deployment) -> list[Result]:
    """Install, configure and start every host. A failure on one host does not stop the others.

    All voters are started before the first health check, because a new cluster needs a quorum to become healthy.
    Workers are started next, because the cluster creates their tokens. If the cluster already runs, a new voter joins
    it through a membership change.
    """
    current_view = await view(pool, plan.cluster.voters)
    plan = plan.for_scheme(current_view.scheme or await deployed_scheme(pool, plan.cluster.voters))
    voting = [
        host for host in plan.cluster.voters if current_view.leader_id is not None and host.name in current_view.voters
    ]

    def is_added(host: Host) -> bool:
        return bool(voting) and host.is_voter and host not in voting

    async def install(host: Host) -> Result:
        return Result(host.name, "", facts={"seen": await stage(pool, host, plan)})

    async def prepare(host: Host) -> Result:
        probed = results[host.name].facts["seen"]
        running = probed["pid"] is not None
        if plan.configures:
            _check_scheme(plan, probed)
            # A voter with an empty data directory must join too. As a configured voter it would try to bootstrap.
            joins = not running and (is_added(host) or (host in voting and not probed["has_data"]))
            join = [other.api_address for other in voting if other != host] if joins else []
            done = await configure(pool, host, plan, probed, join=join)
            if done["changed"]:
                pool.report(host.name, f"wrote {', '.join(done['changed'])}")
            await _replace_expired(pool, host, plan, probed)
        if not running:
            await start_node(pool, host, plan.release)
        return Result(host.name, "", facts={"running": running, "seen": probed})

    async def settle(host: Host) -> Result:
        facts = results[host.name].facts
        if is_added(host):
            pool.report(host.name, "adding this node as a voter")
            await add_voter(pool, voting[0], host, plan.health_s)
        wanted = plan.release.version if plan.release is not None and not facts["running"] else None
        await wait_healthy(pool, host, plan.health_s, wanted)
        return await _outcome(pool, host, plan, facts["seen"])

    results: dict[str, Result] = {}
    steps = [(install, hosts)]
    steps += [(step, [host for host in hosts if host.is_voter is votes]) for votes in (True, False)
              for step in (prepare, settle)]  # fmt: skip
    for step, step_hosts in steps:
        left = [host for host in step_hosts if host.name not in results or results[host.name].is_ok]
        for result in await pool.each(left, step):
            before_s = results[result.name].took_s if result.name in results else 0.0
            results[result.name] = replace(result, took_s=before_s + result.took_s)
    return [results[host.name] for host in hosts]


async def _outcome(pool: HostPool, host: Host, plan: Deployment, before: Facts) -> Result:
    """Say what a host's healthy node runs, and what it would take a restart to apply."""
    release = plan.release.release_id if plan.release else before["current"]
    changes = await unapplied(pool, host, None, before)
    if before["pid"] is None:
        message = f"started {release}"
    elif before["current"] != release:
        message = f"runs {before['current']}; use ringraft fleet update to change it"
    else:
        message = restart_notice(changes) if changes else "already runs this release"
    pool.report(host.name, message)
    return Result(host.name, message, facts={"needs_restart_for": changes})


async def _replace_expired(pool: HostPool, host: Host, plan: Deployment, probed: Facts) -> None:
    """Have a node use the certificate that replaced its expired one. Under systemd that takes a restart."""
    left = probed["certificate_days_left"]
    if plan.certificates is None and left is not None and left <= 0:
        raise HostFailed(
            Kind.FAILED,
            "this host's certificate has expired, and the certificate authority is not on this machine; pass its "
            "directory with --tls DIR",
        )
    if probed["has_unit"] and serves_expired(probed):
        await stop_node(pool, host, works=plan.cluster.works(host))
        await start_node(pool, host, None)


async def stage(pool: HostPool, host: Host, plan: Deployment) -> Facts:
    """Install the release on a host without touching its node. Return the probe result from before the installation."""
    probed = await probe(pool, host)
    remote = await pool.remote(host)
    if plan.configures:
        provider_keys_of(host, plan.cluster, probed)  # A missing key is found before any node is stopped.
    release = plan.release
    # An installed release is sent again if the host does not have the release key yet.
    if release is not None and (release.release_id not in probed["releases"] or _adds_release_key(release, probed)):
        _check_python(release, probed)
        _check_signed(release, probed)
        pool.report(host.name, f"copying {release.release_id}, {release.bundle.stat().st_size / 1e6:.1f} MB")
        incoming = f"{pool.prefix}/incoming/{release.bundle.name}"
        await remote.put(release.bundle, incoming)
        pool.report(host.name, "installing")
        await remote.call(
            "install", timeout_s=INSTALL_S, release=release.release_id, bundle=incoming, sha256=release.sha256,
            wheel=release.wheel, online=release.is_online, key=release.key,
        )  # fmt: skip
    if release is None and probed["current"] is None:
        raise HostFailed(Kind.FAILED, "nothing is installed on this host; deploy first")
    user = plan.cluster.job_user(host)
    if user is not None or probed["has_systemd"]:
        opened = await remote.call("open_prefix", timeout_s=CONFIGURE_S, user=user, has_unit=probed["has_systemd"])
        if closed := " ".join(opened["closed"]):
            who = f"worker.user {user}" if user else "the unit's user"
            pool.report(host.name, f"WARNING: {who} cannot reach {pool.prefix}; run there: chmod o+x {closed}")
    return probed


async def configure(
    pool: HostPool,
    host: Host,
    plan: Deployment,
    probed: Facts,
    *,
    dry: bool = False,
    join: Sequence[str] = (),
) -> dict[str, Any]:
    """Write a host's settings, which its node reads at the next start.

    ``probed`` is the host's probe result. An existing secret is kept if the plan has none. The result lists the
    ``changed`` files and their ``earlier`` content.
    """
    remote = await pool.remote(host)
    has_tls = plan.certificates is not None or probed["authority"] is not None
    if plan.scheme == "https" and not has_tls:
        raise HostFailed(
            Kind.FAILED,
            "the cluster uses TLS, but the key of its certificate authority is not on this machine; pass the "
            f"directory that has {CA_FILE} and {CA_KEY_FILE} with --tls DIR",
        )
    if plan.scheme == "http" and probed["authority"] is not None:
        raise HostFailed(
            Kind.FAILED,
            "this host uses TLS but the rest of the cluster does not; remove "
            f"{pool.prefix}/etc/{CA_FILE} on this host, or stop all nodes and redeploy",
        )
    is_first_tls = plan.gives_first_tls(probed)
    new = await credential_of(pool, host, plan.cluster, plan.secret, probed, is_first_tls=is_first_tls, dry=dry)
    is_token = probed["has_token"] if new is None else new != plan.secret
    has = Equipment(bool(probed["has_systemd"]), has_tls, new is not None or probed["has_secret"], is_token)
    if not has.has_credential and plan.cluster.needs_secret:
        raise HostFailed(
            Kind.SECRET,
            f"this host needs the cluster secret; pass --secret-file (a voter has it as {pool.prefix}/{SECRET})",
        )
    unit = _unit(plan.cluster, host, pool.prefix, has) if has.has_unit else None
    files = settings_files(plan.cluster, host, pool.prefix, has, join)
    files |= {} if new is None else {"secret": new.strip() + "\n"}
    try:
        files |= {} if plan.certificates is None else plan.certificates.files(host)
    except (OSError, InvalidAuthority) as fault:
        raise HostFailed(Kind.FAILED, f"this host's certificate cannot be issued: {fault}") from fault
    if probed["authority"] is not None and not is_shared(files.get(CA_FILE, probed["authority"]), probed["authority"]):
        raise HostFailed(
            Kind.FAILED,
            "this host trusts a different certificate authority than the one on this machine; pass the directory of "
            "certificates that the cluster was deployed with (--tls DIR)",
        )
    files |= store_keys_of(host, plan.cluster, probed) | provider_keys_of(host, plan.cluster, probed)
    return await remote.call("configure", timeout_s=CONFIGURE_S, files=files, unit=unit, dry=dry)


def _unit(cluster: Cluster, host: Host, prefix: str, has: Equipment) -> str:
    return unit_text(
        prefix, only_votes=not cluster.works(host), has_secret=has.has_credential, has_token=has.is_token,
        has_tls=has.has_tls, has_store=cluster.sends_store_keys(host), switches_user=cluster.job_user(host) is not None,
        providers=cluster.sent_keys(host),
    )  # fmt: skip


async def restore_settings(pool: HostPool, host: Host, earlier: Mapping[str, str | None]) -> None:
    """Restore the settings that ``configure`` replaced, and remove the files that it added."""
    files = {name: text for name, text in earlier.items() if name != UNIT_FILE}
    remote = await pool.remote(host)
    await remote.call("configure", timeout_s=CONFIGURE_S, files=files, unit=earlier.get(UNIT_FILE), dry=False)


def _check_scheme(plan: Deployment, probed: Facts) -> None:
    """Refuse to add certificates to a host whose node runs without TLS. Later probes would wrongly use HTTPS."""
    if probed["pid"] is not None and plan.gives_first_tls(probed):
        raise HostFailed(
            Kind.FAILED,
            f"this host's node ({probed['current']}) runs without TLS, unlike the rest of the cluster; "
            "ringraft fleet update gives it a certificate and restarts it",
        )


def _adds_release_key(release: Release, probed: Facts) -> bool:
    return release.key is not None and probed["release_key"] is None


def _check_signed(release: Release, probed: Facts) -> None:
    """Verify the release against the host's release key. A signed release needs a key to verify it with."""
    key = probed["release_key"] or release.key
    try:
        if key is not None:
            check(release, key)
        elif release.signature is not None:
            raise SignatureError(
                f"{release.release_id} is signed, but no key to verify it was given; pass --release-key"
            )
    except SignatureError as fault:
        raise HostFailed(Kind.FAILED, f"not installed: {fault}") from None


def _check_python(release: Release, probed: Facts) -> None:
    host_python = f"{probed['python']} {probed['machine']}"
    if release.python is not None and release.python != host_python:
        raise HostFailed(
            Kind.PYTHON,
            f"the wheels are for Python {release.python}, but the host has {host_python}; run pip download on a "
            "matching machine, and pass that directory with --wheels",
        )


async def start_node(pool: HostPool, host: Host, release: Release | None) -> str | None:
    """Switch to the release and start the node without waiting. Return the previous release."""
    remote = await pool.remote(host)
    earlier: str | None = None
    if release is not None:
        earlier = (await remote.call("switch", timeout_s=SWITCH_S, release=release.release_id))["earlier"]
    pool.report(host.name, "starting")
    await remote.call("start", timeout_s=START_S)
    return earlier


async def wait_healthy(pool: HostPool, host: Host, health_s: float, version: str | None) -> None:
    """Wait until the node is healthy.

    Raises HostFailed after ``health_s``, or with the log's tail if the node exits.
    """
    remote = await pool.remote(host)
    params = {"url": host.own_url, "wait_s": health_s, "version": version}
    await remote.call("health", timeout_s=health_s + ANSWER_S, **params)


async def add_voter(pool: HostPool, through: Host, host: Host, wait_s: float) -> None:
    """Add a host as a voter and wait for its promotion. Raises HostFailed after ``wait_s``."""
    until_s = time.monotonic() + wait_s
    while True:
        path = f"/raft/members/{host.name}?wait_s={PROMOTION_POLL_S:g}"
        row = await ask(pool, through, "POST", path, {"address": host.api_address}, timeout_s=2 * PROMOTION_POLL_S)
        if row["role"] == "voter":
            return
        if time.monotonic() >= until_s:
            raise HostFailed(
                Kind.UNHEALTHY, f"the node is still a learner after {wait_s:g} s: {row['behind']} log entries behind"
            )


async def stop_node(pool: HostPool, host: Host, *, works: bool = True) -> None:
    """Stop the node gracefully. A worker's programs get their whole grace period."""
    wait_s = WORKER_STOP_S if works else STOP_S
    remote = await pool.remote(host)
    done = await remote.call("stop", timeout_s=wait_s + ANSWER_S, wait_s=wait_s)
    if done["killed"]:
        pool.report(host.name, f"did not stop within {wait_s} s and was killed")


async def check_coverage(pool: HostPool, hosts: Sequence[Host]) -> list[Result]:
    """Report which hosts run a healthy node."""

    async def check_host(host: Host) -> Result:
        probed = await probe(pool, host)
        if not is_healthy(probed):
            raise HostFailed(
                Kind.UNHEALTHY, "the node is not running" if probed["pid"] is None else "the node is unhealthy"
            )
        return Result(host.name, f"runs {probed['current']}")

    return await pool.each(hosts, check_host, is_quiet=True)
