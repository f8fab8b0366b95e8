"""A provider in memory that misbehaves on request, and keeps the truth about every machine and its bill."""

from __future__ import annotations

import random
from dataclasses import dataclass, field

from ringraft.pools.providers.base import (
    CALL_TIMEOUT_S,
    Blame,
    Cause,
    Machine,
    MachineOffer,
    Made,
    NotMade,
    Pace,
    Phase,
    ProviderError,
    Unknown,
)
from tests.waiting import advance

PAGE = 3


@dataclass
class Rented:
    id: str
    label: str
    price: float
    host: str
    made_ms: int
    listed_ms: int
    command: str = ""
    phase: Phase = Phase.STARTING
    ended_ms: int | None = None
    deletions: int = 0
    owner: str = "a"


@dataclass
class Market:
    clock: object
    rng: random.Random = field(default_factory=lambda: random.Random(0))
    fault_rate: float = 0.0
    """The chance that a call fails, in one of the ways of its kind."""
    lag_s_max: float = 0.0
    surcharge: float = 0.0
    credit: float | None = None
    script: list[str] = field(default_factory=list)
    """What the next creates do."""
    refusing: dict[str, ProviderError] = field(default_factory=dict)
    """The kinds of call that fail until further notice."""
    failing: set[str] = field(default_factory=set)
    """The lists and deletions whose last call has failed, or is failing."""
    hanging: set[str] = field(default_factory=set)
    """The machines whose deletion never gets an answer."""
    key: str = "a1"
    """The leader's key. Its letter is its account."""
    proof: str = ""
    """How the provider tells whose a key is: by its ``user``, by its ``bill``, or not at all."""
    has_skipped: bool = False
    misdirected: int = 0
    """The deletions that went to another account, where the id may be another machine's."""
    first_phase: Phase = Phase.STARTING
    is_stuck: bool = False
    detail: str = ""
    blame: Blame = Blame.UNKNOWN
    starts: list = field(default_factory=list)
    stock: list[MachineOffer] = field(
        default_factory=lambda: [
            MachineOffer(f"o{n}", "RTX 4090", 1, round(0.3 + n / 100, 2), f"h{n}", 4, 32, 24) for n in range(30)
        ]
    )
    rented: list[Rented] = field(default_factory=list)
    requests: list[tuple[str, MachineOffer]] = field(default_factory=list)

    def access(self, spec):
        return Access(self, spec)

    def live(self, prefix=""):
        return [one for one in self.rented if one.ended_ms is None and one.label.startswith(prefix)]

    def bill(self, prefix=""):
        now_ms = self.clock.wall_ms()
        own = (one for one in self.rented if one.label.startswith(prefix))
        return sum(one.price * ((one.ended_ms or now_ms) - one.made_ms) / 3_600_000 for one in own)

    def make(self, label, price=0.3, host="", command="", owner="a"):
        now_ms = self.clock.wall_ms()
        listed_ms = now_ms + round(1000 * self.lag_s_max * self.rng.random())
        one = Rented(str(100 + len(self.rented)), label, price, host, now_ms, listed_ms, command, self.first_phase)
        one.owner = owner
        self.rented.append(one)
        return one

    def end(self, one):
        one.ended_ms = one.ended_ms or self.clock.wall_ms()

    async def call(self, kind, name=""):
        if kind in self.refusing or self.rng.random() < self.fault_rate:
            self.failing.add(kind + name)
            if kind not in self.refusing and self.rng.random() < 0.2:
                await advance(CALL_TIMEOUT_S)
            raise self.refusing.get(kind) or ProviderError(Cause.UNAVAILABLE, "502 Bad Gateway")
        self.failing.discard(kind + name)


@dataclass
class Access:
    market: Market
    spec: object
    key: str = ""
    end_command = "true"
    pace = Pace()

    @property
    def owner(self):
        return (self.key or self.market.key)[0]

    async def identified(self):
        pinned = Access(self.market, self.spec, self.key or self.market.key)
        return pinned, (f"key-{pinned.key}", *([pinned.owner] if self.market.proof == "user" else []))

    async def billed(self):
        return {one.id for one in self.market.rented if one.owner == self.owner and self.market.proof == "bill"}

    async def credit(self):
        return self.market.credit

    async def offers(self, search):
        await self.market.call("offers")
        taken = {one.host for one in self.market.live() if one.host}
        return [one for one in self.market.stock if one.host not in taken and self.spec.gpu in ("", one.gpu)]

    async def create(self, offer, label, start):
        market = self.market
        market.requests.append((label, offer))
        market.starts.append(start)
        faults = ("502 after", "502 before", "timeout after", "timeout before", "gone", "refused")
        how = market.rng.choice(faults) if market.rng.random() < market.fault_rate else "made"
        how = market.script.pop(0) if market.script else how
        if "create" in market.refusing:
            return NotMade(market.refusing["create"])
        if how in ("gone", "refused"):
            return NotMade(ProviderError(Cause.OFFER_GONE if how == "gone" else Cause.RATE_LIMIT, how))
        if how.startswith("timeout"):
            await advance(CALL_TIMEOUT_S - 1)
        price = offer.price_per_hour + market.surcharge
        made = None if how.endswith("before") else market.make(label, price, offer.host, start.command, self.owner)
        await advance(0.5)
        return Made(made.id, price) if how == "made" else Unknown(ProviderError(Cause.UNAVAILABLE, how))

    async def machines(self, prefix):
        """Page by offset, so that a machine which ends between two pages hides another. The prefix is ignored."""
        market, found = self.market, []
        await market.call("list")
        while True:
            shown = [one for one in market.live() if one.listed_ms <= market.clock.wall_ms()]
            shown = [one for one in shown if one.owner == self.owner]
            page = shown[len(found) : len(found) + PAGE]
            found += [
                Machine(one.id, one.label, one.phase, one.price, one.host, market.detail, market.is_stuck, market.blame)
                for one in page
            ]
            if len(page) < PAGE:
                break
            await advance(0.3)
        market.has_skipped = bool(found) and not market.has_skipped and market.rng.random() < market.fault_rate
        if market.has_skipped:
            del found[market.rng.randrange(len(found))]
        return found

    async def delete(self, machine_id):
        [one] = [one for one in self.market.rented if one.id == machine_id]
        if one.owner != self.owner:
            self.market.misdirected += 1
            return
        one.deletions += 1
        if machine_id in self.market.hanging:
            await advance(CALL_TIMEOUT_S / 2)
            raise ProviderError(Cause.UNAVAILABLE, "no answer in time")
        await self.market.call("delete", machine_id)
        if self.market.rng.random() < self.market.fault_rate:
            self.market.failing.add(f"delete{machine_id}")  # It says yes, and does nothing.
        else:
            self.market.end(one)
