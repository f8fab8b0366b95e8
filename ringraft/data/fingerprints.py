"""Fingerprints of files: 8 bytes in place of the 32 of a SHA-256, for tables of millions of files in memory.

The key is random for each process, so no one can choose a name that collides with another's. Never store or send them
beyond the life of the process. The tables are flat arrays, which Python's garbage collector does not visit. Threads
build and scan them with numpy, and the event loop looks up single files.
"""

from __future__ import annotations

import ctypes
import hashlib
import secrets
from array import array
from bisect import bisect_left
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from numpy.typing import NDArray

_KEYED: Final = hashlib.blake2b(digest_size=8, key=secrets.token_bytes(16))
_malloc_trim: Final = getattr(ctypes.CDLL(None), "malloc_trim", None)


def fingerprint(sha256: bytes) -> int:
    digest = _KEYED.copy()
    digest.update(sha256)
    return int.from_bytes(digest.digest())


def position(table: Sequence[int], key: int) -> int | None:
    """The position of a fingerprint in a sorted table."""
    at = bisect_left(table, key)
    return at if at < len(table) and table[at] == key else None


def sorted_table(keys: array[int]) -> Sequence[int]:
    """Return these fingerprints in order, each once. Call it in a thread."""
    import numpy as np

    return np.unique(np.asarray(keys)).data


def among(table: Sequence[int] | NDArray[Any], keys: NDArray[Any]) -> NDArray[Any]:
    """For each of ``keys``, whether a sorted table has it. Call it in a thread."""
    import numpy as np

    if not len(table):
        return np.zeros(len(keys), bool)
    known = np.asarray(table, np.uint64)
    found: NDArray[Any] = known[np.searchsorted(known, keys).clip(max=len(known) - 1)] == keys
    return found


def release_freed_memory() -> None:
    """Call it in a thread after building tables, because glibc keeps their temporary arrays in each thread's heap."""
    if _malloc_trim is not None:
        _malloc_trim(0)
