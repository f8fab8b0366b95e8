"""Runs the tutorial of games and the how-tos that continue it as written, and checks the output that they show."""

from __future__ import annotations

import csv
import json
import os
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from tests import forking
from tests.docs.pages import assert_output_is_true, code, files, listed, missing_lines, outputs
from tests.node.processes import STEADY, free_ports
from tests.waiting import eventually

pytestmark = pytest.mark.timeout(900)
END_S = 300
TUTORIAL = "docs/tutorials/game.md"
NOT_TYPED = "ringraft dev"
"""The fixture starts the cluster."""
EXIT_CODES = {
    "ringraft loop start mygame generations=1 --wait": 3,
    "ringraft work reproduce ID --yes": 3,
}
"""The commands that meet a program with a bug."""


class Reader:
    """Types the commands of pages in one directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.environment = forking.clean_environment() | {
            "TMPDIR": str(directory),
            "XDG_DATA_HOME": str(directory),
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",  # The examples find NumPy there.
        }
        self.work_id = ""
        """What the pages call ``ID``."""
        self.printed: dict[str, str] = {}
        """The newest output of each command, with its standard error."""

    def type(self, line: str) -> str:
        words = [self.work_id if word == "ID" else word for word in shlex.split(line)]
        if words[0] == "ringraft":
            done = forking.run(*words, cwd=self.directory, environment=self.environment)
        else:
            done = subprocess.run(words, cwd=self.directory, capture_output=True, text=True, check=False)
        self.printed[line] = done.stderr + done.stdout
        assert done.returncode == EXIT_CODES.get(line, 0), (line, done.stdout, done.stderr)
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
            if line == "ringraft loop status nim:long":
                eventually(self.shows_the_long_run, END_S, poll_s=2)

    def follow_how_to(self, name: str) -> None:
        page = f"docs/how-to/{name}.md"
        assert outputs(page), f"{page} shows no output"
        self.follow(page)
        assert_output_is_true(page, "".join(self.printed[line] for line in listed(page)))

    def shows_the_long_run(self) -> bool:
        [shown] = [block for block in outputs("docs/how-to/train.md") if "bottleneck" in block]
        return not missing_lines(shown, self.type("ringraft loop status nim:long"))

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


def test_the_readme_shows_the_first_game_of_the_tutorial_and_its_output(reader: Reader) -> None:
    line = "ringraft loop start nim generations=4 --wait"
    assert f"bin/{line}" in listed("README.md")
    assert_output_is_true("README.md", reader.printed[line], line)
    shown = yaml.safe_load(code("README.md", "yaml")[0])
    written = yaml.safe_load((reader.directory / "nim/game.yaml").read_text())
    del written["selfplay"]["data"]
    assert shown == {field: written[field] for field in shown}


def test_a_generation_of_the_tutorial_has_games_and_statistics_to_take_away(reader: Reader) -> None:
    reader.follow_how_to("see-games")
    assert list((reader.directory / "games").rglob("*.jsonl"))
    rows = list(csv.DictReader(reader.type("ringraft model list nim -o csv").splitlines()))
    assert [row["generation"] for row in rows[:4]] == ["1", "2", "3", "4"]
    assert 14 <= float(rows[0]["stats.moves"]) <= 60 and rows[0]["settings.params.sweeps"] == "6"
    assert f"moves {float(rows[0]['stats.moves']):.4g}" in reader.type("ringraft model show nim@1")
    assert "ringraft model games nim_2p@4" in reader.type("ringraft model show nim@4"), "the best has only matches"
    reader.type("ringraft dataset export nim --to exported")
    path = next((reader.directory / "exported/records/1").glob("*/games.viewer.jsonl"))
    assert "X" not in "".join(json.loads(path.read_text())["moves"][-1]["board"])
    assert not list((reader.directory / "exported/games").rglob("games.viewer.jsonl"))


def test_the_broken_run_of_the_tutorial_is_recovered_and_can_be_rolled_back_further(reader: Reader) -> None:
    generations = reader.generations()
    assert {row["is_abandoned"] for row in generations if row["version"] == 2} == {True}
    assert (generations[-1]["version"], generations[-1]["is_abandoned"]) == (1, False)
    reader.follow_how_to("roll-back")
    assert [row["generation"] for row in reader.generations() if not row["is_abandoned"]] == [1, 2]


@pytest.mark.long
@pytest.mark.parametrize("name", ["train", "ratings", "fork", "datasets", "boards", "kinds-of-games", "league"])
def test_every_command_of_a_how_to_works(reader: Reader, name: str) -> None:
    reader.follow_how_to(name)


@pytest.mark.long
def test_a_run_is_deleted(reader: Reader) -> None:
    reader.type("ringraft loop start nim:old generations=2 --wait")
    reader.follow_how_to("delete")


@pytest.mark.long
def test_a_trainers_crash_is_found_repeated_and_fixed(reader: Reader) -> None:
    reader.type("ringraft game init mygame --name mygame")
    reader.follow_how_to("own-trainer")
    program = reader.directory / "mygame/nim.py"
    correct = program.read_text()
    program.write_text(correct.replace('state["table"]', 'state["tabel"]'))
    reader.type("ringraft game add mygame")
    program.write_text(correct)
    reader.type("ringraft loop start mygame generations=1 --wait")
    reader.work_id = json.loads(reader.type("ringraft loop status mygame --json"))["failed_item"]
    reader.follow_how_to("training-problems")
    reader.follow_how_to("repeat-a-crash")
