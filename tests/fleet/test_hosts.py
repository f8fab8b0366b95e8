"""Reading the host list, and the settings files that are generated from it."""

from __future__ import annotations

from pathlib import Path

import pytest
import yaml

from ringraft.config import ConfigError, load_settings
from ringraft.fleet.credentials import provider_keys_of
from ringraft.fleet.drift import Equipment, changed_settings, settings_files
from ringraft.fleet.hosts import cluster_file, node_file, read_cluster
from ringraft.fleet.remote import HostFailed

ROOT = Path(__file__).parents[2]
TEMPLATE = ROOT / "config" / "distributed_hosts.template.yaml"


def write(tmp_path: Path, text: str) -> Path:
    path = tmp_path / "hosts.yaml"
    path.write_text(text)
    return path


def test_the_template_is_read_and_its_port_is_for_ssh() -> None:
    cluster = read_cluster(TEMPLATE)
    by_name = {host.name: host for host in cluster.hosts}
    assert [host.name for host in cluster.voters] == ["nebius-backbone-1", "runpod-h100", "runpod-a100-1"]
    assert by_name["runpod-h100"].entry.ssh_port == 30178
    assert by_name["runpod-h100"].api_address == "198.51.100.171:30180"
    assert by_name["runpod-h100"].bind == "0.0.0.0:8770"
    assert not by_name["vast-5090-1"].is_voter


@pytest.mark.parametrize("name", ["runpod-h100", "vast-5090-1"])
def test_the_generated_files_are_valid_node_settings(tmp_path: Path, name: str) -> None:
    cluster = read_cluster(TEMPLATE)
    (host,) = cluster.choose([name])
    files = [tmp_path / "cluster.yaml", tmp_path / "node.yaml"]
    files[0].write_text(cluster_file(cluster))
    secret = tmp_path / "secret"
    secret.write_text("x" * 40)
    secret.chmod(0o600)
    data_dir = str(tmp_path / "data")
    files[1].write_text(node_file(host, data_dir=data_dir, log_dir=None, secret_file=str(secret), given={}))
    settings = load_settings({}, env={}, files=files)
    assert settings.node.node_id == name
    assert settings.node.is_voter == host.is_voter
    assert str(settings.node.bind) == "0.0.0.0:8770"
    assert str(settings.node.advertise) == host.api_address
    assert str(settings.node.data_dir) == data_dir
    assert len(settings.cluster.voters) == 3


def test_a_new_voter_is_configured_to_join_instead_of_bootstrapping(tmp_path: Path) -> None:
    cluster = read_cluster(TEMPLATE)
    host = cluster.voters[0]
    files = [tmp_path / "cluster.yaml", tmp_path / "node.yaml"]
    files[0].write_text(cluster_file(cluster))
    secret = tmp_path / "secret"
    secret.write_text("x" * 40)
    secret.chmod(0o600)
    join = [other.api_address for other in cluster.voters[1:]]
    text = node_file(host, data_dir="data", log_dir=None, secret_file=str(secret), given={}, join=join)
    files[1].write_text(text)
    settings = load_settings({}, env={}, files=files)
    assert settings.node.is_voter
    assert settings.cluster.voters == {}
    assert [str(address) for address in settings.cluster.join] == join


MAPPED = """
voters: [a]
nodes:
  a: {host: 192.0.2.1, port: 40022, public_port: 40001, public_swim_port: 40002}
  b: {host: 192.0.2.1, port: 41022, public_port: 41001, public_swim_port: 41002}
"""
"""Two containers at one public address."""


@pytest.mark.parametrize("is_deployed", [True, False])
@pytest.mark.parametrize(("name", "port"), [("a", 40001), ("b", 41001)])
def test_a_node_listens_on_its_own_port_and_advertises_the_public_one(tmp_path, name, port, is_deployed):
    """Checks both the files that a deployment writes, and the host list used directly as a settings file."""
    files, flags = [write(tmp_path, MAPPED)], {"node.node_id": name}
    if is_deployed:
        cluster = read_cluster(files[0])
        (host,) = cluster.choose([name])
        files = [tmp_path / "cluster.yaml", tmp_path / "node.yaml"]
        files[0].write_text(cluster_file(cluster))
        files[1].write_text(node_file(host, data_dir="data", log_dir=None, secret_file=None, given={}))
        assert "public_" not in files[0].read_text(), "an earlier release would refuse it after a rollback"
        flags["auth.secret"] = "x" * 40
    settings = load_settings(flags, env={}, files=files)
    assert settings.node.bind.endswith(":8770") and settings.membership.swim_bind.endswith(":9770")
    assert settings.node.advertise == f"192.0.2.1:{port}"
    assert settings.membership.swim_advertise == f"192.0.2.1:{port + 1}"
    assert settings.cluster.voters == {"a": "192.0.2.1:40001"}


def test_ssh_details_are_not_sent_to_nodes(tmp_path: Path) -> None:
    path = write(tmp_path, "voters: [a]\nnodes: {a: {host: 192.0.2.1, user: root, key_file: ~/.ssh/id}}\n")
    text = cluster_file(read_cluster(path))
    assert "key_file" not in text
    assert "root" not in text


@pytest.mark.parametrize(
    "text, message",
    [
        ("voters: [a]\nnodes: {b: {host: 192.0.2.1}}\n", "voter a has no entry"),
        ("nodes: {b: {host: 192.0.2.1}}\n", "has no voters"),
        ("voters: [a]\nnodes: {a: {host: h}, b: {host: h}}\n", "b and a are both at h:8770"),
        ("voters: [a]\nnodes: {a: {host: h}}\nauth: {secret: s3cr3t}\n", "--secret-file"),
        ("voters: [a]\nnodes: {a: {hots: h}}\n", "hots"),
        ("voters: [a]\nnodes: {a: {host: h, public_port: 9}, b: {host: h, api_port: 9}}\n", "both at h:9"),
        ("voters: [a]\nnodes: {a: {host: h, public_port: 70000}}\n", "public_port is 70000, expected 1 to 65535"),
        ("voters: [a]\nnodes: {a: {host: h, public_port: 9}}\nmembership: {mode: swim}\n", "no public_swim_port"),
        ("- a\n", "must be a map"),
    ],
)
def test_an_invalid_host_list_is_refused_with_the_reason(tmp_path: Path, text: str, message: str) -> None:
    with pytest.raises(ConfigError) as refused:
        read_cluster(write(tmp_path, text))
    assert message in str(refused.value)


def test_an_unknown_host_error_suggests_the_nearest_name() -> None:
    cluster = read_cluster(TEMPLATE)
    assert len(cluster.choose([])) == 4
    with pytest.raises(ConfigError, match=r"runpod-h10.*runpod-h100"):
        cluster.choose(["runpod-h10"])


def listed(own: str, shared: str = "") -> str:
    return f"voters: [a]\nnodes:\n  a: {{host: 127.0.0.1}}\n  b: {{host: 127.0.0.2, {own}}}\n{shared}\n"


@pytest.mark.parametrize("is_deployed", [True, False])
@pytest.mark.parametrize("own", ["{worker: {slots: 02}}", "{worker.slots: '2', x-why: small}"])
def test_a_hosts_own_settings_override_the_shared_ones_there_alone(tmp_path, own, is_deployed):
    path = write(tmp_path, listed(f"settings: {own}", "worker: {slots: 8, lease_s: 50}"))
    cluster = read_cluster(path)
    for host, slots in zip(cluster.hosts, (8, 2), strict=True):
        files = [path]
        if is_deployed:
            texts = settings_files(cluster, host, "/opt", Equipment(False, False, False, False))
            files = [tmp_path / name for name in texts]
            for file in files:
                file.write_text(texts[file.name])
        worker = load_settings({"node.node_id": host.name}, env={}, files=files).worker
        assert (worker.slots, worker.lease_s) == (slots, 50)


@pytest.mark.parametrize(
    ("own", "message"),
    [
        ("[a]", "settings must be a map"),
        ("{worker: true}", "worker must be a map of settings"),
        ("{worker: {alow_code: true}}", "worker.alow_code is unknown (did you mean worker.allow_code?)"),
        ("{allow_code: true}", "(did you mean worker.allow_code?)"),
        ("{workr: {slots: 1}}", "(did you mean worker?)"),
        ("{worker: {slots: many}}", "worker.slots must be an integer"),
        ("{worker: {slots: 1}, worker.slots: 2}", "worker.slots is set twice"),
        ("{queue: {items_max: 5}}", "must be the same on all nodes"),
        ("{auth: {secret: s3cr3t}}", "does not belong in a host list"),
        ("{node: {port: 9}}", "use the entry's api_port"),
    ],
)
def test_invalid_settings_of_a_host_are_refused_with_the_host_and_the_key(tmp_path, own, message):
    with pytest.raises(ConfigError, match="entry b") as refused:
        read_cluster(write(tmp_path, listed(f"settings: {own}")))
    assert message in str(refused.value) and "s3cr3t" not in str(refused.value)


@pytest.mark.parametrize(
    ("own", "shared", "message"),
    [
        ("worker: {slots: 1}", "", "are written as settings: {worker:"),
        ("port: 22", "worker: {slot: 1}", "did you mean worker.slots?"),
        ("port: 22", "node: {data_dir: /mnt}", "node.data_dir has no effect"),
    ],
)
def test_a_setting_that_would_not_apply_is_warned_of(tmp_path, own, shared, message):
    (warning,) = read_cluster(write(tmp_path, listed(own, shared))).warnings
    assert message in warning


@pytest.mark.parametrize(
    ("own", "shared", "exposed"),
    [
        ("{}", "worker: {allow_code: true}", ""),
        ("{}", "worker: {allow_code: yes}\nnode: {roles: [voter, worker]}", "a"),
        ("{}", "worker: {allow_code: true, user: jobs}\nnode: {roles: [voter, worker]}", ""),
        ("{worker: {allow_code: true}}", "node: {roles: [voter, worker]}", ""),
        ("{worker: {allow_code: true}}", "membership: {mode: swim}", "b"),
        ("{worker: {user: null}}", "membership: {mode: swim}\nworker: {allow_code: true, user: jobs}", "b"),
    ],
)
def test_the_hosts_on_which_shipped_code_reads_the_secret_are_known(tmp_path, own, shared, exposed):
    cluster = read_cluster(write(tmp_path, listed(f"settings: {own}", shared)))
    assert "".join(host.name for host in cluster.hosts if cluster.code_reads_secret(host)) == exposed


@pytest.mark.parametrize(
    ("after", "join", "changes"),
    [
        (listed("port: 2222", "  c: {host: 127.0.0.3}"), [], []),
        (listed("port: 22", "queue: {items_max: 5}"), [], []),
        (listed("port: 22"), ["127.0.0.9:8770"], []),
        (
            listed("port: 22", "node: {roles: [voter, worker]}\ngossip: {fanout: 2}"),
            [],
            ["gossip.fanout", "node.roles"],
        ),
        (listed("port: 22").replace("127.0.0.1", "127.0.0.1, cpus: 4"), [], ["nodes.a.cpus"]),
    ],
    ids=["other hosts", "a limit in the log", "how it joined", "settings", "its entry"],
)
def test_only_what_a_node_reads_at_its_start_calls_for_a_restart(tmp_path, after, join, changes):
    def files(text, join):
        cluster = read_cluster(write(tmp_path, text))
        return settings_files(cluster, cluster.hosts[0], "/opt", Equipment(False, True, True, False), join)

    assert changed_settings("a", files(listed("port: 22"), join), files(after, [])) == changes


WITH_KEYS = """
voters: [n1]
nodes: {n1: {host: 198.51.100.1}, w1: {host: 198.51.100.2}}
scaling: {credentials: {vast: FILE, runpod: /srv/runpod.key}}
"""


@pytest.mark.parametrize("file", ["my.key", "~/my.key"])
def test_only_voters_get_a_providers_key_from_the_operators_machine(tmp_path, monkeypatch, file):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    cluster = read_cluster(write(tmp_path, WITH_KEYS.replace("FILE", file)))
    (voter, worker), has_none, has_one = cluster.hosts, {"provider_keys": []}, {"provider_keys": ["vast"]}
    with pytest.raises(HostFailed, match=r"my.key \(scaling.credentials.vast\) is missing.*on your machine"):
        provider_keys_of(voter, cluster, has_none)
    assert provider_keys_of(voter, cluster, has_one) == {}, "a colleague without the key can deploy"
    (tmp_path / "my.key").write_text("")
    with pytest.raises(HostFailed, match="it is empty"):
        provider_keys_of(voter, cluster, has_one)
    (tmp_path / "my.key").write_text("# from the console\r\nabc \r\n", "utf-8-sig")
    assert provider_keys_of(voter, cluster, has_one) == {"vast.key": "abc\n"}
    assert provider_keys_of(worker, cluster, has_none) == {}


@pytest.mark.parametrize(("has_unit", "folder"), [(False, "/p/etc"), (True, "/run/credentials/ringraft-node.service")])
def test_a_voters_settings_name_its_copy_of_a_providers_key(tmp_path, has_unit, folder):
    cluster = read_cluster(write(tmp_path, WITH_KEYS.replace("FILE", "my.key")))
    voter, worker = (
        settings_files(cluster, host, "/p", Equipment(has_unit, True, True, False)) for host in cluster.hosts
    )
    named = yaml.safe_load(voter["node.yaml"])["scaling"]["credentials"]
    assert named == {"vast": f"{folder}/vast.key", "runpod": "/srv/runpod.key"}
    assert not any("scaling" in text for text in worker.values()), "no worker is restarted for it"
