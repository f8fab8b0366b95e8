"""``ringraft fleet``: the machines of a cluster over SSH: what runs where, deploying, starting, updating."""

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
from typing import Any

import click

from ringraft.base.credentials import CredentialError, read_credentials
from ringraft.base.extras import missing_extra
from ringraft.cli.fleet.local import local
from ringraft.cli.fleet.release import RELEASE, build, key, release_of
from ringraft.cli.fleet.report import print_results, print_survey
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import echo_err, options, with_output_options
from ringraft.fleet.certificates import Certificates
from ringraft.fleet.deploy import Deployment, covered, deploy, end
from ringraft.fleet.fanout import HostPool, Result
from ringraft.fleet.hosts import Cluster, Host, names, read_cluster
from ringraft.fleet.remote import CONNECT_S, Access
from ringraft.fleet.restore import restore_cluster
from ringraft.fleet.rollout import coverage_percent, waves
from ringraft.fleet.survey import differences, running_scheme, statuses, survey, view
from ringraft.fleet.unit import unit_text
from ringraft.fleet.update import Pace, Update
from ringraft.settings.secret import cluster_secret

PREFIX = "/opt/ringraft"
HEALTH_S = 60.0
CONCURRENCY = 10
ROUNDS = 3
"""Times that ``cover`` tries before it gives up, unless it is to go on for ever."""

ELSEWHERE = frozenset({"--nodes", "--node", "--max-concurrent", "--concurrency", "--hosts"})
"""Options that only make sense for machines of the list."""

Command = Callable[..., Any]


@dataclass(frozen=True, slots=True)
class Operator:
    """What every command of this group is told."""

    cluster: Cluster
    hosts: tuple[Host, ...]
    access: Access
    concurrency: int
    as_json: bool
    is_verbose: bool

    @asynccontextmanager
    async def pool(self) -> AsyncIterator[HostPool]:
        """The machines; connections are closed at the end."""
        from ringraft.fleet.ssh import connect

        def echo(name: str, sentence: str) -> None:
            echo_err(f"{name}: {sentence}")

        def keep_quiet(name: str, sentence: str) -> None:
            if self.is_verbose:
                echo(name, sentence)

        chatter = keep_quiet if self.as_json else echo
        async with HostPool(
            partial(connect, access=self.access), self.concurrency, chatter, self.access.prefix
        ) as pool:
            yield pool


def fleet_command(function: Callable[..., Coroutine[Any, Any, int]]) -> Command:
    """Make an async function of an ``Operator`` a command's body, with the options that all have."""

    @wraps(function)
    def run(
        hosts: Path, nodes: str, prefix: str, known_hosts: Path, user: str | None, python: str | None,
        connect_timeout: float, max_concurrent: int, as_json: bool, verbose: bool, **rest: Any,
    ) -> int:  # fmt: skip
        if hint := missing_extra("fleet", "asyncssh"):
            raise CommandFailed(ExitCode.ERROR, f"SSH to the machines needs {hint}")
        cluster = read_cluster(hosts)
        if not re.fullmatch(r"/[A-Za-z0-9_./-]+", prefix) or ".." in prefix:
            raise click.UsageError(f"--prefix {prefix}: an absolute path of letters, digits and _ . - /")
        for warning in cluster.warnings:
            echo_err(f"warning: {warning}")
        chosen = cluster.choose(name.strip() for name in nodes.split(",") if name.strip())
        access = Access(prefix.rstrip("/"), known_hosts.expanduser(), user, python, connect_timeout)
        return asyncio.run(function(Operator(cluster, chosen, access, max_concurrent, as_json, verbose), **rest))

    command = with_output_options(run)
    for option in reversed(SHARED):
        command = option(command)
    return command


SHARED = (
    click.option("--hosts", type=click.Path(path_type=Path), default=Path("config/distributed_hosts.yaml"),
                 show_default=True, metavar="FILE", help="The machines; see config/distributed_hosts.template.yaml."),
    click.option("--nodes", "--node", default="", metavar="NAME,…", help="Only these; all when left out."),
    click.option("--prefix", default=PREFIX, show_default=True, metavar="DIR",
                 help="Where everything lies on a machine; the SSH user must be able to write there."),
    click.option("--known-hosts", type=click.Path(path_type=Path), default=Path("~/.ssh/known_hosts"),
                 show_default=True, metavar="FILE", help="Host keys; every machine's is checked against it."),
    click.option("--user", metavar="NAME", help="SSH user where a machine's entry names none."),
    click.option("--python", metavar="NAME", help="Python 3.11 or newer on the machines; searched for when left out."),
    click.option("--connect-timeout", type=click.FloatRange(0.5, 300), default=CONNECT_S, show_default=True,
                 metavar="S", help="Seconds until a machine counts as silent."),
    click.option("--max-concurrent", "--concurrency", type=click.IntRange(1, 200), default=CONCURRENCY,
                 show_default=True, help="Machines worked on at once."),
    click.option("-v", "--verbose", is_flag=True, help="Progress also with --json."),
)  # fmt: skip
ISSUES_ONLY = click.option("--issues-only", is_flag=True, help="Only the machines with something to do.")
SETTLED = (
    click.option("--tls", "tls_directory", type=click.Path(path_type=Path), default=Path("tls"), show_default=True,
                 metavar="DIR", help="The authority and the machines' certificates; what is missing is made."),
    click.option("--insecure-transport", is_flag=True, help="No certificates: whoever is on the way reads along."),
    click.option("--secret-file", type=click.Path(path_type=Path), metavar="FILE",
                 help="The cluster secret, for the voters only; the other nodes get a token each."),
    click.option("--health-timeout", "health_s", type=click.FloatRange(1, 3600), default=HEALTH_S, show_default=True,
                 metavar="S", help="How long a node may take to be well."),
)  # fmt: skip


def _told(sentence: str) -> Callable[[click.Context, click.Parameter, Any], None]:
    """For an option that changes nothing here: say why."""

    def echo(_context: click.Context, _parameter: click.Parameter, is_given: Any) -> None:
        if is_given:
            echo_err(sentence)

    return echo


def _refused(_context: click.Context, parameter: click.Parameter, is_given: Any) -> None:
    if is_given:
        raise click.UsageError(
            f"{parameter.opts[0]}: no SSH key is handed out; key_file in the list names one that is there"
        )


EARLIER = tuple(
    click.option(name, is_flag=True, hidden=True, expose_value=False, callback=callback)
    for name, callback in {
        "--safe-mode": _told("every update is a safe one"),
        "--no-safe-mode": _told("there is no other mode: voters are restarted one at a time all the same"),
        "--include-coordinators": _told("every node of the list takes part"),
        "--sync-config-atomic": _told("settings are replaced whole or not at all"),
        "--validate-tailscale": _told("ringraft fleet check says which machines cannot be reached"),
        "--distribute-ssh-key": _refused,
    }.items()
)
"""What ``update_all_nodes.py`` took elsewhere."""


class _Fleet(click.Group):
    def resolve_command(
        self, context: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """``local`` with one of ``ELSEWHERE`` is about other machines: ``status``."""
        if args[0] == "local" and any(word.partition("=")[0] in ELSEWHERE for word in args):
            args = ["status", *args[1:]]
        return super().resolve_command(context, args)


@click.group(cls=_Fleet)
def fleet() -> None:
    """The machines of a cluster over SSH: what runs where, deploying, starting, updating.

    Reads the list of machines in --hosts; a node's ``port`` there is its SSH port. Exit codes: 0 all went well,
    1 not on every machine, 2 usage, 5 nobody leads.
    """


fleet.add_command(local)
fleet.add_command(key)
fleet.add_command(build)


@fleet.command()
@ISSUES_ONLY
@fleet_command
async def status(operator: Operator, issues_only: bool) -> int:
    """All nodes at once: does SSH answer, does the node, its release, its disk, what to do."""
    async with operator.pool() as pool:
        found = await survey(pool, operator.hosts)
    print_survey(wanting(found) if issues_only else found, as_json=operator.as_json)
    return ExitCode.OK if all(result.facts.get("advice") == "OK" for result in found) else ExitCode.ERROR


@fleet.command()
@ISSUES_ONLY
@fleet_command
async def check(operator: Operator, issues_only: bool) -> int:
    """The list beside what the nodes say: who is missing or too many, who leads, what to do. Exit 5: nobody leads."""
    async with operator.pool() as pool:
        found = await survey(pool, operator.hosts)
        told = await statuses(pool, [host for host, seen in zip(operator.hosts, found, strict=True) if seen.is_ok])
    wrong = differences(operator.cluster.hosts, told)
    leaders = {told_by["leader_id"] for told_by in told.values()} - {None}
    print_survey(
        wanting(found) if issues_only else found,
        as_json=operator.as_json,
        differences=wrong,
        leader_id=min(leaders, default=None),
    )
    if not leaders:
        return ExitCode.UNHEALTHY
    return ExitCode.ERROR if wrong or any(result.facts.get("advice") != "OK" for result in found) else ExitCode.OK


@fleet.command("deploy")
@click.option("--dry-run", is_flag=True, help="Look at every machine, say what would be done, do nothing.")
@click.option("--skip-config-sync", is_flag=True, help="Leave the settings on the machines as they are.")
@click.option("--restore", "backup", type=click.Path(path_type=Path, exists=True, dir_okay=False), metavar="FILE",
              help="Begin with this backup: for a cluster of which no voter is left.")  # fmt: skip
@options(RELEASE, SETTLED)
@fleet_command
async def deploy_command(
    operator: Operator,
    dry_run: bool,
    skip_config_sync: bool,
    backup: Path | None,
    secret_file: Path | None,
    health_s: float,
    tls_directory: Path,
    insecure_transport: bool,
    **source: Any,
) -> int:
    """Install this release and start the nodes that do not run. What runs is left alone: ``update`` restarts it."""
    secret = read_secret(secret_file)
    if backup is not None and not set(operator.cluster.voters) <= set(operator.hosts):
        raise click.UsageError("--restore is for all voters of the list at once; leave out --nodes")
    with tempfile.TemporaryDirectory(prefix="ringraft-fleet-") as workspace:
        release = await release_of(source, Path(workspace))
        async with operator.pool() as pool:
            if dry_run:
                return await _rehearse(
                    operator, pool, f"would install {release.release_id} and start what does not run"
                )
            signed = certificates(tls_directory, insecure_transport)
            plan = Deployment(operator.cluster, release, secret, health_s, not skip_config_sync, signed)
            if backup is not None:
                if await running_scheme(pool, operator.cluster.voters) is not None:
                    raise CommandFailed(
                        ExitCode.ERROR,
                        "voters run, and --restore is for a cluster of which none is left: nothing was done",
                    )
                restored = await restore_cluster(pool, plan, backup)
                if not all(result.is_ok for result in restored):
                    echo_err("nothing was started: every voter must have the backup first; then repeat this")
                    return conclude(operator, restored, release=release.release_id)
            results = await deploy(pool, operator.hosts, plan)
    return conclude(operator, results, release=release.release_id)


@fleet.command()
@click.option("--daemon", is_flag=True, help="Go on for ever, a look each --interval.")
@click.option(
    "--interval", "interval_s", type=click.FloatRange(1, 86400), default=300.0, show_default=True, metavar="S"
)
@click.option("--check-only", is_flag=True, help="Only say how many nodes are well.")
@click.option("--min-coverage", type=click.FloatRange(0, 100), default=90.0, show_default=True, metavar="PERCENT")
@click.option("--restart", is_flag=True, help="End a node that runs and is not well, then start it.")
@options(RELEASE, SETTLED)
@fleet_command
async def cover(
    operator: Operator, daemon: bool, interval_s: float, check_only: bool, min_coverage: float, restart: bool,
    secret_file: Path | None, health_s: float, tls_directory: Path, insecure_transport: bool, **source: Any,
) -> int:  # fmt: skip
    """Deploy to the machines that lack a healthy node, again and again until --min-coverage of them have one."""
    secret = read_secret(secret_file)
    with tempfile.TemporaryDirectory(prefix="ringraft-fleet-") as workspace:
        release = None if check_only else await release_of(source, Path(workspace))
        number = 0
        while True:
            number += 1
            async with operator.pool() as pool:
                results = await covered(pool, operator.hosts)
                lacking = [host for host, seen in zip(operator.hosts, results, strict=True) if not seen.is_ok]
                if lacking and release is not None:
                    signed = certificates(tls_directory, insecure_transport)
                    plan = Deployment(operator.cluster, release, secret, health_s, certificates=signed)
                    if restart:
                        await restart_unwell(pool, lacking)
                    await deploy(pool, lacking, plan)
                    results = await covered(pool, operator.hosts)
            percent = coverage_percent(sum(result.is_ok for result in results), len(results))
            is_enough = percent >= min_coverage
            echo_err(f"{percent:.0f} % of {len(results)} machines run a healthy node, {min_coverage:g} % are asked for")
            if not daemon and (is_enough or check_only or number == ROUNDS):
                break
            await asyncio.sleep(interval_s)
    conclude(operator, results, coverage_percent=round(percent, 1))
    return ExitCode.OK if is_enough else ExitCode.ERROR


@fleet.command()
@click.option("--check", is_flag=True, help="Only say which nodes run.")
@click.option("--restart", is_flag=True, help="Restart those that run too, one voter at a time.")
@options(SETTLED[-1:])
@fleet_command
async def start(operator: Operator, check: bool, restart: bool, health_s: float) -> int:
    """Start the nodes that do not run, with what is installed."""
    plan = Deployment(operator.cluster, None, None, health_s, configures=False)
    async with operator.pool() as pool:
        if check:
            return conclude(operator, await covered(pool, operator.hosts))
        if restart:
            update = Update(pool, operator.hosts, plan, Pace(batch_size=operator.concurrency), holder(), stays=True)
            return conclude(operator, await update.run())
        return conclude(operator, await deploy(pool, operator.hosts, plan))


@fleet.command()
@click.option(
    "--restart-p2p/--no-restart-p2p", "restarts", default=True, help="Restart the nodes on it; else only install."
)
@click.option("--dry-run", is_flag=True, help="Say who would be restarted in which order, do nothing.")
@click.option("--max-parallel", "batch_size", type=click.IntRange(1, 200), default=3, show_default=True,
              help="Nodes that do not vote restarted at once.")  # fmt: skip
@click.option("--batch-delay", "batch_delay_s", type=click.FloatRange(0, 86400), default=0.0, show_default=True,
              metavar="S", help="Pause between two batches.")  # fmt: skip
@click.option("--skip-voters", is_flag=True)
@click.option("--skip-non-voters", is_flag=True)
@click.option("--convergence-timeout", "settle_s", type=click.FloatRange(1, 3600), default=120.0, show_default=True,
              metavar="S", help="How long the voters may take to be in step again.")  # fmt: skip
@click.option("--sync-config/--no-sync-config", "configures", default=True, help="Write the settings too.")
@options(EARLIER, RELEASE, SETTLED)
@fleet_command
async def update(
    operator: Operator, dry_run: bool, configures: bool, secret_file: Path | None, health_s: float,
    tls_directory: Path, insecure_transport: bool,
    **given: Any,
) -> int:  # fmt: skip
    """Bring all nodes to this release, the cluster up all the time.

    Everyone is sent the release first. Then those that do not vote are restarted in batches, then the voters one at
    a time, who leads last and after handing over; before each, a majority of the others must have the log. It
    stops at the first failure, and a node that is not well on the new release is put back on the one before.
    """
    pace = read_pace(given)
    with tempfile.TemporaryDirectory(prefix="ringraft-fleet-") as workspace:
        release = await release_of(given, Path(workspace))
        async with operator.pool() as pool:
            if dry_run:
                seen = await view(pool, operator.cluster.voters)
                steps = [names(wave.hosts) for wave in waves(operator.hosts, seen.leader_id, pace.batch_size)]
                return await _rehearse(operator, pool, f"would update to {release.release_id}: {', then '.join(steps)}")
            signed = certificates(tls_directory, insecure_transport)
            plan = Deployment(operator.cluster, release, read_secret(secret_file), health_s, configures, signed)
            results = await Update(pool, operator.hosts, plan, pace, holder()).run()
    return conclude(operator, results, release=release.release_id)


@fleet.command()
@click.option("--max-parallel", "batch_size", type=click.IntRange(1, 200), default=3, show_default=True)
@click.option("--convergence-timeout", "settle_s", type=click.FloatRange(1, 3600), default=120.0, show_default=True)
@options(SETTLED[-1:])
@fleet_command
async def rollback(operator: Operator, batch_size: int, settle_s: float, health_s: float) -> int:
    """Put every node back on the release before the present one, in the order of an update."""
    plan = Deployment(operator.cluster, None, None, health_s, configures=False)
    async with operator.pool() as pool:
        results = await Update(pool, operator.hosts, plan, Pace(batch_size, settle_s=settle_s), holder()).run()
    return conclude(operator, results)


@fleet.command()
@click.option("--prefix", default=PREFIX, show_default=True, metavar="DIR")
@click.option("--worker", "is_worker", is_flag=True, help="For a node that does not vote.")
@click.option("--no-secret", is_flag=True, help="Without a credential.")
@click.option("--insecure-transport", is_flag=True, help="Without a certificate.")
def unit(prefix: str, is_worker: bool, no_secret: bool, insecure_transport: bool) -> int:
    """Print the systemd unit that deploying writes."""
    text = unit_text(
        prefix,
        only_votes=not is_worker,
        has_secret=not no_secret,
        has_token=is_worker,
        has_tls=not insecure_transport,
    )
    click.echo(text, nl=False)
    return ExitCode.OK


def wanting(found: Sequence[Result]) -> list[Result]:
    """The machines with something to do."""
    return [result for result in found if result.facts.get("advice") != "OK"]


def read_pace(given: dict[str, Any]) -> Pace:
    return Pace(
        batch_size=given["batch_size"],
        batch_delay_s=given["batch_delay_s"],
        settle_s=given["settle_s"],
        leaves_out_voters=given["skip_voters"],
        leaves_out_others=given["skip_non_voters"],
        restarts=given["restarts"],
    )


def certificates(directory: Path, insecure_transport: bool) -> Certificates | None:
    """Where the machines' certificates come from; None without any."""
    return None if insecure_transport else Certificates(directory)


def read_secret(path: Path | None) -> str | None:
    """The cluster secret as it is written to hosts: without comments, which an older release takes for a secret."""
    if path is None:
        return None
    try:
        return "\n".join(cluster_secret(read_credentials(path)).keys())
    except CredentialError as error:
        raise CommandFailed(ExitCode.USAGE, f"--secret-file {path} {error}") from None


def holder() -> str:
    """Who holds the lock of updates, for whoever meets it."""
    words = f"{getpass.getuser()}-{platform.node()}-{os.getpid()}"
    return re.sub(r"[^A-Za-z0-9._-]", "-", words)[:64]


async def restart_unwell(pool: HostPool, hosts: Sequence[Host]) -> None:
    """End nodes that run and are not well; deploying starts them again."""

    async def stop(host: Host) -> Result:
        await end(pool, host)
        return Result(host.name, "ended")

    await pool.each(hosts, stop, is_quiet=True)


async def _rehearse(operator: Operator, pool: HostPool, intent: str) -> int:
    echo_err(intent)
    found = await survey(pool, operator.hosts)
    print_survey(found, as_json=operator.as_json, intent=intent)
    return ExitCode.OK if all(result.is_ok for result in found) else ExitCode.ERROR


def conclude(operator: Operator, results: Sequence[Result], **more: Any) -> int:
    """Print what became of each host; 0 when all went well, else 1."""
    print_results(results, as_json=operator.as_json, more=more)
    return ExitCode.OK if all(result.is_ok for result in results) else ExitCode.ERROR
