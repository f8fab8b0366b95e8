"""Runs ``bench.tasks`` on a peer: ``python bench/task_peers.py hyperqueue|dask|ray SLOTS ITEMS ROUNDS SINGLES``.

It imports nothing of ringraft, so it can run in another virtual environment. It prints one JSON object.

The peer runs in a new network namespace that has only loopback, with its dashboard and usage reporting off. Each is
driven as its documentation advises for many small tasks: all are submitted first (``Client.map`` in Dask) and then
collected in one call, by single-threaded worker processes that are already warm. HyperQueue gets one job with
all tasks, and keeps their output in files, which is its default. It has no warm functions, so it runs only programs.
"""

from __future__ import annotations

import ctypes
import fcntl
import importlib.metadata
import json
import logging
import os
import select
import socket
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

PROGRAM = "/bin/true"
WARM_UP_ITEMS = 200
PAUSE_S = 0.02
"""The pause before each timed run, so that the run starts on an idle system."""
CHECK_S = 10.0
CLONE_NEWNET, CLONE_NEWUTS, CLONE_NEWUSER, SIOCSIFFLAGS, IFF_UP = 0x40000000, 0x04000000, 0x10000000, 0x8914, 1

RunItems = Callable[[str, int], object]
"""Runs a number of items of the kind "program" or "function", and returns when all have finished."""


def program(_: object = None) -> None:
    subprocess.run([PROGRAM], check=True)


def function(_: object = None) -> None:
    """Does nothing. It is also the entry point of ringraft's warm executor."""


KINDS = {"program": program, "function": function}


@contextmanager
def hyperqueue(slots: int, scratch: str) -> Iterator[tuple[str, RunItems]]:
    module, local = importlib.import_module("hyperqueue"), importlib.import_module("hyperqueue.cluster")
    with local.LocalCluster(scratch, local.WorkerConfig(cores=slots)) as cluster:
        client = cluster.client()

        def run_items(kind: str, count: int) -> None:
            # ``wait_for_jobs`` polls once a second. Instead the last task waits for the others, and opens a named pipe.
            job = module.Job(default_workdir=(directory := tempfile.mkdtemp(dir=scratch)))
            os.mkfifo(done := f"{directory}/done")
            job.program([PROGRAM], stdout=done, deps=[job.program([PROGRAM]) for _ in range(count - 1)])
            with open(os.open(done, os.O_RDONLY | os.O_NONBLOCK), "rb") as pipe:
                submitted = client.submit(job)
                # A task that fails cancels the last one, which then never opens the pipe.
                while not select.select([pipe], [], [], CHECK_S)[0]:
                    if failed := client.get_failed_tasks(submitted):
                        raise RuntimeError(f"{len(failed)} tasks failed: {next(iter(failed.values())).error}")

        yield importlib.metadata.version("hyperqueue"), run_items


@contextmanager
def dask(slots: int, scratch: str) -> Iterator[tuple[str, RunItems]]:
    distributed = importlib.import_module("distributed")
    with (
        distributed.LocalCluster(
            n_workers=slots,
            threads_per_worker=1,
            host="127.0.0.1",
            dashboard_address=None,
            local_directory=scratch,
            silence_logs=logging.ERROR,
        ) as cluster,
        distributed.Client(cluster) as client,
    ):
        yield (
            distributed.__version__,
            lambda kind, count: client.gather(client.map(KINDS[kind], range(count), pure=False)),
        )


@contextmanager
def ray(slots: int, scratch: str) -> Iterator[tuple[str, RunItems]]:
    # The second variable makes Ray use 127.0.0.1 as the address of its node. Ray writes a token into HOME.
    os.environ.update(RAY_USAGE_STATS_ENABLED="0", RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER="0", HOME=scratch)
    module = importlib.import_module("ray")
    module.init(
        address="local", num_cpus=slots, include_dashboard=False, logging_level=logging.ERROR, _temp_dir=scratch
    )
    try:
        remote = {kind: module.remote(task) for kind, task in KINDS.items()}
        yield module.__version__, lambda kind, count: module.get([remote[kind].remote() for _ in range(count)])
    finally:
        module.shutdown()


def isolate() -> None:
    """Move this process into a network namespace with only loopback. Raises OSError."""
    libc, uid, gid = ctypes.CDLL(None, use_errno=True), os.geteuid(), os.getegid()
    if libc.unshare(CLONE_NEWNET | CLONE_NEWUTS | (0 if uid == 0 else CLONE_NEWUSER)):
        raise OSError(ctypes.get_errno(), "cannot create a network namespace; run as root or allow user namespaces")
    if uid != 0:
        for name, text in (("setgroups", "deny"), ("uid_map", f"{uid} {uid} 1"), ("gid_map", f"{gid} {gid} 1")):
            Path("/proc/self", name).write_text(text)
    socket.sethostname("localhost")  # HyperQueue connects to its own host's name.
    with socket.socket() as any_socket:
        fcntl.ioctl(any_socket, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))


def timed(run_items: RunItems, kind: str, count: int) -> float:
    time.sleep(PAUSE_S)
    begun_s = time.perf_counter()
    run_items(kind, count)
    return time.perf_counter() - begun_s


def main(peer: str, slots: int, items: int, rounds: int, singles: int) -> dict[str, Any]:
    isolate()
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as scratch,
        {"hyperqueue": hyperqueue, "dask": dask, "ray": ray}[peer](slots, scratch) as (version, run_items),
    ):
        found: dict[str, Any] = {"version": version}
        for kind in ("program",) if peer == "hyperqueue" else KINDS:
            run_items(kind, WARM_UP_ITEMS)
            found[kind] = {
                "per_s": [items / timed(run_items, kind, items) for _ in range(rounds)],
                "single_s": [timed(run_items, kind, 1) for _ in range(singles)],
            }
    return found


if __name__ == "__main__":
    print(json.dumps(main(sys.argv[1], *map(int, sys.argv[2:]))))
