"""When a provider's list is due."""

from ringraft.pools import pacing
from ringraft.pools.providers.slurm import SSH_PACE


def test_lists_through_ssh_come_soon_after_a_change_and_then_ever_more_seldom():
    poll, listed_s = pacing.Poll(ended_ms=1_000_000), []
    for now_ms in range(1_000_000, 2_000_000, 1000):
        if poll.is_due(now_ms, pacing.list_ms(SSH_PACE, poll, 1_000_000)):
            poll.end(now_ms, None)
            listed_s.append(now_ms // 1000 - 1000)
    assert listed_s == [10, 20, 40, 80, 160, 320, 620, 920]
