"""``ringraft fleet``: inspects, deploys, starts and updates the machines of a cluster over SSH."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from ringraft.cli.fleet.deploy import deploy_command, repair, start
from ringraft.cli.fleet.local import local
from ringraft.cli.fleet.release import build, key
from ringraft.cli.fleet.report import print_survey
from ringraft.cli.fleet.shared import PREFIX, FleetOptions, exposure_warnings, fleet_command
from ringraft.cli.fleet.update import rollback, rotate_secret, update
from ringraft.cli.support.exits import ExitCode

if TYPE_CHECKING:
    from ringraft.fleet.fanout import Result

REMOTE_OPTIONS = frozenset({"--nodes", "--node", "--max-concurrent", "--concurrency", "--hosts"})
"""Options that select machines from the hosts file."""

ISSUES_ONLY = click.option("--issues-only", is_flag=True, help="Only the machines that need attention.")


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
      ringraft fleet deploy --hosts hosts.yaml
    """


for command in (local, key, build, deploy_command, repair, start, update, rollback, rotate_secret):
    fleet.add_command(command)


@fleet.command()
@ISSUES_ONLY
@fleet_command
async def status(shared: FleetOptions, issues_only: bool) -> int:
    """Show each machine's SSH access, node, release and disk.

    \b
    Examples:
      ringraft fleet status --hosts hosts.yaml
    """
    from ringraft.fleet.survey import reminders, survey

    async with shared.pool() as pool:
        found = await survey(pool, shared.cluster, shared.hosts)
    print_survey(needing_attention(found) if issues_only else found, warnings=reminders(found))
    return ExitCode.OK if all(result.facts.get("advice") == "OK" for result in found) else ExitCode.ERROR


@fleet.command()
@ISSUES_ONLY
@fleet_command
async def check(shared: FleetOptions, issues_only: bool) -> int:
    """Compare the hosts file with the running cluster.

    Reports missing and unlisted nodes, settings that are not applied, and the leader. Exit 5 if there is no leader.

    \b
    Examples:
      ringraft fleet check --hosts hosts.yaml --issues-only
    """
    from ringraft.fleet.survey import (
        differences,
        joined_workers,
        reminders,
        statuses,
        survey,
        unapplied_limits,
        unapplied_settings,
    )

    async with shared.pool() as pool:
        results = await survey(pool, shared.cluster, shared.hosts)
        lost = {result.name for result in results if not result.is_ok}
        reports = await statuses(pool, [host for host in shared.hosts if host.name not in lost])
        joined = await joined_workers(pool, [host for host in shared.cluster.voters if host.name not in lost])
        # Only a warning: the host list has a cluster's first limits, and "config set" is the way to change them.
        limits = await unapplied_limits(pool, shared.cluster)
    wrong = [*differences(shared.cluster.hosts, reports, joined), *unapplied_settings(results)]
    leaders = {report["leader_id"] for report in reports.values() if report["leader_id"] is not None}
    print_survey(
        needing_attention(results) if issues_only else results,
        differences=wrong,
        leader_id=min(leaders, default=None),
        has_other_limits=bool(limits),
        warnings=[*exposure_warnings(shared.cluster), *limits, *reminders(results)],
    )
    if not leaders:
        return ExitCode.UNHEALTHY
    return ExitCode.ERROR if wrong or any(result.facts.get("advice") != "OK" for result in results) else ExitCode.OK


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
