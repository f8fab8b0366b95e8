"""The header with which one node vouches to another for a request it passes on.

It says who asked, for whom the request is and what its body is, and carries a MAC over that and the
request line, and a second one for an addressee without the secret: a worker that has a token only is
told a key when it registers, derived from the secret and its id. It can check what comes to it; what it
could sign itself no other node takes. A request that carries the header goes no further: one hop.

While the secret is changed there are two: the first signs, each is taken, and an addressee without the secret
gets a MAC for each. What only administrators may ask is taken once and while it is fresh (``ReplayGuard``): otherwise
who recorded it could have it done again, also after the credential behind it was revoked.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import secrets
import time
from collections.abc import Callable
from dataclasses import dataclass

from ringraft.auth.principals import Principal, Role
from ringraft.auth.problems import Problem

SIGNATURE_HEADER = "X-Ringraft-Hop"
HEADER_CHARS_MAX = 2048
NONCE_BYTES = 12
AGE_S_MAX = 300.0
"""How old a request for administrators may be when it comes, by the wall clocks of two nodes."""
NONCES_MAX = 10_000
"""Such requests within that time; beyond it none is taken, since none could be told from a repeat."""


@dataclass(frozen=True, slots=True)
class NodeSignature:
    """A checked hop header. ``body_sha256`` must still be held against the body."""

    sender: str
    principal: Principal
    request_id: str
    body_sha256: str
    at_s: float | None
    """When it was signed, by its sender's wall clock; None when it is of a version that did not say so."""
    nonce: str

    def check_body(self, raw: bytes) -> None:
        """Refuse a body that is not the one vouched for."""
        if not hmac.compare_digest(hashlib.sha256(raw).hexdigest(), self.body_sha256):
            raise Problem("forbidden", f"the body is not the one that {self.sender} signed")


class ReplayGuard:
    """Remembers the hops that were taken, for as long as a repeat would not be too old anyway."""

    def __init__(self, wall_s: Callable[[], float] = time.time) -> None:
        self._wall_s = wall_s
        self._taken: dict[str, float] = {}
        """By nonce, when it may be forgotten; the oldest first."""

    def take(self, signature: NodeSignature) -> None:
        """Refuse (403) one that was taken before, or that is too old to tell."""
        if signature.at_s is None:
            raise Problem(
                "forbidden",
                f"{signature.sender} runs an earlier version, which does not say when it signed, and this request "
                "needs the "
                f"role admin; ask this node itself until {signature.sender} is updated",
            )
        now_s = self._wall_s()
        # Written so that a time that is no number is refused too.
        if not abs(now_s - signature.at_s) <= AGE_S_MAX:
            raise Problem(
                "forbidden",
                f"{signature.sender} signed this request more than {AGE_S_MAX:g} s ago or ahead, by both nodes' "
                "clocks, and "
                "it needs the role admin; ask this node itself, and see ringraft doctor about the clocks",
            )
        while self._taken and next(iter(self._taken.values())) < now_s:
            del self._taken[next(iter(self._taken))]
        if signature.nonce in self._taken:
            raise Problem("forbidden", f"this request of {signature.sender} was taken already")
        if len(self._taken) >= NONCES_MAX:
            raise Problem(
                "rate_limited", f"{NONCES_MAX} requests for administrators were passed on to this node lately"
            )
        self._taken[signature.nonce] = now_s + 2 * AGE_S_MAX


class NodeSigner:
    """Signs and checks hop headers. The first of several secrets signs, each is taken."""

    def __init__(self, *secrets_taken: str | None) -> None:
        self._keys = [hashlib.sha256(b"ringraft hop v2\n" + (one or "").encode()).digest() for one in secrets_taken]
        self.is_guest = False
        self._has_key = True

    @classmethod
    def guest(cls) -> NodeSigner:
        """For a node without the secret: it signs for nobody, and takes nothing until it knows its own key."""
        made = cls(secrets.token_hex(32))
        made.is_guest, made._has_key = True, False
        return made

    def learn(self, key: bytes) -> None:
        """This guest's key, as a node that has the secret said."""
        assert self.is_guest
        self._keys, self._has_key = [key], True

    def guest_key(self, node_id: str) -> bytes:
        """What ``node_id`` needs to check what is sent to it, and nothing else."""
        return _guest_key(self._keys[0], node_id)

    def sign(
        self, principal: Principal, *, sender: str, to: str, request_id: str, method: str, target: str, body: bytes
    ) -> str:
        """The header's value for a request to node ``to``; ``target`` is path and query as sent."""
        reported = {
            "from": sender,
            "to": to,
            "name": principal.name,
            "role": principal.role,
            "node": principal.node_id,
            "id": request_id,
            "body": hashlib.sha256(body).hexdigest(),
            "at": time.time(),
            "nonce": secrets.token_hex(NONCE_BYTES),
        }
        text = base64.urlsafe_b64encode(json.dumps(reported, separators=(",", ":")).encode()).decode()
        # What a guest signs is good at its own port only.
        own = self._keys[0]
        keys = (own, own) if self.is_guest else (own, *(_guest_key(key, to) for key in self._keys))
        macs = (_mac(key, text, method, target) for key in keys)
        return f"v2.{text}.{'.'.join(macs)}"

    def check(self, value: str, *, to: str, method: str, target: str) -> NodeSignature:
        """The hop that ``value`` vouches for.

        Raises Problem: 403 for anything but a good signature, 503 while this guest cannot tell.
        """
        if not self._has_key:
            raise Problem("starting", f"{to} has not registered yet, so it cannot tell who signed this; repeat it")
        version, _, rest = value.partition(".")
        text, *macs = rest.split(".")
        good = len(macs) >= 2 and len(value) <= HEADER_CHARS_MAX and version == "v2" and value.isascii()
        shown = macs[1:] if self.is_guest else macs[:1]
        taken = [_mac(key, text, method, target) for key in self._keys]
        if not good or not any(hmac.compare_digest(mac, one) for mac in shown for one in taken):
            raise Problem(
                "forbidden",
                f"the {SIGNATURE_HEADER} header is not signed for this request with a secret that {to} knows; compare "
                "the "
                "cluster secrets of both nodes",
            )
        try:
            reported = json.loads(base64.urlsafe_b64decode(text))
            principal = Principal(reported["name"], Role(reported["role"]), reported["node"])
            at_s, nonce = float(reported["at"]) if "at" in reported else None, str(reported.get("nonce", ""))
            signature = NodeSignature(reported["from"], principal, reported["id"], reported["body"], at_s, nonce)
            addressee = reported["to"]
        except (ValueError, KeyError, TypeError):
            raise Problem("forbidden", f"the {SIGNATURE_HEADER} header is malformed") from None
        if addressee != to:
            raise Problem("forbidden", f"the {SIGNATURE_HEADER} header was made for node {addressee}")
        return signature


def _guest_key(key: bytes, node_id: str) -> bytes:
    return hmac.new(key, b"guest " + node_id.lower().encode(), hashlib.sha256).digest()


def _mac(key: bytes, text: str, method: str, target: str) -> str:
    return hmac.new(key, f"{method}\n{target}\n{text}".encode(), hashlib.sha256).hexdigest()
