"""Cut the power of real file systems while a WAL is being written, and count the lost writes.

python -m chaos.disk.power --cuts 100 --nodes 3     # real voters under load
python -m chaos.disk.power --cuts 1000 --nodes 0    # a WAL alone: thousands of cuts in minutes
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import random
import signal
import sys
from collections.abc import Callable
from pathlib import Path

from chaos.disk.cluster import run_clusters
from chaos.disk.cluster_power import PowerCut
from chaos.disk.record import Results
from chaos.disk.run import run_with_progress
from chaos.disk.wal_power import cut_wal_power
from chaos.live.volume import VolumeError, enter_mount_namespace
from chaos.mutants.catalogue import MUTANTS

EXIT_UNSUPPORTED = 2


def arguments() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(
        prog="python -m chaos.disk.power", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--cuts", type=int, default=100, help="number of power cuts (100)")
    parser.add_argument("--nodes", type=int, default=3, help="number of voters; 0 tests a WAL without a node (3)")
    parser.add_argument("--all-share", type=float, default=0.5, help="fraction of cuts that hit every disk (0.5)")
    parser.add_argument("--seed", type=int, default=None, help="random seed; timing is not reproducible (random)")
    parser.add_argument("--record", type=Path, default=None, metavar="FILE", help="append the result as a JSON line")
    parser.add_argument("--mutant", choices=sorted(MUTANTS), default=None, help="plant a bug; the run should fail")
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
        if options.nodes == 0:
            with MUTANTS[options.mutant].planted() if options.mutant else contextlib.nullcontext():
                return cut_wal_power(path, cuts=options.cuts, seed=seed, show=show)
        return asyncio.run(
            run_clusters(path, PowerCut(options.all_share), nodes=options.nodes, faults=options.cuts, seed=seed,
                            mutant=options.mutant, show=show)
        )  # fmt: skip

    return run_with_progress(
        "chaos.disk.power", run, total=options.cuts, record=options.record,
        nodes=options.nodes, seed=seed, mutant=options.mutant,
    )  # fmt: skip


if __name__ == "__main__":
    sys.exit(main())
