"""Removes a secret from the arguments and the environment that ``ps`` and ``/proc`` show for this process."""

from __future__ import annotations

import contextlib
import re
from pathlib import Path

BOUNDS = slice(45, 49)
"""Among the fields of ``/proc/self/stat`` after the name: where the arguments and the environment begin and end."""


def hide_from_process_list(prefix: str) -> None:
    """Overwrite whatever follows ``prefix`` in an argument or a variable. Does nothing outside Linux.

    Python has its own copies in ``sys.argv`` and ``os.environ``, which stay as they are.
    """
    secret = re.compile(b"(?<=" + re.escape(prefix.encode()) + b")[^\0]+")
    with contextlib.suppress(OSError, ValueError), open("/proc/self/mem", "r+b", buffering=0) as memory:
        fields = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()
        arguments_begin, arguments_end, variables_begin, variables_end = map(int, fields[BOUNDS])
        for begin, end in ((arguments_begin, arguments_end), (variables_begin, variables_end)):
            memory.seek(begin)
            for found in secret.finditer(memory.read(end - begin)):
                memory.seek(begin + found.start())
                memory.write(b"*" * len(found[0]))
