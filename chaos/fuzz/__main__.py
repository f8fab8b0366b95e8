"""The ``python -m chaos.fuzz`` command: feeds mutated inputs to every parser for a given time."""

from __future__ import annotations

import sys
import tempfile
import time
from pathlib import Path

import click

from chaos.fuzz import files, network
from chaos.fuzz.target import FuzzFailure, run_target

TMPFS = Path("/dev/shm")
"""Files are kept here if the directory exists, to avoid waiting for a disk."""


@click.command()
@click.argument("names", nargs=-1, metavar="[TARGET]…")
@click.option("--seconds", type=float, default=60.0, show_default=True, help="Total time for all targets.")
@click.option("--seed", type=int, help="Seed of the inputs; random by default.")
def main(names: tuple[str, ...], seconds: float, seed: int | None) -> None:
    """Fuzz the TARGETs (default: all). If an input crashes or stalls one, save it and exit with 1."""
    seed = time.time_ns() % 1_000_000 if seed is None else seed
    with (
        tempfile.TemporaryDirectory(dir=TMPFS if TMPFS.is_dir() else None) as scratch,
        files.targets(Path(scratch)) as on_disk,
    ):
        known = {target.name: target for target in (*network.targets(), *on_disk)}
        if unknown := set(names) - known.keys():
            raise click.UsageError(f"unknown target {', '.join(sorted(unknown))}; choose from {', '.join(known)}")
        chosen = [known[name] for name in names or known]
        print(f"seed {seed}")
        print(f"{'target':<10}{'inputs':>12}{'accepted':>12}{'CPU s':>9}{'slowest ms':>12}")
        for target in chosen:
            try:
                stats = run_target(target, seed, until_s=time.monotonic() + seconds / len(chosen))
            except FuzzFailure as failure:
                saved = Path(f"fuzz-{target.name}-{seed}.bin")
                saved.write_bytes(failure.data)
                sys.exit(f"{failure}\nthe full input was saved to {saved}")
            print(
                f"{stats.target:<10}{stats.inputs:>12,}{stats.accepted:>12,}"
                f"{stats.cpu_s:>9.1f}{stats.slowest_ms:>12.1f}",
                flush=True,
            )


if __name__ == "__main__":
    main()
