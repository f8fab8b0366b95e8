"""A game of shell scripts whose stages use the stand-in's GPU for a second."""

import shutil

import yaml

from tests.integration.loops import MATCH, TRAIN
from tests.worker.kit import HERE

USE_GPU = "set -e; test -e ready; python3 -S gpu_program.py 1; "


def game(directory, share=1, before_training=USE_GPU):
    stages = {
        "selfplay": (USE_GPU + 'echo "$1" > "$2/games"', "{seed}", "{out}"),
        "train": (before_training + TRAIN, "{seed}", "{out}"),
        "match": (USE_GPU + MATCH, "{candidate}", "{opponent}", "{num_games}"),
    }
    manifest = {"name": "cards", "setup": ["touch", "ready"]}
    directory.mkdir()
    shutil.copy(HERE / "gpu_program.py", directory)
    for stage, (script, *arguments) in stages.items():
        (directory / f"{stage}.sh").write_text(script)
        manifest[stage] = {"command": ["sh", f"{stage}.sh", *arguments], "requirements": {"gpu": {"count": share}}}
    (directory / "game.yaml").write_text(yaml.safe_dump(manifest))
    return str(directory)
