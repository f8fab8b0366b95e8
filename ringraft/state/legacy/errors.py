"""Workers up to release 0.4 name the cause of a failed training only in the words of its error."""

from __future__ import annotations

import re

from ringraft.state.model import FailureCause

_DIVERGED = "the training diverged: "
_SUSPECT = re.compile(
    r"it may have failed on (?P<name>[^/\n]{1,255}?), the file (?P<sha256>[0-9a-f]{64}) of its window"
)
_WINDOW_PATH = re.compile(r"/\d+-(?P<sha256>[0-9a-f]{64})-\d+/(?:\d+/)?(?P<name>[^/\s'\":,;)]{1,255})")


def cause_in(error: str) -> FailureCause:
    if _DIVERGED in error:
        return FailureCause(diverged=error.partition(_DIVERGED)[2])
    files = [*_WINDOW_PATH.finditer(error), *_SUSPECT.finditer(error)]
    if not files:
        return FailureCause()
    return FailureCause(file=(files[-1]["name"], bytes.fromhex(files[-1]["sha256"])))
