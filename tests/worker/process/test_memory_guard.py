"""Without control groups, the worker kills the program that outgrows the machine."""

import asyncio
import os
import sys

import pytest

from ringraft.worker.machine import container
from ringraft.worker.process import memory_guard
from ringraft.worker.process.launcher import Launcher
from tests.waiting import until
from tests.wording import Naming

HOLD = "import signal, sys; kept = b'x' * (int(sys.argv[1]) << 20); open(sys.argv[1], 'w'); signal.pause()"


@pytest.mark.parametrize(
    ("total_mb", "swap_mb", "requested_gb", "victim"),
    [(200, 0, 0, "80"), (200, 0, 0.1, "20"), (4000, 0, 0, None), (200, 1000, 0, None)],
    ids=["largest", "above its request", "filled by others", "swap"],
)
async def test_which_program_is_killed(tmp_path, monkeypatch, total_mb, swap_mb, requested_gb, victim):
    launcher, children, looks = Launcher(), {}, []

    def memory():
        is_freed = any(child.code is not None for child in children.values())
        looks.append(is_freed)
        return container.Memory(total_mb << 20, total_mb << 20 if is_freed else 0)

    monkeypatch.setattr(container, "memory", memory)
    monkeypatch.setattr(container, "free_swap_bytes", lambda: swap_mb << 20)
    monkeypatch.setattr(memory_guard, "POLL_S_MAX", 0.01)
    null = os.open(os.devnull, os.O_RDWR)
    try:
        for size in ("20", "80"):
            command = ["/bin/sh", "-c", '"$@"; exit', "sh", sys.executable, "-c", HOLD, size]
            children[size] = await launcher.spawn(command, dict(os.environ), tmp_path, [null] * 3)
        await until(lambda: all(child.pid and (tmp_path / size).exists() for size, child in children.items()))
        children["80"].requested_gb = requested_gb
        guard = asyncio.create_task(memory_guard.guard_memory(launcher))
        await until(lambda: looks.count(victim is not None) >= 3)
        guard.cancel()
        killed = {size: child.oom_message for size, child in children.items() if child.oom_message or child.code}
        assert killed == ({victim: Naming("lack of memory", "memory_gb")} if victim else {})
    finally:
        os.close(null)
        await launcher.close()
