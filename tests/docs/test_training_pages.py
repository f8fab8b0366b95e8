"""Runs the tutorial of games and the how-tos that continue it as written, on ``ringraft dev``."""

from __future__ import annotations

import csv
import json
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests import forking
from tests.docs.pages import files, listed
from tests.node.processes import STEADY, free_ports
from tests.waiting import eventually

pytestmark = pytest.mark.timeout(900)
END_S = 300
TUTORIAL = "docs/tutorials/game.md"
NOT_TYPED = "ringraft dev"
"""The fixture starts the cluster."""


class Reader:
    """Types the commands of pages in one directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.environment = forking.clean_environment() | {"TMPDIR": str(directory)}

    def type(self, line: str) -> str:
        words = shlex.split(line)
        if words[0] == "ringraft":
            done = forking.run(*words, cwd=self.directory, environment=self.environment)
        else:
            done = subprocess.run(words, cwd=self.directory, capture_output=True, text=True, check=False)
        assert done.returncode == 0, (line, done.stdout, done.stderr)
        return done.stdout

    def follow(self, page: str) -> None:
        for name, text in files(page).items():
            (self.directory / name).parent.mkdir(exist_ok=True)
            (self.directory / name).write_text(text)
        for line in listed(page):
            if line != NOT_TYPED:
                self.type(line)
            if line == "ringraft loop status tictactoe":
                eventually(self.has_paused_on_a_collapse, END_S)
            if line == "ringraft loop recover tictactoe":
                eventually(lambda: not self.generations()[-1]["is_abandoned"], END_S)

    def has_paused_on_a_collapse(self) -> bool:
        status = self.type("ringraft loop status tictactoe")
        return "paused" in status and "ringraft loop recover" in status

    def generations(self) -> list[dict]:
        return self.rows("ringraft model list tictactoe")

    def rows(self, line: str) -> list[dict]:
        return json.loads(self.type(f"{line} --json"))["items"]


@pytest.fixture(scope="module")
def reader(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Reader]:
    """A reader who has finished the tutorial."""
    made = Reader(tmp_path_factory.mktemp("reader"))
    command = ["ringraft", "dev", "--port", str(free_ports(3)[0]), *STEADY]
    with (made.directory / "dev.err").open("w") as errors:
        dev = forking.start(command, errors, cwd=made.directory, environment=made.environment)
    with dev.stdout:
        try:
            made.environment["RINGRAFT_ADDR"] = dev.stdout.readline().strip()
            made.follow(TUTORIAL)
            yield made
        finally:
            dev.terminate()
            dev.wait(END_S)


def test_the_game_of_the_tutorial_learns(reader: Reader) -> None:
    elo = {row["agent"]: row["elo"] for row in reader.rows("ringraft elo leaderboard tictactoe")}
    assert max(elo.values()) > elo["random"] + 100
    model, info = sorted((reader.directory / "best").iterdir())
    assert info.name == f"{model.name}.info.json"
    assert "." * 9 in json.loads(model.read_text())


def test_a_generation_of_the_tutorial_has_games_and_statistics_to_take_away(reader: Reader) -> None:
    reader.follow("docs/how-to/see-games.md")
    rows = list(csv.DictReader(reader.type("ringraft model list nim -o csv").splitlines()))
    assert [row["generation"] for row in rows[:4]] == ["1", "2", "3", "4"]
    assert 14 <= float(rows[0]["stats.moves"]) <= 60 and rows[0]["settings.params.sweeps"] == "6"
    assert f"moves {float(rows[0]['stats.moves']):.4g}" in reader.type("ringraft model show nim@1")
    reader.type("ringraft dataset export nim --to exported")
    path, _ = (reader.directory / "exported/records/1").glob("*/games.viewer.jsonl")
    assert "X" not in "".join(json.loads(path.read_text())["moves"][-1]["board"])
    assert not list((reader.directory / "exported/games").rglob("games.viewer.jsonl"))


def test_the_broken_run_of_the_tutorial_is_recovered_and_can_be_rolled_back_further(reader: Reader) -> None:
    generations = reader.generations()
    assert {row["is_abandoned"] for row in generations if row["version"] == 2} == {True}
    assert (generations[-1]["version"], generations[-1]["is_abandoned"]) == (1, False)
    reader.follow("docs/how-to/roll-back.md")
    assert [row["generation"] for row in reader.generations() if not row["is_abandoned"]] == [1, 2]


@pytest.mark.long
@pytest.mark.parametrize("name", ["train", "ratings", "fork", "datasets"])
def test_every_command_of_a_how_to_works(reader: Reader, name: str) -> None:
    reader.follow(f"docs/how-to/{name}.md")
