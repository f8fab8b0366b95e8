"""Times each feature through the command, the Python client and HTTP, on a small and a large input, beside a baseline.

    python -m bench.features                        every case
    python -m bench.features --only download files  a case, or all cases of an area
    python -m bench.features --list

A ratio is the CPU time of client, voters and worker together, divided by the same for the baseline. It includes the
start of Python for a command, and what the nodes use while they are idle. The ways alternate, and each shows its median
round. The cluster has one worker. To add a case, declare it with ``case`` in a module of ``AREAS``.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import secrets
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from bench.cluster import plan_nodes
from bench.features import files, records
from bench.features.case import WAYS, Case
from bench.features.rig import Rig, Times
from chaos.machine import machine_line
from ringraft.client import SyncQueue

AREAS: Final = (files, records)
HEADER: Final = f"{'case':20}{'input':>14}  {'way':9}{'ratio':>7}{'wall s':>9}{'client':>9}{'voters':>9}{'worker':>9}"


def all_cases() -> Iterator[tuple[str, Case]]:
    """Yield each case after the name of its area."""
    for area in AREAS:
        yield from ((area.__name__.rpartition(".")[2], one) for one in vars(area).values() if isinstance(one, Case))


def _empty(directory: Path) -> None:
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()


def measure(rig: Rig, case: Case, size: int, names: Sequence[str], rounds: int) -> dict[str, Times]:
    """Return the median round of the baseline and of each way."""
    _empty(rig.inputs)
    _empty(rig.outputs)
    with rig.cleanup:
        ways = case.prepare(rig, size)
        times: dict[str, list[Times]] = {name: [] for name in ("baseline", *names) if getattr(ways, name)}
        for _ in range(rounds):
            for name, found in times.items():
                _empty(rig.outputs)
                ways.before()
                found.append(rig.timed(getattr(ways, name)))
    return {name: sorted(found, key=lambda one: _cost_s(case, one))[rounds // 2] for name, found in times.items()}


def _cost_s(case: Case, times: Times) -> float:
    return times.wall_s if case.is_wall else times.cpu_s


def report(rig: Rig, cases: Sequence[Case], options: argparse.Namespace) -> None:
    rig.queue.wait_all(rig.queue.run(["true"]), wait_s=120)
    for case in cases:
        for size in case.sizes[-1:] if options.large else case.sizes:
            found = measure(rig, case, size, options.way, options.rounds)
            for way, times in found.items():
                ratio = _cost_s(case, times) / _cost_s(case, found["baseline"])
                row = {"case": case.name, "size": size, "unit": case.unit, "way": way, "ratio": ratio}
                seconds = "".join(f"{one:9.3f}" for one in times)
                text = f"{case.name:20}{f'{size} {case.unit}':>14}  {way:9}{ratio:7.1f}{seconds}"
                print(json.dumps(row | times._asdict()) if options.json else text, flush=True)


async def run(root: Path, cases: Sequence[Case], options: argparse.Namespace) -> None:
    token, secret = secrets.token_hex(32), root / "secret"
    secret.touch(0o600)
    secret.write_text(token)
    async with plan_nodes(root, options.voters, 1, secret, {"worker.allow_code": "true"}).running() as nodes:
        with SyncQueue(nodes.urls, token=token, timeout_s=60) as queue:
            await asyncio.to_thread(report, Rig(nodes, root, token, queue), cases, options)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    names = sorted({name for area, case in all_cases() for name in (area, case.name)})
    parser.add_argument("--only", nargs="+", choices=names, default=names, metavar="NAME", help="cases or areas")
    parser.add_argument("--way", nargs="+", choices=WAYS, default=WAYS)
    parser.add_argument("--large", action="store_true", help="leave out the small inputs")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--voters", type=int, default=1)
    parser.add_argument("--list", action="store_true", help="list the cases with their baselines")
    parser.add_argument("--json", action="store_true", help="print one object for each row")
    options = parser.parse_args()
    chosen = [(area, case) for area, case in all_cases() if area in options.only or case.name in options.only]
    if options.list:
        for area, case in chosen:
            print(f"{area:10}{case.name:20}{'wall' if case.is_wall else 'CPU'} time beside {case.baseline}")
        return
    if not options.json:
        print(machine_line(), HEADER, sep="\n")
    with tempfile.TemporaryDirectory(prefix="ringraft-bench-", ignore_cleanup_errors=True) as root:
        asyncio.run(run(Path(root), [case for _, case in chosen], options))


if __name__ == "__main__":
    main()
