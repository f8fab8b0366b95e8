"""Corrupt the disk of one voter after another, and check that no client gets a wrong response.

python -m chaos.disk.damage --strikes 100           # three voters under load
"""

from __future__ import annotations

import argparse
import asyncio
import random
import signal
import sys
from collections.abc import Callable
from pathlib import Path

from chaos.disk.cluster import run_clusters
from chaos.disk.cluster_damage import Damage
from chaos.disk.record import Results
from chaos.disk.run import run_with_progress
from chaos.live.volume import VolumeError, enter_mount_namespace

EXIT_UNSUPPORTED = 2


def arguments() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(
        prog="python -m chaos.disk.damage", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--strikes", type=int, default=100, help="number of faults to inject (100)")
    parser.add_argument("--tries", type=int, default=20, help="directory copies to corrupt before each fault (20)")
    parser.add_argument("--nodes", type=int, choices=(3, 5), default=3, help="number of voters (3)")
    parser.add_argument("--seed", type=int, default=None, help="random seed; timing is not reproducible (random)")
    parser.add_argument("--record", type=Path, default=None, metavar="FILE", help="append the result as a JSON line")
    return parser.parse_args()


def main() -> int:
    """Return 0 on success, 1 on a violation, and 2 if this machine cannot run the test."""
    options = arguments()
    seed = options.seed if options.seed is not None else random.SystemRandom().randrange(2**32)
    # SIGTERM must also clean up mounts and processes.
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    try:
        enter_mount_namespace()
    except VolumeError as error:
        print(error, file=sys.stderr)
        return EXIT_UNSUPPORTED

    def run(path: Path, show: Callable[[Results], None]) -> Results:
        return asyncio.run(
            run_clusters(path, Damage(options.tries), nodes=options.nodes, faults=options.strikes, seed=seed, show=show)
        )

    return run_with_progress(
        "chaos.disk.damage", run, total=options.strikes, record=options.record, nodes=options.nodes, seed=seed
    )


if __name__ == "__main__":
    sys.exit(main())
