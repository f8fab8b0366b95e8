"""Calls an entry point once per item. Run as ``python -m ringraft.worker.process.warm_entry DIR USER``.

Items arrive as JSON lines on standard input, and answers leave on standard output. The function sees neither: its
standard input is empty and its standard output is the log. After an unexpected exception the process exits as
``entry.py`` does, because state such as a CUDA context may be permanently broken.
"""

from __future__ import annotations

import contextlib
import json
import os
import sys
import time
from pathlib import Path
from typing import BinaryIO, Final

from ringraft.worker import task
from ringraft.worker.process import entry
from ringraft.worker.process.fork_server import ERROR_FILE, ITEM_FILE, RESULT_FILE

RECORD_AFTER_S: Final = 0.05
"""The result of an item that ran this long is also written to disk, in case the worker dies before it reads it."""


def main(user: str) -> int:
    """Serve items until standard input ends, and return the exit code."""
    entry.enter(user)
    requests, answers = _take_streams()
    variables: dict[str, str] = {}
    try:
        for line in requests:
            item: task.ItemFile = json.loads(line)
            for name in variables.keys() - item["environment"].keys():
                os.environ.pop(name, None)
            variables = item["environment"] | {"PWD": item["workdir"]}
            os.environ.update(variables)
            answer = _run(item)
            if isinstance(answer, int):
                return answer
            _flush_output()
            answers.write(answer + b"\n")
            answers.flush()
        return 0
    finally:
        entry.stop_waiting()


def _run(item: task.ItemFile) -> bytes | int:
    """Run one item. Returns its answer, or the code to exit with."""
    directory, begun_s = Path(item["run_dir"]), time.monotonic()
    os.chdir(item["workdir"])
    task.has_warned.clear()
    fields = entry.run(item, directory)
    if isinstance(fields, int):
        with contextlib.suppress(OSError, ValueError, AttributeError):
            error = json.loads((directory / ERROR_FILE).read_bytes())
            if fields and error.get("retryable") is False:  # The item is at fault, not the process.
                return json.dumps({"error": str(error.get("error")), "retryable": False}).encode()
        return fields
    answer = json.dumps(fields).encode()
    if time.monotonic() - begun_s >= RECORD_AFTER_S:
        with contextlib.suppress(OSError):
            (directory / ITEM_FILE).write_text(json.dumps(item))
            (directory / RESULT_FILE).write_bytes(answer)
            entry.record_exit(directory, 0)
    return answer


def _take_streams() -> tuple[BinaryIO, BinaryIO]:
    """Move the worker's two pipes to descriptors that the function and its child programs do not use."""
    requests, answers = os.fdopen(os.dup(0), "rb"), os.fdopen(os.dup(1), "wb")
    empty = os.open(os.devnull, os.O_RDONLY)
    os.dup2(empty, 0)
    os.close(empty)
    os.dup2(2, 1)
    return requests, answers


def _flush_output() -> None:
    """Flush standard output and error, so that buffered output does not appear in the next item's log."""
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(OSError, ValueError, AttributeError):
            stream.flush()


if __name__ == "__main__":
    sys.exit(main(sys.argv[2]))
