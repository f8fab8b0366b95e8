"""``ringraft fleet deploy | repair | start``: installs and starts the nodes that are not running."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Unpack

import click

from ringraft.base.scratch import scratch_directory
from ringraft.cli.fleet.first_steps import check_context_name, first_steps
from ringraft.cli.fleet.release import RELEASE, ReleaseOptions, release_of
from ringraft.cli.fleet.restore import check_backup, restore_voters
from ringraft.cli.fleet.secret_file import check_secret, read_secret, secret_for
from ringraft.cli.fleet.shared import (
    ONE_WAY,
    SECURITY_AND_HEALTH,
    YES,
    FleetOptions,
    announce,
    certificates,
    cluster_warnings,
    dry_run_report,
    exposure_warnings,
    fleet_command,
    holder,
    report_results,
)
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import echo_err, options, wants_document

if TYPE_CHECKING:
    from ringraft.fleet.fanout import HostPool, Result
    from ringraft.fleet.hosts import Cluster, Host
    from ringraft.fleet.release import Release

ROUNDS = 3
"""The most deployment rounds that ``fleet repair`` runs without ``--daemon``."""


@click.command("deploy")
@click.option("--dry-run", is_flag=True, help="Inspect the machines and show the plan, but change nothing.")
@click.option("--skip-config-sync", is_flag=True, help="Do not change the settings on the machines.")
@click.option("--restore", "backup", metavar="FILE",
              help="Restore this backup first, if all voters were lost. It may be s3://bucket/prefix.")  # fmt: skip
@click.option("--files", "files_dir", type=click.Path(path_type=Path, file_okay=False), metavar="DIR",
              help="With --restore: the backup's files. Default: backup-files beside it.")  # fmt: skip
@click.option("--context", "context_name", metavar="NAME",
              help="Save the cluster under this name. Default: fleet, or fleet-2 if that is taken.")  # fmt: skip
@YES
@options(RELEASE, SECURITY_AND_HEALTH)
@fleet_command
async def deploy_command(
    shared: FleetOptions,
    dry_run: bool,
    skip_config_sync: bool,
    backup: str | None,
    files_dir: Path | None,
    context_name: str | None,
    yes: bool,
    secret_file: Path | None,
    health_s: float,
    tls_directory: Path,
    insecure_transport: bool,
    **source: Unpack[ReleaseOptions],
) -> int:
    """Install a release and start the stopped nodes.

    For a new cluster it creates the secret and the certificates, and saves a context. Running nodes are not restarted;
    "fleet update" does that.

    \b
    Examples:
      ringraft fleet deploy --hosts hosts.yaml
    """
    from ringraft.fleet.deploy import Deployment, deploy
    from ringraft.fleet.survey import running_scheme

    check_backup(shared, backup, files_dir)
    check_context_name(context_name, shared.cluster)
    named = read_secret(secret_file)
    with scratch_directory() as workspace:
        release = await release_of(source, workspace)
        async with shared.pool() as pool:
            one_way = await _one_way_steps(shared, pool, release)
            if dry_run:
                await check_secret(shared, pool, named)
                intent = f"would install {release.release_id} and start the stopped nodes"
                return await dry_run_report(shared, pool, intent, one_way)
            is_open = insecure_transport and not shared.cluster.needs_secret
            secret = await secret_for(shared, pool, secret_file, creates=backup is None and not is_open)
            announce(one_way, is_confirmed=yes)
            signed = certificates(tls_directory, insecure_transport)
            plan = Deployment(shared.cluster, release, secret.text, health_s, not skip_config_sync, signed)
            restored = None
            if backup is not None:
                restored = await restore_voters(pool, plan, backup, files_dir, workspace)
                if not all(result.is_ok for result in restored.results):
                    echo_err("nothing was started, because not every voter has the backup; fix that and run this again")
                    return report_results(shared, restored.results, release=release.release_id)
            results = await deploy(pool, shared.hosts, plan)
            if not any(result.is_ok for result in results):
                return report_results(shared, results, exposure_warnings(shared.cluster), release=release.release_id)
            warnings = await cluster_warnings(shared, pool)
            has_tls = await running_scheme(pool, shared.cluster.voters) == "https"
    steps = first_steps(shared, secret.file, tls_directory if has_tls else None, context_name)
    more = steps.as_json() | ({} if restored is None else restored.as_json())
    code = report_results(shared, results, warnings, release=release.release_id, **more)
    if not wants_document():
        steps.print()
    if restored is not None:
        restored.finish()
    return code


async def _one_way_steps(shared: FleetOptions, pool: HostPool, release: Release) -> list[str]:
    """Starting stopped voters on a newer release is an update too."""
    from ringraft.fleet.release import command_version
    from ringraft.fleet.way_back import version_step

    supported = await asyncio.to_thread(command_version, release)
    found = await version_step(pool, shared.cluster.voters, shared.hosts, supported, only_stopped=True)
    return [f"{ONE_WAY}{step}" for step in found]


@click.command()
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
@click.option("--restart-all", is_flag=True, help="Like --restart, and then restart the healthy nodes once, in turn.")
@options(RELEASE, SECURITY_AND_HEALTH)
@fleet_command
async def repair(
    shared: FleetOptions, daemon: bool, interval_s: float, check_only: bool, min_coverage: float, restart: bool,
    restart_all: bool, secret_file: Path | None, health_s: float, tls_directory: Path, insecure_transport: bool,
    **source: Unpack[ReleaseOptions],
) -> int:  # fmt: skip
    """Deploy to the machines that have no healthy node.

    Tries up to three rounds, until --min-coverage percent of the machines are healthy.

    \b
    Examples:
      ringraft fleet repair --hosts hosts.yaml --daemon
    """
    from ringraft.fleet.deploy import Deployment, check_coverage, deploy
    from ringraft.fleet.rollout import coverage_percent

    read_secret(secret_file)
    with scratch_directory() as workspace:
        release = None if check_only else await release_of(source, workspace)
        number = 0
        not_restarted: dict[str, Result] = {}
        while True:
            number += 1
            async with shared.pool() as pool:
                results = await check_coverage(pool, shared.hosts)
                lacking = [host for host, seen in zip(shared.hosts, results, strict=True) if not seen.is_ok]
                if lacking and release is not None:
                    # Read in each round, because the secret may have been rotated since the last.
                    secret = await secret_for(shared, pool, secret_file, creates=False)
                    signed = certificates(tls_directory, insecure_transport)
                    plan = Deployment(shared.cluster, release, secret.text, health_s, certificates=signed)
                    if restart or restart_all:
                        await _stop_unhealthy(pool, shared.cluster, lacking)
                    await deploy(pool, lacking, plan)
                    results = await check_coverage(pool, shared.hosts)
                if restart_all and number == 1 and not check_only:
                    healthy = [host for host in shared.hosts if host not in lacking]
                    restarts = await _restart_in_turn(shared, pool, healthy, health_s)
                    not_restarted = {result.name: result for result in restarts if not result.is_ok}
                    results = await check_coverage(pool, shared.hosts)
            percent = coverage_percent(sum(result.is_ok for result in results), len(results))
            is_enough = percent >= min_coverage
            echo_err(f"{percent:.0f} % of {len(results)} machines run a healthy node; the target is {min_coverage:g} %")
            if not daemon and (is_enough or check_only or number == ROUNDS):
                break
            await asyncio.sleep(interval_s)
    results = [not_restarted.get(result.name, result) for result in results]
    report_results(shared, results, exposure_warnings(shared.cluster), coverage_percent=round(percent, 1))
    return ExitCode.OK if is_enough and not not_restarted else ExitCode.ERROR


@click.command()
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

    plan = Deployment(shared.cluster, None, None, health_s, configures=False)
    async with shared.pool() as pool:
        if check:
            return report_results(shared, await check_coverage(pool, shared.hosts))
        if restart:
            return report_results(shared, await _restart_in_turn(shared, pool, shared.hosts, health_s))
        return report_results(shared, await deploy(pool, shared.hosts, plan))


async def _restart_in_turn(
    shared: FleetOptions, pool: HostPool, hosts: Sequence[Host], health_s: float
) -> list[Result]:
    """Restart nodes in the order of an update. They keep their release."""
    from ringraft.fleet.deploy import Deployment
    from ringraft.fleet.update import Goal, Update, UpdateOptions

    plan = Deployment(shared.cluster, None, None, health_s, configures=False)
    return await Update(pool, hosts, plan, UpdateOptions(shared.concurrency), holder(), Goal.RESTART).run()


async def _stop_unhealthy(pool: HostPool, cluster: Cluster, hosts: Sequence[Host]) -> None:
    """Stop the nodes on these hosts, so that deploying starts them again."""
    from ringraft.fleet.deploy import stop_node
    from ringraft.fleet.fanout import Result

    async def stop(host: Host) -> Result:
        await stop_node(pool, host, works=cluster.works(host))
        return Result(host.name, "stopped")

    await pool.each(hosts, stop, is_quiet=True)
