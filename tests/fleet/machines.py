"""Test machines, each with a real ``sshd``, its own network namespace and its own installation directory."""

from __future__ import annotations

import base64
import hashlib
import json
import os
import shutil
import signal
import subprocess
import sys
import zipfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import yaml

import ringraft
from tests.forking import clean_environment
from tests.waiting import HANG_S, eventually

ROOT = Path(__file__).parents[2]
SSHD = shutil.which("sshd") or "/usr/sbin/sshd"
HOSTS_PATH = f"{sys.base_prefix}/bin:/usr/sbin:/usr/bin:/sbin:/bin"
"""The machines use this interpreter's compiled packages, so it must be their ``python3``."""
RUN_S = 600.0
DEPENDENCIES = "fleet_test_dependencies"


def missing() -> str | None:
    """Return the reason why test machines cannot be created here, or None if they can."""
    if not Path(SSHD).exists():
        return "no sshd here (Debian: openssh-server)"
    if os.geteuid() != 0 or shutil.which("ip") is None:
        return "network namespaces need root and iproute2"
    probe = f"fleet{os.getpid()}-probe"
    made = subprocess.run(["ip", "netns", "add", probe], capture_output=True, check=False)
    if made.returncode:
        return f"no network namespaces here: {made.stderr.decode().strip()}"
    subprocess.run(["ip", "netns", "del", probe], check=True)
    return None


def run(*words: str, **options: Any) -> subprocess.CompletedProcess[str]:
    return subprocess.run(words, capture_output=True, text=True, check=True, timeout=RUN_S, **options)


class Machines:
    """Machines at 10.77.0.1 and up, and an operator at 10.77.0.254. All traffic stays in their network namespaces."""

    def __init__(self, directory: Path, names: Sequence[str]) -> None:
        self.directory = directory
        self.names = list(names)
        self.tag = f"fleet{os.getpid()}"
        self.prefix = directory / "opt"
        self.known_hosts = directory / "known_hosts"
        self.key = directory / "id"
        self.python = sys.executable
        self._sshd: list[subprocess.Popen[bytes]] = []

    def address(self, name: str) -> str:
        return f"10.77.0.{self.names.index(name) + 1}"

    def disk(self, name: str) -> Path:
        """Return the path at which the test sees a machine's installation directory."""
        return self.directory / "disks" / name

    def start(self) -> Machines:
        Path("/run/sshd").mkdir(exist_ok=True)
        self.prefix.mkdir(exist_ok=True)
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(self.key))
        run("ip", "netns", "add", f"{self.tag}-op")
        self._inside("op", "ip", "link", "add", "br0", "type", "bridge")
        self._inside("op", "ip", "address", "add", "10.77.0.254/24", "dev", "br0")
        for device in ("lo", "br0"):
            self._inside("op", "ip", "link", "set", device, "up")
        known = [self._add(name) for name in self.names]
        self.known_hosts.write_text("".join(known))
        for name in self.names:
            self._await_sshd(name)
        return self

    def _add(self, name: str) -> str:
        """Create one machine and return its known-hosts line."""
        space, number = f"{self.tag}-{name}", self.names.index(name)
        run("ip", "netns", "add", space)
        run("ip", "link", "add", f"p{number}", "netns", f"{self.tag}-op", "type", "veth",
            "peer", "name", "eth0", "netns", space)  # fmt: skip
        self._inside("op", "ip", "link", "set", f"p{number}", "master", "br0", "up")
        self._inside(name, "ip", "address", "add", f"{self.address(name)}/24", "dev", "eth0")
        for device in ("lo", "eth0"):
            self._inside(name, "ip", "link", "set", device, "up")
        return f"{self.address(name)} {self._serve(name, space)}"

    def _serve(self, name: str, space: str) -> str:
        """Start a machine's sshd and return its public host key."""
        home = self.directory / "ssh" / name
        home.mkdir(parents=True)
        self.disk(name).mkdir(parents=True)
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(home / "host_key"))
        (home / "sshd_config").write_text(
            f"ListenAddress {self.address(name)}:22\nHostKey {home}/host_key\nPidFile none\n"
            f"AuthorizedKeysFile {self.key}.pub\nStrictModes no\nUsePAM no\nPasswordAuthentication no\n"
            "PermitRootLogin prohibit-password\nLogLevel ERROR\nMaxStartups 100\n"
            f"SetEnv HOME={home} PATH={HOSTS_PATH}\nPermitUserRC no\n"
        )
        # "ip netns exec" gives each machine its own mount namespace, so all can use the same prefix.
        script = 'mount --bind "$1" "$2" && exec "$3" -D -e -f "$4"'
        words = ["sh", "-c", script, "sh", str(self.disk(name)), str(self.prefix), SSHD, str(home / "sshd_config")]
        with (home / "log").open("wb") as log:
            self._sshd.append(subprocess.Popen(["ip", "netns", "exec", space, *words], stdout=log, stderr=log))
        return (home / "host_key.pub").read_text()

    def _await_sshd(self, name: str) -> None:
        probe_code = "import socket, sys; socket.create_connection((sys.argv[1], 22), 1).close()"
        eventually(
            lambda: self.as_operator(sys.executable, "-c", probe_code, self.address(name)).returncode == 0,
            describe=(self.directory / "ssh" / name / "log").read_text,
        )

    def _inside(self, name: str, *words: str) -> None:
        run("ip", "netns", "exec", f"{self.tag}-{name}", *words)

    def inside_mounts(self, name: str, *words: str) -> str:
        """Run a command in a machine's mount namespace and return its stdout."""
        sshd = self._sshd[self.names.index(name)]
        return run("nsenter", f"--mount=/proc/{sshd.pid}/ns/mnt", *words).stdout

    def on(self, name: str, *words: str) -> str:
        """Run a command in a machine's network and mount namespaces and return its stdout."""
        sshd = self._sshd[self.names.index(name)]
        return run("nsenter", f"--mount=/proc/{sshd.pid}/ns/mnt", f"--net=/proc/{sshd.pid}/ns/net", *words).stdout

    def as_operator(self, *words: str, timeout_s: float = RUN_S) -> subprocess.CompletedProcess[str]:
        """Run a command in the operator's namespace, from which the machines can be reached."""
        return subprocess.run(
            ["ip", "netns", "exec", f"{self.tag}-op", *words], capture_output=True, text=True, check=False,
            timeout=timeout_s, cwd=self.directory, env=self.environment(),
        )  # fmt: skip

    def operator_starts(self, *words: str) -> subprocess.Popen[str]:
        """Start a command in the operator's namespace without waiting for it."""
        return subprocess.Popen(
            ["ip", "netns", "exec", f"{self.tag}-op", *words], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
            cwd=self.directory, env=self.environment(),
        )  # fmt: skip

    def environment(self) -> dict[str, str]:
        """Return the operator's environment."""
        return clean_environment() | {"HOME": str(self.directory), "COLUMNS": "100"}

    def fleet(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run a ``ringraft fleet`` subcommand as the operator."""
        verb, *rest = words
        common = ["--hosts", str(self.directory / "hosts.yaml"), "--known-hosts", str(self.known_hosts)]
        common += ["--prefix", str(self.prefix), "--python", self.python, "--user", "root"]
        return self.as_operator(sys.executable, "-m", "ringraft", "fleet", verb, *common, *rest)

    def ringraft(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run any ``ringraft`` command as the operator."""
        return self.as_operator(sys.executable, "-m", "ringraft", *words)

    def write_hosts(self, voters: Sequence[str], settings: Mapping[str, Any] | None = None, **own: Any) -> None:
        """Write the host list. ``own`` has the settings of single hosts by name."""
        nodes = {name: {"host": self.address(name), "port": 22, "key_file": str(self.key)} for name in self.names}
        for name, values in own.items():
            nodes[name]["settings"] = values
        content = {"voters": list(voters), "nodes": nodes, **(settings or {})}
        (self.directory / "hosts.yaml").write_text(yaml.safe_dump(content, sort_keys=False))

    def running(self, name: str) -> str | None:
        """Return the release that a machine's node was started from, or None if no node runs."""
        try:
            noted = json.loads((self.disk(name) / "node.pid").read_text())
            os.kill(noted["pid"], 0)
        except (OSError, ValueError):
            return None
        return str(noted["release"])

    def pids(self) -> dict[str, int]:
        """Return the pid with which each machine's node was last started."""
        return {name: json.loads((self.disk(name) / "node.pid").read_text())["pid"] for name in self.names}

    def cut(self, name: str) -> None:
        """Take a machine's network link down, so that connections to it time out."""
        self._inside(name, "ip", "link", "set", "eth0", "down")

    def restore_link(self, name: str) -> None:
        self._inside(name, "ip", "link", "set", "eth0", "up")

    def close(self) -> None:
        for name in (*self.names, "op"):
            space = f"{self.tag}-{name}"
            found = subprocess.run(["ip", "netns", "pids", space], capture_output=True, text=True, check=False).stdout
            for pid in found.split():
                try:
                    os.kill(int(pid), signal.SIGKILL)
                except ProcessLookupError:
                    continue
            subprocess.run(["ip", "netns", "del", space], capture_output=True, check=False)
        for process in self._sshd:
            process.wait(HANG_S)


def make_wheel(directory: Path, version: str, changes: Mapping[str, str] | None = None) -> Path:
    """Build a wheel of this checkout with another version. ``changes`` maps a file to text that is appended to it."""
    tree = directory / f"tree-{version}"
    shutil.copytree(ROOT / "ringraft", tree / "ringraft", ignore=shutil.ignore_patterns("__pycache__"))
    (tree / "config").mkdir()
    for name in ("pyproject.toml", "README.md", "LICENSE", "CHANGELOG.md", "SECURITY.md", "config/defaults.yaml"):
        shutil.copy(ROOT / name, tree / name)
    init_file = tree / "ringraft" / "__init__.py"
    init_file.write_text(init_file.read_text().replace(f'"{ringraft.__version__}"', f'"{version}"'))
    for name, text in (changes or {}).items():
        with (tree / name).open("a") as file:
            file.write(text)
    run(sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(directory), cwd=tree)
    return directory / f"ringraft-{version}-py3-none-any.whl"


def make_locks(directory: Path, site: Sequence[str] | None = None) -> tuple[Path, Path]:
    """Create lock files and wheels that need no download.

    They pin one stub package, whose ``.pth`` file points to ``site`` or else to this interpreter's packages.
    """
    import pip

    locks, wheels = directory / "locks", directory / "wheels"
    locks.mkdir()
    wheels.mkdir()
    paths = site if site is not None else [path for path in sys.path if path.endswith("-packages")]
    content = {f"{DEPENDENCIES}.pth": "\n".join(paths) + "\n"}
    info = f"{DEPENDENCIES}-1.0.dist-info"
    content |= {f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {DEPENDENCIES}\nVersion: 1.0\n"}
    content |= {f"{info}/WHEEL": "Wheel-Version: 1.0\nGenerator: test\nRoot-Is-Purelib: true\nTag: py3-none-any\n"}
    wheel = wheels / f"{DEPENDENCIES}-1.0-py3-none-any.whl"
    with zipfile.ZipFile(wheel, "w") as archive:
        rows = []
        for name, text in content.items():
            digest = base64.urlsafe_b64encode(hashlib.sha256(text.encode()).digest()).rstrip(b"=").decode()
            rows.append(f"{name},sha256={digest},{len(text)}")
            archive.writestr(name, text)
        archive.writestr(f"{info}/RECORD", "\n".join([*rows, f"{info}/RECORD,,"]) + "\n")
    found = Path(pip.__file__).parent
    with zipfile.ZipFile(wheels / f"pip-{pip.__version__}-py3-none-any.whl", "w") as archive:
        for path in sorted(found.rglob("*.py*")):
            if path.suffix != ".pyc":
                archive.write(path, path.relative_to(found.parent))
        for path in found.rglob("*"):
            if path.is_file() and path.suffix in (".pem", ".txt"):
                archive.write(path, path.relative_to(found.parent))
    digest = hashlib.sha256(wheel.read_bytes()).hexdigest()
    (locks / "run.txt").write_text(f"{DEPENDENCIES}==1.0 --hash=sha256:{digest}\n")
    (locks / "build.txt").write_text("# nothing has to be built\n")
    return locks, wheels
