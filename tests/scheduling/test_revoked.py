"""A program that has lost its lease keeps its room until it exits."""

import msgpack
import pytest

from chaos.sim.scheduling.leader import Leader
from chaos.sim.scheduling.run import requirements
from ringraft import __version__
from ringraft.state import commands as ops
from ringraft.state.model import NewItem

LEASE_MS = 30_000
CAPABILITIES = msgpack.packb({"gpus": [{"name": "A100", "vram_gb": 80}], "cpus": 8})


def registration(name, incarnation=1, version=__version__):
    return ops.RegisterNode(name, incarnation, ("worker",), None, CAPABILITIES, (), version, slots=4)


def claim(leader, name="w1"):
    return dict(leader.claim(ops.Claim(name, None, 1, LEASE_MS, None)) or ())


def renewal(token, has_exited=False):
    return ops.Renew("w1", (ops.LeaseRef("old", token, has_exited=has_exited),))


def running(gpus=1, cpus=0, version=__version__):
    leader = Leader()
    leader.do(registration("w1", version=version))
    for work_id in ("old", "next"):
        leader.do(ops.Add(NewItem("job", b"\x80", work_id, requirements=requirements(gpus, cpus=cpus))))
    token = claim(leader)["old"]
    leader.do(ops.Start("old", token))
    return leader, token


@pytest.mark.parametrize("needs", [(1, 0), (0.75, 0), (0, 8)])
@pytest.mark.parametrize("end", [lambda _: ops.Cancel("old"), lambda token: ops.TimeOut("old", token, "hung")])
def test_the_next_item_waits_for_the_exit_also_under_a_new_leader(needs, end):
    leader, token = running(*needs)
    leader.do(end(token))
    leader.elect()
    assert not claim(leader) and "it waits for old to exit" in leader.why("next")
    leader.do(renewal(token, has_exited=True))
    assert "next" in claim(leader)


def test_the_room_is_taken_only_for_as_long_as_the_worker_names_the_program():
    leader, token = running()
    leader.do(ops.Cancel("old"))
    for _ in range(3):
        leader.now_ms += LEASE_MS // 2
        leader.do(renewal(token))
        assert not claim(leader)
    leader.now_ms += LEASE_MS
    leader.do(ops.Tick())
    assert "next" in claim(leader)


def test_a_restarted_worker_has_no_programs():
    leader, _ = running()
    leader.do(ops.Cancel("old"))
    leader.do(registration("w1", 2))
    assert "next" in claim(leader)


def test_an_item_that_is_cancelled_during_its_upload_takes_no_room():
    leader, token = running()
    leader.do(renewal(token, has_exited=True))
    leader.do(ops.Cancel("old"))
    assert "next" in claim(leader)


@pytest.mark.parametrize("version", ["0.8.0", ""])
def test_a_worker_that_may_never_report_the_exit_gets_the_next_item_at_once(version):
    leader, _ = running(version=version)
    leader.do(ops.Cancel("old"))
    assert "next" in claim(leader)


@pytest.mark.parametrize("other_gpus", [1, 0.5])
def test_a_retry_keeps_its_gpu_from_its_owners_less_urgent_job(other_gpus):
    leader, token = running()
    leader.do(ops.Cancel("next"))
    leader.do(ops.Add(NewItem("job", b"\x80", "low", priority=10, requirements=requirements(other_gpus))))
    leader.now_ms += 5000
    leader.do(ops.Fail("old", token, "crashed", True))
    assert not claim(leader) and "reserved for old" in leader.why("low")
    leader.now_ms += 1000
    leader.do(ops.Tick())
    assert "old" in claim(leader)


def failed_gang(end):
    """A gang on w1 and w2 has lost its first member, and a less urgent job waits. Return the other's token too."""
    leader, one_gpu = Leader(), requirements(1)
    for name in ("w1", "w2"):
        leader.do(registration(name))
    fields = {"requirements": one_gpu, "grace_ms": 60_000, "gang_size": 2, "gang_timeout_ms": 60_000}
    leader.do(ops.Add(NewItem("job", b"\x80", "gang", **fields)))
    tokens = {name: token for name in ("w1", "w2", "w1") for token in claim(leader, name).values()}
    leader.do(ops.Start("gang", min(tokens.values())))
    leader.do(ops.Add(NewItem("job", b"\x80", "low", priority=10, requirements=one_gpu)))
    leader.now_ms += 5000
    leader.do(end("gang", tokens["w1"]))
    return leader, tokens["w2"]


@pytest.mark.parametrize("end", [ops.Release, lambda *lease: ops.Fail(*lease, "crashed", True)])
def test_a_gang_keeps_its_turn_while_a_member_saves_and_starts_when_that_is_done(end):
    leader, token = failed_gang(end)
    assert not claim(leader) and "must first hear of its end, and save" in leader.why("gang")
    for _ in range(3):
        leader.do(ops.SaveCheckpoint("gang", token, hold_ms=15_000))
        leader.now_ms += 5000
        leader.do(ops.Renew("w2", (ops.LeaseRef("gang", token),)))
        assert not claim(leader)
    leader.do(ops.SaveCheckpoint("gang", token, hold_ms=0))
    leader.do(ops.Renew("w2", (ops.LeaseRef("gang", token, has_exited=True),)))
    assert not claim(leader)
    leader.now_ms += 2000
    leader.do(ops.Tick())
    assert "gang" in claim(leader) | claim(leader, "w2")


def test_a_job_that_crashes_at_once_keeps_no_gpu_idle():
    leader, token = running()
    leader.do(ops.Cancel("next"))
    leader.do(ops.Add(NewItem("job", b"\x80", "low", priority=10, requirements=requirements(1))))
    leader.do(ops.Fail("old", token, "crashed", True))
    assert "low" in claim(leader)


def test_a_retry_names_the_worker_that_it_avoids_when_the_others_are_drained():
    leader, token = running()
    leader.do(registration("w2"))
    leader.do(ops.Fail("old", token, "crashed", True))
    leader.do(ops.DrainNode("w2"))
    assert "it avoids w1, and every other suitable worker is drained (w2)" in leader.why("old")


def test_the_time_until_the_exit_counts_for_the_share():
    leader, _ = running()
    leader.do(ops.Cancel("old"))
    leader.keep_up()
    leader.now_ms += 10_000
    leader.keep_up()
    assert leader.scheduler.memory.ledger.accounts["gpu", ""].recent_ms == pytest.approx(10_000)


@pytest.mark.parametrize(
    ("end", "seems_short"),
    [
        (lambda token: ops.Complete("old", token, b"\x80"), True),
        (lambda token: ops.Release("old", token), False),
        (lambda _: ops.Cancel("old"), False),
        (lambda _: ops.NodeStatus("w1", 1, False), False),
    ],
)
def test_a_run_that_is_cut_short_does_not_show_how_long_jobs_take(end, seems_short):
    leader, token = running()
    account = ("gpu", "", "job/", "")
    leader.keep_up()
    leader.now_ms += 10_000
    leader.do(end(token))
    if leader.scheduler.revoked.by_worker:
        leader.do(renewal(token, has_exited=True))
    for _ in range(3):
        leader.keep_up()
        assert leader.scheduler.memory.ledger.may_take_days(account) != seems_short
        leader.now_ms += LEASE_MS
        leader.do(ops.Tick())
