"""Kill processes at chosen system calls, or make the calls fail, and check that durable data survives.

python -m chaos.disk.deaths                          # a WAL alone, at each of its system calls
python -m chaos.disk.deaths --nodes 3 --strikes 200  # real voters under load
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
from chaos.disk.cluster_syscalls import SystemCalls
from chaos.disk.record import Results
from chaos.disk.run import run_with_progress
from chaos.disk.wal_syscalls import fail_each_syscall
from chaos.live import tracer
from chaos.live.volume import VolumeError, enter_mount_namespace

EXIT_UNSUPPORTED = 2


def arguments() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(
        prog="python -m chaos.disk.deaths", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--nodes", type=int, default=0, help="number of voters; 0 tests a WAL without a node (0)")
    parser.add_argument("--every", type=int, default=1, help="with --nodes 0: test only every Nth system call (1)")
    parser.add_argument("--strikes", type=int, default=100, help="with voters: number of faults to inject (100)")
    parser.add_argument("--seed", type=int, default=None, help="random seed (random)")
    parser.add_argument("--record", type=Path, default=None, metavar="FILE", help="append the result as a JSON line")
    return parser.parse_args()


def main() -> int:
    """Return 0 on success, 1 on a violation, and 2 if this machine cannot run the test."""
    options = arguments()
    seed = options.seed if options.seed is not None else random.SystemRandom().randrange(2**32)
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    reason = tracer.missing()
    if reason is not None:
        print(reason, file=sys.stderr)
        return EXIT_UNSUPPORTED
    if options.nodes:
        try:
            enter_mount_namespace()
        except VolumeError as error:
            print(error, file=sys.stderr)
            return EXIT_UNSUPPORTED

    def run(path: Path, show: Callable[[Results], None]) -> Results:
        if options.nodes == 0:
            return fail_each_syscall(path, seed=seed, every=options.every, show=show)
        return asyncio.run(
            run_clusters(path, SystemCalls(), nodes=options.nodes, faults=options.strikes, seed=seed,
                            show=show)
        )  # fmt: skip

    total = options.strikes if options.nodes else None
    return run_with_progress(
        "chaos.disk.deaths", run, total=total, record=options.record, nodes=options.nodes, seed=seed
    )


if __name__ == "__main__":
    sys.exit(main())
