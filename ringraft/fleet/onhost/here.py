"""One prefix on a host: what lies where, its node's process, and files that are written whole or not at all."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path

from ringraft.base.credentials import CredentialError, read_credentials

LOG_LINES = 8
LOG_BYTES = 16 * 1024
OUTPUT_CHARS = 2000
SYSTEMCTL_S = 120
TOKEN_START = "rrt_"
UNIT = "ringraft-node"
UNIT_FILE = Path("/etc/systemd/system") / (UNIT + ".service")
STATE_DIRECTORY = "/var/lib/ringraft"
"""Where a node that systemd keeps has its data."""


class Refused(Exception):
    """What was asked for is not done; the code says what kind of reason, the sentence which."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(detail)
        self.code = code
        self.detail = detail


class Here:
    """One prefix on this host."""

    def __init__(self, prefix: str) -> None:
        self.prefix = Path(prefix)
        self.releases = self.prefix / "releases"
        self.current = self.prefix / "current"
        self.previous = self.prefix / "previous"
        self.etc = self.prefix / "etc"
        self.authority = self.etc / "ca.pem"  # Where it is there, the node speaks TLS.
        self.release_key = self.etc / "release.pub"  # Where it is there, only what it signed is installed.
        self.pid_file = self.prefix / "node.pid"
        self.log = self.prefix / "logs" / "node.out"

    def linked(self, link: Path) -> str | None:
        """The release that ``current`` or ``previous`` names; None without one."""
        try:
            return os.path.basename(os.readlink(link))
        except FileNotFoundError:
            return None

    def is_finished(self, release: str) -> bool:
        return (self.releases / release / "release.json").is_file()

    def has_unit(self) -> bool:
        """Whether systemd keeps the node of this prefix."""
        try:
            return f"{self.prefix}/current/" in UNIT_FILE.read_text("utf-8")
        except OSError:
            return False

    def has_data(self) -> bool:
        """Whether a node was started here before and its data are there still."""
        directory = Path(STATE_DIRECTORY) if self.has_unit() else self.prefix / "data"
        return (directory / "cluster.json").is_file()

    def has_token(self) -> bool:
        """Whether the credential here is a node's own token, and not the cluster's secret."""
        try:
            return read_credentials(self.etc / "secret")[0].startswith(TOKEN_START)
        except CredentialError:
            return False

    def pid(self) -> int | None:
        """The node's process while it runs."""
        if self.has_unit():
            found = systemctl("show", "--property=MainPID", "--value", UNIT).strip()
            return int(found) if found.isdigit() and int(found) > 0 else None
        try:
            noted = json.loads(self.pid_file.read_text("utf-8"))
        except (FileNotFoundError, ValueError):
            return None
        # A number alone may have become somebody else's; and one that had ended when it was noted was never anybody's.
        return noted["pid"] if noted["born"] is not None and noted["born"] == born(noted["pid"]) else None

    def log_tail(self) -> str:
        if self.has_unit():
            return run(["journalctl", "-u", UNIT, "-n", str(LOG_LINES), "--no-pager", "-o", "cat"], SYSTEMCTL_S)[1]
        try:
            with self.log.open("rb") as file:
                file.seek(max(0, file.seek(0, os.SEEK_END) - LOG_BYTES))
                lines = file.read().decode("utf-8", "replace").splitlines()
        except OSError:
            return ""
        return "\n".join(lines[-LOG_LINES:])


def born(pid: int) -> str | None:
    """What tells a process from any other that had or will have its number; None when there is none."""
    try:
        words = Path(f"/proc/{pid}/stat").read_text("ascii", "replace").rpartition(")")[2].split()
        boot = Path("/proc/sys/kernel/random/boot_id").read_text("ascii").strip()
    except OSError:
        return None
    return None if words[0] in "ZX" else f"{boot} {words[19]}"


def run(command: list[str], timeout_s: float) -> tuple[int, str]:
    """Exit code and what it printed."""
    try:
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=timeout_s,
            check=False,
        )  # fmt: skip
    except subprocess.TimeoutExpired:
        raise Refused("timeout", f"{command[0]} took longer than {timeout_s:.0f} s") from None
    except FileNotFoundError:
        raise Refused("missing", f"there is no {command[0]} on this host") from None
    return done.returncode, done.stdout.decode("utf-8", "replace")


def systemctl(*words: str) -> str:
    code, said = run(["systemctl", *words], SYSTEMCTL_S)
    if code:
        raise Refused("systemd", f"systemctl {' '.join(words)}: {said.strip()[-OUTPUT_CHARS:]}")
    return said


def is_so(path: Path, text: str | None, mode: int) -> bool:
    """Whether a file has this content and mode; for None, whether there is none."""
    if text is None:
        return not path.exists()
    return path.is_file() and path.read_bytes() == text.encode() and path.stat().st_mode & 0o777 == mode


def write(path: Path, text: str | None, mode: int) -> None:
    """Put a file there, whole or not at all; for None, remove it."""
    if text is None:
        return path.unlink()
    path.parent.mkdir(parents=True, exist_ok=True)
    made = path.with_name(path.name + ".new")
    made.unlink(missing_ok=True)
    with open(os.open(made, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
        os.fchmod(file.fileno(), mode)
        file.write(text.encode())
        file.flush()
        os.fsync(file.fileno())
    made.replace(path)


def link(path: Path, target: str) -> None:
    """Point a symbolic link elsewhere in one step."""
    made = path.with_name(path.name + ".new")
    made.unlink(missing_ok=True)
    made.symlink_to(target)
    made.replace(path)
    directory = os.open(path.parent, os.O_RDONLY)
    os.fsync(directory)
    os.close(directory)


def free_bytes(path: Path) -> tuple[int, float]:
    """Bytes that may still be written below, and how full the disk is in percent."""
    while not path.exists():
        path = path.parent
    found = os.statvfs(path)
    used = found.f_blocks - found.f_bfree
    percent = 100 * used / max(1, used + found.f_bavail)
    return found.f_bavail * found.f_frsize, round(percent, 1)
