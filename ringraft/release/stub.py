"""The program inside the line for a bare machine: it verifies a voter, downloads the installer and runs it.

It is compressed into the line, so it is short and uses only the standard library. Lines stay in providers' start
commands for months: the two routes, and the way in which the installer is started, must not change.
It must run in Python 3.7, in which the installer only reports that it needs a newer one.
"""

from __future__ import annotations

import contextlib
import hashlib
import http.client
import json
import os
import random
import re
import signal
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import zipfile
from typing import Any

EXIT_REFUSED, EXIT_LOST = 2, 3
TIMEOUT_S = 20
"""The longest silence of a voter, while connecting and during a download."""
PAUSE_MAX_S = 30
ANSWER_BYTES_MAX = 1 << 20
END_PAUSE_MAX_S = 600
PYTHON_VARIABLE = "RR_PYTHON"
"""Gives this Python to the command that ends the machine."""
END_S = 120
"""The time limit of one run of the command that ends the machine."""


class Unverified(OSError):
    """The server is not a voter of the cluster."""


def say(text: str) -> None:
    """Print a message for the machine's log."""
    print("ringraft:", text, file=sys.stderr, flush=True)


def pause(seconds: float) -> None:
    """Wait. A signal handler that raises ends the wait."""
    threading.Event().wait(seconds)


def connect(address: str, authorities: str | None) -> http.client.HTTPConnection:
    """Connect to a voter of the PEM ``authorities``. With "" nothing is verified, and None means no TLS."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # Workers' certificates have host names too, so the role is checked instead.
    context.check_hostname = False
    if authorities:
        context.load_verify_locations(cadata=authorities)
    else:
        context.verify_mode = ssl.CERT_NONE
    link = http.client.HTTPConnection(address, timeout=TIMEOUT_S)
    link.connect()
    if authorities is not None:
        link.sock = context.wrap_socket(link.sock)
        if authorities and (("organizationalUnitName", "voter"),) not in (link.sock.getpeercert() or {})["subject"]:
            link.close()
            raise Unverified("its certificate is not a voter's")
    return link


def get(address: str, path: str, authorities: str | None, token: str = "") -> http.client.HTTPResponse:
    """Send a request to a voter that ``connect`` accepts."""
    link = connect(address, authorities)
    link.request("GET", path, None, {"Connection": "close", **({"Authorization": "Bearer " + token} if token else {})})
    return link.getresponse()


def download(address: str, line: dict[str, Any]) -> bytes:
    """Return the installer of a verified voter, and store the verified authorities in ``line``."""
    line["authorities"] = None
    if line["fingerprints"]:
        text = get(address, "/join/authority", "").read(ANSWER_BYTES_MAX).decode("ascii")
        found = map(ssl.PEM_cert_to_DER_cert, re.findall("-----BEGIN[^-]+-----[^-]+-----END[^-]+-----", text))
        pinned = [one for one in found if hashlib.sha256(one).hexdigest() in line["fingerprints"]]
        if not pinned:
            raise Unverified("its certificate authority does not have the join token's fingerprint")
        line["authorities"] = "".join(map(ssl.DER_cert_to_PEM_cert, pinned))
    answer = get(address, "/release/installer", line["authorities"])
    if answer.status != 200:
        raise OSError(f"HTTP status {answer.status}")
    return answer.read()


def end_machine(command: str | None) -> None:
    """Run the command that gives the machine back, until it succeeds. A machine whose line has exited still bills."""
    os.environ[PYTHON_VARIABLE], pause_s = sys.executable, 0
    while command:
        pause(pause_s)
        pause_s = min(pause_s + PAUSE_MAX_S, END_PAUSE_MAX_S)
        say("ending this machine")
        try:
            subprocess.run(["sh", "-c", command], timeout=END_S, check=True)
            return
        except (OSError, subprocess.SubprocessError):
            say("the command that ends this machine failed")


def main(line: dict[str, Any]) -> None:
    """Try the voters until one serves the installer, and replace this process with it."""
    # The first process of a container ignores signals that have no handler.
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: sys.exit())
    with contextlib.suppress(OSError, ValueError), open(os.path.expanduser(line["memory"])) as memory:
        learned, line["fingerprints"] = json.load(memory)
        line["addresses"] = list({*line["addresses"], *learned})
    begun_s, addresses = time.monotonic(), line["addresses"]
    random.shuffle(addresses)
    while True:
        unverified = 0
        for address in addresses:
            try:
                installer = download(address, line)
            except (OSError, ValueError, http.client.HTTPException) as error:
                say(f"{address}: {error}")
                unverified += isinstance(error, Unverified)
                continue
            descriptor, path = tempfile.mkstemp(".pyz", "ringraft-")
            with open(descriptor, "wb") as file:
                file.write(installer)
            with zipfile.ZipFile(path, "a") as archive:
                # Programs of the worker's user could read the token in the installer's environment.
                line.update(first=address, token=os.environ.pop("RINGRAFT_JOIN_TOKEN"))
                archive.writestr("line.json", json.dumps(line))
            os.execv(sys.executable, [sys.executable, "-I", path, *sys.argv[1:]])
        if unverified == len(addresses) and not line["lost_command"]:
            say("no server could be verified, and nothing was sent; make a new line: ringraft token create join")
            sys.exit(EXIT_REFUSED)
        waited_s = time.monotonic() - begun_s
        if line["lost_after_s"] and waited_s > line["lost_after_s"]:
            say("the cluster is lost")
            end_machine(line["lost_command"])
            sys.exit(EXIT_LOST)
        say("no voter answers; trying again")
        pause(min(1 + waited_s / 4, PAUSE_MAX_S))
