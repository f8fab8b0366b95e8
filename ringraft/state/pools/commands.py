"""The commands about pools and their machines."""

from __future__ import annotations

from typing import Annotated

from ringraft.state.model import Op, Since, command
from ringraft.state.pools.records import PoolOrder, Setback


@command("set_pool", since=7, is_keyed=True)
class SetPool(Op):
    """Add a pool, or change it. Result: ``{status: added|changed|exists, name}``."""

    name: str
    order: PoolOrder
    by: str = ""


@command("control_pool", since=7, is_keyed=True)
class ControlPool(Op):
    """Pause, resume or remove a pool. Result: ``{status: paused|resumed|removing|removed, name}``.

    The action ``forget`` removes it at once, without giving its machines back.
    """

    name: str
    action: str
    by: str = ""


@command("rent_machine", since=7)
class RentMachine(Op):
    """Record the intent to request a machine. Only its proposer sends the request, once. Result: ``{label}``."""

    pool: str
    node_id: str
    basis: tuple[int, int]
    """The pool's ``revision`` and ``requested`` as the leader saw them."""
    price_micros: int
    token_id: str
    sha256: bytes
    """Both describe a join token, which is created for this machine alone."""
    offer: str = ""
    host: str = ""
    capabilities: bytes = b""
    purpose: bytes = b""
    account: tuple[str, ...] = ()
    setup: str = ""
    is_trusted: Annotated[bool, Since(8, is_hint=True)] = False
    """Whether the machine gets a trusted token."""
    traffic_prices: Annotated[tuple[int, int] | None, Since(8, is_hint=True)] = None


@command("note_machine", since=7)
class NoteMachine(Op):
    """Record what has become known of a machine. Result: ``{}``."""

    node_id: str
    machine_id: str = ""
    price_micros: int = 0
    host: str = ""
    is_listed: bool = False
    has_worked: bool = False
    account: tuple[str, ...] = ()
    """More fingerprints of its account."""
    is_shut_out: bool = False
    """It cannot be deleted. Its worker loses its token, and so ends the machine itself."""


@command("move_machine", since=7)
class MoveMachine(Op):
    """Move a machine to a later state. Result: ``{}``."""

    node_id: str
    state: str
    why: str = ""
    setback: Setback | None = None
    is_replaced: Annotated[bool, Since(9, is_hint=True)] = False
    is_host_broken: Annotated[bool, Since(13, is_hint=True)] = False


@command("adopt_machine", since=7)
class AdoptMachine(Op):
    """Record a listed machine that has the cluster's label and no record, so that it is given back. Result: ``{}``."""

    pool: str
    node_id: str
    label: str
    machine_id: str
    price_micros: int = 0
    account: tuple[str, ...] = ()
    sighting_ms: int | None = None
    """When its list was begun, if its label is that of a pool's request which this cluster does not remember."""


@command("note_home", since=7)
class NoteHome(Op):
    """Record the voters' addresses in every pool. Result: ``{}``."""

    addresses: tuple[str, ...]
    has_moved: bool = False
    """No voter is left at an earlier address. That pauses the pools."""
