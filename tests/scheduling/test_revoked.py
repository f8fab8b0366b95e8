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


def test_a_worker_that_may_never_report_the_exit_gets_the_next_item_at_once():
    leader, _ = running(version="")
    leader.do(ops.Cancel("old"))
    assert "next" in claim(leader)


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
