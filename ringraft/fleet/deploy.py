"""Installs a release on hosts and starts the nodes that are not running. It never restarts a running node."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from ringraft.fleet.certificates import CA_FILE, NODE_FILE, Certificates, is_shared
from ringraft.fleet.credentials import credential_of, store_keys_of
from ringraft.fleet.fanout import HostPool, Result
from ringraft.fleet.hosts import Cluster, Host, cluster_file, node_file
from ringraft.fleet.onhost.prefix import STATE_DIRECTORY
from ringraft.fleet.release import Release
from ringraft.fleet.remote import HostFailed, Kind
from ringraft.fleet.signing import SignatureError, check
from ringraft.fleet.survey import SECRET, ask, is_healthy, probe, running_scheme, view
from ringraft.fleet.unit import STOP_S, STORE_KEYS, WORKER_STOP_S, unit_text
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
class HostCredential:
    """A host's credential: whether one exists, whether it is a worker token, and the new value to write, if any."""

    exists: bool
    is_token: bool
    new: str | None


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
        """Adapt this deployment to the running cluster's URL ``scheme``, which is None if no node runs."""
        can_sign = self.certificates is not None and self.certificates.can_sign
        has_use = scheme is None or (scheme == "https" and can_sign)
        return replace(self, scheme=scheme, certificates=self.certificates if has_use else None)

    def gives_first_tls(self, probed: Mapping[str, Any]) -> bool:
        """Return True if a probed host has no certificate and will get one."""
        return self.certificates is not None and probed["authority"] is None

    def files(
        self,
        host: Host,
        prefix: str,
        credential: HostCredential,
        *,
        has_unit: bool,
        has_tls: bool,
        join: Sequence[str] = (),
    ) -> dict[str, str]:
        """Return the files of a host's ``etc`` by name."""
        # Under systemd the log goes to the journal, and the unit passes the secret as a credential.
        file = f"{prefix}/{SECRET}" if credential.exists and not has_unit else None
        node = node_file(
            host,
            data_dir=data_dir(prefix, has_unit=has_unit),
            log_dir=None if has_unit else f"{prefix}/logs",
            secret_file=None if credential.is_token else file,
            token_file=file if credential.is_token else None,
            store_keys_file=f"{prefix}/etc/{STORE_KEYS}"
            if self.cluster.sends_store_keys(host) and not has_unit
            else None,
            tls=None if not has_tls else {} if has_unit else _tls(f"{prefix}/etc"),
            given=self.cluster.settings,
            join=join,
        )
        files = {"cluster.yaml": cluster_file(self.cluster), "node.yaml": node}
        if self.certificates is not None:
            files |= self.certificates.files(host)
        return files if credential.new is None else {**files, "secret": credential.new.strip() + "\n"}


def data_dir(prefix: str, *, has_unit: bool) -> str:
    """Return the data directory of a host's node."""
    return STATE_DIRECTORY if has_unit else f"{prefix}/data"


def _tls(etc: str) -> dict[str, str]:
    node = f"{etc}/{NODE_FILE}"
    return {"cert_file": node, "key_file": node, "ca_file": f"{etc}/{CA_FILE}"}


async def deploy(pool: HostPool, hosts: Sequence[Host], plan: Deployment) -> list[Result]:
    """Install, configure and start every host. A failure on one host does not stop the others.

    All voters are started before the first health check, because a new cluster needs a quorum to become healthy.
    Workers are started next, because the cluster creates their tokens. If the cluster already runs, a new voter joins
    it through a membership change.
    """
    current_view = await view(pool, plan.cluster.voters)
    plan = plan.for_scheme(current_view.scheme or await running_scheme(pool, plan.cluster.voters))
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
        if not running:
            await start_node(pool, host, plan.release)
        return Result(host.name, "", facts={"running": running, "release": probed["current"]})

    async def settle(host: Host) -> Result:
        facts = results[host.name].facts
        if is_added(host):
            pool.report(host.name, "adding this node as a voter")
            await add_voter(pool, voting[0], host, plan.health_s)
        wanted = plan.release.version if plan.release is not None and not facts["running"] else None
        await wait_healthy(pool, host, plan.health_s, wanted)
        if facts["running"]:
            old = plan.release is not None and facts["release"] != plan.release.release_id
            message = (
                f"runs {facts['release']}; use ringraft fleet update to change it"
                if old
                else "already runs this release"
            )
        else:
            message = f"started {plan.release.release_id}" if plan.release else f"started {facts['release']}"
        pool.report(host.name, message)
        return Result(host.name, message)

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


async def stage(pool: HostPool, host: Host, plan: Deployment) -> dict[str, Any]:
    """Install the release on a host without touching its node. Return the probe result from before the installation."""
    probed = await probe(pool, host)
    remote = await pool.remote(host)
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
    return probed


async def configure(
    pool: HostPool,
    host: Host,
    plan: Deployment,
    probed: Mapping[str, Any],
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
            "the cluster uses TLS, but its certificate authority is not on this machine; pass its directory "
            "with --tls DIR",
        )
    if plan.scheme == "http" and probed["authority"] is not None:
        raise HostFailed(
            Kind.FAILED,
            "this host uses TLS but the rest of the cluster does not; remove "
            f"{pool.prefix}/etc/{CA_FILE} on this host, or stop all nodes and redeploy",
        )
    is_first_tls = plan.gives_first_tls(probed)
    new = await credential_of(pool, host, plan.cluster, plan.secret, probed, is_first_tls=is_first_tls, dry=dry)
    credential = HostCredential(
        new is not None or probed["has_secret"], probed["has_token"] if new is None else new != plan.secret, new
    )
    has_unit = bool(probed["has_systemd"])
    unit = None
    if has_unit:
        credentials = {"has_secret": credential.exists, "has_token": credential.is_token, "has_tls": has_tls}
        credentials["has_store"] = plan.cluster.sends_store_keys(host)
        unit = unit_text(pool.prefix, only_votes=host.is_voter and not plan.cluster.voters_work, **credentials)
    try:
        files = plan.files(host, pool.prefix, credential, has_unit=has_unit, has_tls=has_tls, join=join)
    except (OSError, InvalidAuthority) as fault:
        raise HostFailed(Kind.FAILED, f"this host's certificate cannot be issued: {fault}") from fault
    if probed["authority"] is not None and not is_shared(files.get(CA_FILE, probed["authority"]), probed["authority"]):
        raise HostFailed(
            Kind.FAILED,
            "this host trusts a different certificate authority than the one on this machine; pass the directory of "
            "certificates that the cluster was deployed with (--tls DIR)",
        )
    files |= store_keys_of(host, plan.cluster, probed)
    return await remote.call("configure", timeout_s=CONFIGURE_S, files=files, unit=unit, dry=dry)


async def restore_settings(pool: HostPool, host: Host, earlier: Mapping[str, str | None]) -> None:
    """Restore the settings that ``configure`` replaced, and remove the files that it added."""
    files = {name: text for name, text in earlier.items() if name != UNIT_FILE}
    remote = await pool.remote(host)
    await remote.call("configure", timeout_s=CONFIGURE_S, files=files, unit=earlier.get(UNIT_FILE), dry=False)


def _check_scheme(plan: Deployment, probed: Mapping[str, Any]) -> None:
    """Refuse to add certificates to a host whose node runs without TLS. Later probes would wrongly use HTTPS."""
    if probed["pid"] is not None and plan.gives_first_tls(probed):
        raise HostFailed(
            Kind.FAILED,
            f"this host's node ({probed['current']}) runs without TLS, unlike the rest of the cluster; "
            "ringraft fleet update gives it a certificate and restarts it",
        )


def _adds_release_key(release: Release, probed: Mapping[str, Any]) -> bool:
    return release.key is not None and probed["release_key"] is None


def _check_signed(release: Release, probed: Mapping[str, Any]) -> None:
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


def _check_python(release: Release, probed: Mapping[str, Any]) -> None:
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


async def stop_node(pool: HostPool, host: Host, *, voters_work: bool = False) -> None:
    """Stop the node gracefully. A worker's programs get their whole grace period."""
    wait_s = STOP_S if host.is_voter and not voters_work else WORKER_STOP_S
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
