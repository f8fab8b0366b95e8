"""Every command on an imitated Mac (see ``like_macos.py``), against real nodes."""

import contextlib
import json
import os
import queue
import re
import shlex
import signal
import string
import subprocess
import sys
import threading
import urllib.error
import urllib.request
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import psutil
import pytest

from tests import forking
from tests.cli.laptop import lines
from tests.cli.work.test_import_queue import row, write
from tests.fleet.machines import ROOT, SSHD, make_locks
from tests.fleet.test_login import USER, server  # noqa: F401
from tests.node.processes import free_ports
from tests.run.test_cluster import SECRET, SecuredCluster, private
from tests.waiting import HANG_S, eventually

pytestmark = pytest.mark.timeout(900)
LIKE_MACOS = (sys.executable, "-m", "tests.cli.laptop.like_macos")
LINE = re.compile(r"(?:(?P<name>[A-Z]+) = )?(?:(?P<codes>[\d|]+): )?(?P<words>\S.*)")
PGN = '[White "a"]\n[Black "b"]\n[Result "1-0"]\n\n1-0\n'


class Laptop:
    """A home directory. Its temporary directory is behind a link, as a Mac's is."""

    def __init__(self, home):
        self.home = home
        (home / "private").mkdir()
        (home / "tmp").symlink_to("private")
        own = {"HOME": str(home), "TMPDIR": str(home / "tmp"), "XDG_CONFIG_HOME": str(home), "PYTHONPATH": str(ROOT)}
        self.environment = forking.clean_environment() | own

    def connect(self, cluster):
        self.environment |= {"RINGRAFT_ADDR": cluster.nodes["n1"].url, "RINGRAFT_TOKEN": SECRET}

    @contextlib.contextmanager
    def started(self, *words):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        with subprocess.Popen([*LIKE_MACOS, *words], cwd=self.home, env=self.environment, **pipes) as process:
            try:
                yield process
            finally:
                process.terminate()

    def run_lines(self, text, **values):
        """Yield each line's expected exit codes, its words, and its exit code, stdout and stderr."""
        with self.started() as process:
            for line in LINE.finditer(text):
                words = shlex.split(string.Template(line["words"]).substitute(values))
                print(json.dumps(words), file=process.stdin, flush=True)
                code, out, errors = json.loads(process.stdout.readline())
                print(code, shlex.join(words), errors[-300:] if code else "")
                if line["name"]:
                    values[line["name"]] = out.strip()
                yield (line["codes"] or "0").split("|"), words, code, out, errors

    def failures(self, text, **values):
        return "\n".join(
            f"{shlex.join(words)} exited with {code}: {out[-300:]}{errors[-1500:]}"
            for expected, words, code, out, errors in self.run_lines(text, **values)
            if str(code) not in expected or "Traceback" in errors or "needs Linux" in errors
        )


@pytest.fixture
def laptop(tmp_path):
    return Laptop(tmp_path)


@pytest.fixture
def cluster(tmp_path_factory, laptop):
    cluster = SecuredCluster(tmp_path_factory.mktemp("cluster"))
    try:
        laptop.connect(cluster.start())
        yield cluster
    finally:
        cluster.close()


def test_the_imitation_hides_what_only_linux_has(laptop):
    uses = (
        "open('/proc/self/stat')", "os.fdatasync", "ctypes.CDLL(None).prctl", "ctypes.CDLL('libc.so.6')",
        "socket.socket(socket.AF_UNIX).bind('\\0name')", "socket.socket().bind(('127.0.0.2', 0))",
    )  # fmt: skip
    program = f"""if True:
        import ctypes, os, socket
        from tests.cli.laptop.like_macos import imitate
        imitate()
        for use in {uses!r}:
            try:
                eval(use)
            except (OSError, AttributeError):
                print(use)
    """
    printed = subprocess.check_output(
        [sys.executable, "-c", program], env=laptop.environment, text=True, timeout=HANG_S
    )
    assert tuple(printed.splitlines()) == uses


def test_what_needs_linux_is_refused_in_one_line_with_the_next_step(laptop):
    for _, words, code, out, errors in laptop.run_lines(lines.NEED_LINUX):
        assert (code, out) == (2, ""), (words, errors)
        assert re.fullmatch(r"ringraft: .* needs Linux, and this is macOS; .+\n", errors), words


def test_every_other_command_works_against_a_cluster(laptop, cluster):
    cluster.start_worker("w1", allow_code=True)
    home = laptop.home
    for directory in ("code", "data", "changed"):
        (home / directory).mkdir()
        (home / directory / ".DS_Store").write_text("a folder's view")
    (home / "code" / "list.sh").write_text('touch "$1/Loss" && echo 1 >"$1/loss" && find -L . >"$1/listing"\n')
    (home / "changed" / "game.yaml").write_text("name: other\nplayers: 2\nselfplay: {command: [sh]}\n")
    (home / "data" / "rows.csv").write_text("1\n")
    (home / "large.bin").write_bytes(os.urandom(3 << 20))
    (home / "games.pgn").write_text(PGN)
    (home / "empty.yaml").write_text("name: empty\n")
    write(home / "legacy.db", row("legacy"))
    addresses = {"ADDRESS": cluster.nodes["n1"].url, "WORKER": cluster.nodes["w1"].url}
    if failures := laptop.failures(lines.WITH_A_CLUSTER, **addresses):
        pytest.fail(failures, pytrace=False)
    assert (home / "again.bin").read_bytes() == (home / "large.bin").read_bytes()
    listing = (home / "results" / "listing").read_text()
    assert "rows.csv" in listing and ".DS_Store" not in listing
    assert len({path.name.lower() for path in (home / "results").glob("[Ll]oss*")}) == 2


@pytest.mark.long
@pytest.mark.skipif(not Path(SSHD).exists(), reason="no sshd here (Debian: openssh-server)")
@pytest.mark.skipif(USER.pw_uid == 0 and Path("/run/systemd/system").is_dir(), reason="it would install a service")
def test_a_cluster_is_deployed_over_ssh(laptop, server):  # noqa: F811
    home, (port,) = laptop.home, free_ports(1)
    make_locks(home)
    entry = {"host": "127.0.0.1", "port": server.port, "user": USER.pw_name, "key_file": str(server.home / "id")}
    (home / "hosts.yaml").write_text(json.dumps({"voters": ["n1"], "nodes": {"n1": entry | {"api_port": port}}}))
    hosts = f"--hosts hosts.yaml --known-hosts {server.home}/known_hosts --prefix {home}/opt --python {sys.executable}"
    try:
        if failures := laptop.failures(lines.OVER_SSH, HOSTS=hosts, CHECKOUT=ROOT):
            pytest.fail(failures, pytrace=False)
    finally:
        with contextlib.suppress(FileNotFoundError, psutil.NoSuchProcess):
            psutil.Process(json.loads((home / "opt" / "node.pid").read_text())["pid"]).kill()


def sign_in_status(url):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor())
    try:
        with opener.open(url, timeout=HANG_S) as answer:
            return answer.status
    except urllib.error.HTTPError as refusal:
        with refusal:
            return refusal.status


def test_the_key_that_other_users_can_see_opens_the_dashboard_once(laptop, cluster):
    browser, opened = laptop.home / "browser", laptop.home / "opened"
    browser.write_text(f'#!/bin/sh\necho "$1" >{opened}.tmp && mv {opened}.tmp {opened}\n')
    browser.chmod(0o755)
    laptop.environment["BROWSER"] = str(browser)
    with laptop.started("dashboard", "--json") as process:
        printed = json.loads(process.stdout.readline())["url"]
        eventually(opened.exists)
        assert [sign_in_status(opened.read_text().strip()) for _ in range(2)] == [200, 403]
        assert [sign_in_status(printed) for _ in range(2)] == [200, 200]
        process.send_signal(signal.SIGINT)
        assert process.wait(HANG_S) == 0


def test_events_are_posted(laptop, cluster):
    bodies = queue.SimpleQueue()

    class Hook(BaseHTTPRequestHandler):
        def do_POST(self):
            bodies.put(self.rfile.read(int(self.headers["Content-Length"])))
            self.send_response(204)
            self.end_headers()

    def has_posted():
        cluster.add(work_type="idle")
        return not bodies.empty()

    private(laptop.home / "hook.secret", "whsec_" + "h" * 32)
    with HTTPServer(("127.0.0.1", 0), Hook) as hook:
        threading.Thread(target=hook.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{hook.server_port}"
        with laptop.started("events", "post", url, "--secret-file", "hook.secret") as process:
            eventually(lambda: process.poll() is not None or has_posted())
        hook.shutdown()
    assert b"idle" in bodies.get_nowait()


@pytest.mark.long
def test_the_script_of_the_macos_job_passes(laptop):
    make_locks(laptop.home)
    (laptop.home / "ringraft").write_text(f'#!/bin/sh\nexec {shlex.join(LIKE_MACOS)} "$@"\n')
    (laptop.home / "ringraft").chmod(0o755)
    environment = laptop.environment | {"PATH": f"{laptop.home}:{laptop.environment['PATH']}"}
    offline = ("--locks", laptop.home / "locks", "--wheels", laptop.home / "wheels")
    subprocess.run([ROOT / ".ci" / "macos", *offline], env=environment, check=True, timeout=10 * HANG_S)
