"""A state machine with an endless loop, and a leader that schedules its claims."""

import msgpack

from ringraft import __version__
from ringraft.scheduling import upkeep
from ringraft.state import commands as ops
from ringraft.state.model import Limits
from ringraft.state.records import EndlessOrder
from tests.scheduling.scheduled import Scheduled
from tests.state.support import code, order

HEX, ITEM_MS, DAY_MS, GAMES = "hex8_2p", 60_000, 86_400_000, 20


def gpus(count):
    return msgpack.packb({"gpu": {"count": count}})


class Leader(Scheduled):
    def __init__(self):
        super().__init__(Limits(lease_default_ms=DAY_MS, lease_max_ms=DAY_MS, retention_ms=1 << 40))

    def register(self, node, incarnation=1, slots=2, games=b""):
        capabilities = msgpack.packb({"gpus": [{"name": "a", "vram_gb": 24}] * slots})
        version = __version__ if games else "0.4.0"
        self.done(ops.RegisterNode(node, incarnation, ("worker",), None, capabilities, (), version, games, slots=slots))

    def start_loop(self, items, name="loop-1", has_lead=True, train=None, gates_max=8, **fields):
        """The loop trains after so many items. With a lead it starts no more, and so waits for the last ones."""
        fields |= {"loop": name, "item_units": GAMES}
        training = order(work_type="training", games=GAMES * items, window=1, **fields | (train or {}))
        lead = GAMES * items if has_lead else 0
        endless = EndlessOrder(order(**fields), training, b"\x80", b"\x80", gates_max=gates_max, lead_games=lead)
        self.done(ops.StartLoop(name, b"\x80", endless))

    def start(self, node, *work_types, count=1):
        """Claim and start items, and return their (id, token)."""
        claim = ops.Claim(node, work_types or ("selfplay",), count, None, None)
        answer = self.done(claim)
        leases = list(zip(answer["claimed"], answer["tokens"], strict=True))
        for lease in leases:
            self.done(ops.Start(*lease))
        return leases

    def finish(self, lease, items=0, **more):
        """Complete an item after the time of so many usual ones."""
        sha256 = f"{self.index:064x}"
        result = msgpack.packb({"games": GAMES, "sha256": sha256, "model": sha256, **more})
        return code(self.do(ops.Complete(*lease, result), round(items * ITEM_MS)))

    def advance(self, items):
        self.done(ops.Tick(), round(items * ITEM_MS))
        for op in upkeep.decide(self.tables, self.log_ms):
            self.done(op)
        self.schedule()


def measured(left=1, fields=None, **times):
    """Each named worker has played an item in this many times ``ITEM_MS``, and the loop lacks ``left`` more."""
    leader = Leader()
    leader.start_loop(len(times) + left, **fields or {})
    for node, items in times.items():
        leader.register(node)
        assert leader.finish(leader.start(node)[0], items) == "done"
    return leader
