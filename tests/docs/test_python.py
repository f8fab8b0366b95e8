"""Runs the programs of ``docs/reference/python.md`` as written, against a real node."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

from tests.docs.pages import code
from tests.integration.cluster import ROOT, Cluster, clean_environment
from tests.waiting import HANG_S, eventually

PROGRAMS = code("docs/reference/python.md", "python")
EXPECTED_OUTPUTS = ["COMPLETED {'pixels': 2000}", "{'pixels': 7000} PENDING\nn1", "at work on cat.png"]
"""The expected output of the programs that exit by themselves."""
TRAINING = next(program for program in PROGRAMS if "Loops" in program)
TINY = "generations=1, num_games=4, judge_games=2, final_games=2, simulations=4, first_simulations=4, epochs=1"


def start_program(program: str, cluster: Cluster, output: Path) -> subprocess.Popen[bytes]:
    text = program.replace("127.0.0.1:8770", cluster.nodes["n1"].url)
    environment = clean_environment() | {"PYTHONPATH": str(ROOT), "PYTHONUNBUFFERED": "1"}
    with output.open("wb") as file:
        return subprocess.Popen([sys.executable, "-c", text], stdout=file, stderr=file, env=environment)


def test_every_program_of_the_page_does_what_the_page_says(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, voters=1)
    lasting: list[subprocess.Popen[bytes]] = []
    try:
        cluster.start()
        for number, program in enumerate(one for one in PROGRAMS if "until Ctrl-C" in one):
            lasting.append(start_program(program, cluster, tmp_path / f"lasting{number}"))
        ending = [program for program in PROGRAMS if "until Ctrl-C" not in program and program != TRAINING]
        for program, expected in zip(ending, EXPECTED_OUTPUTS, strict=True):
            process = start_program(program, cluster, tmp_path / "output")
            status, text = process.wait(HANG_S), (tmp_path / "output").read_text()
            assert (status, expected in text) == (0, True), text
        events_output = tmp_path / "lasting1"
        eventually(
            lambda: events_output.read_text().count("completed") == 5 and "n1 leads since" in events_output.read_text()
        )
        for process in lasting:
            process.send_signal(signal.SIGINT)
            process.wait(HANG_S)
        cluster.worker("w1")
        lasting.append(start_program(TRAINING.replace("generations=2", TINY), cluster, tmp_path / "output"))
        status, text = lasting[-1].wait(240), (tmp_path / "output").read_text()
        assert (status, "done 4 games\n" in text, " Elo\n" in text) == (0, True, True), text
    finally:
        for process in lasting:
            process.kill()
            process.wait()
        cluster.close()
