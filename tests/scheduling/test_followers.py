"""Work that goes on in steps keeps its turn from one step's exit until the next is ready."""

import pytest

from chaos.sim.scheduling.leader import Leader
from chaos.sim.scheduling.run import requirements
from ringraft.scheduling.workers import UPLOAD_WAIT_MS
from ringraft.state import commands as ops
from ringraft.state.model import NewItem
from tests.scheduling.test_revoked import registration


def job(work_id, gpus=1, **fields):
    return NewItem("job", b"\x80", work_id, requirements=requirements(gpus), **fields)


def claim(leader):
    return dict(leader.claim(ops.Claim("w1", ("job",), 1, 10 * UPLOAD_WAIT_MS, None)) or ())


def after_exit(*items, rivals=1):
    leader = Leader()
    leader.do(registration("w1"))
    leader.do(ops.Add(job("first"), by="alice"))
    token = claim(leader)["first"]
    leader.do(ops.Start("first", token))
    for item in items:
        leader.do(ops.Add(item, by="alice"))
    for number in range(rivals):
        leader.do(ops.Add(job(f"rival{number}"), by="bob"))
    leader.do(ops.Renew("w1", (ops.LeaseRef("first", token, has_exited=True),)))
    return leader, token


@pytest.mark.parametrize("rivals", [1, 300])
def test_the_gpu_waits_for_the_upload_that_a_dependent_job_needs(rivals):
    leader, token = after_exit(job("second", depends_on=("first",)), rivals=rivals)
    assert not claim(leader) and "follows first" in leader.why("rival0")
    leader.do(ops.Complete("first", token))
    assert claim(leader)


def test_the_gpu_waits_for_the_next_step_of_a_plan_but_not_for_long():
    leader, token = after_exit(NewItem("plan", b"\x80", "step", class_key="hex8_2p", depends_on=("first",)))
    leader.do(ops.Complete("first", token))
    assert not claim(leader)
    leader.now_ms += UPLOAD_WAIT_MS
    assert "rival0" in claim(leader)


@pytest.mark.parametrize(
    "items",
    [
        [job("second", 0, depends_on=("first",))],
        [job("second", depends_on=("first",)), job("other")],
        [job("later", not_before_wall_ms=10**6), job("second", depends_on=("first", "later"))],
    ],
    ids=["without a GPU", "beside ready work", "with another dependency"],
)
def test_nothing_is_kept_for_a_job_that_would_lose_no_turn(items):
    assert claim(after_exit(*items)[0])


def test_the_gpu_of_an_item_that_starts_a_plan_waits_for_the_first_step():
    leader, token = after_exit()
    leader.do(ops.Complete("first", token, then=NewItem("plan", b"\x80", "step", class_key="hex8_2p")))
    assert not claim(leader)


def test_nothing_is_kept_for_a_step_that_its_quota_forbids():
    leader, _ = after_exit(job("second", depends_on=("first",)))
    leader.do(ops.SetShares((("alice", "leases", 0),)))
    assert "rival0" in claim(leader)


def test_the_gpu_is_kept_at_a_quota_of_one():
    leader, _ = after_exit(job("second", depends_on=("first",)))
    leader.do(ops.SetShares((("alice", "leases", 1),)))
    assert not claim(leader)
