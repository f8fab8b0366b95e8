"""An item that is brought back from the archive is read after its rerun."""

import pytest

from ringraft.data.comparison.rows import add_items
from ringraft.data.comparison.table import Builder
from ringraft.state import commands as ops
from tests.state.support import Queue, new_item


@pytest.mark.parametrize("order", ["ab", "ba"])
def test_the_extremes_of_a_resumed_rerun_include_the_earlier_items_in_any_order(order):
    queue = Queue()
    queue.done(ops.Add(new_item("a")))
    queue.done(ops.Cancel("a"))
    queue.done(ops.Add(new_item("b", rerun_of="a", resumes=True)))
    extremes = {("a", ""): {"min.loss": 8, "max.loss": 9}, ("b", ""): {"min.loss": 6, "max.loss": 7}}
    builder, items = Builder(2), [queue.machine.tables.items[name] for name in order]
    list(add_items(builder, items, {}, extremes, {}))
    list(builder.finish())
    row = builder.table.row(0)
    assert (builder.table.work_ids, row["min.loss"], row["max.loss"]) == (["b"], 6, 9)
