"""The commands about notifications."""

from __future__ import annotations

from ringraft.state.model import Op, command


@command("set_receiver", since=7, is_keyed=True)
class SetReceiver(Op):
    """Add a receiver of notifications, or change its topics. Result: ``{status: added|updated, id, topics}``."""

    receiver_id: str
    sealed: tuple[bytes, ...]
    topics: tuple[str, ...]
    by: str = ""


@command("remove_receiver", since=7, is_keyed=True)
class RemoveReceiver(Op):
    """Remove a receiver of notifications. Result: ``{status: removed, id}``."""

    receiver_id: str


@command("reseal_receiver", since=7)
class ResealReceiver(Op):
    """Replace a receiver's encrypted URL ``basis`` after the cluster secret changed. Result: ``{}``."""

    receiver_id: str
    basis: tuple[bytes, ...]
    sealed: tuple[bytes, ...]


@command("record_delivery", since=7)
class RecordDelivery(Op):
    """Record that a receiver has got the notices up to ``through``, or why it has not. Result: ``{}``."""

    receiver_id: str
    born: int
    through: int = 0
    error: str = ""


@command("add_notice", since=7)
class AddNotice(Op):
    """Add a notice about lasting conditions or about groups. Result: ``{}``."""

    topic: str
    title: str
    text: str
    page: str
    conditions: tuple[str, ...] = ()
    groups: tuple[tuple[str, int, int, int, int], ...] = ()
    """(name, its notices so far, and the completed, failed and cancelled items to take off its tally)."""


@command("forget_noticed", since=7)
class ForgetNoticed(Op):
    """Forget conditions that have ended, and the tallies of quiet groups. Result: ``{}``."""

    conditions: tuple[str, ...] = ()
    groups: tuple[tuple[str, int], ...] = ()
    """(name, ``changed_log_ms``). A tally that has changed since then is kept."""


@command("note_problems", since=14)
class NoteProblems(Op):
    """Record when problems began, and forget those that have ended. Result: ``{}``."""

    begun: tuple[tuple[str, int], ...] = ()
    """(key, its start)."""
    ended: tuple[str, ...] = ()
