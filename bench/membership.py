"""Measures how fast the failure detector finds a dead node, and how often it reports a live node as dead.

    python -m bench.membership detect --mode swim --nodes 20 --kills 30
    python -m bench.membership throttle --mode swim --nodes 20 --minutes 10

The nodes are ``bench.member`` processes on loopback: the real membership and SWIM code with the
``lan`` profile, without the Raft log. Five nodes are voters and the rest are workers. ``detect`` kills
one node at a time with SIGKILL and waits until each surviving voter reports it dead. ``throttle`` limits
two nodes to a tenth of a CPU each, shared with a busy loop (needs root and cgroup v1). All nodes stay
alive, so each ``dead`` is a false positive.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import signal
import statistics
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any

from chaos.machine import machine_line

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

ROOT = Path(__file__).parent.parent
CGROUP = Path("/sys/fs/cgroup/cpu")
VOTERS = 5
FIRST_PORT = 21_000
"""Below the kernel's range of ephemeral ports."""
SETTLE_S = 60.0
DETECTION_TIMEOUT_S = 60.0
SWIM_DISCOVERY_S = 5.0
"""SWIM discovers a node later than heartbeats do, and silently. An earlier kill would measure only heartbeats."""
QUOTA_US, PERIOD_US = 10_000, 100_000


class Fleet:
    """The member processes and the changes that each has reported."""

    def __init__(self, mode: str, count: int) -> None:
        self.mode = mode
        self.names = [f"n{i}" for i in range(1, count + 1)]
        self.rest = {name: f"127.0.0.1:{FIRST_PORT + 2 * i}" for i, name in enumerate(self.names)}
        self.voters = dict(list(self.rest.items())[:VOTERS])
        self.incarnations = dict.fromkeys(self.names, 0)
        self.processes: dict[str, subprocess.Popen[str]] = {}
        self.reports: list[dict[str, Any]] = []
        self.views: dict[str, dict[str, tuple[str, int]]] = {name: {} for name in self.names}
        self._changed = threading.Condition()

    def start(self, name: str) -> None:
        self.incarnations[name] += 1
        host, _, port = self.rest[name].rpartition(":")
        options = {
            "node_id": name, "rest": self.rest[name], "swim": f"{host}:{int(port) + 1}", "mode": self.mode,
            "incarnation": self.incarnations[name], "voters": self.voters if name in self.voters else {},
            "join": [] if name in self.voters else list(self.voters.values()),
        }  # fmt: skip
        process = subprocess.Popen(
            [sys.executable, "-m", "bench.member", json.dumps(options)],
            cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True,
        )  # fmt: skip
        self.processes[name] = process
        self.views[name] = {}
        assert process.stdout is not None
        threading.Thread(target=self._listen, args=(name, process.stdout), daemon=True).start()

    def _listen(self, name: str, lines: IO[str]) -> None:
        for line in lines:
            fields = json.loads(line)
            with self._changed:
                if "state" in fields:
                    self.reports.append({"by": name, **fields})
                    self.views[name][fields["node"]] = (fields["state"], fields["incarnation"])
                self._changed.notify_all()

    def wait(self, holds: Callable[[], bool], within_s: float) -> bool:
        with self._changed:
            return self._changed.wait_for(holds, within_s)

    def settle(self) -> None:
        """Wait until each voter reports the newest incarnation of every other node as alive."""

        def settled() -> bool:
            return all(
                self.views[by].get(name) == ("alive", self.incarnations[name])
                for by in self.voters
                for name in self.names
                if by != name
            )

        if not self.wait(settled, SETTLE_S):
            raise SystemExit(f"the voters did not see all {len(self.names)} nodes alive within {SETTLE_S:g} s")
        time.sleep(SWIM_DISCOVERY_S)

    def kill(self, name: str) -> list[float]:
        """Kill a node, and return the seconds until each other voter reported it dead."""
        others = [by for by in self.voters if by != name]
        dead = ("dead", self.incarnations[name])
        from_line, begun_s = len(self.reports), time.monotonic()
        self.processes[name].send_signal(signal.SIGKILL)
        self.processes[name].wait()
        if not self.wait(lambda: all(self.views[by].get(name) == dead for by in others), DETECTION_TIMEOUT_S):
            raise SystemExit(
                f"{name} was killed, but not every voter reported it dead within {DETECTION_TIMEOUT_S:g} s"
            )
        deaths = [one for one in self.reports[from_line:] if one["node"] == name and one["state"] == "dead"]
        return [next(one["at_s"] for one in deaths if one["by"] == by) - begun_s for by in others]

    def close(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()


@contextmanager
def running(mode: str, count: int) -> Iterator[Fleet]:
    """Yield a fleet in which all voters see all nodes."""
    fleet = Fleet(mode, count)
    try:
        for name in fleet.names:
            fleet.start(name)
        fleet.settle()
        yield fleet
    finally:
        fleet.close()


def quantile(values: list[float], share: float) -> float:
    """Return the nearest-rank quantile."""
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, round(share * (len(ordered) - 1)))]


def detect(mode: str, count: int, kills: int) -> dict[str, Any]:
    """Measure the detection time of SIGKILL, one node at a time."""
    rng = random.Random(1)
    first_s: list[float] = []
    each_s: list[float] = []
    with running(mode, count) as fleet:
        for _ in range(kills):
            time.sleep(rng.uniform(1, 2))  # Kill at a random moment between two probes.
            name = rng.choice(fleet.names)
            took_s = fleet.kill(name)
            first_s.append(min(took_s))
            each_s += took_s
            fleet.start(name)
            fleet.settle()
        killed = Counter(one["state"] for one in fleet.reports)["dead"]
    return {
        "kills": kills,
        "first_p50_s": round(statistics.median(first_s), 2),
        "first_p99_s": round(quantile(first_s, 0.99), 2),
        "each_p50_s": round(statistics.median(each_s), 2),
        "each_p99_s": round(quantile(each_s, 0.99), 2),
        "verdicts_dead": killed,
    }


@contextmanager
def throttled(process: subprocess.Popen[str], name: str) -> Iterator[None]:
    """Limit this process and a busy loop together to a tenth of a CPU."""
    group = CGROUP / f"membership-{os.getpid()}-{name}"
    group.mkdir()
    burner = subprocess.Popen([sys.executable, "-c", "while True: pass"])
    try:
        (group / "cpu.cfs_period_us").write_text(str(PERIOD_US))
        (group / "cpu.cfs_quota_us").write_text(str(QUOTA_US))
        for member in (process, burner):
            (group / "cgroup.procs").write_text(str(member.pid))
        yield
        stalls = dict(line.split() for line in (group / "cpu.stat").read_text().splitlines())
        if not int(stalls["nr_throttled"]):
            raise SystemExit(f"{name} was never throttled, so the measurement is invalid")
    finally:
        burner.kill()
        burner.wait()
        for pid in (group / "cgroup.procs").read_text().split():
            (CGROUP / "cgroup.procs").write_text(pid)
        group.rmdir()


def throttle(mode: str, count: int, minutes: float) -> dict[str, Any]:
    """Count false positives while two nodes are throttled."""
    with running(mode, count) as fleet, ExitStack() as stack:
        slowed = [fleet.names[1], fleet.names[-1]]
        for name in slowed:
            stack.enter_context(throttled(fleet.processes[name], name))
        begun = len(fleet.reports)
        time.sleep(minutes * 60)  # The measured interval; threads collect the reports.
        for name, process in fleet.processes.items():
            if process.poll() is not None:
                raise SystemExit(f"{name} exited with code {process.returncode}")
        reports = [one for one in fleet.reports[begun:] if one["by"] in fleet.voters]
    return {
        "minutes": minutes,
        "slowed": slowed,
        "false_dead": sum(one["state"] == "dead" for one in reports),
        "false_dead_of_unslowed": sum(one["state"] == "dead" and one["node"] not in slowed for one in reports),
        "suspicions": sum(one["state"] == "suspect" for one in reports),
    }


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.membership")
    parser.add_argument("kind", choices=("detect", "throttle"))
    parser.add_argument("--mode", choices=("http", "swim", "hybrid"), default="http")
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--kills", type=int, default=30)
    parser.add_argument("--minutes", type=float, default=10)
    options = parser.parse_args()
    load = os.getloadavg()[0]
    measured = (
        detect(options.mode, options.nodes, options.kills)
        if options.kind == "detect"
        else throttle(options.mode, options.nodes, options.minutes)
    )
    asked = {"kind": options.kind, "mode": options.mode, "nodes": options.nodes}
    print(json.dumps({**asked, **measured, "load_before": round(load, 1), "machine": machine_line()}))


if __name__ == "__main__":
    main()
