"""``ringraft fleet``: inspects, deploys, starts and updates the machines of a cluster over SSH."""

from __future__ import annotations

import asyncio
import getpass
import os
import platform
import re
import tempfile
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial, wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringraft.base.extras import missing_extra
from ringraft.base.store_url import SCHEME
from ringraft.cli.admin.stored_backup import local_backup
from ringraft.cli.fleet.local import local
from ringraft.cli.fleet.release import RELEASE, build, key, release_of
from ringraft.cli.fleet.report import print_results, print_survey
from ringraft.cli.support.connect import credentials_in
from ringraft.cli.support.exits import CommandFailed, ExitCode, require_path
from ringraft.cli.support.help import add_alias
from ringraft.cli.support.output import echo_err, options, with_output_options

if TYPE_CHECKING:
    from ringraft.fleet.certificates import Certificates
    from ringraft.fleet.fanout import HostPool, Result
    from ringraft.fleet.hosts import Cluster, Host
    from ringraft.fleet.remote import Access
    from ringraft.fleet.update import UpdateOptions

PREFIX = "/opt/ringraft"
HEALTH_S = 60.0
CONNECT_TIMEOUT_S = 10.0
CONCURRENCY = 10
ROUNDS = 3
"""The most deployment rounds that ``fleet repair`` runs without ``--daemon``."""

REMOTE_OPTIONS = frozenset({"--nodes", "--node", "--max-concurrent", "--concurrency", "--hosts"})
"""Options that select machines from the hosts file."""

Command = Callable[..., Any]


@dataclass(frozen=True, slots=True)
class FleetOptions:
    """The values of the options that all fleet commands share."""

    cluster: Cluster
    hosts: tuple[Host, ...]
    access: Access
    concurrency: int
    as_json: bool
    is_verbose: bool

    @asynccontextmanager
    async def pool(self) -> AsyncIterator[HostPool]:
        """Open SSH connections to the machines on demand, and close them at the end."""
        from ringraft.fleet.fanout import HostPool
        from ringraft.fleet.ssh import connect

        def report(name: str, message: str) -> None:
            if self.is_verbose or not self.as_json:
                echo_err(f"{name}: {message}")

        async with HostPool(partial(connect, access=self.access), self.concurrency, report, self.access.prefix) as pool:
            yield pool


def fleet_command(function: Callable[..., Coroutine[Any, Any, int]]) -> Command:
    """Turn an async function that takes ``FleetOptions`` into a click callback, and add the shared options."""

    @wraps(function)
    def run(
        hosts: Path, nodes: str, prefix: str, known_hosts: Path, user: str | None, python: str | None,
        connect_timeout: float, max_concurrent: int, as_json: bool, verbose: bool, **rest: Any,
    ) -> int:  # fmt: skip
        from ringraft.fleet.hosts import read_cluster
        from ringraft.fleet.remote import Access

        if hint := missing_extra("fleet", "asyncssh"):
            raise CommandFailed(ExitCode.ERROR, f"SSH to the machines needs {hint}")
        require_path(hosts, option="--hosts")
        cluster = read_cluster(hosts)
        if not re.fullmatch(r"/[A-Za-z0-9_./-]+", prefix) or ".." in prefix:
            raise click.UsageError(f"--prefix {prefix}: expected an absolute path of letters, digits and _ . - /")
        for warning in cluster.warnings:
            echo_err(f"warning: {warning}")
        chosen = cluster.choose(name.strip() for name in nodes.split(",") if name.strip())
        access = Access(prefix.rstrip("/"), known_hosts.expanduser(), user, python, connect_timeout)
        return asyncio.run(function(FleetOptions(cluster, chosen, access, max_concurrent, as_json, verbose), **rest))

    command = with_output_options(run)
    for option in reversed(SHARED):
        command = option(command)
    return command


SHARED = (
    click.option("--hosts", type=click.Path(path_type=Path), default=Path("config/distributed_hosts.yaml"),
                 show_default=True, metavar="FILE", help="Hosts file; see config/distributed_hosts.template.yaml."),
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
ISSUES_ONLY = click.option("--issues-only", is_flag=True, help="Only the machines that need attention.")
SECURITY_AND_HEALTH = (
    click.option("--tls", "tls_directory", type=click.Path(path_type=Path), default=Path("tls"), show_default=True,
                 metavar="DIR", help="Directory of the CA and the certificates. Missing ones are created."),
    click.option("--insecure-transport", is_flag=True, help="Use no TLS. Anyone on the network can read the traffic."),
    click.option("--secret-file", type=click.Path(path_type=Path), metavar="FILE",
                 help="The cluster secret. Only voters receive it; other nodes get a token each."),
    click.option("--health-timeout", "health_s", type=click.FloatRange(1, 3600), default=HEALTH_S, show_default=True,
                 metavar="S", help="Seconds that a node may take to become healthy."),
)  # fmt: skip


def _ignored(sentence: str) -> Callable[[click.Context, click.Parameter, Any], None]:
    """Return the click callback of a legacy option that has no effect. The callback prints ``sentence``."""

    def explain(_context: click.Context, _parameter: click.Parameter, is_given: Any) -> None:
        if is_given:
            echo_err(sentence)

    return explain


def _refused(_context: click.Context, parameter: click.Parameter, is_given: Any) -> None:
    if is_given:
        raise click.UsageError(
            f"{parameter.opts[0]}: SSH keys are not distributed; set key_file in the hosts file to an existing key"
        )


LEGACY = tuple(
    click.option(name, is_flag=True, hidden=True, expose_value=False, callback=callback)
    for name, callback in {
        "--safe-mode": _ignored("--safe-mode has no effect: every update keeps the quorum"),
        "--no-safe-mode": _ignored("--no-safe-mode has no effect: voters are still restarted one at a time"),
        "--include-coordinators": _ignored("--include-coordinators has no effect: every node is included"),
        "--sync-config-atomic": _ignored("--sync-config-atomic has no effect: settings are always replaced atomically"),
        "--validate-tailscale": _ignored("--validate-tailscale has no effect: use ringraft fleet check"),
        "--distribute-ssh-key": _refused,
    }.items()
)
"""Hidden options that are accepted for compatibility with the earlier orchestrator's ``update_all_nodes.py``."""


class _Fleet(click.Group):
    def resolve_command(
        self, context: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Treat ``fleet local`` as ``fleet status`` when an option selects other machines, as the legacy script did."""
        if args[0] == "local" and any(word.partition("=")[0] in REMOTE_OPTIONS for word in args):
            args = ["status", *args[1:]]
        return super().resolve_command(context, args)


@click.group(cls=_Fleet)
def fleet() -> None:
    """Deploy and update machines over SSH.

    The machines are listed in the --hosts file, where a node's port is its SSH port. Exit codes: 0 success, 1 failure
    on some machine, 2 wrong usage, 5 no leader.

    \b
    Examples:
      ringraft fleet deploy --hosts hosts.yaml --secret-file secret
    """


fleet.add_command(local)
fleet.add_command(key)
fleet.add_command(build)


@fleet.command()
@ISSUES_ONLY
@fleet_command
async def status(shared: FleetOptions, issues_only: bool) -> int:
    """Show each machine's SSH access, node, release and disk.

    \b
    Examples:
      ringraft fleet status --hosts hosts.yaml
    """
    from ringraft.fleet.survey import survey

    async with shared.pool() as pool:
        found = await survey(pool, shared.hosts)
    print_survey(needing_attention(found) if issues_only else found, as_json=shared.as_json)
    return ExitCode.OK if all(result.facts.get("advice") == "OK" for result in found) else ExitCode.ERROR


@fleet.command()
@ISSUES_ONLY
@fleet_command
async def check(shared: FleetOptions, issues_only: bool) -> int:
    """Compare the hosts file with the running cluster.

    Reports missing and unlisted nodes, and the leader. Exit 5 if there is no leader.

    \b
    Examples:
      ringraft fleet check --hosts hosts.yaml --issues-only
    """
    from ringraft.fleet.survey import differences, statuses, survey

    async with shared.pool() as pool:
        found = await survey(pool, shared.hosts)
        reports = await statuses(pool, [host for host, seen in zip(shared.hosts, found, strict=True) if seen.is_ok])
    wrong = differences(shared.cluster.hosts, reports)
    leaders = {report["leader_id"] for report in reports.values()} - {None}
    print_survey(
        needing_attention(found) if issues_only else found,
        as_json=shared.as_json,
        differences=wrong,
        leader_id=min(leaders, default=None),
    )
    if not leaders:
        return ExitCode.UNHEALTHY
    return ExitCode.ERROR if wrong or any(result.facts.get("advice") != "OK" for result in found) else ExitCode.OK


@fleet.command("deploy")
@click.option("--dry-run", is_flag=True, help="Inspect the machines and show the plan, but change nothing.")
@click.option("--skip-config-sync", is_flag=True, help="Do not change the settings on the machines.")
@click.option("--restore", "backup", metavar="FILE",
              help="Restore this backup first, if all voters were lost. It may be s3://bucket/prefix.")  # fmt: skip
@click.option("--files", "files_dir", type=click.Path(path_type=Path, file_okay=False), metavar="DIR",
              help="With --restore: also the files that 'backup create --files' copied to DIR.")  # fmt: skip
@options(RELEASE, SECURITY_AND_HEALTH)
@fleet_command
async def deploy_command(
    shared: FleetOptions,
    dry_run: bool,
    skip_config_sync: bool,
    backup: str | None,
    files_dir: Path | None,
    secret_file: Path | None,
    health_s: float,
    tls_directory: Path,
    insecure_transport: bool,
    **source: Any,
) -> int:
    """Install a release and start the stopped nodes.

    Running nodes are not touched; use "fleet update" to restart them.

    \b
    Examples:
      ringraft fleet deploy --hosts hosts.yaml --secret-file secret
    """
    from ringraft.fleet.deploy import Deployment, deploy
    from ringraft.fleet.restore import restore_cluster
    from ringraft.fleet.survey import running_scheme

    if backup is None and files_dir is not None:
        raise click.UsageError("--files names the files of a backup; give that backup with --restore FILE")
    if backup is not None and not backup.startswith(SCHEME):
        require_path(Path(backup), option="--restore")
    elif backup is not None and not f"{backup}/".startswith(
        f"{shared.cluster.settings.get('data.store')}".rstrip("/") + "/"
    ):
        raise click.UsageError(f"the files of {backup} are in that store; set it as data.store in the host list")
    secret = read_secret(secret_file)
    if backup is not None and not set(shared.cluster.voters) <= set(shared.hosts):
        raise click.UsageError("--restore applies to all voters at once; remove --nodes")
    with tempfile.TemporaryDirectory(prefix="ringraft-fleet-") as workspace:
        release = await release_of(source, Path(workspace))
        async with shared.pool() as pool:
            if dry_run:
                return await _dry_run(shared, pool, f"would install {release.release_id} and start the stopped nodes")
            signed = certificates(tls_directory, insecure_transport)
            plan = Deployment(shared.cluster, release, secret, health_s, not skip_config_sync, signed)
            if backup is not None:
                if await running_scheme(pool, shared.cluster.voters) is not None:
                    raise CommandFailed(
                        ExitCode.ERROR,
                        "voters are running, and --restore applies only when all voters are lost; nothing was done",
                    )
                given = shared.cluster.settings.get
                file, _ = await local_backup(
                    backup, Path(workspace), given("data.store_endpoint"), None, given("data.store_region")
                )
                files = None if files_dir is None and given("data.store") else await _files_of(file, files_dir)
                restored = await restore_cluster(pool, plan, file, files)
                if not all(result.is_ok for result in restored):
                    echo_err("nothing was started, because not every voter has the backup; fix that and run this again")
                    return _report_results(shared, restored, release=release.release_id)
            results = await deploy(pool, shared.hosts, plan)
    return _report_results(shared, results, release=release.release_id)


async def _files_of(backup: Path, directory: Path | None) -> tuple[Path, list[str]] | None:
    """Verify a backup's files, and warn of those that the restore will lack."""
    from ringraft.cli.admin import backup_files
    from ringraft.cli.admin.backup import reported_errors
    from ringraft.rescue.file_copies import FileCopies

    with reported_errors():
        wanted = await backup_files.Wanted.of(backup)
        if directory is None:
            if wanted.certain:
                echo_err(f"warning: {wanted.described()} will not be restored; add --files DIR")
            return None
        view, intact = await backup_files.verify(wanted, directory)
        backup_files.say_missing(view, f"missing or damaged in {directory}")
        return directory, FileCopies(directory).paths(intact)


@fleet.command()
@click.option("--daemon", is_flag=True, help="Keep running, and check every --interval seconds.")
@click.option(
    "--interval",
    "interval_s",
    type=click.FloatRange(1, 86400),
    default=300.0,
    show_default=True,
    metavar="S",
    help="Seconds between rounds.",
)
@click.option("--check-only", is_flag=True, help="Only report how many nodes are healthy.")
@click.option(
    "--min-coverage",
    type=click.FloatRange(0, 100),
    default=90.0,
    show_default=True,
    metavar="PERCENT",
    help="Percentage of the machines that must run a healthy node.",
)
@click.option("--restart", is_flag=True, help="Restart nodes that are running but unhealthy.")
@options(RELEASE, SECURITY_AND_HEALTH)
@fleet_command
async def repair(
    shared: FleetOptions, daemon: bool, interval_s: float, check_only: bool, min_coverage: float, restart: bool,
    secret_file: Path | None, health_s: float, tls_directory: Path, insecure_transport: bool, **source: Any,
) -> int:  # fmt: skip
    """Deploy to the machines that have no healthy node.

    Tries up to three rounds, until --min-coverage percent of the machines are healthy.

    \b
    Examples:
      ringraft fleet repair --hosts hosts.yaml --secret-file secret --daemon
    """
    from ringraft.fleet.deploy import Deployment, check_coverage, deploy
    from ringraft.fleet.rollout import coverage_percent

    secret = read_secret(secret_file)
    with tempfile.TemporaryDirectory(prefix="ringraft-fleet-") as workspace:
        release = None if check_only else await release_of(source, Path(workspace))
        number = 0
        while True:
            number += 1
            async with shared.pool() as pool:
                results = await check_coverage(pool, shared.hosts)
                lacking = [host for host, seen in zip(shared.hosts, results, strict=True) if not seen.is_ok]
                if lacking and release is not None:
                    signed = certificates(tls_directory, insecure_transport)
                    plan = Deployment(shared.cluster, release, secret, health_s, certificates=signed)
                    if restart:
                        await stop_unhealthy(pool, lacking)
                    await deploy(pool, lacking, plan)
                    results = await check_coverage(pool, shared.hosts)
            percent = coverage_percent(sum(result.is_ok for result in results), len(results))
            is_enough = percent >= min_coverage
            echo_err(f"{percent:.0f} % of {len(results)} machines run a healthy node; the target is {min_coverage:g} %")
            if not daemon and (is_enough or check_only or number == ROUNDS):
                break
            await asyncio.sleep(interval_s)
    _report_results(shared, results, coverage_percent=round(percent, 1))
    return ExitCode.OK if is_enough else ExitCode.ERROR


add_alias(fleet, repair, "cover")


@fleet.command()
@click.option("--check", is_flag=True, help="Only report which nodes are running.")
@click.option("--restart", is_flag=True, help="Also restart running nodes, one voter at a time.")
@options(SECURITY_AND_HEALTH[-1:])
@fleet_command
async def start(shared: FleetOptions, check: bool, restart: bool, health_s: float) -> int:
    """Start the stopped nodes with the installed release.

    \b
    Examples:
      ringraft fleet start --hosts hosts.yaml --nodes gpu-1
    """
    from ringraft.fleet.deploy import Deployment, check_coverage, deploy
    from ringraft.fleet.update import Update, UpdateOptions

    plan = Deployment(shared.cluster, None, None, health_s, configures=False)
    async with shared.pool() as pool:
        if check:
            return _report_results(shared, await check_coverage(pool, shared.hosts))
        if restart:
            update = Update(
                pool, shared.hosts, plan, UpdateOptions(batch_size=shared.concurrency), holder(), keeps_release=True
            )
            return _report_results(shared, await update.run())
        return _report_results(shared, await deploy(pool, shared.hosts, plan))


@fleet.command()
@click.option(
    "--restart-p2p/--no-restart-p2p",
    "restarts",
    default=True,
    help="Restart the nodes on the new release, or only install it.",
)
@click.option("--dry-run", is_flag=True, help="Show the order of restarts, but change nothing.")
@click.option("--max-parallel", "batch_size", type=click.IntRange(1, 200), default=3, show_default=True,
              help="Non-voters to restart at once.")  # fmt: skip
@click.option("--batch-delay", "batch_delay_s", type=click.FloatRange(0, 86400), default=0.0, show_default=True,
              metavar="S", help="Seconds between batches.")  # fmt: skip
@click.option("--skip-voters", is_flag=True, help="Do not update voters.")
@click.option("--skip-non-voters", is_flag=True, help="Update only voters.")
@click.option("--convergence-timeout", "settle_s", type=click.FloatRange(1, 3600), default=120.0, show_default=True,
              metavar="S", help="Seconds that the voters may take to catch up.")  # fmt: skip
@click.option(
    "--sync-config/--no-sync-config", "configures", default=True, help="Also update the settings files on the machines."
)
@options(LEGACY, RELEASE, SECURITY_AND_HEALTH)
@fleet_command
async def update(
    shared: FleetOptions, dry_run: bool, configures: bool, secret_file: Path | None, health_s: float,
    tls_directory: Path, insecure_transport: bool,
    **given: Any,
) -> int:  # fmt: skip
    """Update all nodes with a rolling restart.

    The release is first copied to every machine. Non-voters are then restarted in batches. Voters follow one at a time,
    each only when a majority of the others has caught up, and the leader goes last after transferring leadership.

    The update stops at the first failure. A node that is unhealthy on the new release is rolled back.

    \b
    Examples:
      ringraft fleet update --hosts hosts.yaml --secret-file secret --dry-run
    """
    from ringraft.fleet.deploy import Deployment
    from ringraft.fleet.hosts import names
    from ringraft.fleet.rollout import waves
    from ringraft.fleet.survey import view
    from ringraft.fleet.update import Update

    pace = read_pace(given)
    with tempfile.TemporaryDirectory(prefix="ringraft-fleet-") as workspace:
        release = await release_of(given, Path(workspace))
        async with shared.pool() as pool:
            if dry_run:
                seen = await view(pool, shared.cluster.voters)
                steps = [names(wave.hosts) for wave in waves(shared.hosts, seen.leader_id, pace.batch_size)]
                return await _dry_run(shared, pool, f"would update to {release.release_id}: {', then '.join(steps)}")
            signed = certificates(tls_directory, insecure_transport)
            plan = Deployment(shared.cluster, release, read_secret(secret_file), health_s, configures, signed)
            results = await Update(pool, shared.hosts, plan, pace, holder()).run()
    return _report_results(shared, results, release=release.release_id)


@fleet.command()
@click.option(
    "--max-parallel",
    "batch_size",
    type=click.IntRange(1, 200),
    default=3,
    show_default=True,
    help="Non-voters to restart at once.",
)
@click.option(
    "--convergence-timeout",
    "settle_s",
    type=click.FloatRange(1, 3600),
    default=120.0,
    show_default=True,
    help="Seconds that the voters may take to catch up.",
)
@options(SECURITY_AND_HEALTH[-1:])
@fleet_command
async def rollback(shared: FleetOptions, batch_size: int, settle_s: float, health_s: float) -> int:
    """Return all nodes to their previous release.

    Nodes are restarted in the same order as in an update.

    \b
    Examples:
      ringraft fleet rollback --hosts hosts.yaml
    """
    from ringraft.fleet.deploy import Deployment
    from ringraft.fleet.update import Update, UpdateOptions

    plan = Deployment(shared.cluster, None, None, health_s, configures=False)
    async with shared.pool() as pool:
        results = await Update(pool, shared.hosts, plan, UpdateOptions(batch_size, settle_s=settle_s), holder()).run()
    return _report_results(shared, results)


@fleet.command()
@click.option("--prefix", default=PREFIX, show_default=True, metavar="DIR", help="Install directory.")
@click.option("--worker", "is_worker", is_flag=True, help="Print the systemd unit of a worker instead of a voter.")
@click.option("--no-secret", is_flag=True, help="Leave the secret or token file out of the systemd unit.")
@click.option("--insecure-transport", is_flag=True, help="Leave the TLS certificate out of the systemd unit.")
def unit(prefix: str, is_worker: bool, no_secret: bool, insecure_transport: bool) -> int:
    """Print the systemd unit that deploy installs.

    \b
    Examples:
      ringraft fleet unit --worker
    """
    from ringraft.fleet.unit import unit_text

    text = unit_text(
        prefix,
        only_votes=not is_worker,
        has_secret=not no_secret,
        has_token=is_worker,
        has_tls=not insecure_transport,
    )
    click.echo(text, nl=False)
    return ExitCode.OK


def needing_attention(found: Sequence[Result]) -> list[Result]:
    return [result for result in found if result.facts.get("advice") != "OK"]


def read_pace(given: dict[str, Any]) -> UpdateOptions:
    from ringraft.fleet.update import UpdateOptions

    return UpdateOptions(
        batch_size=given["batch_size"],
        batch_delay_s=given["batch_delay_s"],
        settle_s=given["settle_s"],
        skips_voters=given["skip_voters"],
        skips_workers=given["skip_non_voters"],
        restarts=given["restarts"],
    )


def certificates(directory: Path, insecure_transport: bool) -> Certificates | None:
    """Return the issuer of the machines' TLS certificates, or None with ``--insecure-transport``."""
    from ringraft.fleet.certificates import Certificates

    return None if insecure_transport else Certificates(directory)


def read_secret(path: Path | None) -> str | None:
    """Read the cluster secret that is sent to the machines.

    Comment lines are dropped, because an older release would read them as secrets.
    """
    from ringraft.settings.secret import cluster_secret

    if path is None:
        return None
    return "\n".join(cluster_secret(credentials_in("--secret-file", path)).keys())


def holder() -> str:
    """The name under which this process holds the update lock: user, host and process id."""
    words = f"{getpass.getuser()}-{platform.node()}-{os.getpid()}"
    return re.sub(r"[^A-Za-z0-9._-]", "-", words)[:64]


async def stop_unhealthy(pool: HostPool, hosts: Sequence[Host]) -> None:
    """Stop the nodes on these hosts, so that deploying starts them again."""
    from ringraft.fleet.deploy import stop_node
    from ringraft.fleet.fanout import Result

    async def stop(host: Host) -> Result:
        await stop_node(pool, host)
        return Result(host.name, "stopped")

    await pool.each(hosts, stop, is_quiet=True)


async def _dry_run(shared: FleetOptions, pool: HostPool, intent: str) -> int:
    from ringraft.fleet.survey import survey

    echo_err(intent)
    found = await survey(pool, shared.hosts)
    print_survey(found, as_json=shared.as_json, intent=intent)
    return ExitCode.OK if all(result.is_ok for result in found) else ExitCode.ERROR


def _report_results(shared: FleetOptions, results: Sequence[Result], **more: Any) -> int:
    """Print the outcome for each host. Return 0 if all succeeded, else 1."""
    print_results(results, as_json=shared.as_json, more=more)
    return ExitCode.OK if all(result.is_ok for result in results) else ExitCode.ERROR
