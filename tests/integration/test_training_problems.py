"""A loop whose programs all succeed and learn nothing says so, to its commands and to a receiver."""

import json

import pytest
import yaml

from chaos.live.webhook import webhook
from tests.integration.loops import SECRET, SECURED, Loops
from tests.waiting import eventually

EVEN = '[ "$1" = "$2" ] && echo "{\\"wins\\": 0, \\"draws\\": $3, \\"losses\\": 0}" && exit\n'
GOOD = {
    "selfplay": ('[ -z "$1" ] || cat "$1" >/dev/null; echo "$2" >"$3/games"', "{model}", "{seed}", "{out}"),
    "train": ('cat "$1"/* >"$2/model"; echo "{\\"loss\\": $3}"', "{files_dir}", "{out}", "{params.loss}"),
    "match": (
        'cat "$1" "$2" >/dev/null 2>&1\n' + EVEN + 'echo "{\\"wins\\": $3, \\"draws\\": 0, \\"losses\\": 0}"',
        *("{candidate}", "{opponent}", "{num_games}"),
    ),
}
FORGETFUL = GOOD | {"selfplay": ('echo always the same >"$3/games"', *GOOD["selfplay"][1:])}
COUNTING = GOOD | {
    "train": (
        'cat "$1"/* >/dev/null; read n _ <"$2/n"; echo "$((${n:-0} + $3)) $4" | tee "$2/n" >"$5/model"',
        *("{files_dir}", "{state}", "{params.step}", "{seed}", "{out}"),
    ),
    "match": (
        'read a _ <"$1"; read b _ <"$2"; won=$((${a:-0} > ${b:-0} ? $3 : 0))\n'
        + EVEN
        + 'echo "{\\"wins\\": $won, \\"draws\\": 0, \\"losses\\": $(($3 - won))}"',
        *GOOD["match"][1:],
    ),
}
"""Each training adds ``step`` to a number, and the higher number wins."""


@pytest.fixture
def cluster(tmp_path):
    found = Loops(tmp_path, voters=1, environment=SECURED)
    found.headers = {"Authorization": f"Bearer {SECRET}"}
    try:
        voter = found.start().nodes["n1"].url.partition("//")[2]
        found.worker("w1", "--join", voter, "--set", "worker.allow_code=true", environment=SECURED)
        yield found
    finally:
        found.close()


def add_game(cluster, stages, **fields):
    directory = cluster.directory / "glue"
    directory.mkdir(exist_ok=True)
    manifest = {"name": "glue", "params": {"loss": "0.5"}, **fields}
    for stage, (script, *arguments) in stages.items():
        (directory / f"{stage}.sh").write_text(f"sleep 0.1; {script}")
        manifest[stage] = {"command": ["sh", f"{stage}.sh", *arguments]}
    (directory / "game.yaml").write_text(yaml.safe_dump(manifest))
    cluster.cli("game", "add", str(directory))


def kinds(cluster):
    return {one["kind"] for one in cluster.get("n1", "/problems?subject=glue_2p").ok()["items"]}


def test_faults_of_a_game_are_shown_and_told_and_go_when_it_is_corrected(cluster):
    with webhook() as hook:
        cluster.cli("notify", "add", f"json://{hook.address}/")
        add_game(cluster, FORGETFUL)
        loop = cluster.start_loop("glue", "endless=true", "window_games=4", "lead_games=4", "rating_share=0")
        eventually(lambda: kinds(cluster) >= {"input_ignored", "games_repeat"})
        cluster.cli("loop", "pause", loop)
        report = json.loads(cluster.cli("loop", "status", loop, "--json").stdout)
        assert report["use"]["repeated_games"] >= 6 and report["use"]["unused_games"] == 0
        [ignored] = [one for one in report["problems"] if one["kind"] == "input_ignored"]
        assert "model" in ignored["cause"] and f"ringraft work logs {loop}.g" in ignored["fix"]
        for words in (("loop", "status", loop), ("status",)):
            assert "never opened its model" in cluster.cli(*words).stdout
        eventually(lambda: hook.about("never opened its model") and hook.about("same files"))

        add_game(cluster, GOOD)
        cluster.cli("loop", "resume", loop)
        eventually(lambda: not kinds(cluster) & {"input_ignored", "games_repeat"})
        cluster.cli("loop", "set", loop, 'params={"loss": "NaN"}')
        eventually(lambda: "training_diverged" in kinds(cluster))
        eventually(lambda: hook.about("diverged"))


def test_a_loop_undoes_a_typing_error_by_itself_and_says_so_once(cluster):
    with webhook() as hook:
        cluster.cli("notify", "add", f"json://{hook.address}/")
        defaults = {"endless": True, "num_games": 60, "games_per_item": 60, "lead_games": 60, "on_collapse": "rollback"}
        add_game(cluster, COUNTING, params={"step": 1}, gate=False, loop=defaults)
        loop = cluster.cli("loop", "start", "board_type=glue").stdout.strip()
        cluster.until(loop, lambda report: report["generation"] >= 3)
        cluster.cli("loop", "set", loop, 'params={"step": -100}')
        eventually(lambda: hook.about("params.step from -100 to 1"))
        [abandoned] = cluster.get("n1", f"/loop/status?id={loop}").ok()["abandoned"]
        report = cluster.until(loop, lambda report: report["generation"] > abandoned["last"])
        assert (report["state"], report["params"]) == ("running", {})
        assert len(hook.about("went back")) == 1 and not hook.about("collapsed")
        assert "went back to generation" in cluster.cli("status").stdout
        recovered = cluster.cli("loop", "recover", f"{loop}@{abandoned['first'] - 1}", "--json")
        assert json.loads(recovered.stdout)["generation"] == abandoned["first"] - 1
