"""Offline repair of a data directory: ``ringraft recover`` and ``ringraft node empty-log``."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringraft.cli.admin.backup import GAP, reported_errors, voters_of
from ringraft.cli.support.exits import CommandFailed, ExitCode, require_path
from ringraft.cli.support.output import echo, echo_err, print_fields, render, with_output_options
from ringraft.cli.support.system import require_linux_for_data_directory
from ringraft.cli.support.tables import print_table

if TYPE_CHECKING:
    from ringraft.rescue.recover import DirectoryContent


@click.command()
@click.option(
    "--data-dir",
    required=True,
    type=click.Path(path_type=Path),
    metavar="DIR",
    help="The data directory of the stopped node.",
)
@click.option("--bind", required=True, metavar="HOST:PORT", help="The address that this node will listen on.")
@click.option("--learners", metavar="N2=HOST:PORT,…", help="Nodes with empty data directories to add as learners.")
@click.option("--confirm", metavar="CLUSTER_ID", help="Make the change. Without this, only show what would happen.")
@GAP
@with_output_options
def recover(data_dir: Path, bind: str, learners: str | None, confirm: str | None, gap: int) -> int:
    """Rebuild a cluster from one surviving voter.

    Use this only if a majority of the voters is permanently lost. The stopped node becomes the only voter, and its old
    log is kept beside the directory.

    If several voters survive, choose the one with the highest last term, then the highest last index, and wipe the
    others.

    \b
    Examples:
      ringraft recover --data-dir data/p2p --bind 10.0.0.1:8770
    """
    from ringraft.rescue.recover import StoppedNode

    require_linux_for_data_directory()
    address = voters_of("--bind", f"x={bind}")["x"]
    others = voters_of("--learners", learners) if learners else {}
    require_path(data_dir, option="--data-dir", kind="directory", code=ExitCode.ERROR)
    with reported_errors():
        stopped = StoppedNode(data_dir.absolute())
        try:
            content = stopped.found
            if confirm is None:
                render(_view(content), lambda _: _show(content))
                return ExitCode.ERROR
            if confirm != content.cluster_id:
                raise CommandFailed(
                    ExitCode.USAGE,
                    f"--confirm {confirm}: this directory belongs to cluster {content.cluster_id}; nothing was changed",
                )
            done = stopped.recover(address=address, learners=others, gap=gap)
        finally:
            stopped.close()
    render(
        _view(content) | {"kept": str(done.kept), "generation": done.generation, "index": done.index},
        f"{data_dir}: {content.identity.node_id} is the only voter; "
        f"cluster generation {done.generation} (each recovery raises it), log index {done.index}",
        f"  the old log is kept in {done.kept}; delete it once the cluster works",
        "  wipe the data directories of the other old voters before you start them",
        f"next: ringraft-voter --node-id {content.identity.node_id} --data-dir {data_dir} --bind {bind}",
    )
    return ExitCode.OK


def _show(content: DirectoryContent) -> None:
    print_fields((name, value) for name, value in _view(content).items() if not isinstance(value, dict))
    if content.items:
        echo()
        print_table(("^STATE", "ITEMS#"), sorted(content.items.items()))
    beyond = content.last_index - content.commit_index
    echo_err(f"The log ends at index {content.last_index}, and is known to be committed up to {content.commit_index}.")
    if beyond:
        kinds = ", ".join(f"{count} {kind}" for kind, count in sorted(content.uncertain.items()))
        echo_err(f"The last {beyond} entries may not have been acknowledged ({kinds or 'no command'}).")
        echo_err("Recovery keeps and applies these entries, even if they were never committed.")
    if not content.has_history:
        echo_err("This voter may lack ratings and older finished items. Prefer another voter, or a backup.")
    echo_err("Acknowledged writes that only the lost nodes had are gone permanently.")
    echo_err("If a majority of the voters can still be started, start them instead.")
    echo_err(f"Nothing was changed. To proceed, repeat the command with --confirm {content.cluster_id}")


def _view(content: DirectoryContent) -> dict[str, Any]:
    newest = datetime.fromtimestamp(content.newest_wall_ms / 1000, UTC).isoformat(timespec="milliseconds")
    return {
        "data_dir": str(content.data_dir),
        "cluster_id": content.cluster_id,
        "node_id": content.identity.node_id,
        "standing": content.standing,
        "voters": ", ".join(content.voters) or None,
        "snapshot_index": content.snapshot_index,
        "first_index": content.first_index,
        "last_index": content.last_index,
        "last_term": content.last_term,
        "commit_index": content.commit_index,
        "term": content.term,
        "generation": content.generation,
        "newest_entry_at": newest.replace("+00:00", "Z"),
        "has_history": content.has_history,
        "uncertain": dict(content.uncertain),
        "items": dict(content.items),
    }


@click.command("empty-log")
@click.option(
    "--data-dir",
    required=True,
    type=click.Path(path_type=Path),
    metavar="DIR",
    help="The data directory of the stopped voter.",
)
@click.option("--confirm", metavar="CLUSTER_ID", help="Make the change. Without this, only show what would happen.")
@with_output_options
def empty_log_command(data_dir: Path, confirm: str | None) -> int:
    """Discard the damaged log of a stopped voter.

    The log and snapshots are moved aside, and everything else is kept. After a restart the voter receives the log from
    the others. It does not vote until it has caught up, so the others must form a majority without it.

    \b
    Examples:
      ringraft node empty-log --data-dir data/p2p
    """
    from ringraft.rescue.empty_log import empty_log, find_damage

    require_linux_for_data_directory()
    require_path(data_dir, option="--data-dir", kind="directory", code=ExitCode.ERROR)
    data_dir = data_dir.absolute()
    with reported_errors():
        damage = find_damage(data_dir)
        if confirm not in (None, damage.cluster_id):
            message = f"--confirm {confirm}: this directory belongs to cluster {damage.cluster_id}; nothing was changed"
            raise CommandFailed(ExitCode.USAGE, message)
        kept = None if confirm is None else empty_log(data_dir)
    if kept is None:
        lines = (
            f"{damage.node_id} cannot start: {damage.message}",
            "The log and snapshots would be moved aside. The other voters must form a majority on their own.",
            f"Nothing was changed. To proceed, repeat the command with --confirm {damage.cluster_id}",
        )
    else:
        lines = (
            f"{data_dir}: the log of {damage.node_id} is now empty; its other files are unchanged",
            f"  the damaged log is kept in {kept}; delete it when the node votes again",
            "next: start the node as before",
        )
    view = {"data_dir": str(data_dir), "node_id": damage.node_id, "cluster_id": damage.cluster_id}
    render({**view, "damage": damage.message, "kept": None if kept is None else str(kept)}, *lines)
    return ExitCode.OK if kept is not None else ExitCode.ERROR
