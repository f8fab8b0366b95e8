"""A production voter with a probe that measures stalls of its event loop.

    python -m bench.probed_voter --node-id n1 --data-dir DIR --bind HOST:PORT --peers … --end-with-parent PID

SIGUSR1 writes the measurements since the previous SIGUSR1 to ``DIR/probe.json``. SIGUSR2 times a full garbage
collection, which CPython by default runs whenever the number of long-lived objects has grown by a quarter.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import json
import os
import signal
import sys
import threading
import time
from collections import Counter
from pathlib import Path

import psutil
import uvloop

from ringraft.config import load_settings
from ringraft.node.app import Node
from ringraft.node.process import end_on_signals, print_ready
from ringraft.telemetry.process_log import start_logging

PERIOD_S = 0.001
STALL_MS = 50
SAMPLE_EVERY_S = 0.01
"""How often a thread checks for a stall, since a blocked loop cannot report it."""
SAMPLE_AFTER_S = 0.04
LONGEST_KEPT = 6
"""The number of stalls that are reported, each as (CPU ms, wall ms, sampled stacks)."""
STACKS_KEPT = 3
FRAMES_KEPT = 8
"""The number of outermost frames kept per stack sample."""


class Probe:
    """Measures the lateness of a 1 ms timer, and garbage collection pauses."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._process = psutil.Process()
        self._thread = threading.get_ident()
        self._at_s = time.monotonic()
        gc.callbacks.append(self._collected)
        self._begin()

    def _begin(self) -> None:
        self._stall_s = self._stall_cpu_s = 0.0
        self._stalls = 0
        self._longest: list[tuple[int, int, dict[str, int]]] = []
        self._stacks: list[str] = []
        """The stack samples of the current stall, which another thread appends."""
        self._pauses_s = [0.0, 0.0, 0.0]
        self._full_s = self._pause_cpu_s = 0.0
        self._since_s = time.monotonic()
        self._cpu_since_s = time.process_time()

    def watch(self) -> None:
        """Sample the loop's stack during stalls. Runs in its own thread."""
        while True:
            time.sleep(SAMPLE_EVERY_S)
            if time.monotonic() - self._at_s > SAMPLE_AFTER_S:
                frame = sys._current_frames().get(self._thread)
                where: list[str] = []
                while frame is not None and frame.f_code.co_name != "_run":
                    where.append(f"{Path(frame.f_code.co_filename).stem}.{frame.f_code.co_name}")
                    frame = frame.f_back
                self._stacks.append(" < ".join(where[-FRAMES_KEPT:]))

    async def run(self) -> None:
        """Measure until cancelled."""
        while True:
            self._at_s = time.monotonic()
            at_s, cpu_s = time.monotonic(), time.thread_time()
            await asyncio.sleep(PERIOD_S)
            late_s, used_s = time.monotonic() - at_s - PERIOD_S, time.thread_time() - cpu_s
            self._stall_s, self._stall_cpu_s = max(self._stall_s, late_s), max(self._stall_cpu_s, used_s)
            stacks, self._stacks = self._stacks, []
            if late_s * 1000 > STALL_MS:
                self._stalls += 1
                found = (round(used_s * 1000), round(late_s * 1000), dict(Counter(stacks).most_common(STACKS_KEPT)))
                self._longest = sorted([*self._longest, found], key=lambda one: -one[0])[:LONGEST_KEPT]

    def report(self) -> None:
        """Write the measurements and reset them."""
        found = {
            "stall_ms": round(self._stall_s * 1000, 1),
            "stall_cpu_ms": round(self._stall_cpu_s * 1000, 1),
            "stalls_over_50_ms": self._stalls,
            "longest": self._longest,
            "gc_ms": [round(pause_s * 1000, 1) for pause_s in self._pauses_s],
            "gc_cpu_ms": round(self._pause_cpu_s * 1000, 1),
            "full_gc_ms": round(self._full_s * 1000, 1),
            "rss_bytes": self._process.memory_info().rss,
            "seconds": round(time.monotonic() - self._since_s, 1),
            "cpu_s": round(time.process_time() - self._cpu_since_s, 1),
        }
        unfinished = self._path.with_suffix(".tmp")
        unfinished.write_text(json.dumps(found), "utf-8")
        os.replace(unfinished, self._path)
        self._begin()

    def collect_all(self) -> None:
        """Time one full collection over every object."""
        gc.unfreeze()
        at_s = time.monotonic()
        gc.collect()
        self._full_s = time.monotonic() - at_s
        gc.freeze()

    def _collected(self, phase: str, info: dict[str, int]) -> None:
        if phase == "start":
            self._collecting_s, self._collecting_cpu_s = time.monotonic(), time.thread_time()
        else:
            generation = info["generation"]
            self._pause_cpu_s = max(self._pause_cpu_s, time.thread_time() - self._collecting_cpu_s)
            took_s = time.monotonic() - self._collecting_s
            self._pauses_s[generation] = max(self._pauses_s[generation], took_s)


async def run(options: argparse.Namespace) -> int:
    """Run the node until it is asked to stop."""
    settings = load_settings(
        {
            "node.node_id": options.node_id,
            "node.data_dir": options.data_dir,
            "node.bind": options.bind,
            "node.roles": "voter",
            "cluster.voters": options.peers,
        },
        files=[Path(os.devnull)],
    )
    start_logging(settings.node.log_level.value, settings.node.log_dir, settings.node.node_id)
    probe = Probe(Path(options.data_dir) / "probe.json")
    loop = asyncio.get_running_loop()
    task = loop.create_task(probe.run())
    threading.Thread(target=probe.watch, daemon=True).start()
    node = Node(settings)
    await node.start()
    end_on_signals(node.request_shutdown)
    loop.add_signal_handler(signal.SIGUSR1, probe.report)
    loop.add_signal_handler(signal.SIGUSR2, probe.collect_all)
    print_ready(node.identity.node_id, node.url)
    code = await node.run_until_ended()
    task.cancel()
    return code


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name in ("--node-id", "--data-dir", "--bind", "--peers"):
        parser.add_argument(name, required=True)
    parser.add_argument("--end-with-parent", type=int, help="ignored; the launcher passes it to every node")
    return uvloop.run(run(parser.parse_args()))


if __name__ == "__main__":
    sys.exit(main())
