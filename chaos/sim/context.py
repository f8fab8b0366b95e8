"""The interface through which clients, faults and monitors use the simulation. ``world.World`` implements it."""

from __future__ import annotations

from typing import Any, Protocol

from chaos.checkers.history import FinalState, Op
from chaos.sim.node import Machine, NodeContext
from chaos.sim.plan import Fault


class FaultInjector(Protocol):
    @property
    def is_network_degraded(self) -> bool: ...

    def begin(self, fault: Fault) -> None: ...


class VoterChanges(Protocol):
    in_progress: dict[Machine, Any]

    def replace(self, machine: Machine, fault: Fault) -> None: ...

    def resize(self, machines: list[Machine], fault: Fault) -> None: ...


class WorldContext(NodeContext, Protocol):
    known: list[str]
    ops: list[Op]
    is_submitting: bool
    is_over: bool

    @property
    def faults(self) -> FaultInjector: ...

    @property
    def replacements(self) -> VoterChanges: ...

    def after(self, delay_s: float, callback: Any, *args: Any) -> None: ...

    def finals(self) -> list[FinalState]: ...

    def leader(self) -> Machine | None: ...

    def may_lose_data(self, machine: Machine) -> bool: ...

    def record(self, op: Op) -> None: ...
