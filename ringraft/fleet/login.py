"""Works out the address, user and keys for a machine from its entry and the operator's ``~/.ssh/config``."""

from __future__ import annotations

import contextlib
import os
import shlex
import shutil
import subprocess
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import asyncssh

from ringraft.fleet.hosts import Host
from ringraft.fleet.remote import Access, HostFailed, Kind

CONFIG = Path("~/.ssh/config")
KNOWN_HOSTS = "~/.ssh/known_hosts"
KEEPALIVE_S = 15
KEEPALIVES_MISSED = 3
"""A connection that is silent for 45 s is closed."""
RESOLVED_OPTIONS = frozenset({
    "hostname", "port", "user", "hostkeyalias", "identityfile", "certificatefile", "identitiesonly", "identityagent",
})  # fmt: skip
"""The options that are taken from the output of ``ssh -G``, besides ProxyCommand and ProxyJump."""


@dataclass(frozen=True, slots=True)
class Login:
    """The arguments of ``asyncssh.connect``, and the facts about them that an error message needs."""

    arguments: Mapping[str, Any]
    hostname: str
    port: int
    unused_keys: tuple[str, ...]
    """The configured key files that cannot be used, each with the reason."""
    jumps: tuple[Login, ...] = ()
    """The ``ProxyJump`` hosts, in connection order."""

    @property
    def address(self) -> str:
        return f"{self.hostname}:{self.port}"


def resolve(host: Host, access: Access, scratch: Path) -> Login:
    """Return the login for a host. ``scratch`` must exist until the connection is made. Blocks; raises HostFailed."""
    entry = host.entry
    target = {"host": entry.host, "port": entry.ssh_port, "username": entry.user or access.user}
    return _resolve(target, entry.key_file, access, scratch, is_jump=False)


def _resolve(target: Mapping[str, Any], key_file: str | None, access: Access, scratch: Path, *, is_jump: bool) -> Login:
    arguments: dict[str, Any] = {
        **{name: value for name, value in target.items() if value}, "known_hosts": str(access.known_hosts),
        "config": [CONFIG.expanduser()] if os.access(CONFIG.expanduser(), os.R_OK) else None,
        "keepalive_interval": KEEPALIVE_S, "keepalive_count_max": KEEPALIVES_MISSED,
        # A terminal would alter copied files, and a rented machine has no use for the operator's agent or display.
        "request_pty": False, "agent_forwarding": False, "x11_forwarding": False,
    }  # fmt: skip
    try:
        options = _parse(arguments)
    except (ValueError, OSError) as error:
        arguments["config"] = [_ask_openssh(arguments, scratch, access.connect_s, f"{CONFIG}: {error}")]
        try:
            options = _parse(arguments)
        except (ValueError, OSError) as again:
            raise HostFailed(Kind.SSH_CONFIG, f"{CONFIG} cannot be used: {again}; correct it") from None
    named = [key_file] if key_file else options.config.get("IdentityFile") or []
    assert isinstance(named, list)
    readable, private, unused = _sort_keys(named)
    if named:
        # As in OpenSSH, a key file that cannot be used is skipped, and the agent is still asked.
        arguments["client_keys"] = private
        arguments["agent_identities"] = readable if options.config.get("IdentitiesOnly") and readable else None
    usual = (options.config.get("UserKnownHostsFile") or [KNOWN_HOSTS]) if is_jump else []
    assert isinstance(usual, list)
    arguments["known_hosts"] = _read_known_hosts([access.known_hosts, *usual])
    # asyncssh would connect to the jump hosts itself, but it fails at the first key file that it cannot use.
    hops = options.tunnel.split(",") if isinstance(options.tunnel, str) and not is_jump else []
    jumps = tuple(_resolve(_hop(hop), None, access, scratch, is_jump=True) for hop in hops)
    return Login(arguments, options.host, options.port, tuple(unused), jumps)


def _hop(text: str) -> dict[str, Any]:
    """The parts of ``[user@]host[:port]`` in a ``ProxyJump``. Raises HostFailed."""
    user, _, address = text.strip().removeprefix("ssh://").rpartition("@")
    try:
        parts = urlsplit(f"//{address}")
        port = parts.port
    except ValueError as error:
        raise HostFailed(Kind.SSH_CONFIG, f"ProxyJump {text} in {CONFIG}: {error}; correct it") from None
    # Not ``parts.hostname``, which is in lower case and would miss a ``Host`` line.
    host = address if port is None else address.rpartition(":")[0]
    return {"host": host.strip("[]"), "port": port, "username": user}


def _read_known_hosts(paths: Iterable[str | Path]) -> asyncssh.SSHKnownHosts:
    """Load the known-hosts files that exist. As in OpenSSH, a malformed line is skipped. Raises HostFailed."""
    hosts = asyncssh.SSHKnownHosts()
    for path in paths:
        try:
            text = Path(path).expanduser().read_text("utf-8-sig", "replace")
        except FileNotFoundError:
            continue
        except OSError as error:
            raise HostFailed(Kind.HOST_KEY, f"{path} cannot be read: {error.strerror}") from None
        for line in text.splitlines():
            with contextlib.suppress(ValueError):
                hosts.load(line)
    return hosts


def _parse(arguments: Mapping[str, Any]) -> asyncssh.SSHClientConnectionOptions:
    """Read the SSH configuration without loading any key."""
    return asyncssh.SSHClientConnectionOptions(**arguments, client_keys=None)


def _sort_keys(named: Sequence[str]) -> tuple[list[str], list[str], list[str]]:
    """Return the readable key files, the usable private keys among them, and a reason for each unusable file."""
    readable, private, unused = [], [], []
    for name in named:
        path = os.path.expanduser(name)
        try:
            asyncssh.read_private_key(path)
        except OSError as error:
            unused.append(f"{name} ({error.strerror})")
            continue
        except ValueError as error:
            unused.append(f"{name} ({error}; a key with a passphrase must be in the agent: ssh-add {name})")
        else:
            private.append(path)
        readable.append(path)
    return readable, private, unused


def _ask_openssh(arguments: Mapping[str, Any], scratch: Path, timeout_s: float, fault: str) -> Path:
    """Have OpenSSH read a configuration that asyncssh cannot, such as one with a comment at the end of a line.

    Returns a plain configuration file with the result for this host.
    """
    ssh = shutil.which("ssh")
    if ssh is None:
        raise HostFailed(
            Kind.SSH_CONFIG, f"{fault}; correct it, or install OpenSSH's ssh, which accepts more config syntax"
        )
    base = [ssh, "-F", str(CONFIG.expanduser())]
    flags = [f"{flag}{arguments[name]}" for flag, name in (("-p", "port"), ("-l", "username")) if name in arguments]
    try:
        done = subprocess.run(
            [*base, "-G", *flags, "--", arguments["host"]], stdin=subprocess.DEVNULL, capture_output=True, text=True,
            errors="replace", timeout=timeout_s, check=False,
        )  # fmt: skip
    except subprocess.TimeoutExpired:
        raise HostFailed(Kind.SSH_CONFIG, f"{fault}; ssh -G did not parse the file within {timeout_s:g} s") from None
    if done.returncode:
        message = "; ".join(done.stderr.strip().splitlines())
        raise HostFailed(Kind.SSH_CONFIG, f"{CONFIG} cannot be used: {message}; correct it")
    lines = []
    for option, _, value in (line.partition(" ") for line in done.stdout.splitlines()):
        if option in RESOLVED_OPTIONS:
            lines.append(f"{option} {shlex.quote(value)}")
        elif option == "proxycommand":
            lines.append(f"{option} {value}")
        elif option == "proxyjump":
            *before, last = value.split(",")
            jump = [*base, "-oBatchMode=yes", *(["-J", ",".join(before)] if before else [])]
            lines.append(f"proxycommand {shlex.join([*jump, '-W', '[%h]:%p', f'ssh://{last}'])}")
    resolved = Path(tempfile.mkdtemp(dir=scratch)) / "config"
    resolved.write_text("\n".join(lines) + "\n")
    return resolved
