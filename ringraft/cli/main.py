"""The ``ringraft`` command: the index of its subcommands, and the translation of errors into exit codes."""

from __future__ import annotations

import atexit
import gc
import io
import json
import sys
from importlib import import_module
from typing import TYPE_CHECKING

import click

from ringraft import __version__
from ringraft.cli.support.exits import CommandFailed, ExitCode, exit_code
from ringraft.cli.support.help import SectionedGroup
from ringraft.cli.support.output import OutputOptions, echo_err
from ringraft.cli.support.reasons import readable
from ringraft.cli.support.system import prepare_system
from ringraft.client import ApiError, ClientError

if TYPE_CHECKING:
    from ringraft.config import ConfigError

SECTIONS = {
    "Everyday": {
        "dev": ("demo.dev:dev", "Run a local cluster for development."),
        "status": ("cluster.status:status", "Show the cluster's health, problems, workers and queues."),
        "dashboard": ("dashboard.command:dashboard", "Open the dashboard in a browser, signed in."),
        "run": ("work.run:run", "Run a command on the workers."),
        "work": ("work.commands:work", "Add, inspect and cancel work items."),
        "data": ("files.data:data", "Upload, download and manage files."),
        "doctor": ("doctor.command:doctor", "Check this machine and the cluster for problems."),
        "demo": ("demo.command:demo", "Train a game on a local cluster and kill its leader."),
        "manual": ("manual:manual", "Print a page of the manual, search it, or list the pages."),
    },
    "Training": {
        "game": ("training.game:game", "Create, check and register your own games."),
        "loop": ("training.loops:loop", "Train a run: self-play, training and a gate, in a loop."),
        "model": ("training.models:model", "Show, download and roll back the models of a run."),
        "dataset": ("training.dataset:dataset", "Show, exclude, export and import training games."),
        "delete": ("training.deletion:delete", "Delete runs, or the files of a group or an item."),
        "elo": ("training.elo:elo", "Show ratings and record game results."),
        "gauntlet": ("training.plans:gauntlet", "Test a model or a patch against opponents."),
        "tournament": ("training.plans:tournament", "Play several agents against each other."),
        "cmaes": ("training.plans:cmaes", "Tune heuristic weights with CMA-ES."),
        "spsa": ("training.plans:spsa", "Tune an agent's options by games, with SPSA."),
        "priorities": ("training.models:priorities", "Show how self-play is divided between game variants."),
    },
    "Automation": {
        "campaign": ("work.campaign:campaign", "Generate work items until a target is reached."),
        "schedule": ("work.schedule:schedule", "Add work items by cron or at an interval."),
        "notify": ("cluster.notify:notify", "Send failures and results to chat, phone or mail."),
        "events": ("cluster.events:events", "Print cluster events or post them to a webhook."),
        "lock": ("work.lock:lock", "Run commands under cluster-wide locks."),
        "api": ("admin.api:api", "Send a request to any path of the REST API."),
    },
    "Machines": {
        "node": ("cluster.node:node", "Start a node, or manage the cluster's nodes."),
        "fleet": ("fleet.commands:fleet", "Deploy and update machines over SSH."),
        "pool": ("cluster.pool:pool", "Rent machines while work waits for them."),
        "config": ("admin.config:config", "Show, validate and change settings."),
        "context": ("admin.context:context", "Save cluster addresses and credentials under a name."),
        "completion": ("support.completion:completion", "Print a shell completion script."),
    },
    "Security and recovery": {
        "token": ("admin.token:token", "Manage API tokens."),
        "secret": ("admin.secret:secret", "Store API keys for jobs and games."),
        "tls": ("admin.tls:tls", "Create and inspect TLS certificates."),
        "audit": ("admin.audit:audit", "Read or annotate the audit log."),
        "backup": ("admin.backup:backup", "Back up and restore the cluster's state."),
        "recover": ("admin.recover:recover", "Rebuild a cluster from one surviving voter."),
        "import": ("work.import_queue:import_queue", "Import a legacy SQLite work queue."),
    },
    "Troubleshooting": {
        "debug": ("doctor.bundle:debug", "Collect diagnostics for a bug report."),
        "election": ("cluster.raft:election", "Show elections or transfer leadership."),
        "raft": ("cluster.raft:raft", "Inspect a node's Raft log and state."),
        "gossip": ("cluster.network:gossip", "Inspect the state that nodes share by gossip."),
        "swim": ("cluster.network:swim", "Inspect the SWIM failure detector."),
        "relay": ("cluster.network:relay", "Inspect relayed connections to nodes behind NAT."),
    },
}
"""The subcommands by help section. Each name maps to its ``module:attribute`` under ``ringraft.cli`` and its summary.

The summary repeats the first line of the command's help, so that ``ringraft --help`` imports no command.
"""
COMMANDS = {name: entry for section in SECTIONS.values() for name, entry in section.items()}


class _LazyGroup(SectionedGroup):
    """Imports a command's module only when that command is used."""

    def list_commands(self, context: click.Context) -> list[str]:
        return list(COMMANDS)

    def summaries(self, context: click.Context) -> dict[str, str]:
        return {name: summary for name, (_, summary) in COMMANDS.items()}

    def resolve_command(
        self, context: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Suggest a command for a typo. click's own suggestions cover only commands that are already loaded."""
        if args[0] not in COMMANDS and not context.resilient_parsing:
            from difflib import get_close_matches

            if close := get_close_matches(args[0], COMMANDS, n=1):
                context.fail(f"No such command {args[0]!r}. Did you mean {close[0]!r}?")
        return super().resolve_command(context, args)

    def get_command(self, context: click.Context, name: str) -> click.Command | None:
        if name not in COMMANDS:
            return None
        module_name, _, attribute = COMMANDS[name][0].partition(":")
        command = getattr(import_module(f"ringraft.cli.{module_name}"), attribute)
        assert isinstance(command, click.Command)
        return command


EPILOG = """\
Commands connect to --addr or RINGRAFT_ADDR (HOST:PORT, comma-separated), else to the current context, else to
127.0.0.1:8770.

Exit codes: 0 success, 1 error, 2 wrong usage, 3 an awaited item did not complete, 4 not found, 5 no leader or no node
reachable, 6 timeout or unknown outcome, 7 not permitted, 130 interrupted.
"""


@click.command(cls=_LazyGroup, sections=SECTIONS, epilog=EPILOG)
@click.version_option(__version__, prog_name="ringraft")
def ringraft() -> None:
    """Train game-playing AIs on a cluster of your own machines.

    \b
    Examples:
      ringraft dev
      ringraft work add selfplay board_type=hex8 num_games=10 --wait
    """


def main() -> None:
    """The entry point of ``ringraft`` and of ``python -m ringraft``."""
    run_command(ringraft, "ringraft")


def run_command(command: click.Command, name: str) -> None:
    """Run a command and exit with its code. An expected failure is reported on stderr, without a traceback."""
    atexit.register(gc.freeze)  # Otherwise Python frees every module's objects, a seventh of a short command's time.
    sys.exit(_run(command, name))


def _run(command: click.Command, name: str) -> int:
    output = OutputOptions()
    try:
        prepare_system()
        result = command.main(prog_name=name, standalone_mode=False, obj=output, help_option_names=["-h", "--help"])
        return result if isinstance(result, int) else ExitCode.OK
    except click.exceptions.NoArgsIsHelpError as error:
        echo_err(*error.format_message().split("\n"), wrap=False)
        return ExitCode.USAGE
    except click.ClickException as error:
        usage = io.StringIO()
        error.show(usage)
        echo_err(*usage.getvalue().removesuffix("\n").split("\n"))
        return ExitCode.USAGE
    except (click.Abort, KeyboardInterrupt):
        echo_err("interrupted")
        return ExitCode.INTERRUPTED
    except CommandFailed as error:
        echo_err(f"{name}: {error}")
        return error.code
    except ClientError as error:
        _report_client_error(name, error, output)
        return exit_code(error)
    except BrokenPipeError:
        # The reader has exited, as with ``| head``. Python would fail again when it flushes stdout at exit.
        sys.stdout = None
        return ExitCode.OK
    except _config_error() as error:
        _report_config_error(name, error)
        return ExitCode.USAGE


def _config_error() -> type[ConfigError]:
    """Return the class ConfigError. The import is slow, so it happens only when an ``except`` clause calls this."""
    from ringraft.config import ConfigError

    return ConfigError


def _report_config_error(name: str, error: ConfigError) -> None:
    if len(error.faults) == 1:
        echo_err(f"{name}: {error.faults[0]}")
        return
    echo_err(f"{name}: {len(error.faults)} settings are wrong:")
    for fault in error.faults:
        echo_err(f"  {fault}")


def _report_client_error(name: str, error: ClientError, output: OutputOptions) -> None:
    if output.is_document and isinstance(error, ApiError) and error.problem:
        echo_err(json.dumps(error.problem), wrap=False)
        return
    advice = " The request may have been applied: check before you repeat it." if error.outcome == "unknown" else ""
    stop = "" if str(error).endswith((".", "?")) else "."
    echo_err(f"{name}: {readable(str(error))}{stop}{advice}")
