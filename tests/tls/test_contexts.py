"""Loading a node's TLS files at start-up, and reloading them when they change."""

from __future__ import annotations

import ssl
from pathlib import Path
from typing import Any

import pytest

from ringraft.tls.contexts import FLIGHTS_MAX, Contexts, Files, TlsFault
from ringraft.tls.names import PeerIdentity, peer_identity, server_name
from tests.tls.kit import CertificateDirectory


@pytest.fixture
def vault(tmp_path: Path) -> CertificateDirectory:
    return CertificateDirectory(tmp_path / "tls")


def files(
    vault: CertificateDirectory, name: str = "n1", *, votes: bool = True, hosts: tuple[str, ...] = ("127.0.0.1",)
) -> Files:
    return Files(*vault.paths(name), vault.ca_file, "n1", votes, hosts)


def shown(server: ssl.SSLContext, client: ssl.SSLContext, name: str) -> tuple[Any, Any]:
    """Run a handshake in memory, and return the certificates that the client and the server received."""
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = client.wrap_bio(back, there, server_hostname=name), server.wrap_bio(there, back, server_side=True)
    for _ in range(FLIGHTS_MAX):
        for side in sides:
            try:
                side.do_handshake()
            except ssl.SSLWantReadError:
                continue
    return sides[0].getpeercert(), sides[1].getpeercert()


def test_both_sides_learn_the_peers_node_id_and_role(vault: CertificateDirectory) -> None:
    vault.issue("n1")
    vault.issue("W.1_a-b", is_voter=False, as_file="w")
    voter = Contexts(files(vault))
    worker = Contexts(Files(*vault.paths("w"), vault.ca_file, "W.1_a-b", False, ()))
    theirs, ours = shown(voter.server, worker.client, server_name("N1"))
    assert peer_identity(theirs) == PeerIdentity("n1", is_voter=True)
    assert peer_identity(ours) == PeerIdentity("W.1_a-b", is_voter=False)
    assert peer_identity(None) is None


def test_a_node_named_like_a_host_cannot_impersonate_that_host(vault: CertificateDirectory) -> None:
    vault.issue("example.com", as_file="n1")
    vault.issue("n2")
    server = Contexts(Files(*vault.paths("n1"), vault.ca_file, "example.com", True, ())).server
    client = Contexts(Files(*vault.paths("n2"), vault.ca_file, "n2", True, ())).client
    with pytest.raises(ssl.SSLCertVerificationError, match="Hostname mismatch"):
        shown(server, client, "example.com")


def test_verification_fails_for_a_node_id_that_is_no_valid_dns_name(vault: CertificateDirectory) -> None:
    vault.issue("n1")
    contexts = Contexts(files(vault))
    for node_id in ("a..b", "a."):
        with pytest.raises(ssl.SSLCertVerificationError):
            shown(contexts.server, contexts.client, server_name(node_id))


def test_an_invalid_certificate_is_refused_at_start_with_the_next_step(
    vault: CertificateDirectory, tmp_path: Path
) -> None:
    vault.issue("n2")
    with pytest.raises(
        TlsFault, match=r"Hostname mismatch.*n1.*; create a new certificate with: ringraft tls cert n1 --host 127"
    ):
        Contexts(files(vault, "n2"))
    vault.issue("n1", is_voter=False)
    with pytest.raises(TlsFault, match="is a worker certificate, but n1 is a voter"):
        Contexts(files(vault))
    vault.issue("n1", days=-0.01)
    with pytest.raises(TlsFault, match="certificate has expired; create a new certificate with"):
        Contexts(files(vault))
    vault.issue("n1")
    with pytest.raises(TlsFault, match=r"not valid for '10.0.0.1'; create .* n1 --host 10.0.0.1"):
        Contexts(files(vault, hosts=("10.0.0.1",)))
    other = CertificateDirectory(tmp_path / "other")
    with pytest.raises(TlsFault, match="unable to get local issuer certificate"):
        Contexts(Files(*vault.paths("n1"), other.ca_file, "n1", True, ()))
    with pytest.raises(TlsFault, match="not a certificate and its key"):
        Contexts(Files(vault.paths("n1")[0], vault.paths("n2")[1], vault.ca_file, "n1", True, ()))
    with pytest.raises(TlsFault, match=r"ca_file .*: No such file"):
        Contexts(Files(*vault.paths("n1"), tmp_path / "nothing", "n1", True, ()))


async def test_a_new_certificate_is_loaded_once_all_its_files_are_in_place(vault: CertificateDirectory) -> None:
    vault.issue("n1")
    contexts = Contexts(files(vault))
    first = contexts.server
    old_key = vault.paths("n1")[1].read_bytes()
    made = vault.issue("n1", days=2)
    vault.paths("n1")[1].write_bytes(old_key)
    for _ in range(3):
        await contexts.reload()
    assert contexts.server is first, "a mismatched key is not loaded"
    vault.paths("n1")[1].write_bytes(made.key)
    await contexts.reload()
    assert contexts.server is first, "a file that has just changed is not loaded yet"
    await contexts.reload()
    assert contexts.server is not first
    assert 1.9 < contexts.days_left < 2.1


async def test_an_unreadable_key_is_loaded_once_its_permissions_change(
    vault: CertificateDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refused(context: ssl.SSLContext, files: Files) -> None:
        raise TlsFault("Permission denied")

    vault.issue("n1")
    contexts = Contexts(files(vault))
    first = contexts.server
    vault.issue("n1", days=2)
    with monkeypatch.context() as patched:
        patched.setattr("ringraft.tls.contexts._load", refused)
        for _ in range(3):
            await contexts.reload()
    vault.paths("n1")[1].chmod(0o640)
    for _ in range(2):
        await contexts.reload()
    assert contexts.server is not first


async def test_an_expiring_certificate_causes_one_warning_a_day(
    vault: CertificateDirectory, caplog: pytest.LogCaptureFixture
) -> None:
    vault.issue("n1", days=29)
    contexts = Contexts(files(vault))
    for _ in range(3):
        await contexts.reload()
    assert [record.levelname for record in caplog.records if "tls_ends" in record.message] == ["WARNING"]
