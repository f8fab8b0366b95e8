"""The loop commands with ``--all-variants`` against a fake node, and what they say when they act on one loop."""

import json
import signal

import pytest

from ringraft.cli.training import several_loops
from ringraft.client import plans
from ringraft.responses.training import PlanStarted
from tests.cli.fake_node import FakeNode
from tests.cli.kit import start_process, stop_process
from tests.waiting import HANG_S, eventually
from tests.wording import Naming

VARIANTS = ["toy.a_2p", "toy.a_3p", "toy.b_2p", "toy.b_3p"]
RUNS = [f"{variant}:e" for variant in VARIANTS]
STRANGERS = ["toy.a_2p", "toy.a_2p:else", "toys_2p:e"]


class LoopsNode(FakeNode):
    """Keeps loops whose id is ``loop-`` and their run. ``refusals`` has the answers for runs that refuse writes."""

    def __init__(self):
        super().__init__()
        self.loops, self.refusals = {}, {}
        self.shapes = {"/loop/start": PlanStarted}
        self.answers["GET", "/games/toy"] = (200, {"name": "toy", "boards": {"a": {}, "b": {}}, "variants": VARIANTS})
        self.answers["GET", "/loop/list"] = lambda *_: (200, {"items": list(self.loops.values())})
        self.answers["GET", "/loop/status"] = lambda query, _: (200, self.loop(query["id"]))
        self.answers["POST", "/loop/start"] = self._start_loop
        self._serve_write("pause", "paused", {"state": "paused"})
        self._serve_write("resume", "resumed", {"state": "running"})
        self._serve_write("cancel", "cancelled", {"state": "cancelled"})
        self._serve_write("set", "set", {"is_set": True})

    def add(self, run):
        self.loops[run] = {"id": f"loop-{run}", "config": run, "state": "running", "error": None, "busy_s": {}}
        self.loops[run]["created_at"] = "2026-01-01T00:00:00Z"

    def loop(self, name):
        return self.loops[{"toy:e": RUNS[0]}.get(name, name.removeprefix("loop-"))]

    def runs_in(self, state):
        return [run for run, loop in self.loops.items() if loop["state"] == state]

    def _start_loop(self, _, body):
        run = f"{body['board_type']}_{body.get('num_players', 2)}p:{body['name']}"
        if run in self.refusals:
            return self.refusals[run]
        self.add(run)
        return 200, {"id": f"loop-{run}"}

    def _serve_write(self, action, status, changes):
        def write(_, body):
            loop = self.loop(body["id"])
            if loop["config"] in self.refusals:
                return self.refusals[loop["config"]]
            loop |= changes
            return 200, {"id": loop["id"], "config": loop["config"], "status": status, "count": 0, "warnings": []}

        self.answers["POST", f"/loop/{action}"] = write


@pytest.fixture
def node(monkeypatch):
    monkeypatch.setattr(plans, "POLL_S", 0)
    monkeypatch.setattr(several_loops, "PAUSE_PER_LOOP_S", 0)
    with LoopsNode() as fake:
        for run in RUNS + STRANGERS:
            fake.add(run)
        yield fake


@pytest.fixture
def loop(node, run_at):
    return lambda *words: run_at(node.address, "loop", *words)


@pytest.fixture
def interrupt(node, tmp_path):
    """Run a loop command in its own process, and press Ctrl-C once a condition holds for its stderr."""

    def run(is_due, *words):
        log = tmp_path / "started.log"
        process = start_process(tmp_path, "loop", *words, "--addr", node.address)
        try:
            eventually(lambda: is_due(log.read_text()))
            process.send_signal(signal.SIGINT)
            process.wait(HANG_S)
        finally:
            stop_process(process)
        return process.returncode, log.read_text()

    return run


@pytest.mark.parametrize(
    ("argument", "runs"), [("toy:e", RUNS), ("toy.b:e", RUNS[2:]), ("toy_3p:e", RUNS[1::2]), ("toy", ["toy.a_2p"])]
)
def test_a_cancel_ends_the_selected_loops_and_no_others(node, loop, argument, runs):
    code, stdout, _ = loop("cancel", argument, "--all-variants", "--json")
    assert (code, node.runs_in("cancelled")) == (0, runs)
    assert [(row["run"], row["state"]) for row in json.loads(stdout)["items"]] == [(run, "cancelled") for run in runs]


def test_all_loops_are_paused_changed_shown_and_resumed(node, loop):
    node.loop(RUNS[3])["state"] = "done"
    assert loop("pause", "toy:e", "--all-variants")[0] == 0
    assert loop("set", "toy:e", "budget=5", "--all-variants")[0] == 0
    assert node.runs_in("paused") == [run for run, row in node.loops.items() if "is_set" in row] == RUNS[:3]
    rows = [line.split()[1:3] for line in loop("status", "toy:e", "--all-variants")[1].splitlines()[1:]]
    assert rows == [*(["paused", run] for run in RUNS[:3]), ["done", RUNS[3]]]
    assert loop("resume", "toy:e", "--all-variants")[0] == 0
    assert node.runs_in("running") == RUNS[:3] + STRANGERS


@pytest.mark.parametrize(
    ("refusal", "exit_code", "state"), [((409, "conflict"), 1, "running"), ((504, "x"), 6, "unknown")]
)
def test_a_refusal_leaves_no_other_loop_out(node, loop, refusal, exit_code, state):
    node.refusals[RUNS[1]] = refusal
    code, stdout, _ = loop("pause", "toy:e", "--all-variants", "--json", "--timeout", "0.3")
    rows = json.loads(stdout)["items"]
    assert (code, [row["state"] for row in rows]) == (exit_code, ["paused", state, "paused", "paused"])
    assert [bool(row["error"]) for row in rows] == [False, True, False, False]


def test_only_a_cancel_succeeds_when_all_loops_have_ended(loop):
    codes = [loop(command, "toy:e", "--all-variants")[0] for command in ("cancel", "cancel", "pause", "resume")]
    assert codes == [0, 0, 1, 1]


def test_an_empty_selection_names_the_unfinished_loops(loop):
    code, _, stderr = loop("cancel", "toy:typo", "--all-variants")
    assert (code, stderr) == (4, Naming("toy:typo", "toy.a_2p:e"))


@pytest.mark.parametrize("words", [("cancel",), ("pause",), ("set", "budget=5")], ids=lambda words: words[0])
def test_a_command_on_one_loop_names_its_siblings_and_the_command_for_all(node, loop, words):
    command, *settings = words
    node.loop(RUNS[3])["state"] = "done"
    code, stdout, stderr = loop(command, "toy:e", *settings)
    assert (code, stdout) == (0, "")
    assert "2 other loops: toy.a_3p:e (running), toy.b_2p:e (running)\n" in stderr
    assert stderr.endswith(" ".join(["ringraft loop", command, "toy:e --all-variants", *settings]) + "\n")


def test_a_loop_without_siblings_gets_no_note(loop):
    assert loop("cancel", "toy.a_2p:else")[2] == "loop-toy.a_2p:else (toy.a_2p:else) is cancelled\n"


def test_a_wait_reports_each_loop_while_the_first_runs_and_ctrl_c_names_those_that_go_on(node, interrupt):
    def status(query, _):
        report = node.loop(query["id"])
        if report["config"] == RUNS[1]:
            return 200, report | {"state": "failed", "error": "no torch"}
        return 200, report | {"items": {}, "activity": "training"}

    node.answers["GET", "/loop/status"] = status
    node.refusals[RUNS[3]] = (409, "conflict")
    progress = {f"{RUNS[2]}: generation 1: training", f"{RUNS[1]}: loop-{RUNS[1]} is failed: no torch"}
    code, stderr = interrupt(
        lambda text: progress <= set(text.splitlines()), "start", "toy:e", "--all-variants", "--wait"
    )
    farewell = stderr.partition("nothing was cancelled")[2]
    assert code == 130
    assert [run for run in RUNS if run in farewell] == [RUNS[0], RUNS[2]]
    assert "ringraft loop cancel toy:e --all-variants" in farewell


@pytest.mark.parametrize("words", [("toy.a:f",), ("toy:f", "--all-variants")])
def test_wait_s_ends_the_wait_and_not_the_loops(node, loop, words):
    node.answers["GET", "/loop/status"] = (200, {"state": "paused"})
    code, _, stderr = loop("start", *words, "--wait-s", "0.2")
    assert (code, stderr) == (6, Naming("nothing was cancelled", "timed out after 0.2 s"))
    assert "toy.a_2p:f" in node.runs_in("running")


def test_ctrl_c_during_the_wait_for_one_loop_says_how_to_end_it(node, interrupt):
    polls = []
    node.answers["GET", "/loop/status"] = lambda *_: polls.append(1) or (200, {"state": "paused"})
    code, stderr = interrupt(lambda _: polls, "start", "toy.a:f", "--wait")
    assert (code, stderr) == (130, Naming("goes on", "ringraft loop cancel loop-toy.a_2p:f"))


@pytest.mark.parametrize(
    ("words", "runs"),
    [
        ("toy --all-runs", RUNS + STRANGERS[:2]),
        ("toy.b --all-runs", RUNS[2:]),
        ("loop-toy.a_3p:e toys_2p:e toy.a_3p:e", [RUNS[1], "toys_2p:e"]),
        ("toy.b:e toy:else --all-variants", [*RUNS[2:], "toy.a_2p:else"]),
    ],
)
def test_one_cancel_ends_the_loops_of_a_game_or_of_several_runs(node, loop, words, runs):
    assert (loop("cancel", *words.split())[0], node.runs_in("cancelled")) == (0, runs)


@pytest.mark.parametrize(("words", "code"), [("toy:e --all-runs", 2), ("toy:e toy:typo --all-variants", 4)])
def test_a_cancel_with_a_wrong_argument_ends_nothing(node, loop, words, code):
    assert (loop("cancel", *words.split())[0], node.runs_in("cancelled")) == (code, [])
