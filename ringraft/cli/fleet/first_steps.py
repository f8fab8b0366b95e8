"""After a deployment: saves the cluster as a context, and says what to do next."""

from __future__ import annotations

import itertools
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringraft.cli.fleet.shared import FleetOptions
from ringraft.cli.support import contexts
from ringraft.cli.support.contexts import Contexts, NamedCluster
from ringraft.cli.support.exits import CommandFailed
from ringraft.cli.support.output import echo

if TYPE_CHECKING:
    from ringraft.fleet.hosts import Cluster

NAME = "fleet"
STEPS = {
    "ringraft status": "the voters, the workers and the queue",
    "ringraft dashboard": "opens the dashboard, signed in",
    "ringraft token create join --command": "prints the line that makes any machine a worker",
    "ringraft work add selfplay board_type=hex8 num_players=2 num_games=10 --wait": "a first job for that worker",
}


@dataclass(frozen=True, slots=True)
class FirstSteps:
    """The cluster's context, what there is to say about it, and the commands to run next with their purpose."""

    context: str | None
    notes: tuple[str, ...]
    commands: Mapping[str, str]

    def as_json(self) -> dict[str, Any]:
        return {"context": self.context, "notes": list(self.notes), "next": list(self.commands)}

    def print(self) -> None:
        for note in self.notes:
            echo(note)
        if self.commands:
            echo("Next:")
        for command, purpose in self.commands.items():
            echo(f"  {command:<38} # {purpose}", wrap=False)


def saved_contexts() -> Mapping[str, NamedCluster]:
    """The saved contexts. A damaged file must not stop a deployment, and is reported when the context is saved."""
    try:
        return contexts.read().clusters
    except CommandFailed:
        return {}


def is_context_of(context: NamedCluster, cluster: Cluster) -> bool:
    """Return True if a context has the address of one of the cluster's hosts."""
    addresses = {part.strip().rpartition("://")[2].rstrip("/") for part in context.addr.split(",")}
    return any(host.api_address in addresses for host in cluster.hosts)


def check_context_name(name: str | None, cluster: Cluster) -> None:
    """Raise UsageError if ``--context`` is no valid name, or that of another cluster."""
    if name is None:
        return
    if not contexts.NAME.fullmatch(name):
        raise click.UsageError(f"--context {name!r}: use up to 64 letters, digits, dots, _ and -")
    if (known := saved_contexts().get(name)) is not None and not is_context_of(known, cluster):
        raise click.UsageError(
            f"--context {name} is another cluster ({known.addr}); choose another name, or run: "
            f"ringraft context remove {name}"
        )


def first_steps(shared: FleetOptions, secret: Path | None, tls: Path | None, name: str | None) -> FirstSteps:
    """Save the context of a deployed cluster. ``tls`` is the certificate directory of a cluster that uses TLS."""
    from ringraft.fleet.certificates import CA_FILE

    cluster, authority = shared.cluster, None if tls is None else tls / CA_FILE
    lacking = ["secret"] if secret is None and (cluster.needs_secret or authority is not None) else []
    lacking += [CA_FILE] if authority is not None and not authority.is_file() else []
    if lacking:
        known = next((name for name, one in saved_contexts().items() if is_context_of(one, cluster)), None)
        files = " and ".join(f"{shared.access.prefix}/etc/{file}" for file in lacking)
        note = f"No context was saved. Copy {files} from a voter, and see ringraft context add."
        return FirstSteps(known, () if known else (note,), {})
    paths = (None if path is None else str(path.absolute()) for path in (secret, authority))
    wanted = NamedCluster(",".join(host.api_address for host in cluster.voters), *paths)
    try:
        return _save(wanted, cluster, name)
    except (CommandFailed, OSError) as fault:
        return FirstSteps(None, (f"No context was saved: {fault}",), {})


def _save(wanted: NamedCluster, cluster: Cluster, name: str | None) -> FirstSteps:
    saved = contexts.read()
    name = name or _name_for(wanted, cluster, saved.clusters)
    before = saved.clusters.get(name)
    if before == wanted:
        return FirstSteps(name, (), {})
    contexts.write(Contexts({**saved.clusters, name: wanted}, saved.current or name))
    if before is not None:
        return FirstSteps(name, (f"Updated the context {name}: {wanted.addr}, with {wanted.token_file}.",), {})
    notes = [f"Saved the context {name}."]
    if wanted.token_file is not None:
        notes += [f"Keep {wanted.token_file} private, and keep a copy: it gives full control."]
    switch = {f"ringraft context use {name}": f"the current context is still {saved.current}"} if saved.current else {}
    return FirstSteps(name, tuple(notes), switch | STEPS)


def _name_for(wanted: NamedCluster, cluster: Cluster, saved: Mapping[str, NamedCluster]) -> str:
    """The context that differs at most in its voters, or else a free name."""
    for name, one in saved.items():
        if is_context_of(one, cluster) and (one.token_file, one.ca_file) == (wanted.token_file, wanted.ca_file):
            return name
    names = (NAME if number == 1 else f"{NAME}-{number}" for number in itertools.count(1))
    return next(name for name in names if name not in saved)
