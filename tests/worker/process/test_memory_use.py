"""A program's memory is what a container's limit would count."""

import contextlib
import subprocess
import sys
import tempfile
from types import SimpleNamespace

import psutil
import pytest

from ringraft.worker.process import memory_guard
from ringraft.worker.process.memory_use import held_bytes

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc and /dev/shm")

MB = 1 << 20
FILL = "file = open(path, 'w+b', buffering=0); [file.write(b'x' * (1 << 20)) for _ in range(64)]"
MAP = "pages = mmap.mmap(file.fileno(), 0)"
FORK = "; os.fork() or (input(), os._exit(0))"


@contextlib.contextmanager
def running(code, directory):
    """Yield the processes of a program that has run ``code``."""
    with tempfile.TemporaryDirectory(dir=directory) as own:
        program = f"import mmap, os, sys; input = sys.stdin.read; path = '{own}/file'; {code}; print(); input()"
        with subprocess.Popen([sys.executable, "-Suc", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as one:
            one.stdout.readline()
            yield [process := psutil.Process(one.pid), *process.children()]


@pytest.mark.parametrize("fork", ["", FORK], ids=["alone", "with a loader"])
@pytest.mark.parametrize(
    ("code", "directory", "counted_mb"),
    [
        ("kept = b'x' * (64 << 20)", "/dev/shm", 64),
        (f"{FILL}; os.unlink(path)", "/dev/shm", 64),
        (f"{FILL}; {MAP}; pages.find(b'y')", "/dev/shm", 64),
        ("file = open(path, 'w+b'); file.truncate(1 << 30); " + MAP, "/dev/shm", 0),
        (f"{FILL}; {MAP}; pages.find(b'y')", "/var/tmp", 0),
    ],
    ids=["private", "an untouched batch", "a touched batch", "a sparse store", "a mapped dataset"],
)
def test_what_counts_once(code, directory, counted_mb, fork):
    with running(code + fork, directory) as processes:
        assert counted_mb * MB <= held_bytes(processes) < (counted_mb + 20) * MB


def test_a_closed_file_in_shared_memory_counts_for_its_writer_and_not_for_a_neighbour():
    class Child(SimpleNamespace):
        __hash__ = object.__hash__

    with running(f"{FILL}; file.close()", "/dev/shm") as writer, running("kept = b'x' * (20 << 20)", None) as other:
        sizes = memory_guard._used_bytes([Child(processes=writer.copy), Child(processes=other.copy)])
    assert [size > 64 * MB for size in sizes.values()] == [True, False]
