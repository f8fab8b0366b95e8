"""The items, the legend and the y axis of ``work metrics --group``."""

import pytest

from ringraft.cli.support.text_plot import Curve, text_plot
from ringraft.cli.work.metrics import _labels, _plot, _rows_with


def table(names, *rows):
    columns = [*({"name": name, "kind": "param"} for name in names), {"name": "loss", "kind": "result"}]
    fixed = {"state": "COMPLETED", "diverged": False, "error": None, "loss": 1}
    items = [{"work_id": f"w{at}", **fixed, **row} for at, row in enumerate(rows)]
    return {"columns": columns, "reruns": {}, "items": items}


def test_the_legend_has_the_parameters_that_vary_and_ids_where_they_do_not_tell(capsys):
    rows = ({"lr": 0.1, "tag": "[b]\n"}, {"lr": 0}, {"lr": 0}, {"lr": None})
    labels = _labels("sweep", table(["lr", "tag"], *rows))
    assert labels == {"w0": "lr=0.1 tag=[b]", "w1": "lr=0 w1", "w2": "lr=0 w2"}
    answer = {"x": "step", "items": [{"step": 1, "loss": 2}], "diverged": {}}
    _plot("loss", {"w0": answer, "w3": answer}, labels, is_log=False)
    assert [line.split()[1:3] for line in capsys.readouterr().out.splitlines()[1:3]] == [
        ["lr=0.1", "tag=[b]"],
        ["w3", "last"],
    ]
    assert _labels("sweep", table("abcd", dict.fromkeys("abcd", 1))) == {}


def plotted(*curves, is_log=False):
    """The top of the y axis, and the plot's last line."""
    lines = text_plot(curves, "step", 80, is_log=is_log)
    return float(lines[0].plain.split()[0]), lines[-1].plain


@pytest.mark.parametrize("diverged_at", [None, 5])
def test_a_run_that_blows_up_does_not_flatten_the_others(diverged_at):
    good, bad = Curve([(0, 20), (9, 1)]), Curve(list(enumerate([20, 1e5, 3e15, 5e15, 9e15])), diverged_at)
    assert plotted(good, bad) == (20, "beyond the y axis: B; try --log")
    assert plotted(good, bad, is_log=True)[0] == plotted(bad)[0] == 9e15


def test_curves_of_similar_size_and_beside_zeros_are_shown_whole():
    zeros = Curve([(0, 0), (9, 0)])
    top, last = plotted(zeros, zeros, Curve([]), Curve([(0, 1), (9, 2)]), Curve([(0, 1), (9, 150)]))
    assert top == 150 and "beyond" not in last


@pytest.mark.parametrize(
    ("names", "chosen"), [(["kl"], [12, 13, 14]), (["speed", "kl"], [6, 7, 12]), ([], [6, 7, 8]), (["typo"], [0, 1, 2])]
)
def test_the_first_items_that_have_the_metric_are_read(names, chosen):
    group = table([], *[{}] * 6, *[{"speed": 1}] * 6, *[{"kl": 0}] * 6) | {"metrics": ["speed", "kl"]}
    group["columns"] += [{"name": name, "kind": "metric"} for name in group["metrics"]]
    assert [row["work_id"] for row in _rows_with(group, names, 3)] == [f"w{at}" for at in chosen]
