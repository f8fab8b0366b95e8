"""The legend of ``work metrics --group``."""

from ringraft.cli.work.metrics import _labels, _plot


def table(names, *rows):
    columns = [*({"name": name, "kind": "param"} for name in names), {"name": "loss", "kind": "result"}]
    return {"columns": columns, "items": [{"work_id": f"w{at}", "loss": 1, **row} for at, row in enumerate(rows)]}


def test_the_legend_has_the_parameters_that_vary_and_ids_where_they_do_not_tell(capsys):
    rows = ({"lr": 0.1, "tag": "[b]\n"}, {"lr": 0}, {"lr": 0}, {"lr": None})
    labels = _labels("sweep", table(["lr", "tag"], *rows))
    assert labels == {"w0": "lr=0.1 tag=[b]", "w1": "lr=0 w1", "w2": "lr=0 w2"}
    answer = {"x": "step", "items": [{"step": 1, "loss": 2}]}
    _plot("loss", {"w0": answer, "w3": answer}, labels, is_log=False)
    assert [line.split()[1:3] for line in capsys.readouterr().out.splitlines()[1:3]] == [
        ["lr=0.1", "tag=[b]"],
        ["w3", "last"],
    ]
    assert _labels("sweep", table("abcd", dict.fromkeys("abcd", 1))) == {}
