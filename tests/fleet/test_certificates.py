"""Host certificates: when they are issued and reissued, and that a deployment never mixes TLS and plain HTTP."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import yaml
from cryptography import x509

from ringraft.fleet.certificates import Certificates, is_shared
from ringraft.fleet.deploy import Deployment, configure, deploy
from ringraft.fleet.hosts import Cluster, Host
from ringraft.fleet.remote import HostFailed
from ringraft.settings.tree import NodeEntry
from ringraft.tls.authority import InvalidAuthority, describe
from tests.fleet.fake_hosts import FakeFleet

N1 = Host("n1", NodeEntry("192.0.2.1"), is_voter=True)
W1 = Host("w1", NodeEntry("w1.example"), is_voter=False)


class FakeHost:
    """A fake host that stores the files it is sent. It also acts as a ``HostPool`` with only this host."""

    prefix = "/opt/ringraft"

    def __init__(self) -> None:
        self.files: dict[str, str] = {}

    async def remote(self, host: Host) -> FakeHost:
        return self

    async def call(self, verb: str, *, timeout_s: float, files: dict[str, str], **_: Any) -> dict[str, Any]:
        assert verb == "configure"
        self.files |= files
        return {"changed": list(files), "earlier": {}}

    async def deploy(self, plan: Deployment, host: Host = N1) -> dict[str, Any]:
        """Write the host's settings as a deployment does, and return its ``node.yaml``."""
        seen = {"has_systemd": False, "has_secret": True, "has_token": False, "authority": self.files.get("ca.pem")}
        await configure(self, host, plan, seen)  # type: ignore[arg-type]
        return dict(yaml.safe_load(self.files["node.yaml"]))


def plan(directory: Path | None) -> Deployment:
    certificates = None if directory is None else Certificates(directory)
    return Deployment(Cluster((N1, W1), {}, ()), None, None, 1.0, certificates=certificates)


def test_a_certificate_is_reused_until_the_hosts_name_address_or_role_changes(tmp_path: Path) -> None:
    certificates = Certificates(tmp_path / "tls")
    files = certificates.files(N1)
    (found,) = describe(files["node.pem"].encode())
    assert (found["node_id"], found["role"]) == ("n1", "voter")
    assert "192.0.2.1" in found["hosts"]
    assert "PRIVATE KEY" in files["node.pem"]
    assert "PRIVATE KEY" not in files["ca.pem"]
    assert certificates.files(N1) == files
    moved = certificates.files(Host("n1", NodeEntry("192.0.2.2"), is_voter=True))
    assert moved["node.pem"] != files["node.pem"]
    assert moved["ca.pem"] == files["ca.pem"]
    assert describe(certificates.files(W1)["node.pem"].encode())[0]["role"] == "worker"


async def test_a_new_cluster_uses_tls_unless_it_is_disabled(tmp_path: Path) -> None:
    machine = FakeHost()
    settings = await machine.deploy(plan(tmp_path / "tls").for_scheme(None))
    assert settings["tls"]["cert_file"] == "/opt/ringraft/etc/node.pem"
    assert "insecure_transport" not in settings["auth"]
    assert (await FakeHost().deploy(plan(None)))["auth"]["insecure_transport"] is True


async def test_a_deployment_keeps_the_scheme_of_a_running_cluster(tmp_path: Path) -> None:
    settings = await FakeHost().deploy(plan(tmp_path / "tls").for_scheme("http"))
    assert "tls" not in settings
    machine = FakeHost()
    await machine.deploy(plan(tmp_path / "tls"))
    before = dict(machine.files)
    settings = await machine.deploy(plan(tmp_path / "elsewhere").for_scheme("https"))
    assert settings["tls"]["ca_file"] == "/opt/ringraft/etc/ca.pem"
    assert machine.files == before, "without the CA key, the host keeps its certificates"
    assert not (tmp_path / "elsewhere").exists()


async def test_tls_settings_that_do_not_match_the_cluster_are_refused(tmp_path: Path) -> None:
    with pytest.raises(HostFailed, match="the cluster uses TLS"):
        await FakeHost().deploy(plan(tmp_path / "elsewhere").for_scheme("https"))
    machine = FakeHost()
    await machine.deploy(plan(tmp_path / "tls"))
    Certificates(tmp_path / "other").files(N1)
    with pytest.raises(HostFailed, match="trusts a different certificate authority"):
        await machine.deploy(plan(tmp_path / "other").for_scheme("https"))
    with pytest.raises(HostFailed, match=r"rest of the cluster does not.*remove /opt/ringraft/etc/ca\.pem"):
        await machine.deploy(plan(tmp_path / "tls").for_scheme("http"))


def test_ca_files_overlap_during_a_rotation(tmp_path: Path) -> None:
    old, new = (Certificates(tmp_path / name).files(N1)["ca.pem"] for name in ("old", "new"))
    assert is_shared(new + old, old)
    assert is_shared(new, new + old)
    assert not is_shared(new, old)


def contents(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


async def test_an_authority_whose_key_is_offline_is_kept_while_no_node_runs(tmp_path: Path) -> None:
    machine = FakeHost()
    await machine.deploy(plan(tmp_path))
    (tmp_path / "ca.key").unlink()
    here, there = contents(tmp_path), dict(machine.files)
    await machine.deploy(plan(tmp_path).for_scheme(None))
    with pytest.raises(HostFailed, match=r"has ca\.pem and ca\.key"):
        await FakeHost().deploy(plan(tmp_path).for_scheme(None), W1)
    with pytest.raises(OSError, match=r"ca\.key"):
        Certificates(tmp_path).files(W1)
    assert (contents(tmp_path), machine.files) == (here, there)


def test_a_certificate_of_another_authority_is_issued_again(tmp_path: Path) -> None:
    old, new = Certificates(tmp_path / "old"), Certificates(tmp_path / "new")
    before, authority = old.files(N1), new.files(N1)["ca.pem"]
    (old.directory / "ca.key").write_bytes((new.directory / "ca.key").read_bytes())
    (old.directory / "ca.pem").write_text(authority + before["ca.pem"])
    assert old.files(N1)["node.pem"] == before["node.pem"], "both are trusted during a rotation"
    (old.directory / "ca.pem").write_text(authority)
    issued = x509.load_pem_x509_certificate(old.files(N1)["node.pem"].encode())
    issued.verify_directly_issued_by(x509.load_pem_x509_certificate(authority.encode()))


def test_a_host_named_ca_does_not_replace_the_authority(tmp_path: Path) -> None:
    Certificates(tmp_path).files(N1)
    before = contents(tmp_path)
    with pytest.raises(InvalidAuthority, match="rename the host ca"):
        Certificates(tmp_path).files(Host("ca", NodeEntry("192.0.2.9"), is_voter=False))
    assert contents(tmp_path) == before


async def test_stopped_voters_that_trust_an_authority_get_no_new_one(tmp_path: Path) -> None:
    fleet = FakeFleet(tmp_path, "n1")
    fleet.running["n1"], fleet.authorities["n1"] = None, Certificates(tmp_path / "tls").files(N1)["ca.pem"]
    elsewhere = Certificates(tmp_path / "elsewhere")
    async with fleet.pool() as pool:
        wanted = Deployment(Cluster(fleet.hosts, {}, ()), fleet.release, None, 1.0, certificates=elsewhere)
        (result,) = await deploy(pool, fleet.hosts, wanted)
    assert result.is_ok and not elsewhere.directory.exists()
