"""What ``ringraft doctor`` looks at on this machine: settings, secrets, disk, port, limits."""

from __future__ import annotations

import errno
import json
import os
import resource
import socket
import stat
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from http.client import HTTPException
from pathlib import Path

import psutil

from ringraft.cli.doctor.finding import Finding, fail, ok, warn
from ringraft.config import Settings
from ringraft.tls.channel import trusting
from ringraft.tls.contexts import WARN_DAYS, Contexts, Files, TlsFault

SYNCS = 50
SYNC_BYTES = 4096
SYNC_WARN_MS, SYNC_FAIL_MS = 25.0, 100.0
"""A sync above a third of the shortest heartbeats delays writes; above 100 ms elections begin for nothing."""
FREE_BYTES_MIN = 1 << 30
FREE_PERCENT_MIN = 5.0
FILES_SPARE = 1024
"""File descriptors beside the connections: the log's, the archive's, workers' pipes."""
ASK_S = 2.0


def node_findings(settings: Settings) -> Iterator[Finding]:
    """Each check of this machine; what does not exist here is not looked at."""
    for warning in settings.warnings:
        yield warn("settings", settings.node.node_id, warning, "ringraft config show tells where each value comes from")
    yield from _secrets(settings)
    yield from _certificate(settings)
    directory = settings.node.data_dir
    if directory.is_dir():
        yield from disk_findings(directory)
    else:
        yield ok("disk", str(directory), "no data directory here yet")
    yield port_finding(settings)
    yield _files_finding(settings)


def _certificate(settings: Settings) -> Iterator[Finding]:
    """Whether others would believe this node, and for how long."""
    tls, node = settings.tls, settings.node
    if tls.cert_file is None or tls.key_file is None or tls.ca_file is None:
        return
    subject = str(tls.cert_file)
    mend = "ringraft tls cert makes another; in the place of the old one it is used without a restart"
    try:
        found = Contexts(Files(tls.cert_file, tls.key_file, tls.ca_file, node.node_id, node.is_voter, ()))
    except TlsFault as fault:
        yield fail("certificate", subject, str(fault), mend)
        return
    said = f"{node.node_id}'s, good for {found.days_left:.0f} more days"
    yield warn("certificate", subject, said, mend) if found.days_left < WARN_DAYS else ok("certificate", subject, said)


def _secrets(settings: Settings) -> Iterator[Finding]:
    for key, path in (("auth.secret_file", settings.auth.secret_file), ("auth.token_file", settings.auth.token_file)):
        if path is None:
            continue
        mode = stat.S_IMODE(path.stat().st_mode)
        if mode & 0o077:
            yield fail("secrets", str(path), f"{key} can be read by others (mode {mode:03o})", f"chmod 600 {path}")
        else:
            yield ok("secrets", str(path), f"only its owner can read it (mode {mode:03o})")
    if len(settings.auth.keys()) > 1:
        mend = "remove the old one when the change of the secret is finished; start a comment with #"
        yield warn("secrets", settings.node.node_id, "two cluster secrets are accepted as admin", mend)


def disk_findings(directory: Path) -> Iterator[Finding]:
    """Room on the data directory's disk, and how long a write and sync take there."""
    found = psutil.disk_usage(str(directory))
    said = f"{found.free / 2**30:.1f} GiB free ({100 - found.percent:.0f} %)"
    if found.free < FREE_BYTES_MIN or 100 - found.percent < FREE_PERCENT_MIN:
        yield fail("disk", str(directory), said, "free some space, or move node.data_dir; a full disk stops writes")
    else:
        yield ok("disk", str(directory), said)
    try:
        slowest_ms = _slowest_sync_ms(directory)
    except OSError as fault:
        yield fail("disk", str(directory), f"cannot be written: {fault.strerror}",
                   "mount it writable, and give it to the user that runs the node")  # fmt: skip
        return
    said = f"the slowest of {SYNCS} syncs took {slowest_ms:.1f} ms"
    mend = "put node.data_dir on a local SSD, away from training data; ringraft_raft_fsync_seconds shows it over time"
    if slowest_ms > SYNC_FAIL_MS:
        yield fail("disk speed", str(directory), said, mend)
    elif slowest_ms > SYNC_WARN_MS:
        yield warn("disk speed", str(directory), said, mend)
    else:
        yield ok("disk speed", str(directory), said)


def _slowest_sync_ms(directory: Path) -> float:
    path = directory / f"doctor-{os.getpid()}.tmp"
    slowest_s = 0.0
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        for _ in range(SYNCS):
            begun_s = time.monotonic()
            os.write(descriptor, bytes(SYNC_BYTES))
            os.fsync(descriptor)
            slowest_s = max(slowest_s, time.monotonic() - begun_s)
    finally:
        os.close(descriptor)
        path.unlink()
    return slowest_s * 1000


def port_finding(settings: Settings) -> Finding:
    """Whether the port is free for the node, or held by it."""
    host, _, port = settings.node.bind.rpartition(":")
    subject = settings.node.bind
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
        # As the node does: a port in TIME_WAIT is free.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host.strip("[]"), int(port)))
        except OSError as fault:
            if fault.errno != errno.EADDRINUSE:
                return fail("ports", subject, f"cannot be bound: {fault.strerror}", "correct node.bind and node.port")
        else:
            if not settings.node.data_dir.exists():
                return ok("ports", subject, "free; no node was started here")
            return warn(
                "ports",
                subject,
                "free: no node listens here",
                "start it again; where systemd keeps it: systemctl start ringraft-node",
            )
    holder = _who_answers(host, port, settings.tls.ca_file)
    if holder is None:
        return fail("ports", subject, "held by another program", f"lsof -i :{port} names it; end it, or set node.port")
    return ok("ports", subject, f"node {holder} listens")


def _who_answers(host: str, port: str, ca_file: Path | None) -> str | None:
    asked = "127.0.0.1" if host in ("0.0.0.0", "[::]", "::") else host
    try:
        context = trusting(ca_file) if ca_file is not None else None
        url = f"{'http' if context is None else 'https'}://{asked}:{port}/health"
        direct = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
        )
        try:
            answer = direct.open(url, timeout=ASK_S)
        except urllib.error.HTTPError as refusal:
            answer = refusal  # A node that is not well answers 503, and names itself all the same.
        with answer:
            return str(json.load(answer)["node_id"])
    except (OSError, ValueError, KeyError, TypeError, HTTPException):
        return None


def _files_finding(settings: Settings) -> Finding:
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    needed = settings.http.connections_max + settings.http.connections_reserve + FILES_SPARE
    if soft != resource.RLIM_INFINITY and soft < needed:
        return warn(
            "limits", "open files", f"{soft}, and http.connections_max needs {needed}",
            f"LimitNOFILE={needed} in the unit (ulimit -n {needed}), or lower http.connections_max",
        )  # fmt: skip
    return ok("limits", "open files", str(soft))
