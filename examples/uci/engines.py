"""Starts the UCI engines of engines.json. As a program, it checks that each one starts."""

import json
import os
import shutil
import sys
from pathlib import Path

import chess.engine

ENGINES = json.loads(Path(__file__).with_name("engines.json").read_text("utf-8-sig"))
SEARCH_PATH = os.pathsep.join([*os.get_exec_path(), "/usr/games"])
"""Debian installs engines in /usr/games, which is not on the PATH of root or of a service."""
START_TIMEOUT_S = 120
"""Loading a network can take long on a busy machine."""


def start(name: str) -> chess.engine.SimpleEngine:
    if name not in ENGINES:
        sys.exit(f"engines.json has no engine {name!r}; it has {', '.join(ENGINES)}")
    program, *arguments = ENGINES[name]["command"]
    path = shutil.which(program, path=SEARCH_PATH)
    if path is None:
        sys.exit(f"{name} needs the program {program!r}; install it, or give its path in engines.json")
    engine = chess.engine.SimpleEngine.popen_uci([path, *arguments], timeout=START_TIMEOUT_S)
    try:
        engine.configure(ENGINES[name].get("options", {}))
    except chess.engine.EngineError as error:
        engine.close()
        sys.exit(f"the options of {name} in engines.json are wrong: {error}")
    return engine


if __name__ == "__main__":
    for name in ENGINES:
        with start(name) as engine:
            print(f"{name}: {engine.id.get('name')}")
