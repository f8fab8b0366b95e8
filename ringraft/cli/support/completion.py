"""``ringraft completion``, and shell completion of ids and types that are fetched from the cluster."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterable
from typing import Any

import click
from click.shell_completion import get_completion_class

from ringraft.cli.support.connect import target_of
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.client import ClientError

DEADLINE_S = 1.0
"""The timeout of a completion request. The user is waiting at the prompt, so a slow cluster gives no completions."""
SHELLS = ("bash", "zsh", "fish")

Complete = Callable[[click.Context, click.Parameter, str], list[str]]


def from_cluster(path: str, names: Callable[[Any], Iterable[str]]) -> Complete:
    """Return a shell completion callback that offers ``names(response)`` of ``GET path``, or nothing on any error."""

    async def ask(command: click.Context) -> Any:
        async with target_of(command, timeout_s=DEADLINE_S).client() as client:
            return await client.get(path)

    def complete(command: click.Context, _parameter: click.Parameter, incomplete: str) -> list[str]:
        import asyncio

        try:
            found = names(asyncio.run(ask(command)))
        except (ClientError, CommandFailed, click.UsageError):
            return []
        return sorted({name for name in found if name.lower().startswith(incomplete.lower())})

    return complete


def _of_items(name: str) -> Callable[[Any], Iterable[str]]:
    return lambda answer: [row[name] for row in (answer["items"] if isinstance(answer, dict) else answer)]


work_ids = from_cluster("/work/items?limit=1000", _of_items("work_id"))
work_types = from_cluster("/work/status", lambda answer: answer["by_type"])
node_ids = from_cluster("/peers", _of_items("node_id"))
campaign_ids = from_cluster("/campaigns?limit=1000", _of_items("campaign_id"))
configs = from_cluster("/models", _of_items("config"))
schedule_ids = from_cluster("/schedules?limit=1000", _of_items("schedule_id"))


@click.command()
@click.argument("shell", type=click.Choice(SHELLS))
def completion(shell: str) -> int:
    """Print a shell completion script.

    It completes commands, options, ids and work types. Load it from ~/.bashrc or ~/.zshrc with eval "$(ringraft
    completion SHELL)", or save it where your shell finds it.

    \b
    Examples:
      ringraft completion bash > ~/.local/share/bash-completion/completions/ringraft
      ringraft completion fish > ~/.config/fish/completions/ringraft.fish
    """
    if shell == "bash" and shutil.which("bash") is None:
        raise CommandFailed(ExitCode.ERROR, "bash is not installed")
    made = get_completion_class(shell)
    assert made is not None, "click supports every shell in SHELLS"
    click.echo(made(click.get_current_context().find_root().command, {}, "ringraft", "_RINGRAFT_COMPLETE").source())
    return ExitCode.OK
