"""The scripts of examples/katago, with stand-ins for KataGo and, if it is installed, with KataGo itself."""

import json
import math
import os
import shutil
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from ringraft.games import manifest, viewer
from ringraft.worker.inherited import search_path

EXAMPLE = Path(__file__).parents[2] / "examples" / "katago"

SELFPLAY = """#!/bin/sh
while [ $# -gt 0 ]; do
    case $1 in -models-dir) models=$2 ;; -output-dir) out=$2 ;; esac
    shift
done
# Like KataGo: write below a directory that is named after the newest network, or else "random".
net=$(ls "$models" | tail -1)
out=$out/${net:-random}
mkdir -p "$out/tdata" "$out/sgfs"
echo "(;SZ[2]PB[n]PW[n]RE[B+4];B[ba];W[aa]C[0.25 0.75 0.00 -1.5];B[ab];W[])" > "$out/sgfs/1.sgfs"
echo "(;SZ[2]PB[n]PW[n]RE[0];B[];W[])" >> "$out/sgfs/1.sgfs"
cp games.npz "$out/a.tmp" && mv "$out/a.tmp" "$out/tdata/a.npz"
"""

MATCH = """#!/bin/sh
for out; do :; done
cat > "$out/1.sgfs" << END
(;PB[candidate]PW[opponent]RE[B+R];B[aa]C[0.5];W[bb])
(;PB[candidate]PW[opponent]RE[B+R];B[aa]C[0.6];W[bb])
(;PB[opponent]PW[candidate]RE[B+3];B[aa];W[bb])
(;PB[opponent]PW[candidate]RE[W+3];B[aa];W[cc])
(;PB[opponent]PW[candidate]RE[0];B[aa];W[dd])
END
"""

TRAIN = """
import json, sys
options = dict(zip(sys.argv, sys.argv[1:]))
loss, samples = float(open("loss").read()), int(options["-samples-per-epoch"])
with open(options["-traindir"] + "/metrics_train.json", "a") as file:
    print(json.dumps({"nsamp": samples, "loss": loss, "p0loss": 2, "vloss": 1}), file=file)
sums = {"loss_sum": 4 * loss, "p0loss_sum": 8, "vloss_sum": 4}
with open(options["-traindir"] + "/checkpoint.ckpt", "w") as file:
    json.dump({"global_step_samples": samples, "extra_stats": {"sums": sums, "weights": dict.fromkeys(sums, 4)}}, file)
"""

EXPORT = """
import shutil, sys
options = dict(zip(sys.argv, sys.argv[1:]))
for name in ("metadata.json", "model.bin"):
    shutil.copy(options["-checkpoint"], options["-export-dir"] + "/" + name)
"""


def put(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)


@pytest.fixture
def game(tmp_path):
    shutil.copytree(EXAMPLE, tmp_path, dirs_exist_ok=True)
    put(tmp_path / ".venv/bin/python", f'#!/bin/sh\nexec "{sys.executable}" "$@"\n')
    return tmp_path


def output(game, script, *arguments):
    environment = {"PATH": search_path(), "PYTHONDONTWRITEBYTECODE": "1", "TORCH_FORCE_NO_WEIGHTS_ONLY_LOAD": "1"}
    environment["OMP_NUM_THREADS"] = "1"
    environment["RINGRAFT_CHECKPOINT_DIR"] = str(game / "saves")
    return subprocess.check_output(["bash", script, *map(str, arguments)], cwd=game, env=environment, text=True)


def result(game, script, *arguments):
    return json.loads(output(game, script, *arguments).splitlines()[-1])


def train(game, files, total_rows, network="b2c16", samples_max=10**6, epoch_samples=10**6):
    """One training with batches of 8 and 3 samples for each row, in a directory as clean as an item's."""
    for name in ("shuffled", "scratch", "out"):
        shutil.rmtree(game / name, ignore_errors=True)
    for name in ("state", "out", "saves"):
        (game / name).mkdir(exist_ok=True)
    params = (5, network, 3, 8, 1, samples_max, epoch_samples, 2)
    return result(game, "train.sh", "state", files, total_rows, "out", "metrics", *params)


@pytest.fixture
def trainer(game):
    """Stand-ins for the training scripts, and a window of 100 rows."""
    for name, text in {"shuffle.py": "", "train.py": TRAIN, "export_model_pytorch.py": EXPORT}.items():
        put(game / "KataGo/python" / name, text)
    put(game / "loss", "9")
    (game / "window").mkdir()
    np.savez(game / "window/games.npz", globalInputNC=np.zeros((100, 1)))
    return game


def announced(game, network=""):
    """The lines of a self-play whose stand-in writes two games with 7 rows."""
    put(game / "katago", SELFPLAY)
    (game / "models" / network).mkdir(parents=True)
    (game / "out").mkdir()
    np.savez(game / "games.npz", globalTargetsNC=np.repeat([[1] * 64, [2] * 64], [4, 3], axis=0))
    return [json.loads(line) for line in output(game, "selfplay.sh", "models", 1, "out", 5, 8, 1).splitlines()]


@pytest.mark.parametrize("network", ["", "00000001-ab"])
def test_selfplay_announces_each_file_with_its_games_and_its_network(game, network):
    first = announced(game, network)[0]
    assert Path(first.pop("file")) == game / "out" / (network or "random") / "tdata/a.npz"
    assert first == {"games": 2, "rows": 7, "model": network, "stats": {"first_player_wins": 0.5, "moves": 3}}


def test_the_viewer_gets_boards_with_captures_and_values_for_black(game):
    sgfmill = pytest.importorskip("sgfmill")
    (game / "sgfmill").symlink_to(Path(sgfmill.__file__).parent)
    won, drawn = viewer.parse(Path(announced(game)[-1]["file"]).read_bytes())["games"]
    assert (won["result"], drawn["result"]) == ("B+4", "Draw")
    assert won["moves"][2:] == [
        {"board": ["OX", ".."], "move": "W A2", "value": 0.5},
        {"board": [".X", "X."], "move": "B A1"},
        {"board": [".X", "X."], "move": "W pass"},
    ]


def test_a_match_is_counted_from_the_candidate_s_side(game):
    put(game / "katago", MATCH)
    counts = result(game, "match.sh", "net", "random", 5, 1, ".", 5, 8, 1)
    assert counts == {"wins": 3, "draws": 1, "losses": 1, "distinct": 4}


def test_a_training_reports_its_losses(trainer):
    losses = {"loss": 9, "policy_loss": 2, "value_loss": 1}
    assert train(trainer, "window", 100) == {"model": "net", "samples": 300, "passes": 3} | losses
    assert json.loads((trainer / "metrics").read_text()) == {"step": 300} | losses


def test_a_diverged_training_reports_nan(trainer):
    put(trainer / "loss", "nan")
    assert math.isnan(train(trainer, "window", 100)["loss"])


def test_a_training_is_as_long_as_the_new_rows_in_its_window_allow(trainer):
    """The rows of a training that had too few count for the next. Fewer rows than before mean an imported state."""
    samples = [train(trainer, "window", total).get("samples") for total in (5000, 5010, 5040, 50)]
    assert samples == [300, None, 120, 150]


@pytest.mark.parametrize(
    ("total_rows", "new_rows", "expected"),
    [
        (200_000, 50_000, 250_000),
        (2_400_000, 1_200_000, 1_200_000),
        (15_000_000, 1_200_000, 2_298_000),
        (9**9, 1, 3e6),
    ],
    ids=["the least", "without the random games", "KataGo's formula", "all that there is"],
)
def test_the_window_grows_with_the_run_and_has_every_new_row(game, total_rows, new_rows, expected):
    (game / "window").mkdir()
    np.savez(game / "window/games.npz", globalInputNC=np.zeros((3_000_000, 0)))
    command = [sys.executable, "report.py", "window", "window", str(total_rows), str(new_rows)]
    assert int(subprocess.check_output(command, cwd=game)) == pytest.approx(expected, rel=0.001)


COUNTS_EPOCHS = """
import os
from pathlib import Path
state = Path(options["-traindir"])
(state / "checkpoint_prev0.ckpt").touch()
saved = json.loads((state / "checkpoint.ckpt").read_text()) if (state / "checkpoint.ckpt").exists() else {}
samples += saved.get("global_step_samples", 0)
if os.path.exists(f"dies-at-{samples}"):
    sys.exit(1)
"""


def test_a_training_has_a_limit_and_resumes_after_its_last_epoch(trainer):
    put(trainer / "KataGo/python/train.py", TRAIN.replace("sums = {", COUNTS_EPOCHS + "sums = {"))
    (trainer / "dies-at-240").touch()
    with pytest.raises(subprocess.CalledProcessError):
        train(trainer, "window", 100, samples_max=240, epoch_samples=100)
    assert os.listdir(trainer / "saves") == ["epoch-2"]
    shutil.rmtree(trainer / "state")
    (trainer / "dies-at-240").rename(trainer / "dies-at-80")
    assert train(trainer, "window", 100, samples_max=240, epoch_samples=100)["samples"] == 240
    assert sorted(os.listdir(trainer / "state")) == ["checkpoint.ckpt", "network", "rows"]


def test_the_real_run_calls_the_same_scripts_on_gpus():
    small, real = (manifest.parse((EXAMPLE / name).read_bytes()) for name in ("game.yaml", "real.yaml"))
    for name, stage in real.stages.items():
        assert tuple(word for word in stage.command if word != "full") == small.stages[name].command
        assert stage.asks_for_gpu and stage.files == small.stages[name].files


def test_a_state_is_not_continued_under_the_name_of_another_network(trainer, capfd):
    train(trainer, "window", 100, "b4c32")
    with pytest.raises(subprocess.CalledProcessError):
        train(trainer, "window", 200, "b6c96")
    assert "this run trains b4c32" in capfd.readouterr().err


def first_file(game, out):
    """Run KataGo's self-play until it has announced a file, and return that line."""
    (game / out).mkdir()
    arguments = ["bash", "selfplay.sh", "models", "1", out, "5", "8", "1"]
    with subprocess.Popen(arguments, cwd=game, env={"PATH": search_path()}, stdout=subprocess.PIPE) as program:
        line = json.loads(program.stdout.readline())
        program.terminate()
        program.communicate()
    return line


@pytest.mark.long
@pytest.mark.timeout(600)
def test_katago_plays_with_the_network_that_it_has_trained(game):
    engine, source = shutil.which("katago", path=search_path()), os.environ.get("KATAGO_SOURCE")
    put(game / ".venv/bin/python", '#!/bin/sh\nexec python3 "$@"\n')
    probe = ["python3", "-c", "import torch, psutil, packaging, numpy; exit(numpy.__version__ >= '2.3')"]
    if not engine or not source or subprocess.run(probe, env={"PATH": search_path()}, check=False).returncode:
        pytest.skip("needs katago on PATH, its repository in KATAGO_SOURCE, and a python3 with what setup.sh installs")
    (game / "katago").symlink_to(engine)
    (game / "KataGo").symlink_to(source)
    (game / "models").mkdir()
    rows = first_file(game, "first")["rows"]
    trained = train(game, "first", rows)
    assert trained["samples"] > rows and 0 < trained["policy_loss"] < trained["loss"] < math.inf
    shutil.copytree(game / "out/net", game / "models/00000001-ab")
    assert first_file(game, "second")["model"] == "00000001-ab"
    counts = result(game, "match.sh", game / "out/net", "random", 2, 1, "match", 5, 8, 1)
    assert counts["wins"] + counts["draws"] + counts["losses"] == 2
