"""Work rates over the last minute."""

from ringraft.base.clock import ManualClock
from ringraft.telemetry.rates import WINDOW_S, Rates
from tests.telemetry.entries import applied


def test_rates_cover_the_last_minute():
    clock = ManualClock()
    rates = Rates(clock)
    for _ in range(120):
        clock.advance_ms(1000)
        rates.applied(applied("WORK_ADDED", "WORK_ADDED", "WORK_COMPLETED", "HOST_ONLINE"))
    assert rates.per_minute()["added_per_minute"] == 120
    assert rates.per_minute()["completed_per_minute"] == 60
    assert len(rates._seconds) <= WINDOW_S
    clock.advance_ms(60_000)
    assert rates.per_minute()["added_per_minute"] == 0
