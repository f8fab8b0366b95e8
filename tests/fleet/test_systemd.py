"""The unit under a real systemd: start, hardening, restart after a kill, update and rollback."""

from __future__ import annotations

import json
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.fleet.machines import ROOT, Machines, make_locks, make_wheel, missing, run
from tests.fleet.releases import BROKEN, outcome, release_options, succeeds
from tests.waiting import HANG_S, eventually, leave_time

PYTHON = "/usr/bin/python3"
SITE = "/srv/packages"
"""The mount point of this test's packages on the machine, outside the paths that the unit hides."""


def why_not() -> str | None:
    if (reason := missing()) is not None:
        return reason
    if shutil.which("systemd-nspawn") is None or not Path("/lib/systemd/systemd").exists():
        return "no systemd to start here (Debian: systemd-container)"
    version = subprocess.run([PYTHON, "-c", "import sys; print(*sys.version_info[:2])"], capture_output=True, text=True)
    if version.stdout.split() != [str(part) for part in sys.version_info[:2]]:
        return f"{PYTHON} is not of this test's version, so it cannot use its packages"
    return None


WHY_NOT = why_not()
pytestmark = [
    pytest.mark.skipif(WHY_NOT is not None, reason=str(WHY_NOT)),
    pytest.mark.host,
    pytest.mark.long,
    pytest.mark.timeout(600),
]


class Booted(Machines):
    """Machines that boot systemd on a copy-on-write overlay of the local root file system."""

    def _serve(self, name: str, space: str) -> str:
        base = self.directory / "roots" / name
        base.mkdir(parents=True)
        run("mount", "-t", "tmpfs", "tmpfs", str(base))
        for part in ("upper", "work", "root"):
            (base / part).mkdir()
        root = base / "root"
        layers = f"lowerdir=/,upperdir={base}/upper,workdir={base}/work"
        run("mount", "-t", "overlay", "overlay", "-o", layers, str(root))
        (root / "root" / ".ssh").mkdir(exist_ok=True)
        (root / "root" / ".ssh" / "authorized_keys").write_bytes(self.key.with_suffix(".pub").read_bytes())
        # The local one may take a lock file, as pyenv's does. The overlay can keep showing another test's lock.
        (root / "root" / ".bashrc").unlink(missing_ok=True)
        key = root / "etc" / "ssh" / "fleet_key"
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(key))
        (root / "etc" / "ssh" / "sshd_config").write_text(
            "HostKey /etc/ssh/fleet_key\nUsePAM no\nPermitRootLogin prohibit-password\nStrictModes no\n"
        )
        (root / "etc" / "machine-id").write_text("")
        packages = next(path for path in sys.path if path.endswith("site-packages"))
        command = ["systemd-nspawn", "--quiet", "--register=no", "--keep-unit", "--console=pipe", "--link-journal=no",
                   f"--network-namespace-path=/run/netns/{space}", f"--bind-ro={packages}:{SITE}", "-D", str(root),
                   "-M", space, "--boot", "systemd.unit=ssh.service"]  # fmt: skip
        with (base / "log").open("wb") as log:
            self._sshd.append(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log))
        (self.directory / "ssh" / name).mkdir(parents=True)
        (self.directory / "ssh" / name / "log").symlink_to(base / "log")
        return key.with_suffix(".pub").read_text()

    def shell(self, name: str, *words: str) -> str:
        """Run a command on a machine over SSH and return its stdout."""
        options = ["-i", str(self.key), "-o", f"UserKnownHostsFile={self.known_hosts}", "-o", "BatchMode=yes"]
        completed = self.as_operator("ssh", *options, f"root@{self.address(name)}", *words)
        assert completed.returncode == 0, completed
        return completed.stdout.strip()

    def close(self) -> None:
        for process in self._sshd:
            if process.poll() is None:
                process.terminate()
                leave_time(0.5, for_="the first SIGTERM to arrive; systemd-nspawn stops at once on a second")
                process.terminate()
                try:
                    process.wait(HANG_S)
                except subprocess.TimeoutExpired:
                    process.kill()
        super().close()
        for base in (self.directory / "roots").glob("*"):
            for mounted in (base / "root", base):
                subprocess.run(["umount", "--lazy", str(mounted)], check=False)


@pytest.fixture
def booted(tmp_path: Path) -> Iterator[Booted]:
    machines = Booted(tmp_path, ["n1"])
    machines.prefix = Path("/opt/ringraft-fleet-test")
    machines.python = PYTHON
    try:
        (tmp_path / "secret").write_text("s" * 40 + "\n")
        make_locks(tmp_path, [SITE])
        yield machines.start()
    finally:
        machines.close()
        if machines.prefix.exists():
            machines.prefix.rmdir()


def test_the_unit_runs_under_systemd(booted: Booted) -> None:
    booted.write_hosts(["n1"])
    options = release_options(booted)
    completed = booted.fleet("deploy", "--wheel", str(make_wheel(booted.directory, "7.0.0")), *options, "--json")
    assert completed.returncode == 0, completed
    (seen,) = json.loads(booted.fleet("status", "--json").stdout)["hosts"]
    assert (seen["has_unit"], seen["advice"]) == (True, "OK")
    assert seen["current"].startswith("7.0.0-")

    def show(name: str) -> str:
        return booted.shell("n1", "systemctl", "show", "--value", f"--property={name}", "ringraft-node")

    assert show("ActiveState") == "active"
    pid = show("MainPID")
    status = dict(line.split(":", 1) for line in booted.shell("n1", "cat", f"/proc/{pid}/status").splitlines())
    assert int(status["Uid"].split()[0]) >= 61184, "a dynamic user"
    assert (status["NoNewPrivs"].strip(), int(status["CapBnd"], 16), status["Seccomp"].strip()) == ("1", 0, "2")
    assert booted.shell("n1", "ls", "/var/lib/ringraft/cluster.json")
    assert booted.shell("n1", "stat", "-c", "%a", f"{booted.prefix}/etc/secret") == "600"
    # systemd restarts a killed node.
    booted.shell("n1", "kill", "-9", pid)
    eventually(lambda: show("MainPID") not in (pid, "0"))
    completed = booted.fleet("update", "--wheel", str(make_wheel(booted.directory, "7.0.1")), *options, "--json")
    assert completed.returncode == 0, completed
    assert outcome(completed)["n1"]["detail"].startswith("runs 7.0.1-")
    bad = make_wheel(booted.directory, "7.0.2", BROKEN)
    completed = booted.fleet("update", "--wheel", str(bad), *options, "--json", "--health-timeout", "15")
    assert completed.returncode == 1
    assert outcome(completed)["n1"]["detail"].startswith("rolled back to 7.0.1-")
    (seen,) = json.loads(booted.fleet("status", "--json").stdout)["hosts"]
    assert (seen["advice"], seen["health"]["body"]["version"]) == ("OK", "7.0.1")


STAND_IN = """
import http.server
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        print(self.headers["Authorization"], flush=True)
        self.send_error(401)
    do_GET = do_PUT = do_POST
server = http.server.HTTPServer(("10.77.0.254", 8000), Handler)
print("listening", flush=True)
server.serve_forever()
"""


def test_the_units_user_can_read_a_providers_key_that_an_update_brings(booted: Booted) -> None:
    booted.write_hosts(["n1"])
    release = ["--wheel", str(make_wheel(booted.directory, "7.0.0")), *release_options(booted)]
    succeeds(booted.fleet("deploy", *release))
    scaling = {"credentials": {"vast": "my.key"}, "endpoints": {"vast": "http://10.77.0.254:8000"}}
    booted.write_hosts(["n1"], {"scaling": scaling})
    pool = "{name: a, provider: vast, gpu: RTX 4090, image: a, machines_max: 1, price_max_per_hour: 1}"
    (booted.directory / "pool.yaml").write_text(pool)
    assert "my.key (scaling.credentials.vast) is missing" in booted.fleet("update", *release).stdout
    for key in ("first", "second"):
        (booted.directory / "my.key").write_text(key)
        succeeds(booted.fleet("update", *release))
        with booted.operator_starts(sys.executable, "-c", STAND_IN) as server:
            try:
                server.stdout.readline()
                assert "refuses the key" in booted.ringraft("pool", "offers", "pool.yaml").stderr
                assert server.stdout.readline() == f"Bearer {key}\n"
            finally:
                server.kill()
    assert booted.shell("n1", "stat", "-c", "%a", f"{booted.prefix}/etc/vast.key") == "600"


def test_the_units_user_logs_in_to_slurm_as_the_docs_say(booted: Booted) -> None:
    """The machine is its own login node, with a stub for ``sinfo``."""
    booted.write_hosts(["n1"])
    succeeds(booted.fleet("deploy", "--wheel", str(make_wheel(booted.directory, "7.0.0")), *release_options(booted)))
    pool = "{name: a, provider: slurm, gpu: A100, machines_max: 1, slurm: {ssh: root@127.0.0.1}}"
    (booted.directory / "pool.yaml").write_text(pool)
    booted.shell(
        "n1",
        "rm -f /root/.ssh/id_ed25519*; ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519;"
        "cat /root/.ssh/id_ed25519.pub >>/root/.ssh/authorized_keys; ssh-keyscan 127.0.0.1 >/root/.ssh/known_hosts;"
        "printf '#!/bin/sh\\necho gpu:stub:1' >/usr/local/bin/sinfo; chmod +x /usr/local/bin/sinfo",
    )
    assert "cannot log in" in booted.ringraft("pool", "offers", "pool.yaml").stderr
    page = (ROOT / "docs" / "reference" / "fleet.md").read_text().partition("### Slurm under systemd")[2]
    booted.shell("n1", page.split("```")[1].removeprefix("bash").replace("login.example", "127.0.0.1"))
    succeeds(booted.fleet("start", "--restart"))
    assert "only stub" in booted.ringraft("pool", "offers", "pool.yaml").stderr


NVIDIA_TOOL = (
    '#!/bin/sh\necho "${0##*/} $* uid=$(id -u) $(grep NoNewPrivs /proc/self/status)" >>/var/log/nvidia-calls\n'
)
PROGRAM = """
set -e
mkdir -p "$HOME/.cache" && cp /bin/true "$HOME/.cache/kernel" && "$HOME/.cache/kernel"
printf 'all:\\n\\techo built\\n' | make -s -f -
echo "home $HOME"
"""


def test_a_workers_unit_prepares_the_driver_as_root_and_runs_ordinary_programs(booted: Booted) -> None:
    """NVIDIA's tools are replaced by stubs that record their calls."""
    for name in ("nvidia-smi", "nvidia-modprobe", "modprobe"):
        tool = f"/usr/local/sbin/{name}"
        booted.shell("n1", f"printf %s {shlex.quote(NVIDIA_TOOL)} >{tool} && chmod +x {tool}")
    executors = {"build": {"command": ["sh", "-c", PROGRAM]}}
    booted.write_hosts(["n1"], {"node": {"roles": ["voter", "worker"]}, "worker": {"executors": executors}})
    completed = booted.fleet("deploy", "--wheel", str(make_wheel(booted.directory, "7.0.0")), *release_options(booted))
    assert completed.returncode == 0, completed
    assert booted.shell("n1", "cat", "/var/log/nvidia-calls").splitlines() == [
        f"{call} uid=0 NoNewPrivs:\t0" for call in ("nvidia-smi -L", "modprobe nvidia-uvm", "nvidia-modprobe -u -c 0")
    ]
    work = [sys.executable, "-m", "ringraft", "work"]
    cluster = ["--addr", f"{booted.address('n1')}:8770", "--ca-file", "tls/ca.pem", "--token-file", "secret"]
    added = booted.as_operator(*work, "add", "build", "--id", "first", "--wait", *cluster)
    output = booted.as_operator(*work, "logs", "first", *cluster).stdout
    assert (added.returncode, output.splitlines()) == (0, ["built", "home /var/cache/ringraft"]), added


def test_under_the_unit_worker_user_runs_shipped_code_that_cannot_read_the_secret(booted: Booted) -> None:
    booted.shell("n1", "useradd", "--system", "jobs")
    booted.write_hosts(["n1"], {"node": {"roles": ["voter", "worker"]}, "worker": {"allow_code": True, "user": "jobs"}})
    completed = booted.fleet("deploy", "--wheel", str(make_wheel(booted.directory, "7.0.0")), *release_options(booted))
    assert completed.returncode == 0, completed
    (code := booted.directory / "code").mkdir()
    secrets = f"{booted.prefix}/etc/secret {booted.prefix}/etc/node.pem /run/credentials/ringraft-node.service/*"
    (code / "job.sh").write_text(
        f'set -e; touch "$HOME/cache" "$RINGRAFT_OUTPUT_DIR/made"; read=$(cat {secrets} 2>/dev/null | wc -c)\n'
        "rights=$(grep -c 'CapEff:.0*$' /proc/self/status)\n"
        """printf '{"user": "%s", "read": %d, "has_no_rights": %d}' "$(id -un)" "$read" "$rights"\n"""
    )
    cluster = ["--addr", f"{booted.address('n1')}:8770", "--ca-file", "tls/ca.pem", "--token-file", "secret"]
    run = [sys.executable, "-m", "ringraft", "run", *cluster, "--workdir", str(code), "--wait"]
    done = booted.as_operator(*run, "--", "sh", "job.sh")
    assert done.returncode == 0, done
    assert '{"has_no_rights": 1, "read": 0, "user": "jobs"}' in done.stdout, done
