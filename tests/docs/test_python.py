"""Runs the programs of ``docs/python.md`` as written, against a real node."""

from __future__ import annotations

import re
import signal
import subprocess
import sys
from pathlib import Path

from tests.integration.cluster import ROOT, Cluster, clean_environment, eventually

PROGRAMS = re.findall(r"^```python\n(.*?)^```", (ROOT / "docs" / "python.md").read_text(), re.MULTILINE | re.DOTALL)
SAID = ["COMPLETED {'pixels': 2000}", "{'pixels': 7000} PENDING\nn1", "at work on cat.png"]
"""The expected output of the programs that exit by themselves."""


def begin(program: str, cluster: Cluster, output: Path) -> subprocess.Popen[bytes]:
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
            lasting.append(begin(program, cluster, tmp_path / f"lasting{number}"))
        ending = [program for program in PROGRAMS if "until Ctrl-C" not in program]
        for program, said in zip(ending, SAID, strict=True):
            process = begin(program, cluster, tmp_path / "said")
            code, text = process.wait(60), (tmp_path / "said").read_text()
            assert (code, said in text) == (0, True), text
        heard = tmp_path / "lasting1"
        eventually(lambda: heard.read_text().count("completed") == 5 and "n1 leads since" in heard.read_text())
        for process in lasting:
            process.send_signal(signal.SIGINT)
            process.wait(20)
    finally:
        for process in lasting:
            process.kill()
            process.wait()
        cluster.close()
