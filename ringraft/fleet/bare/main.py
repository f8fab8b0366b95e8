"""The installer's entry point: reads the line's arguments, chooses the directories, and handles the end."""

from __future__ import annotations

import argparse
import fcntl
import json
import os
import shutil
import signal
import socket
import sys
import zipfile
from pathlib import Path
from typing import IO, Any, NoReturn

from ringraft.fleet.bare import host_driver, image
from ringraft.fleet.bare.failure import give_up, is_of_pool
from ringraft.fleet.bare.install import PLATFORM, Releases, torch_directory
from ringraft.fleet.bare.supervisor import LOST_STOP_S, Lost, Supervisor
from ringraft.fleet.bare.voters import ReleaseOffer, Voters
from ringraft.fleet.onhost.prefix import Refused, run
from ringraft.release.stub import EXIT_LOST, EXIT_REFUSED, end_machine, say

SHARED_DIRECTORY = Path("/var/lib/ringraft-worker")
"""Takes the place of root's home, which ``worker.user`` cannot enter."""
SHOW_PLATFORM = "import ssl, sysconfig, zlib; print(sysconfig.get_config_var('SOABI'))"
SHOW_PLATFORM_S = 60


class Stopped(BaseException):
    """A signal asks this process to stop."""


def main() -> NoReturn:
    """Run until the worker stops. Exit with 0 on request, 2 if no worker can run, and 3 if the cluster is lost."""
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        if number != signal.SIGHUP or signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, _raise_stopped)
    program = Path(sys.argv[0])
    try:
        with zipfile.ZipFile(program) as archive:
            line = json.loads(archive.read("line.json"))
        sys.exit(_run(line, program))
    except Stopped:
        # The kernel kills a worker that is still running, because of --end-with-parent.
        sys.exit(1)
    finally:
        program.unlink(missing_ok=True)


def _raise_stopped(*_: object) -> NoReturn:
    raise Stopped


def _run(line: dict[str, Any], program: Path) -> int:
    directory, data_dir, arguments = places(line, sys.argv[1:])
    voters = Voters(line, data_dir)
    # The built-in trainer uses the PyTorch of the Python that installs the release.
    if python := image.activate(directory, os.environ):
        _start_again(python, program)
    if library := host_driver.prefer(directory, os.environ):
        say(f"the image's libcuda does not work on this host, so programs get the host's: {library}")
    environment = {**os.environ, "RINGRAFT_JOIN_TOKEN": line["token"]}
    supervisor = Supervisor(
        voters, Releases(directory, voters), arguments, environment, line["lost_after_s"], keeps_reason=is_of_pool(line)
    )
    try:
        try:
            if (lock := _claim(data_dir)) is None:
                say(f"this line already runs a worker in {data_dir}; stop it first, or add: --data-dir ANOTHER")
                return EXIT_REFUSED
            with lock:
                current = supervisor.first_release(lambda offer: _change_python(offer, program))
                program.unlink(missing_ok=True)
                supervisor.run(current)
            return 0
        except Refused as refusal:
            addresses = [] if refusal.code == "token" else voters.addresses
            return give_up(line, refusal.detail, addresses, voters.authorities, environment)
        except Lost:
            say(f"the cluster is lost: no voter with a leader has accepted this machine for {line['lost_after_s']:g} s")
            supervisor.stop(LOST_STOP_S)
            end_machine(line["lost_command"])
            return EXIT_LOST
    except Stopped:
        return supervisor.stop()


def places(line: dict[str, Any], words: list[str]) -> tuple[Path, Path, list[str]]:
    """Return the directory for releases, the worker's data directory, and the worker's arguments."""
    parser = argparse.ArgumentParser("ringraft", add_help=False, allow_abbrev=False)
    for option in ("--dir", "--data-dir"):
        parser.add_argument(option)
    parser.add_argument("--set", action="append", default=[])
    given, rest = parser.parse_known_args(words)
    settings = {key.strip(): value for key, _, value in (one.partition("=") for one in given.set)}
    directory = Path(given.dir or _default_directory(line, "worker.user" in settings) / line["cluster"])
    named = settings.pop("node.data_dir", None) or os.environ.get("RINGRAFT_NODE__DATA_DIR")
    data_dir = Path(given.data_dir or named or directory / f"data-{line['node_id'] or socket.gethostname()}")
    directory, data_dir = (Path(os.path.abspath(os.path.expanduser(one))) for one in (directory, data_dir))
    assignments = [word for key, value in settings.items() for word in ("--set", f"{key}={value}")]
    return directory, data_dir, ["--data-dir", str(data_dir), *assignments, *rest]


def _default_directory(line: dict[str, Any], has_user: bool) -> Path:
    if has_user and os.geteuid() == 0:
        return SHARED_DIRECTORY
    # A container's user may have no home.
    return Path(line["memory"]).parent if os.access(os.path.expanduser("~"), os.W_OK) else Path("ringraft-worker")


def _claim(data_dir: Path) -> IO[bytes] | None:
    """Lock the data directory against another line, or return None if one holds it. Raises Refused."""
    try:
        data_dir.parent.mkdir(parents=True, exist_ok=True)
        data_dir.mkdir(mode=0o700, exist_ok=True)
        lock = (data_dir / "line-lock").open("ab")
    except OSError as error:
        raise Refused("install", f"{data_dir} cannot be used ({error.strerror}); add: --dir DIRECTORY") from None
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        lock.close()
        return None
    except OSError as error:
        raise Refused("install", f"{data_dir} has no file locks ({error.strerror}); add: --dir DIRECTORY") from None
    return lock


def _change_python(offer: ReleaseOffer, program: Path) -> None:
    """Start again in the voter's version of Python if the machine has it, because that needs no package index."""
    other = shutil.which(f"python{offer.manifest['python']}")
    if other is None or offer.manifest["platform"] == PLATFORM or torch_directory() is not None:
        return
    if run([other, "-I", "-c", SHOW_PLATFORM], SHOW_PLATFORM_S) == (0, f"{offer.manifest['platform']}\n"):
        _start_again(other, program)


def _start_again(python: str, program: Path) -> NoReturn:
    os.execv(python, [python, "-I", str(program), *sys.argv[1:]])
