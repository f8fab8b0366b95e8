"""Certificates of machines: made once, renewed in time, and never so that half a cluster is not heard."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import yaml

from ringraft.fleet.certificates import Certificates, is_shared
from ringraft.fleet.deploy import Deployment, configure
from ringraft.fleet.hosts import Cluster, Host
from ringraft.fleet.remote import HostFailed
from ringraft.settings.tree import NodeEntry
from ringraft.tls.authority import describe

N1 = Host("n1", NodeEntry("192.0.2.1"), is_voter=True)
W1 = Host("w1", NodeEntry("w1.example"), is_voter=False)


class Machine:
    """One that takes settings; also the crowd that knows nobody else."""

    prefix = "/opt/ringraft"

    def __init__(self) -> None:
        self.files: dict[str, str] = {}

    async def remote(self, host: Host) -> Machine:
        return self

    async def call(self, verb: str, *, timeout_s: float, files: dict[str, str], **_: Any) -> dict[str, Any]:
        assert verb == "configure"
        self.files |= files
        return {"changed": list(files), "earlier": {}}

    async def deploy(self, plan: Deployment, host: Host = N1) -> dict[str, Any]:
        """Write its settings as a deployment does; those of its node."""
        seen = {"has_systemd": False, "has_secret": True, "has_token": False, "authority": self.files.get("ca.pem")}
        await configure(self, host, plan, seen)  # type: ignore[arg-type]
        return dict(yaml.safe_load(self.files["node.yaml"]))


def plan(directory: Path | None) -> Deployment:
    certificates = None if directory is None else Certificates(directory)
    return Deployment(Cluster((N1, W1), {}, ()), None, None, 1.0, certificates=certificates)


def test_a_machine_has_one_for_its_name_address_and_role_until_one_of_them_changes(tmp_path: Path) -> None:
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


async def test_a_new_cluster_speaks_tls_unless_that_is_refused(tmp_path: Path) -> None:
    machine = Machine()
    told = await machine.deploy(plan(tmp_path / "tls").for_scheme(None))
    assert told["tls"]["cert_file"] == "/opt/ringraft/etc/node.pem"
    assert "insecure_transport" not in told["auth"]
    assert (await Machine().deploy(plan(None)))["auth"]["insecure_transport"] is True


async def test_a_cluster_that_lives_is_spoken_to_as_it_speaks(tmp_path: Path) -> None:
    told = await Machine().deploy(plan(tmp_path / "tls").for_scheme("http"))
    assert "tls" not in told
    machine = Machine()
    await machine.deploy(plan(tmp_path / "tls"))
    before = dict(machine.files)
    told = await machine.deploy(plan(tmp_path / "elsewhere").for_scheme("https"))
    assert told["tls"]["ca_file"] == "/opt/ringraft/etc/ca.pem"
    assert machine.files == before, "without its authority its certificates stay"
    assert not (tmp_path / "elsewhere").exists()


async def test_no_node_is_given_what_the_others_would_not_believe(tmp_path: Path) -> None:
    with pytest.raises(HostFailed, match="the cluster uses TLS"):
        await Machine().deploy(plan(tmp_path / "elsewhere").for_scheme("https"))
    machine = Machine()
    await machine.deploy(plan(tmp_path / "tls"))
    Certificates(tmp_path / "other").files(N1)
    with pytest.raises(HostFailed, match="trusts a different certificate authority"):
        await machine.deploy(plan(tmp_path / "other").for_scheme("https"))
    with pytest.raises(HostFailed, match=r"rest of the cluster does not.*remove /opt/ringraft/etc/ca\.pem"):
        await machine.deploy(plan(tmp_path / "tls").for_scheme("http"))


def test_authorities_overlap_while_one_is_replaced(tmp_path: Path) -> None:
    old, new = (Certificates(tmp_path / name).files(N1)["ca.pem"] for name in ("old", "new"))
    assert is_shared(new + old, old)
    assert is_shared(new, new + old)
    assert not is_shared(new, old)
