"""The options, the SSH connections and the closing report that the ``fleet`` commands share."""

from __future__ import annotations

import asyncio
import getpass
import os
import platform
import re
import signal
import sys
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial, wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringraft.base.extras import missing_extra
from ringraft.cli.fleet.report import print_results, print_survey
from ringraft.cli.support.exits import CommandFailed, ExitCode, require_path
from ringraft.cli.support.output import echo_err, wants_document, with_output_options

if TYPE_CHECKING:
    from ringraft.fleet.certificates import Certificates
    from ringraft.fleet.fanout import HostPool, Result
    from ringraft.fleet.hosts import Cluster, Host
    from ringraft.fleet.remote import Access

PREFIX = "/opt/ringraft"
HEALTH_S = 60.0
HOSTS_TEMPLATE = '"ringraft manual distributed_hosts.template.yaml" prints a template'
CONNECT_TIMEOUT_S = 10.0
CONCURRENCY = 10
ONE_WAY = "THIS UPDATE CANNOT BE UNDONE: "

Command = Callable[..., Any]


@dataclass(frozen=True, slots=True)
class FleetOptions:
    """The values of the options that all fleet commands share."""

    cluster: Cluster
    hosts: tuple[Host, ...]
    access: Access
    concurrency: int
    is_verbose: bool

    @asynccontextmanager
    async def pool(self) -> AsyncIterator[HostPool]:
        """Open SSH connections to the machines on demand, and close them at the end."""
        from ringraft.fleet.fanout import HostPool
        from ringraft.fleet.ssh import connect

        def report(name: str, message: str) -> None:
            if self.is_verbose or not wants_document():
                echo_err(f"{name}: {message}")

        async with HostPool(partial(connect, access=self.access), self.concurrency, report, self.access.prefix) as pool:
            yield pool


class HostsRefused(Exception):
    """Ends a command before it has changed anything, because of these hosts."""

    def __init__(self, message: str, results: Sequence[Result]) -> None:
        super().__init__(message)
        self.results = results


def fleet_command(function: Callable[..., Coroutine[Any, Any, int]]) -> Command:
    """Turn an async function that takes ``FleetOptions`` into a click callback, and add the shared options."""

    @wraps(function)
    def run(
        hosts: Path, nodes: str, prefix: str, known_hosts: Path, user: str | None, python: str | None,
        connect_timeout: float, max_concurrent: int, verbose: bool, **rest: Any,
    ) -> int:  # fmt: skip
        from ringraft.fleet.hosts import read_cluster
        from ringraft.fleet.remote import Access

        if hint := missing_extra("fleet", "asyncssh"):
            raise CommandFailed(ExitCode.ERROR, f"SSH to the machines needs {hint}")
        try:
            require_path(hosts, option="--hosts")
        except CommandFailed as missing:
            fix = f"list your machines there; {HOSTS_TEMPLATE}"
            raise CommandFailed(ExitCode.USAGE, f"{missing}; {fix}") from None
        cluster = read_cluster(hosts)
        if not re.fullmatch(r"/[A-Za-z0-9_./-]+", prefix) or ".." in prefix:
            raise click.UsageError(f"--prefix {prefix}: expected an absolute path of letters, digits and _ . - /")
        for warning in cluster.warnings:
            echo_err(f"warning: {warning}")
        chosen = cluster.choose(name.strip() for name in nodes.split(",") if name.strip())
        access = Access(prefix.rstrip("/"), known_hosts.expanduser(), user, python, connect_timeout)
        shared = FleetOptions(cluster, chosen, access, max_concurrent, verbose)
        try:
            return asyncio.run(function(shared, **rest))
        except HostsRefused as refusal:
            report_results(shared, refusal.results)
            raise CommandFailed(ExitCode.ERROR, str(refusal)) from None

    command = with_output_options(run)
    for option in reversed(SHARED):
        command = option(command)
    return command


SHARED = (
    click.option("--hosts", type=click.Path(path_type=Path), default=Path("config/distributed_hosts.yaml"),
                 show_default=True, metavar="FILE", help=f"Hosts file; {HOSTS_TEMPLATE}."),
    click.option("--nodes", "--node", default="", metavar="NAME,…", help="Only these machines. Default: all."),
    click.option("--prefix", default=PREFIX, show_default=True, metavar="DIR",
                 help="Install directory on the machines. The SSH user must be able to write to it."),
    click.option("--known-hosts", type=click.Path(path_type=Path), default=Path("~/.ssh/known_hosts"),
                 show_default=True, metavar="FILE", help="SSH host keys to verify the machines with."),
    click.option("--user", metavar="NAME", help="SSH user for machines whose entry has none."),
    click.option("--python", metavar="NAME", help="Python 3.11 or newer on the machines. Default: detected."),
    click.option("--connect-timeout", type=click.FloatRange(0.5, 300), default=CONNECT_TIMEOUT_S, show_default=True,
                 metavar="S", help="Seconds until a machine counts as unreachable."),
    click.option("--max-concurrent", "--concurrency", type=click.IntRange(1, 200), default=CONCURRENCY,
                 show_default=True, help="Machines to work on at once."),
    click.option("-v", "--verbose", is_flag=True, help="Print progress also with --json."),
)  # fmt: skip
YES = click.option("-y", "--yes", is_flag=True, help="Do not ask before a step that cannot be undone.")
SECURITY_AND_HEALTH = (
    click.option("--tls", "tls_directory", type=click.Path(path_type=Path), default=Path("tls"), show_default=True,
                 metavar="DIR", help="Directory of the CA and the certificates. Missing ones are created."),
    click.option("--insecure-transport", is_flag=True, help="Use no TLS. Anyone on the network can read the traffic."),
    click.option("--secret-file", type=click.Path(path_type=Path), metavar="FILE",
                 help="The cluster secret, which only voters receive. A deployment defaults to ./secret."),
    click.option("--health-timeout", "health_s", type=click.FloatRange(1, 3600), default=HEALTH_S, show_default=True,
                 metavar="S", help="Seconds that a node may take to become healthy."),
)  # fmt: skip


def certificates(directory: Path, insecure_transport: bool) -> Certificates | None:
    """Return the issuer of the machines' TLS certificates, or None with ``--insecure-transport``."""
    from ringraft.fleet.certificates import Certificates

    return None if insecure_transport else Certificates(directory)


def holder() -> str:
    """The name under which this process holds the update lock: user, host and process id."""
    words = f"{getpass.getuser()}-{platform.node()}-{os.getpid()}"
    return re.sub(r"[^A-Za-z0-9._-]", "-", words)[:64]


def announce(one_way: Sequence[str], *, is_confirmed: bool) -> None:
    """Print the steps that cannot be undone. Ask only at a terminal, so that scripts go on."""
    for step in one_way:
        echo_err(f"WARNING: {step}")
    if one_way and not is_confirmed and sys.stdin.isatty() and sys.stderr.isatty():
        # The event loop's own handler would ignore the first Ctrl-C while this waits for a line.
        handler = signal.signal(signal.SIGINT, signal.default_int_handler)
        try:
            if not click.confirm("Go on?", err=True):
                raise CommandFailed(ExitCode.ERROR, "nothing was changed")
        finally:
            signal.signal(signal.SIGINT, handler)


def exposure_warnings(cluster: Cluster) -> list[str]:
    """Warn of the hosts on which shipped code can read the cluster secret."""
    from ringraft.settings import exposure, per_host

    exposed = [host.name for host in cluster.hosts if cluster.code_reads_secret(host)]
    how = f"A host's entry may have its own settings, such as {per_host.EXAMPLE}"
    return [f"{exposure.warning(exposed)}. {how}"] if exposed else []


async def cluster_warnings(shared: FleetOptions, pool: HostPool) -> list[str]:
    """What is dangerous in the host list, and what it says without effect."""
    from ringraft.fleet.survey import unapplied_limits

    return [*exposure_warnings(shared.cluster), *await unapplied_limits(pool, shared.cluster)]


async def dry_run_report(shared: FleetOptions, pool: HostPool, intent: str, warnings: Sequence[str] = ()) -> int:
    """Print what a command would do, and the state of each host. Return 0 if all were reached, else 1."""
    from ringraft.fleet.survey import reminders, survey

    echo_err(intent)
    found = await survey(pool, shared.cluster, shared.hosts)
    warnings = [*warnings, *await cluster_warnings(shared, pool), *reminders(found)]
    print_survey(found, intent=intent, warnings=warnings)
    return ExitCode.OK if all(result.is_ok for result in found) else ExitCode.ERROR


def report_results(shared: FleetOptions, results: Sequence[Result], warnings: Sequence[str] = (), **more: Any) -> int:
    """Print the outcome for each host. Return 0 if all succeeded, else 1."""
    print_results(results, more=more, warnings=warnings)
    return ExitCode.OK if all(result.is_ok for result in results) else ExitCode.ERROR
