"""``ringraft doctor``: checks this machine and the cluster, and suggests a fix for each problem."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import zip_longest
from pathlib import Path

import click

from ringraft.cli.doctor.finding import Finding, Level, fail, merged, ok
from ringraft.cli.support.connect import DEFAULT_ADDRESS, Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import echo, echo_err, plural, render
from ringraft.cli.support.settings import overrides
from ringraft.cli.support.system import other_system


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

    found = await _of_this_machine(target, config_files, assignments) if checks_node else []
    # On a node, the cluster reports some of what this machine's checks have found.
    found = list(dict.fromkeys([*found, *await cluster_findings(target.client)]))
    render({"findings": [one.view() for one in found]}, lambda _: _print(merged(found), quiet=quiet))
    return ExitCode.ERROR if any(one.level is Level.FAIL for one in found) else ExitCode.OK


async def _of_this_machine(target: Target, config_files: Sequence[Path], assignments: tuple[str, ...]) -> list[Finding]:
    from ringraft.cli.doctor.node_checks import node_findings
    from ringraft.cli.doctor.store_check import store_findings
    from ringraft.config import ConfigError, default_files, lists_other_machines, load_settings

    if (system := other_system()) is not None:
        return [ok("system", "this machine", f"it has {system} and runs no node, so only the cluster is checked")]
    flags, files = overrides({}, assignments, {}), config_files or default_files()
    of_others = [] if config_files else [path for path in files if lists_other_machines(path, flags, files)]
    observed = "not read: it lists other machines; to check it for one of them, add --set node.node_id=NAME"
    findings = [ok("settings", str(path), observed) for path in of_others]
    try:
        settings = load_settings(flags, files=[path for path in files if path not in of_others])
    except ConfigError as error:
        fix = "correct the setting, and check it with ringraft config validate"
        return [*findings, *(fail("settings", "this machine", fault, fix) for fault in error.faults)]
    has_port = any(settings.origin(key) != "default" for key in ("node.bind", "node.port"))
    findings += node_findings(settings, checks_port=has_port or target.addresses[:1] == (DEFAULT_ADDRESS,))
    return [*findings, *await store_findings(settings)]


def _print(findings: Sequence[Finding], *, quiet: bool) -> None:
    shown = [one for one in findings if not quiet or one.level is not Level.OK]
    for one, following in zip_longest(shown, shown[1:]):
        echo(f"[{one.level:>4}] {one.check} {one.subject}: {one.observed}")
        if one.fix and (following is None or following.fix != one.fix):
            echo(f"       -> {one.fix}")
    bad = sum(one.level is Level.FAIL for one in findings)
    poor = sum(one.level is Level.WARN for one in findings)
    echo_err(f"{plural(bad, 'failure')}, {plural(poor, 'warning')}, {len(findings) - bad - poor} passed")
