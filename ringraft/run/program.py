"""The entry point of a ``ringraft run`` item: places its inputs, runs its command and reads its result."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

from ringraft.base import run_config, schema
from ringraft.games import child
from ringraft.games.results import Run, storable_keys
from ringraft.worker.task import Outcome, Task

RESULT_FILE = "command-result.json"


def run(task: Task) -> Outcome:
    """Run the item's command and return its result. Raises ProgramFailed, FileMissing or WrongResult."""
    config, out, host = task.config, task.output_dir.absolute(), child.Host()
    for name, sha256 in config.get("inputs", {}).items():
        if name in config.get("executable", ()):
            task.file(sha256).chmod(0o555)  # This changes only the attempt's own copy.
        _place(task.file(sha256), task.directory / name)
    values = run_config.values_of(config, str(out))
    result_file = (task.run_dir or task.directory) / RESULT_FILE
    variables = {name: run_config.fill(text, values) for name, text in config.get("env", {}).items()}
    variables |= {"RINGRAFT_RESULT_FILE": str(result_file), "RINGRAFT_WORK_ID": task.work_id}
    if "index" in config:
        variables["RINGRAFT_ARRAY_INDEX"] = str(config["index"])
    command = [run_config.fill(argument, values) for argument in config["command"]]
    output = child.run("the command", command, task.directory, variables, host)
    result = Run("the command", task.directory, out, result_file, output).optional()
    stored = storable_keys(result)
    if dropped := sorted(result.keys() - stored.keys()):
        warning = (
            f"warning: the result is stored without {schema.shown(dropped)}, which the cluster cannot store; "
            "write such data to a file in {out}\n"
        )
        host.stderr(warning.encode())
    return Outcome(stored)


def _place(staged: Path, target: Path) -> None:
    """Put an input into the working directory. It replaces a file of the bundle with the same name."""
    if target.is_dir() and not target.is_symlink():
        shutil.rmtree(target)
    target.unlink(missing_ok=True)
    try:
        os.link(staged, target)
    except OSError:  # The file system has no hard links, or the file is another user's.
        target.symlink_to(staged.absolute())
