"""``ringraft node empty-log``: a voter whose log is damaged gets it anew from the others."""

from __future__ import annotations

from pathlib import Path

import click

from ringraft.cli.admin.backup import sentences
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.form import formed
from ringraft.cli.support.output import print_json, say
from ringraft.rescue.emptying import empty_log, find_damage


@click.command("empty-log")
@click.option("--data-dir", required=True, type=click.Path(path_type=Path), metavar="DIR", help="Of the stopped voter.")
@click.option("--confirm", metavar="CLUSTER_ID", help="Do it; without this, only say what would be done.")
@formed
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
        say(f"{found.node_id} does not start: {found.told}")
        say("The log and the snapshots would be put aside; a majority of the voters has to run without this one.")
        say(f"Nothing was changed. To do it: the same command with --confirm {found.cluster_id}")
    else:
        say(f"{data_dir}: {found.node_id} has no log any more, and everything else that it had")
        say(f"  the damaged one is kept in {kept}; remove it when the node votes again")
        say("next: start the node as before")
    return ExitCode.OK if kept is not None else ExitCode.ERROR
