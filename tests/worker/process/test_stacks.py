"""The stacks of a Python program that has crashed or is ended as hung."""

import asyncio
import signal
import subprocess
import sys

import psutil
import pytest

from ringraft.worker.process.environment import RINGRAFT_ONLY
from ringraft.worker.process.stacks import NO_HANDLER
from ringraft.worker.process.stopping import Stopper
from ringraft.worker.reporting.logs import ItemLog
from tests.waiting import HANG_S, until

HANGS = """
import signal, sys, time
signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))
def wait_for_batch():
    print("ready", flush=True)
    while True:
        time.sleep(0.1)
wait_for_batch()
"""


BUSY = """
import os, select, signal, sys, threading
signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))
def descend(depth):
    return depth and sum(map(descend, [depth - 1]))
def churn():
    while True:
        thread = threading.Thread(target=descend, args=[30], daemon=True)
        thread.start()
        descend(30)
        thread.join()
for _ in range(2):
    threading.Thread(target=churn, daemon=True).start()
print("ready", flush=True)
while True:
    # Another thread may get SIGTERM, and its handler then waits until this one wakes.
    if select.select([0], [], [], 0.05)[0] and os.read(0, 1):
        print("alive", flush=True)
"""
IN_NATIVE_CODE = """
import ctypes, sys
def all_reduce():
    libc, mutex = getattr(ctypes, sys.argv[1])(None), ctypes.create_string_buffer(64)
    libc.pthread_mutex_lock(mutex)
    print("ready", flush=True)
    libc.pthread_mutex_lock(mutex)
all_reduce()
"""


def test_sigurg_does_not_crash_a_program_with_busy_threads(tmp_path):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    command, variables = [sys.executable, "-c", BUSY], {"PYTHONPATH": str(RINGRAFT_ONLY)}
    with (
        open(tmp_path / "errors", "wb") as errors,
        subprocess.Popen(command, env=variables, stderr=errors, **pipes) as process,
    ):
        assert process.stdout.readline() == b"ready\n"
        for _ in range(300):
            process.send_signal(signal.SIGURG)
            process.stdin.write(b"\n")
            assert process.stdout.readline() == b"alive\n"
        process.send_signal(signal.SIGWINCH)
        process.terminate()
        assert process.wait() == 7
    stacks = (tmp_path / "errors").read_text()
    assert "in churn" in stacks and "Stack (most recent call first)" not in stacks


@pytest.mark.parametrize("library", ["CDLL", "PyDLL"], ids=["without the GIL", "with the GIL"])
async def test_a_program_that_is_stuck_in_native_code_prints_its_stack(library):
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", IN_NATIVE_CODE, library, env={"PYTHONPATH": str(RINGRAFT_ONLY)}, **pipes
    )
    await process.stdout.readline()
    await until(lambda: psutil.Process(process.pid).status() == psutil.STATUS_SLEEPING)
    stopper = Stopper()
    stopper.attach(process, lambda: None)
    stopper.print_stacks(process.pid, lambda text: None)
    stopper.stop(HANG_S)
    _, errors = await process.communicate()
    stopper.detach()
    assert process.returncode == -signal.SIGTERM and b"in all_reduce" in errors


async def test_a_hung_program_prints_its_stack_and_then_gets_sigterm(tmp_path):
    (tmp_path / "sitecustomize.py").write_text("print('hidden', end=' ')")
    variables = {"PYTHONPATH": f"{RINGRAFT_ONLY}:{tmp_path}"}
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", HANGS, env=variables, stdout=subprocess.PIPE, stderr=subprocess.PIPE
    )
    first_line, stopper = await process.stdout.readline(), Stopper()
    stopper.attach(process, lambda: None)
    stopper.print_stacks(process.pid, lambda text: None)
    stopper.stop(HANG_S)
    _, errors = await process.communicate()
    stopper.detach()
    assert (first_line, process.returncode) == (b"hidden ready\n", 7) and b"in wait_for_batch" in errors


@pytest.mark.parametrize(
    ("command", "expected"),
    [((sys.executable, "-c", HANGS), [NO_HANDLER]), (("/bin/sh", "-c", "echo ready; read line"), [])],
    ids=["python", "shell"],
)
def test_only_a_python_without_the_handler_gets_advice(command, expected):
    notes = []
    with subprocess.Popen(command, env={"PYTHONPATH": "src"}, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            process.stdout.readline()
            Stopper().print_stacks(process.pid, notes.append)
        finally:
            process.kill()
    assert notes == expected


def test_a_stack_does_not_displace_the_last_words(tmp_path):
    stack = "Fatal Python error: Aborted\n\nCurrent thread 0x7f (most recent call first):\n"
    stack += '  File "train.py", line 2 in load\n' * 200 + f"\nExtension modules: {'scipy.x, ' * 600}(total: 600)\n"
    output = f"CUDA out of memory\n{stack}".encode()
    with ItemLog(tmp_path / "log") as log:
        for start in range(0, len(output), 17):
            log.write(output[start : start + 17])
        assert log.last_line(100) == "CUDA out of memory"
    assert log.path.read_bytes() == output


@pytest.mark.parametrize("own", [None, "import sys; print(sys.path); sys.path.insert(0, '/first')", "import no_such"])
def test_a_program_starts_as_it_would_without_the_handler(tmp_path, own):
    code = """
import sys
print(sys.path, sys.modules.get("sitecustomize"), sorted(sys.modules.keys() - set(sys.builtin_module_names)))
"""
    if own is not None:
        (tmp_path / "sitecustomize.py").write_text(own)

    def output_with(directory):
        variables = {"PYTHONPATH": f"{directory}:{tmp_path}"}
        output = subprocess.check_output([sys.executable, "-c", code], env=variables, stderr=subprocess.STDOUT)
        return output.replace(bytes(directory), b"")

    assert output_with(RINGRAFT_ONLY) == output_with(tmp_path / "empty")
