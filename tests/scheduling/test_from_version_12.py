"""What waited under the rules of version 12 starts once the voters agree on the scheduler."""

import pytest

from ringraft.state import commands as ops
from ringraft.state.model import Limits
from ringraft.state.queue.decide.reservations import REPLACED_KINDS
from tests.scheduling.leader import DAY_MS, HEX
from tests.scheduling.scheduled import Scheduled
from tests.state.support import new_item, played, row


def claimed(leader, node_id, work_type):
    return leader.done(ops.Claim(node_id, (work_type,), 1, None, None))["claimed"]


@pytest.fixture
def leader():
    """A training is kept for w1, and w2 has offered to join a gang."""
    made = Scheduled(Limits(lease_default_ms=DAY_MS, lease_max_ms=DAY_MS), version=12)
    made.chosen, made.schedule = lambda claim: claim, lambda: None  # As under a leader of 0.8.
    made.done(ops.FormVoters("f", (row("v1", 12),)))
    for name in ("w1", "w2", "w3"):
        made.done(ops.RegisterNode(name, 1, ("worker",), None, b"\x80", (), "0.8.0", slots=1))
    played(made, 1, 2)
    training = {"work_type": "training", "class_key": HEX, "window": (0, 0, 5)}
    made.done(ops.Add(new_item("first", **training)))
    made.done(ops.Complete("first", made.claim("w1")[0]["lease"]["token"]))
    made.done(ops.Add(new_item("kept", **training)))
    made.done(ops.Add(new_item("gang", work_type="job", gang_size=2, gang_timeout_ms=60_000)))
    assert made.claim("w2", step_ms=1000) == []
    assert made.tables.indexes.kept and made.tables.gang_reservations
    del made.chosen, made.schedule
    return made


@pytest.mark.parametrize("has_new_leader", [False, True])
def test_a_gathering_gang_and_a_kept_training_start_after_the_upgrade(leader, has_new_leader):
    leader.done(ops.AnnounceVoter("v1", "d", 2, 13, ""))
    assert leader.tables.version == 13 and not any(leader.tables.by_kind[kind] for kind in REPLACED_KINDS)
    if has_new_leader:
        leader.change_leader()
    leader.done(ops.Tick(), 1000)
    assert not leader.tables.indexes.kept
    got = [[item["work_id"] for item in leader.claim(name)] for name in ("w2", "w3", "w2", "w1")]
    assert got == [[], ["gang"], ["gang"], ["kept"]]
    assert leader.item("gang")["attempt"] == leader.item("kept")["attempt"] == 0
