"""The ``python -m chaos.fuzz.guided TARGET`` command: coverage-guided fuzzing. Needs the ``fuzz`` extra (atheris)."""

from __future__ import annotations

import json
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import atheris
import click

from chaos.machine import commit

CORPUS = 200
"""The size of the initial corpus, which the unguided mutator generates."""
STALL_S = 1
"""The time limit per input. Coverage instrumentation makes the code about ten times slower."""
END = re.compile(r"^Done (\d+) runs in (\d+) second", re.MULTILINE)
"""Matches the last line that libFuzzer prints when it reaches its time limit without a finding."""
COVERED = re.compile(r"^#\d+\s+\w+\s+cov: (\d+)", re.MULTILINE)


@click.command()
@click.argument("name", metavar="TARGET")
@click.option("--seconds", type=int, default=60, show_default=True)
@click.option("--record", "path", type=click.Path(path_type=Path), help="Append the result as a line of JSON.")
def main(name: str, seconds: int, path: Path | None) -> None:
    """Fuzz TARGET with libFuzzer until an input crashes it or the time is up."""
    if path is not None:
        sys.exit(record(path, name, seconds))
    # Only modules first imported here are instrumented, so ringraft must not be imported earlier.
    with atheris.instrument_imports(include=["ringraft"]):
        from chaos.fuzz import files, network
    with tempfile.TemporaryDirectory() as scratch, files.targets(Path(scratch)) as on_disk:
        known = {target.name: target for target in (*network.targets(), *on_disk)}
        if name not in known:
            raise click.UsageError(f"unknown target {name}; choose from {', '.join(known)}")
        target, corpus = known[name], Path(scratch) / "corpus"
        corpus.mkdir()
        make_generator = target.make_generator(time.time_ns() % 1_000_000)
        for number in range(CORPUS):
            (corpus / str(number)).write_bytes(make_generator())
        atheris.Setup([sys.argv[0], f"-max_total_time={seconds}", f"-timeout={STALL_S}", str(corpus)], target.feed)
        atheris.Fuzz()


def record(path: Path, name: str, seconds: int) -> int:
    """Fuzz in a subprocess, because libFuzzer exits its process. Records the result and returns the exit code."""
    arguments = ["-m", "chaos.fuzz.guided", name, "--seconds", str(seconds)]
    done = subprocess.run(
        [sys.executable, *arguments], stderr=subprocess.PIPE, text=True, errors="replace", check=False
    )
    sys.stderr.write(done.stderr)
    end, covered = END.search(done.stderr), COVERED.findall(done.stderr)
    line = {
        "commit": commit(),
        "command": f"python {' '.join(arguments)}",
        "target": name,
        "inputs": int(end[1]) if end else None,
        "seconds": int(end[2]) if end else None,
        "branches_reached": int(covered[-1]) if covered else None,
        "found": done.returncode != 0,
    }
    with path.open("a", encoding="utf-8") as file:
        file.write(json.dumps(line, sort_keys=True) + "\n")
    return done.returncode


if __name__ == "__main__":
    main()
