"""The parameters of commands, and the objective that a table is sorted by."""

import pytest

from ringraft.data import curve
from ringraft.data.comparison.fields import run_parameters
from ringraft.data.comparison.order import default_order
from ringraft.data.comparison.table import Builder


def built(rows):
    builder = Builder(len(rows))
    for number, (parameters, results) in enumerate(rows):
        builder.add(f"w{number}", "COMPLETED", None, parameters, results, {}, {}, is_text=True)
    list(builder.finish())
    return builder.table


def parameters_of(*configs):
    return {column.name: column.cells for column in built([(run_parameters(one), {}) for one in configs]).columns}


def test_rows_give_their_columns_and_an_array_its_index():
    command = ["python3", "train.py", "--rate", "{lr}", "--out={out}"]
    rows = [
        {"lr": "1e-3", "tag": "1.10", "amp": "TRUE", "id": "007"},
        {"lr": "0.5", "tag": "1.1", "amp": "", "id": "8"},
    ]
    found = parameters_of(*({"command": command, "index": n, "values": row} for n, row in enumerate(rows)))
    assert found == {"lr": [0.001, 0.5], "tag": ["1.10", "1.1"], "amp": [True, None], "id": ["007", 8]}
    assert parameters_of(*({"command": ["f", "{index}"], "index": n} for n in (3, 10))) == {"index": [3, 10]}


def test_commands_from_a_shell_loop_give_the_arguments_that_differ():
    first = {"command": ["t.py", "a.txt", "--lr", "-1", "--n=2", "+opt.wd=0.1", "--amp"], "env": {"SEED": "1"}}
    second = {"command": ["t.py", "b.txt", "--n", "2", "--lr=3", "+opt.wd=0"], "env": {"SEED": "2"}}
    assert parameters_of(first, second) == {
        "arg1": ["a.txt", "b.txt"], "lr": [-1, 3], "opt.wd": [0.1, 0], "amp": [True, None], "SEED": [1, 2],
    }  # fmt: skip


@pytest.mark.parametrize(
    ("results", "sort"),
    [
        ("seconds policy_loss loss", "loss"),
        ("train/loss loss valAccuracy", "-valAccuracy"),
        ("reward_std loss_scale win_rate", "-win_rate"),
        ("step seconds size", "seconds"),
        ("-x", "+-x"),
        ("", "None"),
    ],
)
def test_the_default_order_follows_the_names(results, sort):
    assert str(default_order(built([({}, dict.fromkeys(results.split(), 1))]))) == sort


def test_without_an_objective_the_default_order_skips_constants_and_the_seed():
    assert str(default_order(built([({}, {"players": 2, "seed": n, "time": n}) for n in (1, 2)]))) == "time"


def test_a_metric_has_diverged_from_the_first_of_its_last_values_that_are_not_finite():
    losses = [1, "NaN", 2, "Infinity", "NaN"]
    points = [{"step": 10 * n, "loss": loss, "norm": losses[n - 2]} for n, loss in enumerate(losses)]
    assert curve.divergences(points) == {"loss": {"value": "Infinity", "x": "step", "at": 30}}
    assert curve.divergences([{"a": 1}, {"b": []}, {"a": "NaN"}]) == {"a": {"value": "NaN", "x": None, "at": 2}}
