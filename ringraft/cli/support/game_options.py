"""The options that ``game check`` and ``pool try`` share."""

from __future__ import annotations

from pathlib import Path

import click

from ringraft.cli.support.exits import CommandFailed, ExitCode

CHECK_GAMES = 4
CHECK_GAMES_MAX = 1_000_000_000
"""The default and maximum of ``--games``. They are copied from ``worker.games``, which is too slow for ``--help``."""

games_option = click.option(
    "--games",
    "num_games",
    type=click.IntRange(1, CHECK_GAMES_MAX),
    metavar="N",
    default=CHECK_GAMES,
    show_default=True,
    help="The value of {num_games} in game.yaml's commands.",
)
param_option = click.option(
    "--param", "pairs", multiple=True, metavar="NAME=VALUE", help="Override a parameter of game.yaml. Repeatable."
)


def checked_params(directory: Path, pairs: tuple[str, ...]) -> dict[str, str]:
    """The values of ``--param``. Raises CommandFailed for a name that game.yaml does not have."""
    from ringraft.games import manifest

    try:
        game = manifest.load(directory)
    except manifest.ManifestError:
        return {}  # The check itself reports the invalid game.yaml.
    params, declared = {}, game.params
    for pair in pairs:
        name, equals, value = pair.partition("=")
        params[name] = value
        if name in game.board_params:
            fix = f"choose a board, or change its value under boards in {manifest.FILE_NAME}"
            raise CommandFailed(ExitCode.USAGE, f"--param {pair!r} sets a parameter of the boards; {fix}")
        if not equals or name not in declared:
            fix = f"write NAME=VALUE for one of {', '.join(declared)}" if declared else "add it under params"
            raise CommandFailed(ExitCode.USAGE, f"--param {pair!r} sets no parameter of {manifest.FILE_NAME}; {fix}")
    return params


def checked_boards(directory: Path, names: tuple[str, ...]) -> list[str]:
    """The values of ``--board``, each once. Raises CommandFailed for a board that game.yaml does not have."""
    from ringraft.games import manifest

    try:
        game = manifest.load(directory)
    except manifest.ManifestError:
        return []  # The check itself reports the invalid game.yaml.
    boards = list(dict.fromkeys(name.removeprefix(f"{game.name}.") for name in names))
    for board in boards:
        if board not in game.boards:
            fix = f"choose one of {', '.join(game.boards)}" if game.boards else "leave it out"
            raise CommandFailed(ExitCode.USAGE, f"--board {board!r} is no board of {manifest.FILE_NAME}; {fix}")
    return boards
