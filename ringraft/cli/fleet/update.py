"""``ringraft fleet update | rollback | rotate-secret``: rolling restarts."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Unpack

import click

from ringraft.base.scratch import scratch_directory
from ringraft.cli.fleet.release import RELEASE, ReleaseOptions, release_of, release_options_in
from ringraft.cli.fleet.secret_file import check_secret, default_file, new_secret, read_secret, write_secret
from ringraft.cli.fleet.shared import (
    ONE_WAY,
    SECURITY_AND_HEALTH,
    YES,
    FleetOptions,
    announce,
    certificates,
    cluster_warnings,
    dry_run_report,
    fleet_command,
    holder,
    report_results,
)
from ringraft.cli.support.output import echo_err, options

if TYPE_CHECKING:
    from ringraft.fleet.fanout import HostPool
    from ringraft.fleet.hosts import Host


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


@click.command()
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
@click.option("--settings-only", is_flag=True, help="Apply the hosts file, and keep each machine's release.")
@YES
@options(LEGACY, RELEASE, SECURITY_AND_HEALTH)
@fleet_command
async def update(
    shared: FleetOptions, dry_run: bool, configures: bool, yes: bool, secret_file: Path | None, health_s: float,
    tls_directory: Path, insecure_transport: bool, settings_only: bool, batch_size: int, batch_delay_s: float,
    settle_s: float, skip_voters: bool, skip_non_voters: bool, restarts: bool, **given: Unpack[ReleaseOptions],
) -> int:  # fmt: skip
    """Update all nodes with a rolling restart.

    The release is first copied to every machine. Non-voters are then restarted in batches. Voters follow one at a time,
    each only when a majority of the others has caught up, and the leader goes last after transferring leadership.

    Only nodes with another release or other settings are restarted. The update stops at the first failure, and a node
    that is unhealthy on the new release is rolled back. A step that cannot be undone is announced first; at a terminal
    it must be confirmed.

    The release is built from the working tree, unless an option names another. --settings-only builds and copies none.

    \b
    Examples:
      ringraft fleet update --hosts hosts.yaml --dry-run
      ringraft fleet update --hosts hosts.yaml --settings-only
    """
    from ringraft.fleet.deploy import Deployment
    from ringraft.fleet.hosts import names
    from ringraft.fleet.rollout import waves
    from ringraft.fleet.survey import view
    from ringraft.fleet.update import Goal, Update, UpdateOptions
    from ringraft.fleet.way_back import one_way_steps

    if settings_only and (named := release_options_in(given)):
        raise click.UsageError(f"--settings-only keeps each machine's release; remove it, or {', '.join(named)}")
    pace = UpdateOptions(
        batch_size=batch_size,
        batch_delay_s=batch_delay_s,
        settle_s=settle_s,
        skips_voters=skip_voters,
        skips_workers=skip_non_voters,
        restarts=restarts,
    )
    secret = read_secret(secret_file)
    hosts = [host for host in shared.hosts if not pace.skips(host)]
    with scratch_directory() as workspace:
        release = None if settings_only else await release_of(given, workspace)
        release_id = release.release_id if release else None
        signed = certificates(tls_directory, insecure_transport)
        plan = Deployment(shared.cluster, release, secret, health_s, configures, signed)
        async with shared.pool() as pool:
            await check_secret(shared, pool, secret)
            seen = await view(pool, shared.cluster.voters)
            final = await one_way_steps(pool, hosts, plan.for_scheme(seen.scheme)) if release and pace.restarts else []
            one_way = [f"{ONE_WAY}{step}" for step in final]
            if dry_run:
                due = await _outdated(shared, pool, hosts, release_id)
                steps = [names(wave.hosts) for wave in waves(due, seen.leader_id, pace.batch_size)]
                aim = f"update to {release_id}" if release else "apply the hosts file"
                intent = f"would {aim}: {', then '.join(steps) or 'all nodes run it already'}"
                return await dry_run_report(shared, pool, intent, one_way)
            announce(one_way, is_confirmed=yes)
            goal = Goal.SETTINGS if settings_only else Goal.RELEASE
            results = await Update(pool, shared.hosts, plan, pace, holder(), goal).run()
            warnings = await cluster_warnings(shared, pool)
    return report_results(shared, results, warnings, release=release_id, cannot_be_undone=final)


async def _outdated(shared: FleetOptions, pool: HostPool, hosts: Sequence[Host], release_id: str | None) -> list[Host]:
    """The hosts that are not known to run this release, or with None their own, with the host list's settings."""
    from ringraft.fleet.survey import survey

    found = [result.facts for result in await survey(pool, shared.cluster, hosts)]
    return [
        host
        for host, facts in zip(hosts, found, strict=True)
        if facts.get("pid") is None or release_id not in (None, facts["current"]) or facts["needs_restart_for"]
    ]


@click.command()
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
@click.option("--to", "back_to", metavar="RELEASE", help="Go to this installed release. The start of its id is enough.")
@options(SECURITY_AND_HEALTH[-1:])
@fleet_command
async def rollback(shared: FleetOptions, batch_size: int, settle_s: float, back_to: str | None, health_s: float) -> int:
    """Undo the last update, also one that stopped half way.

    Each node that runs the update's release returns to the one that it ran before. A second rollback changes nothing.
    Nodes are restarted in the same order as in an update. If any of them would not start, none is stopped.

    \b
    Examples:
      ringraft fleet rollback --hosts hosts.yaml
      ringraft fleet rollback --hosts hosts.yaml --to 0.5.0
    """
    from ringraft.fleet.deploy import Deployment
    from ringraft.fleet.update import Update, UpdateOptions

    plan = Deployment(shared.cluster, None, None, health_s, configures=False)
    async with shared.pool() as pool:
        pace = UpdateOptions(batch_size, settle_s=settle_s)
        going_back = Update(pool, shared.hosts, plan, pace, holder(), back_to=back_to)
        results = await going_back.run()
    if going_back.undone and all(result.is_ok and result.facts["is_current"] for result in results):
        echo_err(f"no node runs {going_back.undone}, the release of the last update; --to goes further back")
    return report_results(shared, results, undone=going_back.undone)


@click.command("rotate-secret")
@click.option("--secret-file", type=click.Path(path_type=Path), metavar="FILE",
              help="The file with the present secret. It gets the new one. Default: ./secret.")  # fmt: skip
@options(SECURITY_AND_HEALTH[-1:])
@fleet_command
async def rotate_secret(shared: FleetOptions, secret_file: Path | None, health_s: float) -> int:
    """Replace the cluster secret without downtime.

    Each voter is restarted three times. Tokens stay valid. If it stops half way, run it again.

    \b
    Examples:
      ringraft fleet rotate-secret --hosts hosts.yaml
    """
    from ringraft.fleet.deploy import Deployment
    from ringraft.fleet.rotation import remaining_steps, rotate
    from ringraft.fleet.update import UpdateOptions

    if shared.hosts != shared.cluster.hosts:
        raise click.UsageError("the secret is replaced on all machines at once; remove --nodes")
    file = secret_file or default_file(shared.cluster)
    lines = str(read_secret(file)).split("\n")
    # This file exists only while a rotation is under way, and says which of two lines is the new one.
    pending = file.with_name(f"{file.name}.next")
    new = read_secret(pending) if pending.exists() else None
    if len(lines) > 1 and new not in lines:
        raise click.UsageError(f'{file} has two secrets; finish that rotation first; see "ringraft manual security"')
    async with shared.pool() as pool:
        await check_secret(shared, pool, "\n".join(lines), must_be_held=new is None)
        if new is None:
            write_secret(pending, [new := new_secret()])
        plan = Deployment(shared.cluster, None, None, health_s)
        steps = remaining_steps(lines, new)
        results, is_done = await rotate(pool, plan, UpdateOptions(), holder(), steps, partial(write_secret, file))
    code = report_results(shared, results, rotated=is_done)
    if is_done:
        pending.unlink()
        echo_err(f"{file} has the new secret; replace its copies, also on nodes that you started by hand")
    else:
        echo_err(f"the rotation is not finished; fix the failure, keep {file} and {pending}, and run this again")
    return code
