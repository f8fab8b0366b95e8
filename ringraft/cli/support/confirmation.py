"""How a command that destroys something tells the user, and asks.

Each lists the cluster, what it will take, and whose that is. ``losses.py`` makes those lists. A command that asks makes
its list again after the answer, and stops if anything is new, because a question can stay open for hours.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

import click

from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import echo_err, fit_line, wants_document
from ringraft.client.errors import ApiError
from ringraft.client.nodes import Nodes

if TYPE_CHECKING:
    from ringraft.client import Client


@dataclass(frozen=True, slots=True)
class Loss:
    """What a command is about to take."""

    cluster: str
    lines: Sequence[str]
    """Each names something that goes, and its owner."""
    parts: Collection[str] | None = None
    """What the user agrees to lose, if the lines only sum that up or also have facts that change by themselves."""

    def covers(self, later: Loss) -> bool:
        """Return whether a user who has agreed to this loss has agreed to ``later`` too."""
        return later.cluster == self.cluster and later._confirmed_parts() <= self._confirmed_parts()

    def _confirmed_parts(self) -> set[str]:
        return set(self.lines if self.parts is None else self.parts)

    def show(self) -> None:
        heading = f"on {self.cluster}:" if self.lines else f"using {self.cluster}"
        echo_err(heading, *(f"  {line}" for line in self.lines))


Describe = Callable[[], Awaitable[Loss]]


async def read_loss(client: Client, *lines: str, parts: Collection[str] | None = None) -> Loss:
    """Return a loss on the cluster that ``client`` reaches."""
    status = await Nodes(client).status()
    return Loss(f"the cluster {status['cluster_id']} at {client.addresses[0]}", lines, parts)


async def announce(describe: Describe) -> None:
    """List a loss without asking. With ``--json``, stderr is kept for the error's document."""
    if wants_document():
        return
    # The write that follows reports an unknown name or a missing role, with its own error code.
    with suppress(ApiError):
        (await describe()).show()


async def confirm(question: str, describe: Describe, *, yes: bool = False, loss: Loss | None = None) -> None:
    """List a loss, and ask unless ``yes``. Pass ``loss`` if it was just read. Raises CommandFailed, UsageError."""
    if yes:
        await announce(describe)
        return
    loss = loss or await describe()
    if sys.stdin.isatty() or not wants_document():
        loss.show()
    ask_confirmation(question)
    current = await describe()
    if not loss.covers(current):
        current.show()
        message = "the list has changed since the question, so nothing was done; run the command again"
        raise CommandFailed(ExitCode.ERROR, message)


def ask_confirmation(question: str) -> None:
    """Ask a yes-or-no question. Raises CommandFailed on no, and UsageError if stdin is not a terminal."""
    if not sys.stdin.isatty():
        raise click.UsageError(f"{question} Pass --yes to confirm without a terminal")
    if not click.confirm("\n".join(fit_line(question, stderr=True, margin=len(" [y/N]: "))), err=True):
        raise CommandFailed(ExitCode.INTERRUPTED, "stopped, because the answer was no")
