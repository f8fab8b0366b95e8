"""``ringraft recover``: the majority of the voters is lost for good, and one of the others is left."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click

from ringraft.cli.admin.backup import GAP, sentences, voters_of
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import echo_err, print_json, with_output_options
from ringraft.cli.support.tables import print_table
from ringraft.rescue.empty_log import empty_log, find_damage
from ringraft.rescue.recover import DirectoryContent, StoppedNode


@click.command()
@click.option("--data-dir", required=True, type=click.Path(path_type=Path), metavar="DIR", help="Of the stopped node.")
@click.option("--bind", required=True, metavar="HOST:PORT", help="Where this node will listen.")
@click.option("--learners", metavar="N2=HOST:PORT,…", help="Nodes with empty directories that are to be sent the log.")
@click.option("--confirm", metavar="CLUSTER_ID", help="Do it; without this, only say what would be done.")
@GAP
@with_output_options
def recover(data_dir: Path, bind: str, learners: str | None, confirm: str | None, gap: int, as_json: bool) -> int:
    """Begin again with this stopped node as the only voter, when the majority is lost for good.

    Only then: while a majority can come back, start it instead. Of several nodes that are left take
    the one with the highest last term, and among those the highest last index; wipe the others. The
    old log is kept beside the directory.
    """
    address = voters_of("--bind", f"x={bind}")["x"]
    others = voters_of("--learners", learners) if learners else {}
    with sentences():
        stopped = StoppedNode(data_dir.absolute())
        try:
            found = stopped.found
            if confirm is None:
                _show(found, as_json)
                return ExitCode.ERROR
            if confirm != found.cluster_id:
                raise CommandFailed(
                    ExitCode.USAGE,
                    f"--confirm {confirm}: this directory is of cluster {found.cluster_id}; nothing was changed",
                )
            done = stopped.recover(address=address, learners=others, gap=gap)
        finally:
            stopped.close()
    if as_json:
        print_json(_view(found) | {"kept": str(done.kept), "generation": done.generation, "index": done.index})
        return ExitCode.OK
    echo_err(
        f"{data_dir}: {found.identity.node_id} is the only voter, generation {done.generation}, index {done.index}"
    )
    echo_err(f"  the old log is kept in {done.kept}; remove it when all is well")
    echo_err("  start no other voter of the old cluster on its old directory: wipe that first")
    echo_err(f"next: ringraft-voter --node-id {found.identity.node_id} --data-dir {data_dir} --bind {bind}")
    return ExitCode.OK


def _show(found: DirectoryContent, as_json: bool) -> None:
    if as_json:
        print_json(_view(found))
        return
    rows = [(name.replace("_", " "), value) for name, value in _view(found).items() if not isinstance(value, dict)]
    print_table(("DIRECTORY", str(found.data_dir)), rows)
    if found.items:
        print_table(("STATE", "ITEMS#"), sorted(found.items.items()))
    beyond = found.last_index - found.commit_index
    echo_err(f"It holds the log up to index {found.last_index}, and knows it as committed up to {found.commit_index}.")
    if beyond:
        kinds = ", ".join(f"{count} {kind}" for kind, count in sorted(found.uncertain.items()))
        echo_err(f"The {beyond} beyond may or may not have been acknowledged ({kinds or 'no command'}):")
        echo_err("all of them are kept and applied.")
    echo_err("Given up for good: whatever was acknowledged and lived only on the nodes that are lost.")
    echo_err("If a majority of the voters can still be started, start them instead of this.")
    echo_err(f"Nothing was changed. To do it: the same command with --confirm {found.cluster_id}")


def _view(found: DirectoryContent) -> dict[str, Any]:
    newest = datetime.fromtimestamp(found.newest_wall_ms / 1000, UTC).isoformat(timespec="milliseconds")
    return {
        "data_dir": str(found.data_dir),
        "cluster_id": found.cluster_id,
        "node_id": found.identity.node_id,
        "standing": found.standing,
        "voters": ", ".join(found.voters) or None,
        "snapshot_index": found.snapshot_index,
        "first_index": found.first_index,
        "last_index": found.last_index,
        "last_term": found.last_term,
        "commit_index": found.commit_index,
        "term": found.term,
        "generation": found.generation,
        "newest_entry_at": newest.replace("+00:00", "Z"),
        "uncertain": dict(found.uncertain),
        "items": dict(found.items),
    }


@click.command("empty-log")
@click.option("--data-dir", required=True, type=click.Path(path_type=Path), metavar="DIR", help="Of the stopped voter.")
@click.option("--confirm", metavar="CLUSTER_ID", help="Do it; without this, only say what would be done.")
@with_output_options
def empty_log_command(data_dir: Path, confirm: str | None, as_json: bool) -> int:
    """Put the damaged log and snapshots of a stopped voter aside, and keep everything else.

    At its next start the other voters send it theirs, and it votes again once it has caught up. They have to be a
    majority without it: until then it votes on nothing.
    """
    data_dir = data_dir.absolute()
    with sentences():
        found = find_damage(data_dir)
        if confirm not in (None, found.cluster_id):
            told = f"--confirm {confirm}: this directory is of cluster {found.cluster_id}; nothing was changed"
            raise CommandFailed(ExitCode.USAGE, told)
        kept = None if confirm is None else empty_log(data_dir)
    if as_json:
        view = {"data_dir": str(data_dir), "node_id": found.node_id, "cluster_id": found.cluster_id}
        print_json(view | {"damage": found.told, "kept": None if kept is None else str(kept)})
    elif kept is None:
        echo_err(f"{found.node_id} does not start: {found.told}")
        echo_err("The log and the snapshots would be put aside; a majority of the voters has to run without this one.")
        echo_err(f"Nothing was changed. To do it: the same command with --confirm {found.cluster_id}")
    else:
        echo_err(f"{data_dir}: {found.node_id} has no log any more, and everything else that it had")
        echo_err(f"  the damaged one is kept in {kept}; remove it when the node votes again")
        echo_err("next: start the node as before")
    return ExitCode.OK if kept is not None else ExitCode.ERROR
