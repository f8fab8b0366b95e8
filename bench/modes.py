"""Measures failover, failure detection and gossip in every mode, and prints the results as tables.

    python -m bench.modes run                        run each measurement that has no recorded result (about 2.5 h)
    python -m bench.modes run --again                run every measurement
    python -m bench.modes run --only failover        run one part: failover, membership or gossip
    python -m bench.modes table                      print the newest recorded results

Each table cell is one run of ``bench.failover``, ``bench.membership`` or ``bench.gossip``, which append their rows to
``bench/results``. Keep the machine otherwise idle. Failover and membership rows record the load before their run.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
from pathlib import Path
from typing import Any

from bench import failover, gossip, membership

CONSENSUS = ("raft", "bully", "hybrid")
MEMBERSHIP = ("http", "swim", "hybrid")
FAULTS = {"kill": "kill -9", "stop": "SIGSTOP", "isolate": "isolation", "graceful": "SIGTERM"}
SIZES = (5, 20)
TIMES = 30
MINUTES = 10

Row = dict[str, Any]
Cell = tuple[str, ...]


def cells() -> dict[Cell, list[str]]:
    """Return the command-line arguments that measure each cell."""
    found: dict[Cell, list[str]] = {}
    for fault in FAULTS:
        for mode in CONSENSUS:
            found["failover", fault, mode] = ["--fault", fault, "--mode", mode, "--times", str(TIMES)]
    for nodes in SIZES:
        for mode in MEMBERSHIP:
            cluster = ["--mode", mode, "--nodes", str(nodes)]
            found["membership", "detect", mode, str(nodes)] = ["detect", *cluster, "--kills", str(TIMES)]
            found["membership", "throttle", mode, str(nodes)] = ["throttle", *cluster, "--minutes", str(MINUTES)]
    found["gossip", "20 over HTTP"] = ["--only", "http", "--record"]
    found["gossip", "200 simulated"] = ["--only", "simulated", "--record"]
    return found


def rows(path: Path) -> list[Row]:
    return [json.loads(line) for line in path.read_text("utf-8").splitlines()] if path.exists() else []


def newest() -> dict[Cell, Row]:
    """Return the newest full-length row of each cell."""
    found: dict[Cell, Row] = {}
    for row in rows(failover.RESULTS):
        is_plain = row.get("system", "ringraft") == "ringraft" and row.get("timers", "default") == "default"
        if row["times"] >= TIMES and is_plain:
            found["failover", row["fault"], row["mode"]] = row
    for row in rows(membership.RESULTS):
        if row.get("kills", TIMES) >= TIMES and row.get("minutes", MINUTES) >= MINUTES:
            found["membership", row["kind"], row["mode"], str(row["nodes"])] = row
    for row in rows(gossip.RESULTS):
        found["gossip", row["nodes"]] = row
    return found


def run(part: str | None, again: bool) -> int:
    """Run the measurements and return the worst exit code."""
    worst, known = 0, {} if again else newest()
    selected = {cell: arguments for cell, arguments in cells().items() if cell not in known and part in (None, cell[0])}
    for number, (cell, arguments) in enumerate(selected.items(), 1):
        print(f"[{number}/{len(selected)}] {' '.join(cell)}", file=sys.stderr, flush=True)
        done = subprocess.run([sys.executable, "-m", f"bench.{cell[0]}", *arguments], check=False)
        worst = max(worst, abs(done.returncode))
    return worst


def table(found: dict[Cell, Row]) -> str:
    """Return Markdown tables for failover and failure detection, and a sentence on gossip. A dash means no result."""
    lines = ["| write gap, p50 / p99 | " + " | ".join(FAULTS.values()) + " | lost |", "|---" * (len(FAULTS) + 2) + "|"]
    for mode in CONSENSUS:
        of_mode = {fault: found[cell] for fault in FAULTS if (cell := ("failover", fault, mode)) in found}
        gaps = [_pair(of_mode.get(fault), "gap_p50_s", "gap_p99_s") for fault in FAULTS]
        acknowledged = sum(row["acknowledged"] for row in of_mode.values())
        lost = f"{sum(row['lost'] for row in of_mode.values())} of {acknowledged:,}"
        lines.append(f"| `consensus.mode` {mode} | {' | '.join(gaps)} | {lost} |")
    heads = " | ".join(f"{nodes} nodes" for nodes in SIZES)
    lines += [
        "",
        f"| kill -9 until each voter reports it dead, p50 / p99 | {heads} | false positives |",
        "|---|---|---|---|",
    ]
    for mode in MEMBERSHIP:
        seen = [_pair(found.get(("membership", "detect", mode, str(n))), "each_p50_s", "each_p99_s") for n in SIZES]
        slow = [row for n in SIZES if (row := found.get(("membership", "throttle", mode, str(n)))) is not None]
        false = f"{sum(row['false_dead'] for row in slow)} in {sum(row['minutes'] for row in slow):g} min"
        lines.append(f"| `membership.mode` {mode} | {' | '.join(seen)} | {false} |")
    lines += ["", "False positives are counted with two nodes at 10 % of a CPU. Gossip spreads a change to"]
    for name, which in (("20 over HTTP", "20 nodes in"), ("200 simulated", "200 simulated ones in")):
        row = found.get(("gossip", name))
        cost = "–" if row is None else f"{row['bytes_per_node_and_s']:,}"
        lines.append(f"{which} {_pair(row, 'spread_p50_s', 'spread_p99_s')}, for {cost} bytes per node per second;")
    lines[-1] = lines[-1].removesuffix(";") + "."
    return "\n".join([*lines, _origin(list(found.values()))])


def _pair(row: Row | None, low: str, high: str) -> str:
    return "–" if row is None else f"{row[low]:.3g} / {row[high]:.3g} s"


def _origin(measured: list[Row]) -> str:
    machines = sorted({row["machine"].partition(", commit")[0] for row in measured})
    commits = sorted({row["commit"] for row in measured})
    measured_on = f"{'; '.join(machines)}; commits {', '.join(commits)}"
    return f"At least {TIMES} faults per cell, `python -m bench.modes run`; {measured_on}."


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("what", choices=("run", "table"))
    parser.add_argument("--only", choices=("failover", "membership", "gossip"), help="run only this part")
    parser.add_argument("--again", action="store_true", help="also repeat measurements that have a recorded result")
    options = parser.parse_args()
    if options.what == "run":
        return run(options.only, options.again)
    print(table(newest()))
    return 0


if __name__ == "__main__":
    sys.exit(main())
