"""What the program does: one function a verb, each takes what it is asked as JSON and answers with JSON."""

from __future__ import annotations

import errno
import fcntl
import json
import os
import platform
import shutil
import signal
import ssl
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

from ringraft.base.credentials import CredentialError, read_credentials
from ringraft.fleet.onhost.here import (
    UNIT,
    UNIT_FILE,
    Here,
    Refused,
    born,
    free_bytes,
    is_so,
    link,
    systemctl,
    write,
)
from ringraft.fleet.onhost.install import install, restore

POLL_S = 0.1
ANSWER_BYTES_MAX = 8 * 1024 * 1024
SECRETS = ("secret", "node.pem")


def probe(here: Here, asked: dict[str, Any]) -> dict[str, Any]:
    """What this host is and what runs on it."""
    free, percent = free_bytes(here.prefix)
    pid = here.pid()
    releases = sorted(path.name for path in here.releases.glob("*") if here.is_finished(path.name))
    signs = (Path("/.dockerenv"), Path("/run/.containerenv"))
    return {
        "python": f"{sys.version_info.major}.{sys.version_info.minor}",
        "machine": platform.machine(),
        "libc": "".join(platform.libc_ver()),
        "disk_free_bytes": free,
        "disk_percent": percent,
        "is_container": any(sign.exists() for sign in signs),
        "has_systemd": Path("/run/systemd/system").is_dir() and os.geteuid() == 0,
        "has_unit": here.has_unit(),
        "has_data": here.has_data(),
        "has_secret": (here.etc / "secret").is_file(),
        "has_token": here.has_token(),
        "authority": here.authority.read_text("ascii") if here.authority.is_file() else None,
        "release_key": here.release_key.read_text("ascii") if here.release_key.is_file() else None,
        "address": asked["connection"].split()[2] if asked["connection"] else None,
        "current": here.linked(here.current),
        "previous": here.linked(here.previous),
        "releases": releases,
        "pid": pid,
        "health": fetch(here, asked["url"], "GET", "/health", None, None, 3.0) if pid else None,
    }


def configure(here: Here, asked: dict[str, Any]) -> dict[str, Any]:
    """Write the files of ``etc``, and the unit where systemd keeps the node; ``dry`` only says which would change.

    ``earlier`` has what was there before, None where nothing was, without secrets: an update can put it back.
    """
    wanted = {here.etc / name: (text, 0o600 if name in SECRETS else 0o644) for name, text in asked["files"].items()}
    if asked["unit"] is not None:
        wanted[UNIT_FILE] = (asked["unit"], 0o644)
    earlier, changed = {}, []
    for path, (text, mode) in wanted.items():
        if mode == 0o644:
            earlier[path.name] = path.read_text("utf-8") if path.is_file() else None
        if not is_so(path, text, mode):
            changed.append(path.name)
            if not asked["dry"]:
                write(path, text, mode)
    if UNIT_FILE.name in changed and not asked["dry"]:
        systemctl("daemon-reload")
    return {"changed": changed, "earlier": earlier}


def switch(here: Here, asked: dict[str, Any]) -> dict[str, Any]:
    """Have ``current`` name another release; the earlier one becomes ``previous``."""
    release, earlier = asked["release"], here.linked(here.current)
    if not here.is_finished(release):
        raise Refused("no_release", f"release {release} is not installed below {here.prefix}")
    if earlier != release:
        if earlier is not None:
            link(here.previous, os.path.join("releases", earlier))
        link(here.current, os.path.join("releases", release))
    return {"earlier": earlier}


def revert(here: Here, asked: dict[str, Any]) -> dict[str, Any]:
    """Undo a switch: what did not run is not what a later rollback goes back to."""
    if not here.is_finished(asked["release"]):
        raise Refused("no_release", f"release {asked['release']} is not installed below {here.prefix}")
    link(here.current, os.path.join("releases", asked["release"]))
    if asked["previous"] is None:
        here.previous.unlink(missing_ok=True)
    else:
        link(here.previous, os.path.join("releases", asked["previous"]))
    return {}


def start(here: Here, asked: dict[str, Any]) -> dict[str, Any]:
    """Start the node unless it runs."""
    pid = here.pid()
    if pid is not None:
        return {"started": False, "pid": pid}
    release = here.linked(here.current)
    if release is None:
        raise Refused("no_release", f"nothing is installed below {here.prefix}; deploy first")
    if here.has_unit():
        systemctl("enable", "--now", UNIT)
        return {"started": True, "pid": here.pid()}
    here.log.parent.mkdir(parents=True, exist_ok=True)
    command = [str(here.releases / release / "venv" / "bin" / "python"), "-I", "-m", "ringraft", "node"]
    for name in ("cluster.yaml", "node.yaml"):
        command += ["--config", str(here.etc / name)]
    with open(here.log, "wb") as log:
        # The lock of this run must not live on in the node: it would keep every later verb waiting.
        node = subprocess.Popen(
            command, cwd=here.prefix, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            start_new_session=True, close_fds=True,
        )  # fmt: skip
    write(here.pid_file, json.dumps({"pid": node.pid, "born": born(node.pid), "release": release}), 0o644)
    return {"started": True, "pid": node.pid}


def stop(here: Here, asked: dict[str, Any]) -> dict[str, Any]:
    """End the node: SIGTERM, and SIGKILL when it has not ended ``wait_s`` later, which loses nothing acknowledged."""
    pid = here.pid()
    if here.has_unit():
        # Also without a process: systemd may be about to restart a node that crashed, from the release that is left.
        systemctl("stop", UNIT)
        return {"stopped": pid is not None, "killed": False}
    if pid is None:
        return {"stopped": False, "killed": False}
    birth = born(pid)
    killed = False
    for number, wait_s in ((signal.SIGTERM, asked["wait_s"]), (signal.SIGKILL, 10.0)):
        if born(pid) == birth:
            killed = number == signal.SIGKILL
            try:
                os.kill(pid, number)
            except ProcessLookupError:
                break
            until_s = time.monotonic() + wait_s
            while born(pid) == birth and time.monotonic() < until_s:
                threading.Event().wait(POLL_S)
    if born(pid) == birth:
        raise Refused("stop", f"process {pid} does not end")
    return {"stopped": True, "killed": killed}


def health(here: Here, asked: dict[str, Any]) -> dict[str, Any]:
    """Wait until the node that was started is well: it answers, ready, as the version that was meant."""
    until_s = time.monotonic() + asked["wait_s"]
    while True:
        pid = here.pid()
        if pid is None:
            raise Refused("unhealthy", f"the node ended: {here.log_tail().strip() or 'it said nothing'}")
        fault = _fault(here, asked)
        if fault is None:
            return {"pid": pid, "health": fetch(here, asked["url"], "GET", "/health", None, None, 3.0)}
        if time.monotonic() >= until_s:
            raise Refused("unhealthy", f"not well after {asked['wait_s']:g} s: {fault}")
        threading.Event().wait(POLL_S)


def _fault(here: Here, asked: dict[str, Any]) -> str | None:
    seen = fetch(here, asked["url"], "GET", "/health", None, None, 3.0)
    if not seen["status"]:
        return f"it does not answer: {seen['detail']}"
    version = seen["body"].get("version") if isinstance(seen["body"], dict) else None
    if asked["version"] is not None and version != asked["version"]:
        return f"version {version} answers, {asked['version']} was started"
    ready = fetch(here, asked["url"], "GET", "/readyz", None, None, 3.0)
    if ready["status"] != 200:
        wrong = [line for line in str(ready.get("body", "")).splitlines() if not line.startswith("[+]")]
        return "; ".join(wrong) or "it is not ready"
    return None


def ask(here: Here, asked: dict[str, Any]) -> dict[str, Any]:
    """One request to this host's own node, with this host's own credential, which stays here."""
    secret = Path(asked["secret"])
    try:
        # The cluster secret has another line while it is changed; the first is the one to show.
        token = read_credentials(secret)[0] if secret.is_file() else None
    except CredentialError as error:
        raise Refused("config", f"{secret} {error}") from None
    return fetch(here, asked["url"], asked["method"], asked["path"], asked["body"], token, asked["within_s"])


def fetch(here: Here, url: str, method: str, path: str, body: Any, token: str | None, wait_s: float) -> dict[str, Any]:
    """``status`` 0 when nobody answers, with why in ``detail``; else the status and the body, parsed if it is JSON."""
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    data = None
    if body is not None:
        data, headers["Content-Type"] = json.dumps(body).encode(), "application/json"
    # A proxy of the host's environment is not meant for its own node.
    handlers: list[urllib.request.BaseHandler] = [urllib.request.ProxyHandler({})]
    if here.authority.is_file():
        url = url.replace("http://", "https://", 1)
        handlers.append(urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=here.authority)))
    request = urllib.request.Request(url + path, data=data, method=method, headers=headers)
    try:
        with urllib.request.build_opener(*handlers).open(request, timeout=wait_s) as answer:
            status, raw = answer.status, answer.read(ANSWER_BYTES_MAX)
    except urllib.error.HTTPError as error:
        with error:
            status, raw = error.code, error.read(ANSWER_BYTES_MAX)
    except OSError as error:
        return {"status": 0, "body": None, "detail": str(getattr(error, "reason", error)) or type(error).__name__}
    text = raw.decode("utf-8", "replace")
    try:
        return {"status": status, "body": json.loads(text)}
    except ValueError:
        return {"status": status, "body": text}


def prune(here: Here, asked: dict[str, Any]) -> dict[str, Any]:
    """Remove the releases that neither run nor are the one to go back to, but for the newest ``keep``."""
    kept = {here.linked(here.current), here.linked(here.previous)}
    others = sorted(
        (path for path in here.releases.glob("*") if path.name not in kept), key=lambda path: -path.stat().st_mtime
    )
    removed = others[asked["keep"] :]
    for path in removed:
        shutil.rmtree(path, ignore_errors=True)
    return {"removed": sorted(path.name for path in removed)}


VERBS = {
    "probe": probe, "install": install, "restore": restore, "configure": configure, "switch": switch, "revert": revert,
    "start": start, "stop": stop, "health": health, "ask": ask, "prune": prune,
}  # fmt: skip
READS = frozenset({"probe", "health", "ask"})


def do(verb: str, asked: dict[str, Any]) -> dict[str, Any]:
    """Carry out one verb; its answer."""
    here = Here(asked["prefix"])
    try:
        if verb in READS:
            return {"ok": True, **VERBS[verb](here, asked)}
        here.prefix.mkdir(parents=True, exist_ok=True)
        with (here.prefix / "lock").open("a") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise Refused("busy", f"another deployment is at work below {here.prefix}") from None
            return {"ok": True, **VERBS[verb](here, asked)}
    except Refused as refusal:
        return {"ok": False, "code": refusal.code, "detail": refusal.detail}
    except OSError as error:
        code = "disk_full" if error.errno in (errno.ENOSPC, errno.EDQUOT) else "os"
        return {"ok": False, "code": code, "detail": str(error)}


def main() -> int:
    """One verb; the answer on stdout."""
    asked = json.load(sys.stdin)
    asked["connection"] = sys.argv[2] if len(sys.argv) > 2 else ""
    print(json.dumps(do(sys.argv[1], asked)), flush=True)
    return 0
