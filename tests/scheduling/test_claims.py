"""What the scheduler learns of a worker from its claims."""

from collections import Counter

import msgpack
import pytest

from chaos.sim.scheduling.leader import Leader
from chaos.sim.scheduling.run import requirements
from ringraft.scheduling.ledger import TURN_MS_MIN
from ringraft.state import commands as ops
from tests.state.support import new_item

CAPABILITIES = msgpack.packb({"gpus": [{"name": "A100", "vram_gb": 80}], "cpus": 4})


@pytest.mark.parametrize("is_registered", [True, False])
def test_a_worker_that_names_no_slots_shares_its_only_one_with_work_without_a_gpu(is_registered):
    leader, started = Leader(), Counter()
    if is_registered:
        leader.do(ops.RegisterNode("w", 1, ("worker",), None, CAPABILITIES, (), ""))
    for gpus in (0, 1) * 10:
        leader.do(ops.Add(new_item(work_type=f"with-{gpus}", requirements=requirements(gpus))))
    for _ in range(10):
        leader.keep_up()
        [(work_id, token)] = leader.claim(ops.Claim("w", None, 1, None, CAPABILITIES))
        started[leader.tables.items[work_id].spec.new.work_type] += 1
        leader.keep_up()
        leader.now_ms += TURN_MS_MIN
        leader.do(ops.Complete(work_id, token))
    assert started == {"with-0": 5, "with-1": 5}
