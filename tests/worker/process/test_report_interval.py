"""How often an engine reports."""

import pytest

from ringraft.worker.plan import Stream
from ringraft.worker.process.continuous import report_interval_s
from tests.worker.cluster import leased


@pytest.mark.parametrize(
    ("loop", "model", "report_s", "interval_s"),
    [("loop-1", None, 60, 6), ("loop-1", None, 2, 2), ("loop-1", "ab", 60, 60), (None, None, 60, 60)],
)
def test_only_a_loop_without_a_model_gets_early_reports(loop, model, report_s, interval_s):
    assert report_interval_s(leased(origin={"loop": loop}), Stream(model, True, 20, report_s, bool)) == interval_s
