"""SSL contexts built from a node's certificate, key and authority, and reloaded when the files change.

The files are tested with an in-memory handshake before use. A mismatched key, an expired certificate or another node's
certificate is refused at start-up, and never replaces a working one.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from ringraft.base.clock import wall_s
from ringraft.tls.names import peer_identity, server_name

log = logging.getLogger(__name__)

LOOK_S: Final = 1.0
"""Interval at which the files are checked for changes."""
FLIGHTS_MAX: Final = 6
"""Maximum number of message exchanges (flights) in a TLS handshake. TLS 1.2 needs four."""
DAY_S: Final = 86_400.0
WARN_DAYS: Final = 30.0
"""A certificate that expires within this many days causes a daily warning."""


class TlsFault(Exception):
    """A node cannot use its certificate; the message names the file and the next step."""


@dataclass(frozen=True, slots=True)
class Files:
    """The paths of a node's TLS files, and the identity that its certificate must have."""

    certificate: Path
    key: Path
    authority: Path
    node_id: str
    votes: bool
    hosts: tuple[str, ...]
    """Host names by which clients reach this node without knowing its id."""


class Contexts:
    """A node's current SSL contexts: ``server`` for incoming connections, and ``client`` for outgoing ones."""

    def __init__(self, files: Files) -> None:
        """Load and test the files. Raises TlsFault."""
        self._files = files
        self._used = self._seen = self._file_signature()
        self.server, self.client, self.ends_s = _read(files)
        self._warned_s = 0.0

    async def reload(self) -> None:
        """Reload the files if they have changed and are valid. Open connections are not affected."""
        # In a thread, because the disk can hang and the handshake takes milliseconds.
        await asyncio.to_thread(self._reload_if_changed)

    def _reload_if_changed(self) -> None:
        self._warn()
        before, self._seen = self._seen, self._file_signature()
        # The three files are not replaced at the same instant, so wait until they stop changing.
        if self._seen == self._used or self._seen != before or None in self._seen:
            return
        self._used = self._seen
        try:
            self.server, self.client, self.ends_s = _read(self._files)
        except TlsFault as fault:
            log.warning("the new certificate is invalid; keeping the old one action=tls_kept: %s", fault)
        else:
            self._warned_s = 0.0
            log.info("new connections use the new certificate action=tls_read days_left=%.0f", self.days_left)

    @property
    def days_left(self) -> float:
        """Days until this node's certificate expires."""
        return (self.ends_s - wall_s()) / DAY_S

    def _warn(self) -> None:
        now_s = time.monotonic()
        if self.days_left < WARN_DAYS and (not self._warned_s or now_s - self._warned_s >= DAY_S):
            self._warned_s = now_s
            log.warning(
                "the certificate expires in %.1f days; replace it action=tls_ends file=%s",
                self.days_left, self._files.certificate,
            )  # fmt: skip

    def _file_signature(self) -> tuple[tuple[int, ...] | None, ...]:
        return tuple(
            _file_signature(path) for path in (self._files.certificate, self._files.key, self._files.authority)
        )


def _file_signature(path: Path) -> tuple[int, ...] | None:
    try:
        found = path.stat()
    except OSError:
        return None
    # Permissions count too, because a key is often copied first and given to the node's user afterwards.
    return found.st_mtime_ns, found.st_ino, found.st_size, found.st_mode, found.st_uid, found.st_gid


def _read(files: Files) -> tuple[ssl.SSLContext, ssl.SSLContext, float]:
    """Return the server and client contexts, and the certificate's expiry as Unix time."""
    server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # Browsers and the command line have no certificate. One that is presented must be from the authority.
    server.verify_mode = ssl.CERT_OPTIONAL
    # No session tickets: a ticket would outlive an expired certificate.
    server.options |= ssl.OP_NO_TICKET
    server.num_tickets = 0
    for context in (server, client):
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        _load(context, files)
    for name in (server_name(files.node_id), *files.hosts):
        shown = _test_handshake(server, client, name, files)
    who = peer_identity(shown)
    if files.votes and (who is None or not who.is_voter):
        raise TlsFault(
            f"tls.cert_file {files.certificate} is a worker certificate, but {files.node_id} is a voter; "
            f"{_remedy(files)}"
        )
    return server, client, ssl.cert_time_to_seconds(shown["notAfter"])


def _load(context: ssl.SSLContext, files: Files) -> None:
    try:
        context.load_verify_locations(files.authority)
    except OSError as fault:
        raise TlsFault(f"tls.ca_file {files.authority}: {_why(fault, 'the file contains no certificate')}") from fault
    try:
        # Pass an empty password, so that an encrypted key fails and does not prompt.
        context.load_cert_chain(files.certificate, files.key, password=lambda: b"")
    except OSError as fault:
        raise TlsFault(
            f"tls.cert_file {files.certificate} and tls.key_file {files.key}: "
            f"{_why(fault, 'the files are not a certificate and its key')}"
        ) from fault


def _why(fault: OSError, otherwise: str) -> str:
    return otherwise if isinstance(fault, ssl.SSLError) else str(fault.strerror or fault)


def _test_handshake(server: ssl.SSLContext, client: ssl.SSLContext, name: str, files: Files) -> Mapping[str, Any]:
    """Run a handshake in memory, and return the certificate that ``server`` received. Raises TlsFault."""
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = client.wrap_bio(back, there, server_hostname=name), server.wrap_bio(there, back, server_side=True)
    try:
        for _ in range(FLIGHTS_MAX):
            for side in sides:
                try:
                    side.do_handshake()
                except ssl.SSLWantReadError:
                    continue
    except ssl.SSLCertVerificationError as fault:
        reason = fault.verify_message.rstrip(".")
        raise TlsFault(f"tls.cert_file {files.certificate}: {reason}; {_remedy(files)}") from fault
    except ssl.SSLError as fault:
        raise TlsFault(f"tls.cert_file {files.certificate}: the handshake fails ({fault.reason})") from fault
    shown = sides[1].getpeercert()
    assert shown, "the client must have presented its certificate"
    return shown


def _remedy(files: Files) -> str:
    hosts = "".join(f" --host {host}" for host in files.hosts)
    return (
        f"create a new certificate with: ringraft tls cert {files.node_id}{hosts}{'' if files.votes else ' --worker'}"
    )
