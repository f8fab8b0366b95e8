"""The stacks of a Python program that has crashed or is ended as hung."""

import asyncio
import subprocess
import sys

import pytest

from ringraft.worker.process.environment import RINGRAFT_ONLY
from ringraft.worker.process.stacks import NO_HANDLER
from ringraft.worker.process.stopping import Stopper
from ringraft.worker.reporting.logs import ItemLog
from tests.waiting import HANG_S

HANGS = """
import signal, sys, time
signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))
def wait_for_batch():
    print("ready", flush=True)
    while True:
        time.sleep(0.1)
wait_for_batch()
"""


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
