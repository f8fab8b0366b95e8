"""``work compare --over``."""

import pytest

from ringraft.cli.work.means import means_of
from ringraft.responses.work import Comparison
from tests.cli.responses import whole


def test_a_repeated_seed_counts_once():
    columns = [{"name": "seed", "kind": "param"}, {"name": "loss", "kind": "metric"}]
    rows = [
        {"work_id": f"s-{number}", "state": "COMPLETED", "diverged": False, "seed": seed, "loss": loss}
        for number, (seed, loss) in enumerate([(1, 0.5), (1, 1.5), (2, 3)])
    ]
    table = whole(Comparison, columns=columns, items=[row | {"error": None} for row in rows])
    [group] = means_of(table, ["seed"], None, None)["groups"]
    # The two seeds have 1 and 3, and Student's quantile for one degree of freedom is 12.706.
    expected = {"mean": 2, "sd": 2**0.5, "low": 2 - 12.706, "high": 2 + 12.706, "count": 2}
    assert group["values"]["loss"] == pytest.approx(expected, abs=0.001) and group["repeated"] == 1
