"""The client-side history of a run: one record per operation, from invocation to response.

The simulator and runs against real processes write the same records, so both use the same checkers.
Times are seconds on the test harness's monotonic clock, which is virtual in the simulator. ``args`` is the
body of the REST request and ``answer`` is the body of the response, with the field names of the REST
contract. The functions below extract facts from these bodies.

======== ======================================================= ===============================================
verb     args                                                    answer when done
======== ======================================================= ===============================================
add      an item's fields, ``idempotency_key?``                  ``{status: added|exists, work_id, state?}``
add_batch  ``{items: […], idempotency_key?}``                    ``{items: [as of add, …]}``
claim    ``{node_id, max_items, lease_s, idempotency_key?}``     ``{items: [{work_id, lease: {token}, …}, …]}``
start    ``{work_id, token}``                                    ``{status: running}``
renew    ``{node_id, leases: [{work_id, token}, …]}``            ``{leases: [{work_id, ok, cancel?, code?}, …]}``
complete ``{work_id, token, result?, spawn?, then?}``            ``{status: completed, spawned, then}``
complete_batch  ``{items: [as of complete, …]}``                 ``{items: [{status: completed|refused, code?}]}``
fail     ``{work_id, token, error, retryable?}``                 ``{status: retry|failed, state}``
release  ``{work_id, token}``                                    ``{status: released}``
cancel   ``{work_id}`` or ``{group}``                            ``{status: cancelled, count}``
retry    ``{work_id}`` or ``{group}``                            ``{status: retried, count}``
get      ``{work_id, consistency: linearizable|leader|stale}``   the item: ``{work_id, state, attempt, lease, …}``
======== ======================================================= ===============================================

The answer of a refused operation is its problem document: ``{code, state?}``. A ``get`` of a missing item is
refused with ``not_found``. The answer is None if the operation was not applied or its outcome is unknown.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass
from enum import StrEnum
from pathlib import Path
from typing import Any

VERBS = frozenset(
    {
        "add",
        "add_batch",
        "claim",
        "start",
        "renew",
        "reclaim",
        "complete",
        "complete_batch",
        "fail",
        "release",
        "cancel",
        "retry",
        "get",
    }
)
"""The names of the queue operations."""
LOCK_VERBS = frozenset({"lock", "lock_renew", "unlock", "lock_status"})
"""The operations on named locks. Only ``locks.py`` checks them."""


class Ending(StrEnum):
    """The outcome of an operation, as far as the client knows."""

    DONE = "done"
    """The operation took effect; ``answer`` holds the result."""
    REFUSED = "refused"
    """The operation was rejected and changed nothing; ``answer`` holds the reason."""
    NOT_APPLIED = "not_applied"
    """The operation will never take effect, for example because there was no leader or no quorum."""
    UNKNOWN = "unknown"
    """The operation may take effect at any time after its invocation, or never."""


@dataclass(frozen=True, slots=True)
class Op:
    """One operation of one client."""

    client: str
    """The client's name. A client runs one operation at a time, and takes a new name after an unknown outcome."""
    number: int
    """The operation's position among those of its client, from 0."""
    verb: str
    args: dict[str, Any]
    node: str
    """The node that received the request, which may have forwarded it."""
    invoked_s: float
    returned_s: float | None
    """The time of the response, or None if no response arrived."""
    ending: Ending
    answer: dict[str, Any] | None = None

    def __post_init__(self) -> None:
        assert self.verb in VERBS | LOCK_VERBS, (
            f"unknown verb {self.verb!r}; expected one of {sorted(VERBS | LOCK_VERBS)}"
        )
        assert self.returned_s is None or self.invoked_s <= self.returned_s, f"{self} returned before it was invoked"
        if self.ending is Ending.DONE or self.ending is Ending.REFUSED:
            assert self.returned_s is not None, f"{self} has a response but no response time"
            assert self.answer is not None, f"{self} is done or refused but has no response body"

    @property
    def is_done(self) -> bool:
        return self.ending is Ending.DONE

    @property
    def is_refused(self) -> bool:
        return self.ending is Ending.REFUSED

    @property
    def may_have_happened(self) -> bool:
        """True if the operation succeeded or its outcome is unknown."""
        return self.ending is Ending.DONE or self.ending is Ending.UNKNOWN

    @property
    def key(self) -> str | None:
        """The request's idempotency key."""
        key = self.args.get("idempotency_key")
        return None if key is None else str(key)

    @property
    def code(self) -> str | None:
        """The error code, if the operation was rejected."""
        return str(self.answer["code"]) if self.is_refused and self.answer is not None else None

    def describe(self) -> str:
        """Format the operation as one readable line."""
        requested = ", ".join(
            f"{name}={_without_hidden(value)}" for name, value in self.args.items() if name not in HIDDEN_ARGS
        )
        until = "…" if self.returned_s is None else f"{self.returned_s:.3f}"
        ending = self.ending.value if self.code is None else f"refused ({self.code})"
        response = "" if not self.is_done or self.answer is None else f": {_format_response(self.answer)}"
        times = f"[{self.invoked_s:.3f}–{until} s]"
        return f"{times} {self.client}#{self.number} at {self.node}: {self.verb}({requested}) {ending}{response}"


HIDDEN_ARGS = frozenset({"config", "result", "work_type", "priority", "consistency"})
"""Arguments that are omitted when an operation is printed."""


def _without_hidden(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: one for name, one in value.items() if name not in HIDDEN_ARGS}
    return [_without_hidden(one) for one in value] if isinstance(value, list) else value


def _format_response(answer: dict[str, Any]) -> str:
    """Format the fields of a response that the checkers use."""
    parts = []
    for name, value in answer.items():
        if name == "lease":
            parts.append(f"lease={value['token'] if value else None}")
        elif name in ("items", "leases"):
            parts.append(f"{name}=[{'; '.join(_format_response(one) for one in value)}]")
        elif name in ("work_id", "status", "state", "attempt", "ok", "code", "cancel", "result", "spawned", "then"):
            parts.append(f"{name}={value}")
    return " ".join(parts)


def granted(op: Op) -> list[tuple[str, int]]:
    """Return (work_id, token) for each lease in a claim's response."""
    if op.verb != "claim" or not op.is_done:
        return []
    assert op.answer is not None
    return [(item["work_id"], item["lease"]["token"]) for item in op.answer["items"]]


def requested_items(op: Op) -> list[dict[str, Any]]:
    """Return the items that an add, a batch add or a completion asks to add, in order."""
    if op.verb == "add":
        return [op.args]
    if op.verb == "add_batch":
        return list(op.args["items"])
    if op.verb == "complete":
        then = op.args.get("then")
        return [*op.args.get("spawn", ()), *([then] if then is not None else [])]
    return []


def added_items(op: Op) -> list[tuple[str, str, dict[str, Any]]]:
    """Return (work_id, status, requested fields) for each item that a successful operation added or found.

    The status is ``added`` or ``exists``. Items spawned by a completion count as ``exists``, because the response does
    not distinguish the two.
    """
    if not op.is_done or op.answer is None:
        return []
    if op.verb == "add":
        return [(op.answer["work_id"], op.answer["status"], op.args)]
    if op.verb == "add_batch":
        pairs = zip(op.answer["items"], op.args["items"], strict=True)
        return [(answer["work_id"], answer["status"], requested) for answer, requested in pairs]
    if op.verb == "complete":
        then = op.answer.get("then")
        names = [*op.answer.get("spawned", ()), *([then] if then is not None else [])]
        requested = requested_items(op)
        # A retry with a different body gets the response of the first request.
        return [
            (name, "exists", requested[number] if number < len(requested) else {}) for number, name in enumerate(names)
        ]
    return []


def completions(op: Op) -> list[tuple[str, int, str]]:
    """Return (work_id, token, ``Ending`` value) for each completion in an operation."""
    if op.verb == "complete":
        return [(op.args["work_id"], op.args["token"], op.ending.value)]
    if op.verb != "complete_batch":
        return []
    requested = [(one["work_id"], one["token"]) for one in op.args["items"]]
    if not op.is_done or op.answer is None:
        return [(*one, op.ending.value) for one in requested]
    endings = [
        Ending.DONE.value if answer["status"] == "completed" else Ending.REFUSED.value for answer in op.answer["items"]
    ]
    return [(*one, ending) for one, ending in zip(requested, endings, strict=True)]


class History:
    """The operations of a run, in invocation order."""

    def __init__(self, ops: Iterable[Op] = ()) -> None:
        self.ops: list[Op] = sorted(ops, key=lambda op: (op.invoked_s, op.client, op.number))
        self._called_s: dict[str, float] = {}
        for op in self.ops:
            if op.key is not None:
                self._called_s.setdefault(op.key, op.invoked_s)

    def __iter__(self) -> Iterator[Op]:
        return iter(self.ops)

    def __len__(self) -> int:
        return len(self.ops)

    def of(self, *verbs: str) -> list[Op]:
        """Return the operations with these verbs, in invocation order."""
        return [op for op in self.ops if op.verb in verbs]

    def only(self, verbs: frozenset[str]) -> History:
        """Return a history of only the operations with these verbs."""
        return History(op for op in self.ops if op.verb in verbs)

    def first_invoked_s(self, op: Op) -> float:
        """Return when the operation's idempotency key was first sent. The operation cannot take effect earlier."""
        return op.invoked_s if op.key is None else self._called_s[op.key]

    def lines(self) -> Iterator[str]:
        """Yield one JSON document per operation."""
        return (json.dumps(asdict(op), sort_keys=True, separators=(",", ":")) for op in self.ops)

    @classmethod
    def parse(cls, lines: Iterable[str]) -> History:
        """Parse the output of ``lines``. Raises ValueError with the number of an invalid line."""
        ops = []
        for number, line in enumerate(lines, 1):
            try:
                fields = json.loads(line)
                ops.append(Op(**{**fields, "ending": Ending(fields["ending"])}))
            except (ValueError, TypeError, KeyError, AssertionError) as fault:
                raise ValueError(f"line {number} is not a valid history record: {fault}") from fault
        return cls(ops)

    def save(self, path: Path) -> None:
        path.write_text("".join(f"{line}\n" for line in self.lines()), "utf-8")

    @classmethod
    def load(cls, path: Path) -> History:
        with path.open(encoding="utf-8") as file:
            return cls.parse(file)


@dataclass(frozen=True, slots=True)
class FinalState:
    """One node's final state, read from that node once the cluster is quiescent."""

    node: str
    index: int
    """The applied index."""
    digest: str
    items: dict[str, dict[str, Any]]
    """The items in the state machine, by lower-case id, in the format of GET /work/item."""
    archived: dict[str, dict[str, Any]]
    """Retired items, in the same format. In a run without an archive, the test harness collects them."""


@dataclass(frozen=True, slots=True)
class Violation:
    """A violated rule, with a description and the operations that show it."""

    rule: str
    """A short name, such as ``lost_add``."""
    message: str
    ops: tuple[Op, ...] = ()
    """The operations involved, in invocation order."""

    def __str__(self) -> str:
        return "\n    ".join((f"{self.rule}: {self.message}", *(op.describe() for op in self.ops)))
