"""A game whose self-play is continuous. Every program notes what happens to it in a journal that all of them share."""

import itertools
import json
import os
import signal
import sys
import time
from pathlib import Path

stage, journal = sys.argv[1], Path(sys.argv[2])


def note(event, **fields):
    with journal.open("a") as file:
        file.write(json.dumps({"event": event, "pid": os.getpid(), **fields}) + "\n")


def selfplay(models, out, tag):
    """Announce a file of two games about five times a second, and a last one after SIGTERM."""
    signals, model = [], 0
    signal.signal(signal.SIGTERM, lambda *_: signals.append(1))
    note("start", tag=tag, has_item_file=os.path.exists(os.environ["RINGRAFT_ITEM_FILE"]))
    while journal.with_name("warming").exists():
        if signals:
            return note("end")
        time.sleep(0.1)
    has_directory = bool(models) and Path(models).is_dir()
    for number in itertools.count():
        is_last = bool(signals)
        current = max(Path(models).iterdir(), default=None) if has_directory else None
        path = current / "model" if current else Path(models)
        if path.is_file() and model != (model := int(path.read_text().split()[0])):
            note("model", generation=model)
        name = f"{os.getpid()}-{number}"
        Path(out, f"{name}.games").write_text(f"{name} {model}")
        note("file", name=name, tag=tag)
        named = {"model": current.name if current else ""} if has_directory else {}
        print(json.dumps({"file": f"{name}.games", "games": 2, "rows": 10, "stats": {"moves": 7}, **named}))
        if number % 8 == 0:
            Path(out, f"{name}.sgf").write_text(name)
            print(json.dumps({"file": f"{name}.sgf"}))
        if is_last:
            return note("end")
        try:
            (orders := journal.with_name("fault")).rename(taken := orders.with_name(name))
        except FileNotFoundError:
            time.sleep(0.2)
        else:
            exec(taken.read_text())


def batch(games, out):
    """Ordinary self-play that waits after two games while the file ``hold`` exists."""
    signals = []
    signal.signal(signal.SIGTERM, lambda *_: signals.append(1))
    written = 0
    while written < int(games) and not signals:
        if written == 2 and journal.with_name("hold").exists():
            note("held")
            time.sleep(0.1)
        else:
            Path(out, f"{written}.games").write_text(f"{os.getpid()}-{written} 0")
            written += 1
    print(json.dumps({"games": written}))


def train(files_list, out, model):
    generation = int(Path(model).read_text().split()[0]) + 1 if model else 1
    note("train", window=[Path(path).read_text() for path in Path(files_list).read_text().splitlines()])
    Path(out, "model").write_text(f"{generation} {os.getpid()}")


def match(games, *players):
    for player in filter(os.path.isfile, players):
        Path(player).read_text()
    print(json.dumps({"wins": int(games), "draws": 0, "losses": 0}))


{"selfplay": selfplay, "batch": batch, "train": train, "match": match}[stage](*sys.argv[3:])
