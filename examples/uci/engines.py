"""Starts a UCI engine: a build, or one of engines.json. As a program, it lists the latter."""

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


def command_of(name: str) -> list[str]:
    """``name`` is the directory of a build, or a name in engines.json."""
    if os.path.isabs(name):
        return [os.path.join(name, "engine")]
    if name not in ENGINES:
        sys.exit(f"engines.json has no engine {name!r}; it has {', '.join(ENGINES)}")
    program, *arguments = ENGINES[name]["command"]
    path = shutil.which(program, path=SEARCH_PATH)
    if path is None:
        sys.exit(f"{name} needs the program {program!r}; install it, or give its path in engines.json")
    return [path, *arguments]


def start(name: str, options: dict) -> chess.engine.SimpleEngine:
    engine = chess.engine.SimpleEngine.popen_uci(command_of(name), timeout=START_TIMEOUT_S)
    try:
        engine.configure(ENGINES.get(name, {}).get("options", {}) | options)
    except chess.engine.EngineError as error:
        engine.close()
        sys.exit(f"the options of {name} are wrong: {error}")
    return engine


if __name__ == "__main__":
    for name, engine in ENGINES.items():
        print(f"{name}: {shutil.which(engine['command'][0], path=SEARCH_PATH) or 'not installed'}")
