"""The forks of the launcher that start programs: one serves program after program, unless one leaves a trace."""

import asyncio
import ctypes
import errno
import os
import signal
import sys

import psutil
import pytest

from ringraft.worker.process import fork_server
from ringraft.worker.process.launcher import Launcher
from tests.waiting import until
from tests.worker.kit import alive

pytestmark = pytest.mark.process
KINDS = pytest.mark.parametrize("is_of_plan", [False, True])


@pytest.fixture
async def start(tmp_path):
    """Return a function that starts a shell script. It returns the child, its parent's pid, and the script's output."""
    launcher, outputs = Launcher(), iter(range(100))

    async def start_one(script, *, is_of_plan=True):
        path = tmp_path / str(next(outputs))
        with path.open("w+") as output:
            streams = [output.fileno()] * 3
            command = ["sh", "-c", f"echo $PPID; {script}"]
            child = await launcher.spawn(command, {"PATH": os.defpath}, tmp_path, streams, is_of_plan=is_of_plan)
        await until(lambda: "\n" in path.read_text() and child.pid)
        return child, int(path.read_text().split()[0]), lambda: path.read_text().split()[1:]

    yield start_one
    await launcher.close()


async def run(start, script, **options):
    child, parent, output = await start(script, **options)
    await child.exited.wait()
    return child, parent, output()


@KINDS
async def test_a_parent_starts_the_next_program_with_default_signals(start, is_of_plan):
    first, parent, _ = await run(start, "trap '' TERM USR1 40; kill 0; kill -USR1 0; kill -40 0; exit 3")
    script = "exec grep -E '^(SigPnd|ShdPnd|SigBlk|SigIgn)' /proc/self/status"
    second, next_parent, output = await run(start, script, is_of_plan=is_of_plan)
    assert (first.code, second.code, next_parent) == (3, 0, parent)
    assert [int(mask, 16) & (2**31 - 1) for mask in output[1::2]] == [0, 0, 0, 0]


async def test_commands_that_run_at_the_same_time_share_no_session(start):
    children = [child for child, _, _ in await asyncio.gather(*(start("exec sleep 600") for _ in range(3)))]
    assert len({os.getsid(child.pid) for child in children}) == 3
    killer, _, _ = await run(start, "kill -9 0")
    assert killer.code == -signal.SIGKILL and all(alive(child.pid) and child.code is None for child in children)


@KINDS
async def test_a_parent_ends_after_a_program_that_leaves_a_process(start, is_of_plan):
    child, parent, (orphan,) = await run(start, "sleep 600 & echo $!", is_of_plan=is_of_plan)
    later, next_parent, _ = await start("exec sleep 600")
    assert child.has_orphans and next_parent != parent
    child.kill()
    await until(lambda: not alive(int(orphan)) and not alive(parent))
    assert alive(later.pid)


async def test_an_orphan_that_has_exited_is_collected_and_does_not_end_the_parent(start):
    child, parent, _ = await run(start, "pid=$(true & echo $!); while [ -e /proc/$pid ]; do :; done")
    assert not child.has_orphans and (await run(start, "true"))[1] == parent


async def test_a_priority_that_a_command_gives_its_group_does_not_reach_the_next(start):
    python = f"{sys.executable} -S -c"
    show = f"{python} 'import os; print(os.nice(0))'"
    _, _, before = await run(start, show)
    await run(start, f"{python} 'import os; os.setpriority(os.PRIO_PGRP, 0, 19)'")
    assert (await run(start, show))[2] == before


async def test_a_parent_that_dies_while_idle_costs_no_program(start):
    _, parent, _ = await run(start, "true")
    os.kill(parent, signal.SIGKILL)
    await until(lambda: not psutil.pid_exists(parent))
    assert (await run(start, "true"))[0].code == 0


@KINDS
async def test_the_kernel_kills_programs_and_parents_with_the_launcher(start, is_of_plan):
    child, parent, _ = await start("exec sleep 600", is_of_plan=is_of_plan)
    _, idle_parent, _ = await run(start, "true")
    os.kill(psutil.Process(parent).ppid(), signal.SIGKILL)
    await until(lambda: not any(map(alive, (child.pid, parent, idle_parent))) and child.code == -signal.SIGKILL)
    assert (await run(start, "true"))[0].code == 0


@KINDS
async def test_a_kill_takes_no_daemon_of_the_parent(start, is_of_plan):
    """A daemon may serve other items, as a compiler's cache does. Only a control group ends it."""
    script = "(setsid sh -c 'echo $$; exec sleep 600' &); echo detached; exec sleep 600"
    child, _, output = await start(script, is_of_plan=is_of_plan)
    await until(lambda: len(output()) == 2)
    daemon = int(min(output()))
    child.kill()
    await child.exited.wait()
    child.kill()
    assert alive(daemon)
    os.kill(daemon, signal.SIGKILL)


def test_a_fork_that_fails_raises_its_error(monkeypatch):
    def fork():
        ctypes.set_errno(errno.EAGAIN)
        return -1

    monkeypatch.setattr(fork_server._libc, "fork", fork)
    with pytest.raises(BlockingIOError):
        fork_server._fork_to_execute()
