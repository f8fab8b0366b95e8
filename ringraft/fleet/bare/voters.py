"""A machine's requests to the voters for their release."""

from __future__ import annotations

import contextlib
import hashlib
import http.client
import json
import os
import random
import ssl
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ringraft.fleet.onhost.prefix import Refused, has_content, write
from ringraft.release import stub

ENROLMENT_FILE = "join.json"
"""The file in a worker's data directory that has its own token."""
BUSY_S = 300.0
"""How long a machine waits for one voter's archive. Asking the next at once would make every voter pack it."""


class Unavailable(Exception):
    """A voter cannot answer now, but may later."""


class Busy(Unavailable):
    """A voter is packing its release, or sending it to others."""


@dataclass(frozen=True, slots=True)
class ReleaseOffer:
    """One voter's answer to ``GET /release``."""

    address: str
    manifest: dict[str, Any]

    @property
    def release(self) -> str | None:
        release: str | None = self.manifest["release"]
        return release


class Voters:
    """The cluster's voters. Their addresses and authorities follow what a voter with a leader reports."""

    def __init__(self, line: dict[str, Any], data_dir: Path) -> None:
        self._given: list[str] = list(dict.fromkeys((line["first"], *line["addresses"])))
        self.addresses = list(self._given)
        self.authorities: str | None = line["authorities"]
        self._memory = Path(os.path.expanduser(line["memory"]))
        self._join_token: str = line["token"]
        self._data_dir = data_dir
        self.failures: dict[str, Exception] = {}
        """Why each voter made no offer in the last round."""

    def offers(self) -> Iterator[ReleaseOffer]:
        """Ask the voters one by one, and yield their answers. Those that fail are asked last next time."""
        self.failures = {}
        for address in list(self.addresses):
            try:
                with self.get(address, "/release") as answer:
                    manifest = json.load(answer)
            except (Unavailable, Refused, OSError, ValueError, http.client.HTTPException) as error:
                self.failures[address] = error
                self.addresses.sort(key=address.__eq__)
                continue
            if manifest["has_leader"]:
                self._follow(address, manifest)
            yield ReleaseOffer(address, manifest)

    def _follow(self, address: str, manifest: dict[str, Any]) -> None:
        # The line's addresses stay, because the voters may know each other only by private ones.
        known = {*manifest["voters"], *self._given, address}
        new = list(known.difference(self.addresses))
        random.shuffle(new)
        self.addresses = [*(one for one in self.addresses if one in known), *new]
        if self.authorities is not None and manifest["authorities"]:
            self.authorities = "".join(manifest["authorities"])
        if (self.authorities is None) == (not manifest["authorities"]):
            self._remember(manifest)

    def _remember(self, manifest: dict[str, Any]) -> None:
        """Let the same line start again after the voters or their authority have been replaced."""
        fingerprints = [hashlib.sha256(ssl.PEM_cert_to_DER_cert(one)).hexdigest() for one in manifest["authorities"]]
        text = json.dumps([manifest["voters"], fingerprints])
        with contextlib.suppress(OSError):
            if self._memory.is_absolute() and not has_content(self._memory, text, 0o600):
                write(self._memory, text, 0o600)

    def get(self, address: str, path: str) -> http.client.HTTPResponse:
        """Request ``path`` with the worker's own token, or else the join token. Raises Unavailable, Refused."""
        for token in (*self._own_token(), self._join_token):
            try:
                answer = stub.get(address, path, self.authorities, token)
                if answer.status == 200:
                    return answer
                with answer:
                    detail = str(json.loads(answer.read(stub.ANSWER_BYTES_MAX))["detail"])
            except (OSError, ValueError, KeyError, http.client.HTTPException) as error:
                raise Unavailable(str(error)) from None
            if answer.status not in (401, 403):
                break
        if answer.status in (429, 503):
            raise Busy(detail)
        if answer.status == 404:  # The voter has restarted with another release.
            raise Unavailable(detail)
        raise Refused("token" if answer.status in (401, 403) else "not_served", detail)

    def archive(self, address: str, name: str, offset: int = 0) -> http.client.HTTPResponse:
        """Request an archive, and wait while the voter is busy. Raises Unavailable, Refused."""
        end_s, said = time.monotonic() + BUSY_S, ""
        while True:
            try:
                return self.get(address, f"/release/archives/{name}" + (f"?offset={offset}" if offset else ""))
            except Busy as busy:
                if time.monotonic() > end_s:
                    raise
                if said != (said := str(busy)):
                    stub.say(f"waiting for {address}: {said.partition(';')[0]}")
                stub.pause(1)

    def _own_token(self) -> list[str]:
        try:
            token = json.loads((self._data_dir / ENROLMENT_FILE).read_text("utf-8"))["token"]
        except (OSError, ValueError, KeyError):
            return []
        return [token] if token else []
