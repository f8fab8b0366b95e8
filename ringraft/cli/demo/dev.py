"""``ringraft dev``: runs a development cluster on this machine until Ctrl-C."""

from __future__ import annotations

import asyncio
import fcntl
import json
import os
import shlex
import signal
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringraft.access.approval import adopt_restored
from ringraft.base.extras import missing_for_built_in_games
from ringraft.cli.demo.leader import LEADER_S, first_leader, leader
from ringraft.cli.demo.local_cluster import LocalCluster, LocalNode, PortTaken
from ringraft.cli.demo.machine import divide_machine
from ringraft.cli.demo.rundir import private_directory
from ringraft.cli.support.connect import DEFAULT_ADDRESS
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import echo_err, format_duration, plural, render, with_output_options
from ringraft.cli.support.system import require_linux_for_local_cluster
from ringraft.cli.support.tables import print_table
from ringraft.client import ClientError
from ringraft.client.nodes import Nodes

if TYPE_CHECKING:
    from ringraft.client import Client
    from ringraft.client.dev_cluster import DevNode, DevState

FIRST_PORT = 8770
VOTERS_MAX = 9
START_LOCK = "start.lock"
SECRET_SETTING = "auth.secret_file"
RESTART_AFTER_S = 5.0
RETRY_AFTER_S = 15.0
POLL_S = 0.2
WORKERS_STOP_S = 180.0
"""The time for a worker to drain, wait out an engine's default ``grace_s``, and upload its last games."""
SLOW_STOP_S = 15.0
STOP_S = WORKERS_STOP_S + 60.0
START_TIME_SLACK_S = 2.0
"""The tolerance when comparing process start times. A larger difference means that the pid has been reused."""


@dataclass(frozen=True, slots=True)
class Running:
    """A running dev cluster, as recorded in its state file."""

    pid: int
    started_s: float
    directory: Path
    nodes: dict[str, DevNode]
    port: int
    """Its ``--port``. The voters listen elsewhere if one of their ports was taken."""
    secret_file: str | None = None

    def has_port(self, port: int) -> bool:
        return port == self.port or any(url.endswith(f":{port}") for url in self.urls)

    @property
    def urls(self) -> list[str]:
        """The URLs of the voters."""
        return [node["url"] for name, node in self.nodes.items() if name.startswith("n")]


def _state_directory() -> Path:
    """The directory with a state file for each of this user's dev clusters."""
    from ringraft.client.dev_cluster import DIRECTORY_NAME

    return private_directory(DIRECTORY_NAME)


def _state_files() -> dict[Path, Running | None]:
    from ringraft.client.dev_cluster import STATE_FILES

    return {path: read_running(path) for path in sorted(_state_directory().glob(STATE_FILES))}


def read_running(path: Path) -> Running | None:
    """The running dev cluster, or None."""
    try:
        state: DevState = json.loads(path.read_text("utf-8"))
        port = state.get("port") or FIRST_PORT
        directory, secret_file = Path(state["directory"]), state.get("secret_file")
        running = Running(state["pid"], state["started_s"], directory, state["nodes"], port, secret_file)
    except FileNotFoundError:
        return None
    except (ValueError, KeyError) as error:
        raise CommandFailed(ExitCode.ERROR, f"{path} is damaged ({error}); delete it") from None
    return running if _is_process(running.pid, running.started_s) else None


def running_or_fail(port: int | None) -> Running:
    """The dev cluster that has ``port``, or else the only one. Raises CommandFailed."""
    every = [one for one in _state_files().values() if one is not None]
    if not every:
        raise CommandFailed(ExitCode.NOT_FOUND, "no dev cluster is running; start one with: ringraft dev")
    matching = [one for one in every if port is None or one.has_port(port)]
    choices = " or ".join(f"--port {one.port}" for one in every)
    if not matching:
        raise CommandFailed(ExitCode.NOT_FOUND, f"no dev cluster has the port {port}; use {choices}")
    if len(matching) > 1 and port is None:
        raise CommandFailed(ExitCode.USAGE, f"{len(matching)} dev clusters are running; choose one with {choices}")
    return min(matching, key=lambda one: one.port != port)


def find_cluster(port: int, data_dir: Path | None, voters: int | None) -> tuple[Path, int]:
    """Return the cluster's directory and its number of voters, which by default is what the directory has, or one.

    Each port has its own directory. So has each number of voters, because a cluster needs most of its own to start.
    """
    from ringraft.config import inherited_environment

    if data_dir is None:
        data_home = inherited_environment().get("XDG_DATA_HOME") or os.path.expanduser("~/.local/share")
        base = Path(data_home, "ringraft")
        # Up to release 0.11, the default was three voters. Their directory stays the default where it exists, so a
        # new cluster of three needs another name.
        data_dir = base / f"dev-port{port}-voters3"
        if voters not in (None, 3) or not data_dir.is_dir():
            data_dir = base / f"dev-port{port}-voters{'-three' if voters == 3 else voters or 1}"
    stored_voters = sum(os.path.isdir(data_dir / f"n{number}") for number in range(1, VOTERS_MAX + 1))
    return data_dir.resolve(), voters or stored_voters or 1


def _node_directories(directory: Path, voters: int, workers: int) -> list[str]:
    """They include those of the workers of earlier starts, which still have links to the cluster's files."""
    node_ids = {f"n{number + 1}" for number in range(voters)} | {f"w{number + 1}" for number in range(workers)}
    node_ids.update(path.name for path in directory.glob("w[0-9]*") if path.is_dir())
    return [str(directory / node_id) for node_id in sorted(node_ids)]


def _reserve(port: int, directory: Path) -> Path:
    """Write a new cluster's state file, and return its path.

    Raises CommandFailed if a running cluster has the port or the directory.
    """
    base = _state_directory()
    with (base / START_LOCK).open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        for path, other in _state_files().items():
            if other is None:
                path.unlink(missing_ok=True)
            elif other.has_port(port) or other.directory == directory:
                where, flag = f"in {directory}", "--data-dir"
                if other.has_port(port):
                    where, flag = f"on port {port}", "--port"
                message = f"a dev cluster is already running {where} (pid {other.pid}); give this one another {flag}"
                raise CommandFailed(ExitCode.USAGE, message)
        path = base / f"dev-{os.getpid()}.json"
        _write_state(path, LocalCluster(directory, 0, first_port=port))
    return path


def _is_process(pid: int, started_s: float) -> bool:
    import psutil

    try:
        process = psutil.Process(pid)
        same = abs(process.create_time() - started_s) < START_TIME_SLACK_S
        # A zombie has exited, although its parent has not reaped it yet.
        return same and process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


@click.group(invoke_without_command=True)
@click.option("--voters", type=click.IntRange(1, VOTERS_MAX), help="Number of voters. Default: as in the data, or 1.")
@click.option("--workers", type=click.IntRange(0, 32), default=1, show_default=True, help="Number of workers.")
@click.option(
    "--port", type=click.IntRange(1, 65_000), default=FIRST_PORT, show_default=True, help="Port of the first voter."
)
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    help="Keep the data here. Default: in ~/.local/share/ringraft, apart for each port and number of voters.",
)
@click.option(
    "--restart-after",
    type=click.FloatRange(0),
    default=RESTART_AFTER_S,
    show_default=True,
    metavar="S",
    help="Seconds until a killed node is restarted.",
)
@click.option("--no-restart", is_flag=True, help="Do not restart killed nodes.")
@click.option(
    "--set", "assignments", multiple=True, metavar="KEY=VALUE", help="Override a setting on every node. Repeatable."
)
@click.pass_context
def dev(context: click.Context, /, **options: Any) -> int:
    """Run a local cluster for development.

    The cluster runs until Ctrl-C, and the next start goes on with its runs and jobs. To start empty, delete the
    directory that it prints. It listens on loopback, and serves only your user and root. Run the subcommands in another
    terminal. A second cluster needs its own --port.

    Its worker has the whole machine. Several workers divide its GPUs, CPUs and memory.

    Workers that join with a token run code only in a cluster with a secret. Give it one with --set
    auth.secret_file=FILE, and give the other commands --token-file FILE.

    \b
    Examples:
      ringraft dev
      ringraft dev --voters 3 --workers 2 --data-dir ./cluster
    """
    require_linux_for_local_cluster()
    if context.invoked_subcommand is not None:
        if context.get_parameter_source("port") is click.core.ParameterSource.COMMANDLINE:
            context.default_map = {context.invoked_subcommand: {"port": options["port"]}}
        return ExitCode.OK
    return asyncio.run(_run(**options))


async def _run(
    voters: int | None, workers: int, port: int, data_dir: Path | None, restart_after: float, no_restart: bool,
    assignments: tuple[str, ...],
) -> int:  # fmt: skip
    from ringraft.client import Client
    from ringraft.client.dev_cluster import APPROVED

    settings = dict(_assignment(word) for word in assignments)
    secret_file = _secret_file(settings)
    secret = _secret(secret_file)
    shares = await asyncio.to_thread(divide_machine, workers, settings)
    directory, voters = find_cluster(port, data_dir, voters)
    path = _reserve(port, directory)
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        (directory / APPROVED).mkdir(mode=0o700, exist_ok=True)
        for number in range(1, voters + 1):
            adopt_restored(directory / f"n{number}", directory / APPROVED)
    except OSError as error:
        raise CommandFailed(ExitCode.USAGE, f"--data-dir {directory} cannot be used: {error.strerror}") from None
    neighbours = json.dumps(_node_directories(directory, voters, workers), ensure_ascii=False)
    settings = {"auth.approved_bundles_dir": str(directory / APPROVED), "data.neighbours": neighbours, **settings}
    of_workers = {"worker.allow_code": "true", "worker.allow_secrets": '["*"]', **settings}
    local_workers = [share.as_worker(of_workers) for share in shares]
    cluster = LocalCluster(directory, voters, local_workers, port, settings, is_isolated=False)
    stop = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    echo_err(f"starting {plural(voters, 'voter')} and {plural(workers, 'worker')}")
    if workers > 1:
        for number, share in enumerate(shares, start=1):
            echo_err(f"  w{number} has {share}")
        echo_err("  a job that needs the whole machine needs --workers 1")
    # `game add` looks for the state file as soon as a voter answers, which is before the workers are up.
    record = partial(_write_state, path, cluster, secret_file)
    await cluster.start(record)
    supervisor = _Supervisor(cluster, None if no_restart else restart_after, record)
    try:
        record()
        async with Client(cluster.urls(), token=secret) as client:
            _print_next_steps(cluster, await first_leader(cluster, client), secret_file)
        await supervisor.run(stop)
    finally:
        path.unlink(missing_ok=True)
        echo_err("stopping")
        await _stop(cluster)
    return ExitCode.OK


async def _stop(cluster: LocalCluster) -> None:
    """A second signal counts only once the stop is slow, because a wrapper such as ``timeout`` repeats the first."""

    def kill_workers() -> None:
        for node in cluster.worker_nodes():
            node.kill()

    stopping = asyncio.create_task(cluster.stop(WORKERS_STOP_S))
    await asyncio.wait([stopping], timeout=SLOW_STOP_S)
    if any(node.is_running for node in cluster.worker_nodes()):
        for number in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(number, kill_workers)
        echo_err(f"the workers get up to {WORKERS_STOP_S:g} s to stop their programs; Ctrl-C kills them now")
    await stopping


def _assignment(word: str) -> tuple[str, str]:
    key, equals, value = word.partition("=")
    if not equals:
        raise click.UsageError(f"--set {word}: expected KEY=VALUE")
    return key, value


def _secret_file(settings: dict[str, str]) -> str | None:
    """Absolute, because ``dev kill`` may run in another directory."""
    return os.path.abspath(settings[SECRET_SETTING]) if settings.get(SECRET_SETTING) else None


def _secret(file: str | None) -> str | None:
    try:
        return Path(file).read_text("utf-8").strip() if file else None
    except (OSError, UnicodeDecodeError) as error:
        raise CommandFailed(ExitCode.USAGE, f"{SECRET_SETTING} {file} cannot be read: {error}") from None


def _write_state(path: Path, cluster: LocalCluster, secret_file: str | None = None) -> None:
    import psutil

    nodes: dict[str, DevNode] = {
        name: {"url": node.url, "pid": node.pid, "running": node.is_running, "log": str(node.log)}
        for name, node in cluster.nodes.items()
    }
    process = psutil.Process()
    state: DevState = {
        "pid": process.pid,
        "started_s": process.create_time(),
        "directory": str(cluster.directory),
        "nodes": nodes,
        "port": cluster.first_port,
        "secret_file": secret_file,
    }
    temporary = path.with_suffix(".tmp")
    temporary.write_text(json.dumps(state, indent=2), "utf-8")
    temporary.replace(path)


def _print_next_steps(cluster: LocalCluster, leader_id: str, secret_file: str | None) -> None:
    url = cluster.urls()[0]
    # Only the default address stands for all voters, and a command should outlive any one of them.
    voters = ",".join(voter.removeprefix("http://") for voter in cluster.urls())
    addr = "" if url == f"http://{DEFAULT_ADDRESS}" else f" --addr {voters}"
    addr += f" --token-file {shlex.quote(secret_file)}" if secret_file else ""
    if not url.endswith(f":{cluster.first_port}"):
        echo_err(f"warning: port {cluster.first_port} or one after it is in use, so the voters have other ports")
    echo_err(f"leader {leader_id}; data and logs in {cluster.directory}")
    echo_err("dashboard and API:")
    print(url, flush=True)
    # In a checkout, the command is the script in bin/.
    name = "bin/ringraft" if sys.argv[0].endswith("__main__.py") else "ringraft"
    echo_err("next, in another terminal:")
    absent = missing_for_built_in_games()
    if absent is None:
        echo_err(f"  {name} work add selfplay board_type=hex8 num_players=2 num_games=100{addr}")
    else:
        echo_err(f"  {name} game init mygame")
        echo_err(f"  {name} game add mygame{addr}")
    echo_err(f"  {name} status --watch{addr}")
    echo_err(
        f"  {name} dev kill leader" + ("" if cluster.first_port == FIRST_PORT else f" --port {cluster.first_port}")
    )
    if absent is not None:
        echo_err(f"the built-in games need {absent}")


class _Supervisor:
    """Restarts nodes that exit, after a delay."""

    def __init__(self, cluster: LocalCluster, restart_after_s: float | None, changed: Callable[[], None]) -> None:
        self.cluster = cluster
        self.restart_after_s = restart_after_s
        self.changed = changed

    async def run(self, stop: asyncio.Event) -> None:
        """Supervise until ``stop`` is set. A node that fails to restart is reported and tried again."""
        async with asyncio.TaskGroup() as tasks:
            watchers = [tasks.create_task(self._watch(node)) for node in self.cluster.nodes.values()]
            await stop.wait()
            for watcher in watchers:
                watcher.cancel()

    async def _watch(self, node: LocalNode) -> None:
        while node.process is not None:
            code = await node.process.wait()
            self.changed()
            how = f"killed by signal {-code}" if code < 0 else f"exited with code {code}"
            if self.restart_after_s is None:
                echo_err(f"{node.node_id} {how}")
                return
            echo_err(f"{node.node_id} {how}; restarting it in {self.restart_after_s:g} s")
            await asyncio.sleep(self.restart_after_s)
            await self._restart(node)
            self.changed()
            echo_err(f"{node.node_id} is back at {node.url}")

    async def _restart(self, node: LocalNode) -> None:
        while True:
            try:
                return await node.start()
            except (CommandFailed, PortTaken) as error:
                echo_err(f"{node.node_id} could not be restarted: {error}; trying again in {RETRY_AFTER_S:g} s")
            await asyncio.sleep(RETRY_AFTER_S)


WHICH = click.option("--port", type=int, help="The cluster's port, if several are running.")


@dev.command("status")
@WHICH
@with_output_options
def dev_status(port: int | None) -> int:
    """List the dev cluster's nodes and log files.

    \b
    Examples:
      ringraft dev status
    """
    running = running_or_fail(port)
    rows = (
        (name, "running" if node["running"] else "down", node["url"], node["pid"], node["log"])
        for name, node in running.nodes.items()
    )
    found = {"pid": running.pid, "directory": str(running.directory), "nodes": running.nodes}
    render(found, lambda _: print_table(("NODE", "STATE", "!URL", "PID#", "LOG"), rows))
    return ExitCode.OK


@dev.command("kill")
@click.argument("who", metavar="leader|NODE")
@WHICH
def dev_kill(who: str, port: int | None) -> int:
    """Kill the leader or a named node with SIGKILL.

    If the leader was killed, prints the next leader and how long the cluster had none. That is the same node after its
    restart, unless the cluster has several voters.

    \b
    Examples:
      ringraft dev kill leader
      ringraft dev kill w1
    """
    return asyncio.run(_kill(running_or_fail(port), who))


async def _kill(running: Running, who: str) -> int:
    from ringraft.client import Client

    async with Client(running.urls, token=_secret(running.secret_file)) as client:
        before = await leader(client)
        name = before if who == "leader" else who
        if name not in running.nodes:
            raise CommandFailed(ExitCode.NOT_FOUND, f"no node named {who}; the nodes are {', '.join(running.nodes)}")
        node = running.nodes[name]
        if not node["running"] or not _is_child(node["pid"], running.pid):
            raise CommandFailed(ExitCode.ERROR, f"{name} is already down")
        os.kill(node["pid"], signal.SIGKILL)
        killed_s = time.monotonic()
        print(f"killed {name} (pid {node['pid']})", flush=True)
        if name != before:
            return ExitCode.OK
        return await _print_successor(client, name if len(running.urls) > 1 else None, killed_s)


async def _print_successor(client: Client, replaced: str | None, killed_s: float) -> int:
    while time.monotonic() - killed_s < LEADER_S:
        with suppress(ClientError):
            now = (await Nodes(client).status())["leader_id"]
            if now not in (None, replaced):
                print(f"leader {now} after {format_duration(time.monotonic() - killed_s)}")
                return ExitCode.OK
        await asyncio.sleep(POLL_S / 10)
    raise CommandFailed(ExitCode.UNHEALTHY, f"no new leader after {LEADER_S:g} s")


def _is_child(pid: int, parent: int) -> bool:
    """Whether ``pid`` is still the node that ``parent`` started, and not a later process with the same pid."""
    import psutil

    try:
        return psutil.Process(pid).ppid() == parent
    except psutil.NoSuchProcess:
        return False


@dev.command("stop")
@WHICH
def dev_stop(port: int | None) -> int:
    """Stop the dev cluster gracefully.

    Its workers get up to three minutes to stop their programs.

    \b
    Examples:
      ringraft dev stop
    """
    running = running_or_fail(port)
    os.kill(running.pid, signal.SIGTERM)
    if not asyncio.run(_ended(running)):
        raise CommandFailed(ExitCode.UNKNOWN, f"pid {running.pid} is still stopping after {STOP_S:g} s")
    print("stopped")
    return ExitCode.OK


async def _ended(running: Running) -> bool:
    end_s = time.monotonic() + STOP_S
    while time.monotonic() < end_s:
        if not _is_process(running.pid, running.started_s):
            return True
        await asyncio.sleep(POLL_S)
    return False
