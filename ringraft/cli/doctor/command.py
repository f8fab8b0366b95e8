"""``ringraft doctor``: look at this machine and at the cluster, and say what to do about each thing found."""

from __future__ import annotations

from pathlib import Path

import click

from ringraft.cli.doctor.cluster_checks import cluster_findings
from ringraft.cli.doctor.finding import Finding, Level, fail
from ringraft.cli.doctor.node_checks import node_findings
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import echo, echo_err, plural, print_json
from ringraft.cli.support.settings import overrides
from ringraft.config import ConfigError, default_files, load_settings


@click.command()
@click.option("--config", "config_files", multiple=True, type=click.Path(path_type=Path), help="The node's settings.")
@click.option("--set", "assignments", multiple=True, metavar="KEY=VALUE", help="A setting on top.")
@click.option("--node/--no-node", "look_here", default=True, help="Look at this machine too, as a node started here.")
@click.option("-q", "--quiet", is_flag=True, help="Only what is wrong.")
@cluster_command
async def doctor(
    target: Target, config_files: tuple[Path, ...], assignments: tuple[str, ...], look_here: bool, quiet: bool
) -> int:
    """Examine this machine and the cluster; each finding with its mend. Exit 1 when something is broken."""
    found: list[Finding] = []
    if look_here:
        try:
            settings = load_settings(overrides({}, assignments, {}), files=config_files or default_files())
            found += node_findings(settings)
        except ConfigError as error:
            found += [fail("settings", "this machine", fault, "correct it; ringraft config validate") for fault in
                      error.faults]  # fmt: skip
    async with target.client() as client:
        found += await cluster_findings(client)
    if target.as_json:
        print_json({"findings": [one.view() for one in found]})
    else:
        for one in found:
            if not quiet or one.level is not Level.OK:
                echo(f"[{one.level:>4}] {one.check} {one.subject}: {one.saw}")
                if one.mend:
                    echo(f"       -> {one.mend}")
        bad = sum(one.level is Level.FAIL for one in found)
        poor = sum(one.level is Level.WARN for one in found)
        echo_err(f"{plural(bad, 'failure')}, {plural(poor, 'warning')}, {len(found) - bad - poor} well")
    return ExitCode.ERROR if any(one.level is Level.FAIL for one in found) else ExitCode.OK
