"""Runs KataGo's self-play, and prints a line for each file that it has finished: announce.py OUT MODELS COMMAND..."""

import itertools
import json
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import numpy as np
import report

GAME_HASH = slice(41, 47)
"""The columns of globalTargetsNC that tell a row's game."""
RECORDED_GAMES = 20
"""Of each network. Its other SGF records only go into the statistics."""

numbers = itertools.count(1)


class Network:
    """What KataGo writes below the directory of one network."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.last_games: set[bytes] = set()
        self.announced: set[Path] = set()
        self.read_bytes: dict[Path, int] = {}
        self.has_records = False

    def announce_new_files(self) -> None:
        found = set(self.directory.glob("tdata/*.npz"))  # An announced file stays until the worker has moved it.
        new, self.announced = found - self.announced, found
        for path in sorted(new, key=lambda path: path.stat().st_mtime_ns):
            with np.load(path) as data:
                hashes = [row.tobytes() for row in data["globalTargetsNC"][:, GAME_HASH]]
            # A game whose rows are split over two files counts for the first.
            games, self.last_games = len(set(hashes) - self.last_games), set(hashes)
            records = self.new_records()
            model = "" if self.directory.name == "random" else self.directory.name
            line = {"file": str(path), "games": games, "rows": len(hashes), "model": model}
            announce(line | ({"stats": report.stats(records)} if records else {}))
            if records and not self.has_records:
                self.has_records = True
                self.announce_records(records[:RECORDED_GAMES], model)

    def new_records(self) -> list[str]:
        """An .sgfs file grows by a line for each game."""
        records = []
        for path in self.directory.glob("sgfs/*.sgfs"):
            with path.open("rb") as file:
                file.seek(self.read_bytes.get(path, 0))
                lines = [line for line in file if line.endswith(b"\n")]
            self.read_bytes[path] = self.read_bytes.get(path, 0) + sum(map(len, lines))
            records += [line.decode() for line in lines]
        return records

    def announce_records(self, records: list[str], model: str) -> None:
        (directory := self.directory / f"records-{next(numbers)}").mkdir()
        (directory / "games.sgfs").write_text("".join(records))
        if subprocess.run([sys.executable, "viewer.py", directory], stdout=sys.stderr, check=False).returncode:
            print("no games for the viewer", file=sys.stderr)
        for path in sorted(directory.iterdir()):
            announce({"file": str(path), "model": model})


def announce(line: dict) -> None:
    print(json.dumps(line), flush=True)


def main(out: Path, models: Path, command: list[str]) -> int:
    engine = subprocess.Popen(command, stdout=sys.stderr)
    # After SIGTERM, KataGo writes the rows that it has, and exits.
    signal.signal(signal.SIGTERM, lambda *_: engine.terminate())
    networks: dict[Path, Network] = {}
    while True:
        try:
            code = engine.wait(timeout=1)
        except subprocess.TimeoutExpired:
            code = None
        for directory in filter(Path.is_dir, sorted(out.iterdir())):
            networks.setdefault(directory, Network(directory)).announce_new_files()
        if code is not None:
            return code if code >= 0 else 128 - code
        for directory in list(networks):
            is_old = directory.name != "random" and not (models / directory.name).exists()
            if is_old and not any(directory.glob("tdata/*")):
                shutil.rmtree(networks.pop(directory).directory)


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]).absolute(), Path(sys.argv[2]), sys.argv[3:]))
