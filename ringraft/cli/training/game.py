"""``ringraft game init | check``, which need no cluster. The other ``game`` commands are in ``game_registry.py``."""

from __future__ import annotations

import codecs
import shlex
import sys
from dataclasses import asdict
from importlib.resources import files
from pathlib import Path

import click

from ringraft.cli.support.exits import CommandFailed, ExitCode, require_path
from ringraft.cli.support.game_options import checked_boards, checked_params, games_option, param_option
from ringraft.cli.support.output import echo, echo_err, log_text, plural, render, with_output_options
from ringraft.cli.support.tables import print_table
from ringraft.cli.training import game_registry

TEMPLATE_FILES = ("game.yaml", "nim.py")


@click.group(commands=game_registry.COMMANDS)
def game() -> None:
    """Create, check and register your own games.

    A game is a directory with your programs and a game.yaml that says how to call them.

    \b
    Examples:
      ringraft game init nim
      ringraft game check nim
      ringraft game add nim
    """


@game.command()
@click.argument("directory", metavar="DIR", type=click.Path(file_okay=False, path_type=Path))
@click.option("--name", default="nim", show_default=True, help="The game's name, given to commands as board_type.")
@with_output_options
def init(directory: Path, name: str) -> None:
    """Create a small working game to start from.

    The game is Nim, in plain Python, with programs for self-play, training, matches and tuning.

    \b
    Examples:
      ringraft game init my_game --name my_game
    """
    from ringraft.games import manifest

    if not manifest.NAME.fullmatch(name) or len(name) > manifest.NAME_CHARS_MAX:
        rule = f"up to {manifest.NAME_CHARS_MAX} letters, digits, _ and -"
        raise CommandFailed(ExitCode.USAGE, f"--name is {name!r}; use {rule}, as in my_game")
    if taken := [each for each in TEMPLATE_FILES if (directory / each).exists()]:
        raise CommandFailed(ExitCode.USAGE, f"{directory} already has {' and '.join(taken)}; name another directory")
    scalar = f'"{name}"' if name.lower() == "null" else name
    try:
        directory.mkdir(parents=True, exist_ok=True)
        for each in TEMPLATE_FILES:
            text = (files("ringraft.games") / "template" / each).read_text("utf-8")
            (directory / each).write_text(text.replace("\nname: nim", f"\nname: {scalar}"), "utf-8")
    except OSError as error:
        raise CommandFailed(ExitCode.ERROR, f"cannot write to {directory}: {error.strerror}") from None
    quoted = shlex.quote(str(directory))
    render(
        {"name": name, "directory": str(directory), "files": list(TEMPLATE_FILES)},
        lambda _: echo(f"wrote {' and '.join(TEMPLATE_FILES)} to {directory}"),
        f"next:\n  ringraft game check {quoted}\n  ringraft game add {quoted}",
        f"  ringraft loop start {name} --wait",
    )


@game.command()
@click.argument("directory", metavar="DIR", type=click.Path(path_type=Path), default=".")
@games_option
@param_option
@click.option("--board", "boards", multiple=True, metavar="NAME", help="Check only this board. Repeatable.")
@with_output_options
def check(directory: Path, num_games: int, pairs: tuple[str, ...], boards: tuple[str, ...]) -> None:
    """Run a game's setup and stages locally, as a worker would.

    No cluster is needed. The programs' output goes to stderr. Exit 1 if a stage fails or its output is invalid.

    \b
    Examples:
      ringraft game check ./nim --games 2
    """
    from ringraft.games import check as checking
    from ringraft.training.ratings.seating import check_seats

    require_path(directory, kind="directory", code=ExitCode.ERROR)
    decoder = codecs.getincrementaldecoder("utf-8")("replace")

    def show(data: bytes) -> None:
        print(log_text(decoder.decode(data)), end="", file=sys.stderr, flush=True)

    options = checking.Options(
        lambda name: echo_err(f"== {name}"),
        show,
        num_games,
        checked_params(directory, pairs),
        boards=checked_boards(directory, boards),
        check_seats=check_seats,
    )
    report = checking.check(directory, options)

    def for_people(_: object) -> None:
        rows = [
            (s.name, s.state, f"{s.seconds:.1f}", "see below" if s.state != "ok" else s.detail) for s in report.steps
        ]
        print_table(("^STEP", "STATE", "SECONDS#", "DETAIL~"), dict.fromkeys(rows))
        for step in report.steps:
            if step.state != "ok":
                echo_err(f"{step.state}: {step.name}: {step.detail}")
        for warning in report.warnings:
            echo_err(f"warning: {warning}")

    render({"ok": report.ok, **asdict(report)}, for_people)
    if not report.ok:
        failed = sum(step.state == "failed" for step in report.steps)
        raise CommandFailed(ExitCode.ERROR, f"{plural(failed, 'problem')} in {directory}")
