"""Which files of a self-play go to trainings: ``selfplay.data`` in game.yaml."""

from collections.abc import Callable, Iterable

from pathspec import GitIgnoreSpec


def data_matcher(patterns: Iterable[str]) -> Callable[[str], bool]:
    """Return the test whether a relative path matches ``patterns``, which are as in .gitignore. Raises ValueError."""
    return GitIgnoreSpec.from_lines((line.removeprefix("./") for line in patterns), backend="simple").match_file
