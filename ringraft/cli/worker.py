"""The command ``ringraft-worker``, which is also ``python -m ringraft.cli.worker``."""

from ringraft.cli.cluster.node import worker
from ringraft.cli.main import run_command


def main() -> None:
    """The entry point of the installed script."""
    run_command(worker, "ringraft-worker")


if __name__ == "__main__":
    main()
