"""Entry points that the tests' executors run, each in a process of its own."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from ringraft.worker.task import ArgumentError, Outcome, Task, artifact


def answer(task: Task) -> dict[str, Any]:
    print(f"working on {task.work_id}")
    return {"doubled": task.config.get("n", 0) * 2}


def wait(task: Task) -> dict[str, Any]:
    """Run until the file named in the config exists."""
    task.progress({"waiting": True, "pid": os.getpid()})
    while not Path(task.config["until"]).exists():
        time.sleep(0.01)
    return {"waited": True}


def resume(task: Task) -> dict[str, Any]:
    """Like ``wait``, but resume from the checkpoint in an earlier attempt's progress."""
    begun = task.file(task.reported["files"][0]).read_text() if task.reported else "anew"
    path = task.directory / "checkpoint"
    path.write_text(f"{task.work_id}, {begun}")
    task.progress({"files": [task.keep(path)]})
    while not Path(task.config["until"]).exists():
        time.sleep(0.01)
    return {"begun": begun}


def family(task: Task) -> dict[str, Any]:
    """Start a child process, report both pids, and sleep."""
    child = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(600)"])
    task.progress({"pids": [os.getpid(), child.pid]})
    time.sleep(600)
    return {}


def keep(task: Task) -> Outcome:
    path = task.output_dir / f"{task.work_id}.txt"
    path.write_text("data")
    return Outcome({"kept": 1}, (artifact(path),))


def refuse(task: Task) -> dict[str, Any]:
    raise ArgumentError("n must be even")


def crash(task: Task) -> dict[str, Any]:
    raise OSError("no space\x1b[31m left\r\n")


def large(task: Task) -> dict[str, Any]:
    return {"data": "x" * 70_000}


def environment(task: Task) -> dict[str, Any]:
    return {"environment": dict(os.environ), "arguments": sys.argv, "group": os.getpgid(0) == os.getpid()}


def shell(task: Task) -> dict[str, Any]:
    """Runs the item's script as a game's stage would."""
    done = subprocess.run(["sh", "-ec", task.config["script"]], cwd=task.bundle, stdout=subprocess.PIPE, check=True)
    return {"printed": done.stdout.decode().split()}


def on_demand(task: Task) -> Any:
    """Act as the config requests, and return facts about the process and its initial state."""
    config = task.config
    found = {
        "work_id": task.work_id,
        "pid": os.getpid(),
        "files": sorted(path.name for place in (task.directory, task.checkpoint_dir) for path in place.iterdir()),
        "is_own": Path.cwd() == task.directory and os.environ["RINGRAFT_CHECKPOINT_DIR"] == str(task.checkpoint_dir),
        "stdin": sys.stdin.read(),
        "gpus": os.environ.get("CUDA_VISIBLE_DEVICES"),
        "alive": [pid for pid in config.get("pids", ()) if Path(f"/proc/{pid}").exists()],
    }
    if "print" in config:
        print(config["print"], end="")
    if "write" in config:
        for place in (task.directory, task.checkpoint_dir, task.output_dir):
            (place / config["write"]).write_text(task.work_id)
        task.metrics(step=1)
    if "until" in config:
        wait(task)
    match config.get("end"):
        case "refuse":
            refuse(task)
        case "raise":
            crash(task)
        case "exit":
            sys.exit(3)
        case "kill":
            os.kill(os.getpid(), 9)
    return found
