"""``ringraft doctor``: checks this machine and the cluster, and suggests a fix for each problem."""

from __future__ import annotations

from pathlib import Path

import click

from ringraft.cli.doctor.finding import Finding, Level, fail
from ringraft.cli.support.connect import DEFAULT_ADDRESS, Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import echo, echo_err, plural, print_json
from ringraft.cli.support.settings import overrides


@click.command()
@click.option(
    "--config",
    "config_files",
    multiple=True,
    type=click.Path(path_type=Path),
    help="The node's settings file. Repeatable.",
)
@click.option("--set", "assignments", multiple=True, metavar="KEY=VALUE", help="Override a setting. Repeatable.")
@click.option(
    "--node/--no-node", "checks_node", default=True, help="Also check that this machine is fit to run a node."
)
@click.option("-q", "--quiet", is_flag=True, help="Print only warnings and failures.")
@cluster_command
async def doctor(
    target: Target, config_files: tuple[Path, ...], assignments: tuple[str, ...], checks_node: bool, quiet: bool
) -> int:
    """Check this machine and the cluster for problems.

    Each problem comes with a suggested fix. Exit 1 if a check fails. With --addr or a context, a local port is checked
    only if the settings name one.

    \b
    Examples:
      ringraft doctor
      ringraft doctor --addr gpu-1:8770 --no-node
    """
    from ringraft.cli.doctor.cluster_checks import cluster_findings
    from ringraft.cli.doctor.node_checks import node_findings
    from ringraft.cli.doctor.store_check import store_findings
    from ringraft.config import ConfigError, default_files, load_settings

    found: list[Finding] = []
    if checks_node:
        try:
            settings = load_settings(overrides({}, assignments, {}), files=config_files or default_files())
            has_port = any(settings.origin(key) != "default" for key in ("node.bind", "node.port"))
            found += node_findings(settings, checks_port=has_port or target.addresses == (DEFAULT_ADDRESS,))
            found += await store_findings(settings)
        except ConfigError as error:
            fix = "correct the setting, and check it with ringraft config validate"
            found += [fail("settings", "this machine", fault, fix) for fault in error.faults]
    async with target.client() as client:
        found += await cluster_findings(client)
    if target.as_json:
        print_json({"findings": [one.view() for one in found]})
    else:
        for one in found:
            if not quiet or one.level is not Level.OK:
                echo(f"[{one.level:>4}] {one.check} {one.subject}: {one.observed}")
                if one.fix:
                    echo(f"       -> {one.fix}")
        bad = sum(one.level is Level.FAIL for one in found)
        poor = sum(one.level is Level.WARN for one in found)
        echo_err(f"{plural(bad, 'failure')}, {plural(poor, 'warning')}, {len(found) - bad - poor} passed")
    return ExitCode.ERROR if any(one.level is Level.FAIL for one in found) else ExitCode.OK
