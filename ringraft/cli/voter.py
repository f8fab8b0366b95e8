"""The command ``ringraft-voter``, which is also ``python -m ringraft.cli.voter``."""

from ringraft.cli.main import run_command
from ringraft.cli.node import voter


def main() -> None:
    """The entry point of the installed script."""
    run_command(voter, "ringraft-voter")


if __name__ == "__main__":
    main()
