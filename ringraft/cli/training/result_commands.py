"""``ringraft elo import`` and ``export``. They import their work when they run, because the help must load quickly."""

from __future__ import annotations

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.request import DRY_RUN
from ringraft.cli.support.run_argument import run_argument
from ringraft.client.ratings import Ratings
from ringraft.run_key import RunKey


@click.command("import")
@run_argument()
@click.argument("file", type=click.Path(dir_okay=False, allow_dash=True))
@click.option("--id", "scope", default="", metavar="NAME", help="Tell these games from equal ones in other files.")
@click.option("--again", "is_again", is_flag=True, help="Also import the games whose earlier import is excluded.")
@DRY_RUN
@cluster_command
async def import_(target: Target, run: RunKey, file: str, scope: str, is_again: bool, dry_run: bool) -> None:
    """Import results from a PGN or CSV file.

    Prints the import's id. Games that the cluster has already count once, so repeat the command after an interruption
    or when the file has grown. A CSV file has the columns white, black and result, or candidate, opponent, wins, draws
    and losses. FILE may be - for standard input.

    \b
    Examples:
      ringraft elo import chess games.pgn
    """
    from ringraft.cli.training.result_import import import_file

    await import_file(Ratings(target.client), run.run, file, scope, is_again=is_again, is_dry=dry_run)


@click.command()
@run_argument()
@cluster_command
async def export(target: Target, run: RunKey) -> None:
    """Print a game's rated results as PGN, or as CSV.

    Ordo and "elo import" read the PGN. With -o csv, each result is a row of numbers. Gate games and excluded results
    are left out. GAME:NAME prints only the results of that run's models.

    \b
    Examples:
      ringraft elo export hex8 > hex8.pgn
    """
    from ringraft.cli.training.result_export import export_results

    await export_results(Ratings(target.client), run.run)
