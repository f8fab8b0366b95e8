"""How many waiting claims are woken at once."""

from contextlib import ExitStack
from types import SimpleNamespace

from ringraft.replica.long_poll import WAVE_CREDITS, WaitingClaims
from ringraft.state.commands import Claim


async def test_a_new_campaign_reaches_all_idle_workers_a_few_at_a_time():
    served, waiting = set(), WaitingClaims()
    replica = SimpleNamespace(could_claim=lambda op: op.node_id not in served, reserved_workers=set())
    replica.machine, replica.tables = replica, SimpleNamespace(indexes=SimpleNamespace(shapes={}))
    with ExitStack() as stack:
        claims = [stack.enter_context(waiting.register(Claim(f"w{n}", None, 8, None, None))) for n in range(100)]
        entry = SimpleNamespace(events=[SimpleNamespace(type="CAMPAIGN_CREATED", data={})])
        waiting.applied(replica, entry, timers_fired=False)
        while woken := [claim for claim in claims if claim.was_woken]:
            assert len(woken) <= WAVE_CREDITS
            woken[0].claiming()
            served.add(woken[0].op.node_id)
            made = [SimpleNamespace(type=kind, data={"work_id": "made"}) for kind in ("WORK_ADDED", "WORK_CLAIMED")]
            waiting.applied(replica, SimpleNamespace(events=made), timers_fired=False)
            waiting.pass_on(replica, woken[0].op)
            waiting.look_again(replica)
    assert len(served) == 100
