"""Reading the host list, and the settings files that are generated from it."""

from __future__ import annotations

from pathlib import Path

import pytest

from ringraft.config import ConfigError, load_settings
from ringraft.fleet.hosts import cluster_file, node_file, read_cluster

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
