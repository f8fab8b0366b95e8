"""Runs the commands of README.md and ``docs/`` as written, against the nodes that they start. Only the ports differ."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.docs.pages import PAGES, assert_output_is_true, code, commands, examples, files, listed
from tests.integration.cluster import ROOT, call, clean_environment
from tests.node.processes import free_ports
from tests.waiting import eventually

README, NODES = "README.md", "docs/operations/by-hand.md"
SINGLE_NODE_COMMANDS = commands(next(block for block in code(README, "bash") if "--voter" in block))
"""The README's commands that start a single voter and a worker. Its other commands run against these nodes."""
DRILL = commands(next(block for block in code("chaos/README.md", "bash") if "drill.backup" in block))
ORDER = [README, NODES, *(page for page in PAGES if page not in (README, NODES))]
TESTED_ELSEWHERE = {
    "docs/operations/deploy.md": "tests/fleet/test_rolling.py",
    "docs/operations/upgrade.md": "tests/fleet/test_rolling.py",
    "docs/reference/fleet.md": "tests/fleet/test_rolling.py",
    "docs/reference/earlier-orchestrator.md": "tests/fleet/test_rolling.py",
    "docs/how-to/rent-gpus.md": "tests/docs/test_renting.py",
    "docs/how-to/slurm.md": "tests/integration/test_pool_providers.py",
    "docs/how-to/kubernetes.md": "tests/pools/kubernetes/test_control_plane.py",
    "docs/how-to/join-a-machine.md": "tests/docs/test_examples.py",
    "docs/how-to/large-dataset.md": "tests/docs/test_examples.py",
    "docs/how-to/private-index.md": "tests/docs/test_examples.py",
    "docs/how-to/share-gpus.md": "tests/docs/test_examples.py",
    "docs/how-to/bucket.md": "tests/integration/test_object_store.py",
    "docs/how-to/one-voter.md": "tests/fleet/test_rolling.py",
    "docs/how-to/stop-paying.md": "tests/fleet/test_rolling.py",
    "docs/operations/recover.md": "tests/integration/test_recover.py",
    "docs/tutorials/game.md": "tests/docs/test_training_pages.py",
    "docs/how-to/train.md": "tests/docs/test_training_pages.py",
    "docs/how-to/ratings.md": "tests/docs/test_training_pages.py",
    "docs/how-to/see-games.md": "tests/docs/test_training_pages.py",
    "docs/how-to/fork.md": "tests/docs/test_training_pages.py",
    "docs/how-to/datasets.md": "tests/docs/test_training_pages.py",
    "docs/how-to/roll-back.md": "tests/docs/test_training_pages.py",
    "docs/how-to/boards.md": "tests/docs/test_training_pages.py",
    "docs/how-to/kinds-of-games.md": "tests/docs/test_training_pages.py",
    "docs/how-to/league.md": "tests/docs/test_training_pages.py",
    "docs/how-to/delete.md": "tests/docs/test_training_pages.py",
    "docs/how-to/own-trainer.md": "tests/docs/test_training_pages.py",
    "docs/how-to/training-problems.md": "tests/docs/test_training_pages.py",
    "docs/how-to/repeat-a-crash.md": "tests/docs/test_training_pages.py",
    "docs/tutorials/sweep.md": "tests/run/test_dev.py",
    "docs/how-to/run-a-program.md": "tests/run/test_dev.py",
    "docs/how-to/secrets.md": "tests/run/test_dev.py",
    "docs/how-to/sweeps.md": "tests/run/test_dev.py",
    "docs/how-to/checkpoints.md": "tests/run/test_dev.py",
    "docs/how-to/several-machines.md": "tests/run/test_dev.py",
    "docs/how-to/gpus.md": "tests/run/test_dev.py",
    "ringraft dashboard": "tests/dashboard/test_dashboard_command.py",
    "docs/operations/secure.md": "tests/tls/test_secure_docs.py",
    "docs/how-to/trusted-trainings.md": "tests/tls/test_secure_docs.py",
    "ringraft data check --repair backup-files": "tests/integration/test_keeping_files.py",
    "ringraft doctor": "tests/integration/test_operators.py",
    "ringraft game check nim": "tests/worker/games/test_check.py",
    "bin/demo": "tests/cli/demo/test_processes.py",
    "ringraft notify add": "tests/integration/test_notify.py",
    "ringraft notify test": "tests/integration/test_notify.py",
    "bin/ringraft game init connect4 --example alphazero": "tests/test_wheel.py",
    "bin/ringraft game add connect4": "tests/integration/test_own_game_dev.py",
    "bin/ringraft loop start connect4 generations=3 --wait": "tests/integration/test_own_game_dev.py",
    "bin/ringraft dev": "tests/cli/demo/test_processes.py",
    "ringraft dev kill leader": "tests/cli/demo/test_processes.py",
    "prometheus --config.file=config/prometheus/prometheus.yaml": "tests/ops/test_prometheus.py",
}
"""Pages and commands that other tests run, because they need other machines or take long."""
NOT_RUN = {
    "bin/test": "this test is part of it",
    "ssh HOST systemctl status ringraft-node": "needs another machine, with systemd",
}
REFUSED = {
    r"ringraft recover (?!.*--confirm)": "--confirm",
    r"ringraft token create": "this cluster has no secret",
    r"ringraft work why too-large": "cannot run it",
    r"ringraft work why": "it is COMPLETED",
}
"""Patterns of the commands that exit with code 1 here, each with a text that it must print."""
UNTIL_CTRL_C = {
    r"ringraft(-voter|-worker| node) --": '"event":"ready"',
    r"ringraft status --watch": "leader",
    r"ringraft events post": "created hook.secret",
    r"curl -N": "data:",
}
"""Patterns of the commands that run until interrupted, each with the text that it prints once it is working."""


def commands_to_run(page: str) -> list[str]:
    """Return the commands of a page that no other test and no earlier page runs. A ``bin/`` prefix is ignored."""
    pages = [*(name for name in TESTED_ELSEWHERE if name in PAGES), *ORDER[: ORDER.index(page)]]
    typed = {*TESTED_ELSEWHERE, *NOT_RUN, *(line for other in pages for line in listed(other))}
    names = {line.removeprefix("bin/") for line in typed}
    return [line for line in listed(page) if line.removeprefix("bin/") not in names]


class Terminal:
    """A bash session in its own directory. Exported variables persist, and background commands run until ``close``."""

    def __init__(self, directory: Path, ports: dict[str, str], names: dict[str, str]) -> None:
        self.directory = directory
        self.ports = ports
        self.names = names
        """The values that replace placeholders such as ``ID``."""
        self.printed: dict[str, str] = {}
        """All that each command of ``run_all`` has printed."""
        self._pids: dict[str, str] = {}
        self._prepare()
        environment = clean_environment() | {
            "PATH": f"{directory / 'installed'}:{os.environ['PATH']}", "PYTHONPATH": str(ROOT), "HOME": str(directory),
            "RINGRAFT_ADDR": f"127.0.0.1:{ports['8770']}",
        }  # fmt: skip
        self._bash = subprocess.Popen(
            ["bash", "--norc"], cwd=directory, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )

    def _prepare(self) -> None:
        """Create the scripts of ``bin/``, the installed command, and the files that the docs assume a reader has."""
        for name, module in (
            ("installed/ringraft", "ringraft"),
            ("installed/ringraft-voter", "ringraft.cli.voter"),
            ("installed/ringraft-worker", "ringraft.cli.worker"),
            ("bin/ringraft", "ringraft"),
            ("bin/ringraft-voter", "ringraft.cli.voter"),
            ("bin/ringraft-worker", "ringraft.cli.worker"),
        ):
            script = self.directory / name
            script.parent.mkdir(exist_ok=True)
            script.write_text(f'#!/bin/sh\nexec "{sys.executable}" -m {module} "$@"\n')
            script.chmod(0o755)
        (self.directory / "installed" / "python").symlink_to(sys.executable)
        (self.directory / "my.yaml").write_text("raft: {election_min_ms: 400, election_max_ms: 800}\n")
        for name in ("net.onnx", "old/selfplay/games", "old/best.npz", "old/trainer/weights"):
            (self.directory / name).parent.mkdir(parents=True, exist_ok=True)
            (self.directory / name).write_text(name)
        (self.directory / "train.py").write_text("print('trained')\n")

    def type(self, line: str) -> str:
        """Run a command and return its output.

        It must exit as expected, or, if it keeps running, print its ready text.
        """
        here = re.sub(r"\b[89]77\d\b", lambda found: self.ports[found[0]], line)
        for name, value in self.names.items():
            here = re.sub(rf"\b{name}\b", value, here)
        if here.startswith("curl "):
            here = here.replace("curl", "curl --fail-with-body", 1)
        for pattern, ready_text in UNTIL_CTRL_C.items():
            if re.match(pattern, line.removeprefix("bin/")):
                return self._start_in_background(here, ready_text)
        code, output = self._evaluate(f"{{ {here}\n}} >output 2>&1 </dev/null; echo $?"), self._read_output("output")
        refusal = next((text for pattern, text in REFUSED.items() if re.match(pattern, line.removeprefix("bin/"))), "")
        assert (code, refusal in output) == ("1" if refusal else "0", True), f"{line}\nended with {code}:\n{output}"
        return output

    def _start_in_background(self, line: str, ready_text: str) -> str:
        port = re.search(r" --(?:port|bind \S+:)\s*(\d+)", line)
        name = port[1] if port else f"command{len(self._pids)}"
        if name in self._pids:  # Stop the earlier command that uses this port.
            self._evaluate(f"kill {self._pids[name]}; wait {self._pids[name]}; echo $?")
        (self.directory / name).write_text("")  # The shell empties it only after it has answered.
        self._pids[name] = self._evaluate(f"{line} >{name} 2>&1 </dev/null & echo $!")
        eventually(lambda: ready_text in self._read_output(name))
        return self._read_output(name)

    def _read_output(self, name: str) -> str:
        return (self.directory / name).read_text("utf-8")

    def _evaluate(self, script: str) -> str:
        assert self._bash.stdin is not None and self._bash.stdout is not None
        self._bash.stdin.write(f"{script}\n")
        self._bash.stdin.flush()
        return self._bash.stdout.readline().strip()

    def close(self) -> None:
        self._bash.communicate(f"kill -9 {' '.join(self._pids.values())} 2>/dev/null; wait", 20)


def for_each_peer(line: str) -> list[str]:
    """Expand a voter's command into one command for each of its ``--peers``."""
    peers = re.search(r"--peers (\S+)", line)
    if peers is None or "ringraft-voter" not in line:
        return [line]
    pairs = [pair.split("=") for pair in peers[1].split(",")]
    (first, there), rest = pairs[0], line.partition(" --peers")[2]
    begin = line.partition(" --peers")[0]
    return [f"{begin.replace(there, address).replace(first, name)} --peers{rest}" for name, address in pairs]


def test_excluded_commands_are_still_documented_and_their_tests_exist() -> None:
    lines = {line for page in PAGES for line in listed(page)}
    assert {*TESTED_ELSEWHERE, *NOT_RUN} <= lines | set(PAGES)
    assert [path for path in TESTED_ELSEWHERE.values() if not (ROOT / path).exists()] == []


def port_map() -> dict[str, str]:
    """Map each port that the docs mention to a free one."""
    lines = [*DRILL, *(line for page in PAGES for line in listed(page))]
    named = sorted({port for line in lines for port in re.findall(r"\b[89]77\d\b", line)})
    return dict(zip(named, map(str, free_ports(len(named))), strict=True))


def run_all(terminal: Terminal, lines: list[str]) -> None:
    for line in lines:
        output = terminal.type(line)
        terminal.printed[line] = terminal.printed.get(line, "") + output
        if found := re.search(r"--confirm (\S+)", output):
            terminal.names["CLUSTER_ID"] = found[1]


def check_output(terminal: Terminal, page: str) -> None:
    """Check the output of the blocks that this terminal has run. Other tests check those of ``TESTED_ELSEWHERE``."""
    for block, _ in examples(page, "bash"):
        if commands(block)[-1] in terminal.printed:
            assert_output_is_true(page, "".join(terminal.printed.values()), block)


def test_every_command_of_the_readme_works(tmp_path: Path) -> None:
    terminal = Terminal(tmp_path, port_map(), {})
    try:
        run_all(terminal, SINGLE_NODE_COMMANDS)
        run_all(terminal, [line for line in commands_to_run(README) if line not in SINGLE_NODE_COMMANDS])
        check_output(terminal, README)
    finally:
        terminal.close()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Terminal]:
    """The cluster that ``NODES`` starts, with one completed item to fill the placeholders ``ID`` and ``SHA256``."""
    terminal = Terminal(tmp_path_factory.mktemp("nodes"), port_map(), {})
    try:
        run_all(terminal, [each for line in listed(NODES) for each in for_each_peer(line)])
        check_output(terminal, NODES)
        terminal.type("ringraft work add selfplay board_type=hex5 num_players=2 num_games=1 --id first --wait")
        item = call(f"http://127.0.0.1:{terminal.ports['8770']}", "GET", "/work/item/first").ok()
        terminal.names |= {"ID": "first", "SHA256": item["artifacts"][0]["sha256"]}
        yield terminal
    finally:
        terminal.close()


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("page", [page for page in ORDER if page not in (README, NODES) and commands_to_run(page)])
def test_every_command_of_a_page_works(page: str, cluster: Terminal, tmp_path: Path) -> None:
    terminal = Terminal(tmp_path, cluster.ports, dict(cluster.names))
    for text in code(page, "yaml"):
        (tmp_path / "mine.yaml").write_text(text)
    for name, text in files(page).items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text.replace("/path/to", str(tmp_path)))
    try:
        run_all(terminal, commands_to_run(page))
        check_output(terminal, page)
    finally:
        terminal.close()
    # A page's campaign would keep the machine busy for all later pages.
    url = f"http://127.0.0.1:{cluster.ports['8770']}"
    for campaign in call(url, "GET", "/campaigns").ok()["items"]:
        if campaign["state"] == "ACTIVE":
            call(url, "POST", f"/campaigns/{campaign['campaign_id']}/cancel", {}).ok()


@pytest.mark.long
def test_the_drill_of_a_lost_majority_works(cluster: Terminal) -> None:
    run_all(cluster, DRILL)
