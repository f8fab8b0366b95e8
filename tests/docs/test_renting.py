"""Rents a machine from the mock with the commands of ``docs/how-to/rent-gpus.md``. Only the port differs."""

import os
import re
import signal
import subprocess
import sys

import pytest

from tests.docs.pages import assert_output_is_true, code, files
from tests.integration.cluster import ROOT, clean_environment
from tests.node.processes import free_ports
from tests.waiting import eventually

PAGE = "docs/how-to/rent-gpus.md"
END_S = 600


@pytest.fixture
def terminal(tmp_path):
    """Runs a script in a mock clone until it has printed a text, or else to its end. Returns its output."""
    for name, words in (("bin/ringraft", "-m ringraft"), (".venv/bin/python", "")):
        script = tmp_path / name
        script.parent.mkdir(parents=True)
        script.write_text(f'#!/bin/sh\nexec "{sys.executable}" {words} "$@"\n')
        script.chmod(0o755)
    (tmp_path / "pool.yaml").write_text(files(PAGE)["pool.yaml"])
    environment, shells = clean_environment() | {"PYTHONPATH": str(ROOT)}, []

    def run(script, until=None):
        log = tmp_path / f"{len(shells)}.log"
        with log.open("w") as out:
            shell = subprocess.Popen(
                ["bash", "-ec", script], cwd=tmp_path, env=environment, stdout=out, stderr=out, start_new_session=True
            )
        shells.append(shell)
        if until is None:
            assert shell.wait(END_S) == 0, log.read_text()
        else:
            eventually(lambda: until in log.read_text())
        return log.read_text()

    yield run
    for shell in reversed(shells):
        if shell.poll() is None:
            os.killpg(shell.pid, signal.SIGINT)
            shell.wait(END_S)


@pytest.mark.long
@pytest.mark.timeout(2 * END_S)
def test_the_documented_pool_rents_a_machine_runs_a_command_and_gives_it_back(terminal):
    mock, cluster, *commands = code(PAGE, "bash")
    flags = re.search(r"--set .*", terminal(mock, until="output.log"))[0]
    port = free_ports(3)[0]
    terminal(cluster.replace("$FLAGS", f"{flags} --port {port}"), until="in another terminal")
    script = re.sub(r":877(\d)", lambda found: f":{port + int(found[1])}", "".join(commands))
    # The leader looks at its pools once a second, and a script can run the job and ask sooner than that.
    show = "bin/ringraft pool show cheap"
    output = terminal(script.replace(show, f"until [[ $({show}) = *'(1 running)'* ]]; do sleep 1; done; {show}"))
    assert re.search(r"^hello$", output, re.MULTILINE), output
    assert re.search(r"^machines +1 \(1 running\)", output, re.MULTILINE), output
    assert re.search(r"^result +passed$", output, re.MULTILINE) and "games per dollar" in output, output
    assert "warning: no worker is registered yet" in output, output
    assert "pool cheap is removed" in output
    assert_output_is_true(PAGE, output)
