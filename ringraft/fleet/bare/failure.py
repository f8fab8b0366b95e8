"""What a machine does when it cannot run a worker. A pool's machine tells the cluster why, and ends itself.

This module and the stub must run in Python 3.7, so that a Python that is too old can be reported.
"""

from __future__ import annotations

import http.client
import json
import os
import re
import sys
import zipfile
from collections.abc import Mapping, Sequence
from typing import Any, NoReturn

from ringraft.release.stub import EXIT_REFUSED, connect, end_machine, pause, say

REASON_CHARS_MAX = 400
ROUNDS = 4
ROUND_S = 5
"""The pause before the voters are tried again. The rounds outlast an election."""
REFUSED_S = 180
"""A rented machine that its pool does not give back is kept this long, so that its log can be read at the provider."""
SECRET_NAME = re.compile(r"KEY|TOKEN|SECRET|PASSW|CREDENTIAL", re.I)
SECRET_CHARS_MIN = 6
SECRET_TEXT = re.compile(r"rr(?:t|j\d+)_[\w-]+|(?<=://)[^/\s]+(?=@)|(?<=\w\?)\S+")
"""Matches the cluster's tokens, and the login and the query of a URL, such as that of a package index."""


def is_of_pool(line: dict[str, Any]) -> bool:
    return bool(line["node_id"] and line["lost_after_s"])


def give_up(
    line: dict[str, Any], reason: str, addresses: Sequence[str], authorities: str | None, environment: Mapping[str, str]
) -> int:
    """Report ``reason`` to one of ``addresses``, end a rented machine, and return the exit code."""
    say(reason)
    if is_of_pool(line) and addresses:
        _report(addresses, authorities, {"token": line["token"], "reason": public(reason, environment)})
    if line["lost_command"]:
        left_s = min(REFUSED_S, line["lost_after_s"])
        say(f"this machine ends itself in {left_s:.0f} s")
        pause(left_s)
        end_machine(line["lost_command"])
    return EXIT_REFUSED


def public(reason: str, environment: Mapping[str, str]) -> str:
    """Return ``reason`` as one short line without secrets. Every reader of the cluster can see it."""
    secrets = [one for name, one in environment.items() if SECRET_NAME.search(name) and len(one) >= SECRET_CHARS_MIN]
    for secret in sorted(secrets, key=len, reverse=True):
        reason = reason.replace(secret, "***")
    text, half = " ".join(SECRET_TEXT.sub("***", reason).split()), REASON_CHARS_MAX // 2 - 2
    # The cause is at the start, and the remedy at the end.
    text = text if len(text) <= REASON_CHARS_MAX else f"{text[:half]} … {text[-half:]}"
    return text.encode("utf-8", "replace").decode()


def _report(addresses: Sequence[str], authorities: str | None, body: dict[str, str]) -> None:
    for number in range(ROUNDS):
        if number:
            pause(ROUND_S)
        for address in addresses:
            try:
                link = connect(address, authorities)
                try:
                    link.request("POST", "/join/failure", json.dumps(body), {"Content-Type": "application/json"})
                    status = link.getresponse().status
                finally:
                    link.close()
            except (OSError, ValueError, http.client.HTTPException) as error:
                say(f"{address}: {error}")
                continue
            say("the cluster has the reason" if status == 200 else f"{address} refuses the reason: status {status}")
            if status < 500 and status != 429:
                return


def refuse_python() -> NoReturn:
    """The installer's entry point in a Python that is too old."""
    with zipfile.ZipFile(sys.argv[0]) as archive:
        line = json.loads(archive.read("line.json"))
    os.unlink(sys.argv[0])
    reason = f"needs Python 3.11 or newer, with ssl, on PATH; found: Python {sys.version.split()[0]}"
    addresses = list(dict.fromkeys((line["first"], *line["addresses"])))
    sys.exit(give_up(line, reason, addresses, line["authorities"], {}))
