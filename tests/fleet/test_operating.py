"""A cluster's life over real SSH, from a host list alone: its secret, its settings, its certificates, its upgrade."""

from __future__ import annotations

import json
import os
import pty
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from chaos.live.builds import LAST_RELEASE, NO_HISTORY, has_history
from ringraft.state.model import COMMAND_VERSION
from ringraft.tls.authority import Authority, KeyPair
from tests.fleet.machines import ROOT, RUN_S, Machines, make_locks, make_wheel, missing, run
from tests.fleet.releases import outcome, succeeds, writing
from tests.waiting import eventually

WHY_NOT = missing()
pytestmark = [pytest.mark.skipif(WHY_NOT is not None, reason=str(WHY_NOT)), pytest.mark.long, pytest.mark.timeout(1800)]
VOTERS = ["n1", "n2", "n3"]
STEADY = {"raft": {"heartbeat_ms": 400}}
"""A stall of a busy test machine changes no leader."""
AS_NOBODY = {"worker": {"allow_code": True, "user": "nobody"}}


@pytest.fixture
def start():
    """Start machines that have only sshd, in a directory that another user can pass through."""
    directory = Path(tempfile.mkdtemp(prefix="ringraft-fleet-test-"))
    directory.chmod(0o755)
    made = []

    def start(*names):
        made.append(machines := Machines(directory, names))
        machines.start()
        make_locks(directory)
        for name in names:
            machines.disk(name).chmod(0o700)  # as a first connection creates the prefix
        return machines

    yield start
    for machines in made:
        machines.close()
    shutil.rmtree(directory)


def source(wheel):
    return ["--locks", "locks", "--wheels", "wheels", "--wheel", str(wheel)]


def secrets(machines):
    return {(machines.disk(name) / "etc" / "secret").read_text() for name in VOTERS}


def advice(machines):
    return {name: host["advice"] for name, host in outcome(machines.fleet("status", "--json")).items()}


def assert_job_runs_without_secrets(machines):
    """A job runs as nobody, writes its output, and can read nothing that is secret under the prefix."""
    names = ("etc/secret", "etc/node.pem", "loaded.json", "logs/node.out", "data/cluster.json")
    script = f"id -un; echo kept >{{out}}/file; for f in {' '.join(names)}; do cat {machines.prefix}/$f; done; true"
    done = succeeds(machines.ringraft("run", "--follow", "--", "sh", "-c", script))
    assert "nobody" in done.stdout
    assert (done.stdout + done.stderr).count("Permission denied") == len(names), done


def test_a_host_list_and_one_command_make_a_cluster_whose_secret_is_guarded_and_rotated(start):
    machines = start(*VOTERS, "w1")
    machines.write_hosts(VOTERS, STEADY)
    release, secret = source(make_wheel(machines.directory, "7.0.0")), machines.directory / "secret"
    machines.known_hosts = machines.directory / ".ssh" / "known_hosts"
    unknown = machines.fleet("deploy", *release)
    fingerprint = run("ssh-keygen", "-lf", str(machines.directory / "ssh" / "n1" / "host_key.pub")).stdout.split()[1]
    assert (unknown.returncode, fingerprint in unknown.stdout, secret.exists()) == (1, True, False), unknown
    (line,) = [line for line in unknown.stderr.splitlines() if line.startswith("  ")]
    succeeds(machines.as_operator("sh", "-c", line))

    done = succeeds(machines.fleet("deploy", *release))
    print(done.stdout, done.stderr)
    steps = [line.partition("#")[0].split()[1:] for line in done.stdout.partition("Next:\n")[2].splitlines()]
    assert [step[0] for step in steps] == ["status", "dashboard", "token", "work"]
    for step in (steps[0], steps[3]):
        succeeds(machines.ringraft(*step))
    first, pids = secret.read_text(), machines.pids()
    assert (secrets(machines), secret.stat().st_mode & 0o777) == ({first}, 0o600)

    (machines.directory / "other").write_text("o" * 40)
    for command in ("deploy", "update"):
        refused = machines.fleet(command, *release, "--secret-file", "other")
        assert (refused.returncode, "ringraft fleet rotate-secret" in refused.stderr) == (1, True), refused
    secret.rename(secret.with_name("elsewhere"))
    assert "Next" not in succeeds(machines.fleet("deploy", *release)).stdout
    assert (secret.exists(), secrets(machines), machines.pids()) == (False, {first}, pids)
    secret.with_name("elsewhere").rename(secret)

    succeeds(machines.ringraft("token", "create", "submitter", "--out", "token"))
    with writing(machines, VOTERS, "token"):
        machines.cut("n3")
        assert machines.fleet("rotate-secret", "--connect-timeout", "3").returncode == 1
        machines.restore_link("n3")
        assert machines.pids() == pids
        succeeds(machines.fleet("rotate-secret"))
    assert secrets(machines) == {secret.read_text()} != {first}
    assert sorted(path.name for path in machines.directory.glob("secret*")) == ["secret"]
    succeeds(machines.ringraft("api", "/relay/to/w1/status"))
    assert machines.pids()["w1"] == pids["w1"], "a worker follows without a restart"
    (machines.directory / "old").write_text(first)
    for name in VOTERS:
        where = ["--addr", f"{machines.address(name)}:8770", "--ca-file", "tls/ca.pem", "--token-file", "old"]
        assert machines.ringraft("api", "/whoami", *where).returncode == 7
    token = succeeds(machines.ringraft("token", "create", "join")).stdout.strip()
    with machines.operator_starts(sys.executable, "-m", "ringraft", "node", "--join-token", token) as joined:
        try:
            eventually(lambda: machines.ringraft("node", "list").stdout.split().count("up") == 5)
            succeeds(machines.fleet("check"))
        finally:
            joined.kill()


def test_changed_settings_and_expired_certificates_are_named_and_put_right(start):
    machines = start("n1", "w1")
    both = {"node": {"roles": ["voter", "worker"]}}
    machines.write_hosts(["n1"], {"worker": {"allow_code": True}}, n1=both)
    release = source(make_wheel(machines.directory, "7.0.0"))
    assert "WARNING: on n1, shipped code can read" in succeeds(machines.fleet("deploy", *release)).stderr
    assert "secrets n1: shipped code can read" in machines.ringraft("doctor", "--no-node").stdout

    before = machines.pids()
    machines.write_hosts(["n1"], {"worker": {"allow_code": True}, "queue": {"items_max": 5000}}, w1=AS_NOBODY)
    expected = {"n1": ["node.roles"], "w1": ["worker.user"]}
    assert "on w1, the node needs a restart to apply worker.user" in succeeds(machines.fleet("status")).stderr
    for command in (["check"], ["deploy", *release], ["check"], ["update", "--dry-run", "--settings-only"]):
        done = machines.fleet(*command, "--json")
        assert {name: host["needs_restart_for"] for name, host in outcome(done).items()} == expected, done
        assert done.returncode == (command == ["check"])
        assert "ringraft config set queue.items_max=5000" in done.stdout
        assert "shipped code" not in done.stderr
    assert machines.pids() == before
    installed = machines.running("n1")
    succeeds(machines.fleet("update", "--settings-only"))
    assert not set(machines.pids().values()) & set(before.values())
    assert {machines.running(name) for name in machines.names} == {installed}
    assert "except in cluster-wide settings" in succeeds(machines.fleet("check")).stdout
    succeeds(machines.ringraft("config", "set", "queue.items_max=5000"))
    assert "WARNING" not in succeeds(machines.fleet("check")).stderr
    assert_job_runs_without_secrets(machines)

    before = machines.pids()
    listed = (machines.directory / "hosts.yaml").read_text()
    (machines.directory / "hosts.yaml").write_text(listed + "gossip: {fanoot: 2}\n")
    refused = outcome(machines.fleet("update", *release, "--json"))["n1"]
    assert (refused["kind"], "gossip.fanoot" in refused["detail"], machines.pids()) == ("cannot_start", True, before)
    (machines.directory / "hosts.yaml").write_text(listed)

    tls = machines.directory / "tls"
    signer = Authority(KeyPair((tls / "ca.pem").read_bytes(), (tls / "ca.key").read_bytes()))

    def certify(days):
        made = signer.issue("n1", [machines.address("n1")], is_voter=True, days=days)
        (tls / "n1.pem").write_bytes(made.certificate)
        (machines.disk("n1") / "etc" / "node.pem").write_bytes(made.certificate + made.key)

    certify(28.5)
    for command in ("status", "check"):
        assert "on n1, the certificate expires within 29 days" in succeeds(machines.fleet(command)).stderr
    certify(15 / 86_400)
    eventually(lambda: "has expired" in machines.ringraft("status", "--timeout", "2").stderr)
    for command in ("status", "doctor"):
        said = machines.ringraft(command, "--timeout", "2")
        assert "renew it with ringraft fleet deploy" in said.stdout + said.stderr
        assert "--ca-file" not in said.stdout + said.stderr and "start the node" not in said.stdout
    assert advice(machines)["n1"] == "RENEW"
    succeeds(machines.fleet("deploy", *release))
    succeeds(machines.ringraft("status"))
    assert machines.pids() == before


def last_release(directory):
    tree = directory / "old"
    tree.mkdir()
    run("git", "-C", str(ROOT), "archive", f"--output={tree}.tar", LAST_RELEASE)
    run("tar", "-xf", f"{tree}.tar", "-C", str(tree))
    run(sys.executable, "-m", "hatchling", "build", "-t", "wheel", cwd=tree)
    return tree, next((tree / "dist").glob("*.whl"))


@pytest.mark.skipif(not has_history(), reason=NO_HISTORY)
def test_a_cluster_of_the_last_release_is_updated_under_writes_and_the_last_step_is_announced(start):
    machines = start(*VOTERS, "w1")
    tree, old_wheel = last_release(machines.directory)
    old, new = source(old_wheel), source(make_wheel(machines.directory, "7.0.0"))
    machines.write_hosts(VOTERS, STEADY | AS_NOBODY)
    (machines.directory / "secret").write_text("s" * 40)
    common = ["--hosts", "hosts.yaml", "--known-hosts", "known_hosts", "--prefix", str(machines.prefix)]
    common += ["--python", machines.python, "--user", "root"]
    old_deploy = ["env", f"PYTHONPATH={tree}", sys.executable, "-m", "ringraft", "fleet", "deploy", *common, *old]
    assert "Saved the context" in succeeds(machines.as_operator(*old_deploy, "--secret-file", "secret")).stdout
    for command in ("status", "check"):
        assert "restart" not in succeeds(machines.fleet(command)).stderr
    assert succeeds(machines.fleet("deploy", *old)).stdout.count("already runs this release") == 4

    def get(path):
        return json.loads(succeeds(machines.ringraft("api", path)).stdout)

    def versions():
        return [row["command_version"] for row in get("/raft/members")["items"]]

    def assert_same_state():
        findings = json.loads(machines.ringraft("doctor", "--no-node", "--json").stdout)["findings"]
        assert [one["level"] for one in findings if one["check"] == "digest"] in (["ok"], ["warn"]), findings

    cluster_id, now, last = get("/status")["cluster_id"], COMMAND_VERSION, COMMAND_VERSION - 1
    with writing(machines, VOTERS, "secret"):
        for nodes, expected in (("w1,n1", [now, last, last]), ("n2", [now, now, last])):
            assert "CANNOT BE UNDONE" not in succeeds(machines.fleet("update", *new, "--nodes", nodes)).stderr
            assert versions() == expected
            for leader in ("n1", "n3"):
                eventually(lambda to=leader: machines.ringraft("api", "/election/transfer", f"to={to}").returncode == 0)
                assert_job_runs_without_secrets(machines)
                assert_same_state()
        succeeds(machines.fleet("rollback", "--nodes", "n1,w1"))
        assert versions() == [last, now, last]
        assert_same_state()

        pids = machines.pids()
        machines.write_hosts(VOTERS, STEADY | AS_NOBODY, w1={"data": {"neighbours": ["/srv/other"]}})
        said = succeeds(machines.fleet("update", *new, "--dry-run")).stderr
        assert f"CANNOT BE UNDONE: when the last voter starts, the command version rises from {last} to {now}" in said
        assert "CANNOT BE UNDONE: on w1, 0." in said and "data.neighbours" in said
        assert "Go on?" in at_a_terminal(machines, ["update", *common, *new], answer="n")
        assert machines.pids() == pids
        assert "CANNOT BE UNDONE" in succeeds(machines.fleet("update", *new)).stderr
        assert versions() == [now, now, now]

        pids = machines.pids()
        for command in (["rollback"], ["update", *old]):
            refused = outcome(machines.fleet(*command, "--json"))
            assert {host["kind"] for host in refused.values()} == {"cannot_start"}, refused
            assert f"command version {last}" in refused["n1"]["detail"]
            assert "data.neighbours" in refused["w1"]["detail"]
        assert machines.pids() == pids
    assert get("/status")["cluster_id"] == cluster_id
    assert "the state is the same on 3 voters" in machines.ringraft("doctor", "--no-node").stdout


def at_a_terminal(machines, words, answer):
    """Run a fleet command that is to be declined at a terminal, and return what the terminal showed."""
    ours, theirs = pty.openpty()
    os.write(ours, f"{answer}\n".encode())
    command = ["ip", "netns", "exec", f"{machines.tag}-op", sys.executable, "-m", "ringraft", "fleet", *words]
    options = {"cwd": machines.directory, "env": machines.environment(), "timeout": RUN_S}
    try:
        assert subprocess.run(command, stdin=theirs, stdout=theirs, stderr=theirs, **options).returncode == 1
        return os.read(ours, 1 << 16).decode()
    finally:
        os.close(ours)
        os.close(theirs)
