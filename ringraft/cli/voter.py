"""The command ``ringraft-voter``, which is also ``python -m ringraft.cli.voter``."""

from ringraft.cli.cluster.node import voter
from ringraft.cli.main import run_command


def main() -> None:
    """The entry point of the installed script."""
    run_command(voter, "ringraft-voter")


if __name__ == "__main__":
    main()
