"""The checks of this machine: settings, secrets, certificate, disk, port and resource limits."""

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

from ringraft.base.disk_use import inodes_percent
from ringraft.cli.doctor.finding import Finding, fail, ok, warn
from ringraft.config import Settings
from ringraft.fleet.onhost.access import closed_above
from ringraft.node.process import CONNECTIONS_AMPLE
from ringraft.settings import exposure
from ringraft.tls.channel import trusting
from ringraft.tls.contexts import WARN_DAYS, Contexts, Files, TlsFault

SYNCS = 50
SYNC_BYTES = 4096
SYNC_WARN_MS, SYNC_FAIL_MS = 25.0, 100.0
"""Thresholds for the fsync time.

Above a third of the Raft heartbeat interval, fsync delays writes. Above 100 ms it causes needless elections.
"""
FREE_BYTES_MIN = 1 << 30
FREE_PERCENT_MIN = 5.0
FILES_SPARE = 1024
"""File descriptors needed besides connections: the log, the archive and the pipes of running items."""
REQUEST_TIMEOUT_S = 2.0


def node_findings(settings: Settings, *, checks_port: bool) -> Iterator[Finding]:
    """Run the checks that apply to this machine. With ``checks_port``, also check the node's listening port."""
    secrets = list(_secrets(settings))
    has_own_check = (exposure.DANGER, *(f"{one.subject} can be read by others" for one in secrets))
    for warning in settings.warnings:
        if any(text in warning for text in has_own_check):
            continue
        yield warn(
            "settings",
            settings.node.node_id,
            warning,
            "to see where each setting comes from, run: ringraft config show",
        )
    yield from secrets
    yield from _job_user(settings)
    yield from _certificate(settings)
    directory = settings.node.data_dir
    if directory.is_dir():
        yield from disk_findings(directory)
    else:
        yield ok("disk", str(directory), "no data directory here yet")
    if checks_port:
        yield port_finding(settings)
    yield _files_finding(settings)


def _certificate(settings: Settings) -> Iterator[Finding]:
    """Check that the node's certificate is valid, and for how long."""
    tls, node = settings.tls, settings.node
    if tls.cert_file is None or tls.key_file is None or tls.ca_file is None:
        return
    subject = str(tls.cert_file)
    fix = "create a new certificate with ringraft tls cert --replace; the node loads it without a restart"
    try:
        contexts = Contexts(Files(tls.cert_file, tls.key_file, tls.ca_file, node.node_id, node.is_voter, ()))
    except TlsFault as fault:
        yield fail("certificate", subject, str(fault), fix)
        return
    observed = f"issued to {node.node_id}, valid for {contexts.days_left:.0f} more days"
    yield (
        warn("certificate", subject, observed, fix)
        if contexts.days_left < WARN_DAYS
        else ok("certificate", subject, observed)
    )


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
        fix = "remove the old secret when the rotation is finished; if a line is a comment, start it with #"
        yield warn("secrets", settings.node.node_id, "two cluster secrets are set, and both give admin access", fix)
    if exposure.is_exposed(settings):
        yield exposure_finding(settings.node.node_id)


def exposure_finding(node_id: str) -> Finding:
    """The finding for a node on which shipped code can read the cluster secret."""
    return warn("secrets", node_id, exposure.DANGER, exposure.FIX)


def _job_user(settings: Settings) -> Iterator[Finding]:
    """Check that ``worker.user`` can reach the data directory, which the worker opens to it."""
    user, directory = settings.worker.user, settings.node.data_dir
    if user is not None and directory.is_dir() and (closed := " ".join(closed_above(directory, user))):
        yield fail("worker.user", user, f"cannot reach {directory}, so its programs fail", f"chmod o+x {closed}")


def disk_findings(directory: Path) -> Iterator[Finding]:
    """Check the free space and the fsync time of the data directory's disk."""
    found = psutil.disk_usage(str(directory))
    observed = f"{found.free / 2**30:.1f} GiB free ({100 - found.percent:.0f} %)"
    if (used_percent := inodes_percent(directory)) > found.percent:
        observed += f", and {100 - used_percent:.0f} % of the inodes"
    if found.free < FREE_BYTES_MIN or 100 - max(found.percent, used_percent) < FREE_PERCENT_MIN:
        yield fail("disk", str(directory), observed, "free some space, or move node.data_dir; a full disk stops writes")
    else:
        yield ok("disk", str(directory), observed)
    try:
        slowest_ms = _slowest_sync_ms(directory)
    except OSError as fault:
        yield fail("disk", str(directory), f"cannot be written: {fault.strerror}",
                   "mount the disk read-write, and make the node's user the owner of the data directory")  # fmt: skip
        return
    observed = f"the slowest of {SYNCS} syncs took {slowest_ms:.1f} ms"
    fix = (
        "put node.data_dir on a local SSD, away from training data; "
        "the metric ringraft_raft_fsync_seconds tracks sync times"
    )
    if slowest_ms > SYNC_FAIL_MS:
        yield fail("disk speed", str(directory), observed, fix)
    elif slowest_ms > SYNC_WARN_MS:
        yield warn("disk speed", str(directory), observed, fix)
    else:
        yield ok("disk speed", str(directory), observed)


def _slowest_sync_ms(directory: Path) -> float:
    path = directory / f"doctor-{os.getpid()}.tmp"
    slowest_s = 0.0
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        for _ in range(SYNCS):
            started_s = time.monotonic()
            os.write(descriptor, bytes(SYNC_BYTES))
            os.fsync(descriptor)
            slowest_s = max(slowest_s, time.monotonic() - started_s)
    finally:
        os.close(descriptor)
        path.unlink()
    return slowest_s * 1000


def port_finding(settings: Settings) -> Finding:
    """Check that the node's port is free, or that a node listens on it."""
    host, _, port = settings.node.bind.rpartition(":")
    subject = settings.node.bind
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
        # The node sets this too, so that a port in TIME_WAIT counts as free.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host.strip("[]"), int(port)))
        except OSError as fault:
            if fault.errno != errno.EADDRINUSE:
                return fail("ports", subject, f"cannot be bound: {fault.strerror}", "correct node.bind and node.port")
        else:
            if not settings.node.data_dir.exists():
                return ok("ports", subject, "the port is free; no node was ever started here")
            return warn(
                "ports",
                subject,
                "the port is free: no node is listening on it",
                "start the node; with systemd: systemctl start ringraft-node",
            )
    holder = _listening_node(host, port, settings.tls.ca_file)
    if holder is None:
        return fail(
            "ports", subject, "in use by another program", f"stop that program (lsof -i :{port}), or set node.port"
        )
    return ok("ports", subject, f"node {holder} is listening")


def _listening_node(host: str, port: str, ca_file: Path | None) -> str | None:
    asked = "127.0.0.1" if host in ("0.0.0.0", "[::]", "::") else host
    try:
        context = trusting(ca_file) if ca_file is not None else None
        url = f"{'http' if context is None else 'https'}://{asked}:{port}/health"
        direct = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
        )
        try:
            answer = direct.open(url, timeout=REQUEST_TIMEOUT_S)
        except urllib.error.HTTPError as refusal:
            answer = refusal  # An unhealthy node answers 503, but the body still has its id.
        with answer:
            return str(json.load(answer)["node_id"])
    except (OSError, ValueError, KeyError, TypeError, HTTPException):
        return None


def _files_finding(settings: Settings) -> Finding:
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    needed = min(settings.http.connections_max, CONNECTIONS_AMPLE) + settings.http.connections_reserve + FILES_SPARE
    if soft != resource.RLIM_INFINITY and soft < needed:
        return warn(
            "limits", "open files", f"the open file limit is {soft}, but a large fleet needs {needed}",
            f"set LimitNOFILE={needed} in the systemd unit (or run ulimit -n {needed}), or lower http.connections_max",
        )  # fmt: skip
    return ok("limits", "open files", str(soft))
