"""The wall clock that ignores brief jumps of the system's."""

import pytest

from ringraft.base.clock import STEP_LASTS_S, SteadyTime

DAY_S = 86_400


class Machine:
    def __init__(self):
        self.uptime_s, self.offset_s = 5.0, 1e9
        self.steady = SteadyTime(lambda: self.uptime_s + self.offset_s, lambda: self.uptime_s)

    def after(self, seconds, step_s=0):
        """The steady clock's difference from the original time."""
        self.uptime_s += seconds
        self.offset_s += step_s
        return self.steady.now_s() - self.uptime_s - 1e9


@pytest.mark.parametrize("step_s", [DAY_S, -DAY_S, 10])
def test_a_jump_that_is_undone_is_never_seen_however_often_it_comes(step_s):
    machine = Machine()
    for _ in range(3):
        assert (machine.after(1, step_s), machine.after(STEP_LASTS_S - 1)) == (0, 0)
        assert machine.steady.ignored_s() == step_s
        assert (machine.after(0.5, -step_s), machine.steady.ignored_s()) == (0, 0)


def test_a_step_that_lasts_is_followed_and_so_is_drift():
    machine = Machine()
    assert [machine.after(1, 0.5) for _ in range(20)][-1] == 10
    assert (machine.after(1, DAY_S), machine.after(STEP_LASTS_S), machine.steady.ignored_s()) == (10, DAY_S + 10, 0)
