"""``ringraft tls`` creates valid certificates and overwrites nothing by accident."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from cryptography import x509

from ringraft.cli.main import ringraft, run_command


def tls(capsys: pytest.CaptureFixture[str], *words: str, code: int = 0) -> tuple[str, str]:
    """Run a ``ringraft tls`` subcommand and return its stdout and stderr."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("sys.argv", ["ringraft", "tls", *words])
        with pytest.raises(SystemExit) as ended:
            run_command(ringraft, "ringraft")
    found = capsys.readouterr()
    assert ended.value.code == code, found
    return found.out, found.err


@pytest.fixture
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path / "tls"


def test_a_certificate_has_the_node_identity_and_its_key_is_private(
    here: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    tls(capsys, "ca")
    tls(capsys, "cert", "n1", "--host", "10.0.0.1", "--host", "n1.example")
    tls(capsys, "cert", "w1", "--worker", "--days", "30")
    assert {path.name: path.stat().st_mode & 0o777 for path in here.iterdir()} == {
        "ca.key": 0o600, "ca.pem": 0o644, "n1.key": 0o600, "n1.pem": 0o644, "w1.key": 0o600, "w1.pem": 0o644,
    }  # fmt: skip
    shown = {row["node_id"]: row for row in json.loads(tls(capsys, "show", "--json")[0])}
    assert shown["n1"]["role"] == "voter"
    assert shown["n1"]["hosts"] == ["n1.example", "localhost", "10.0.0.1", "127.0.0.1", "::1"]
    assert (shown["w1"]["role"], round(shown["w1"]["days_left"])) == ("worker", 30)
    made = x509.load_pem_x509_certificate((here / "n1.pem").read_bytes())
    made.verify_directly_issued_by(x509.load_pem_x509_certificate((here / "ca.pem").read_bytes()))


def test_files_are_overwritten_only_with_replace(here: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert "create the CA with: ringraft tls ca" in tls(capsys, "cert", "n1", code=2)[1]
    tls(capsys, "ca")
    tls(capsys, "cert", "n1")
    before = {path.name: path.read_bytes() for path in here.iterdir()}
    assert "--replace" in tls(capsys, "cert", "n1", code=2)[1]
    assert "was not changed" in tls(capsys, "ca", code=2)[1]
    assert {path.name: path.read_bytes() for path in here.iterdir()} == before
    tls(capsys, "cert", "n1", "--replace")
    assert (here / "n1.pem").read_bytes() != before["n1.pem"]


def test_no_command_replaces_a_part_of_the_authority(here: Path, capsys: pytest.CaptureFixture[str]) -> None:
    tls(capsys, "ca")
    authority = (here / "ca.pem").read_bytes()
    assert "would replace ca.pem" in tls(capsys, "cert", "ca", "--replace", code=2)[1]
    (here / "ca.key").unlink()
    assert "use another --dir" in tls(capsys, "ca", code=2)[1]
    assert "ca.key is missing; put it back" in tls(capsys, "cert", "n1", code=2)[1]
    assert {path.name: path.read_bytes() for path in here.iterdir()} == {"ca.pem": authority}


@pytest.mark.parametrize(
    ("words", "why"),
    [
        (["a b"], "is not a node id"),
        (["a..b"], "empty part"),
        (["n1", "--host", "https://n1"], "neither a host name nor an IP address"),
        (["n1", "--host", "n2.node.ringraft"], "is reserved for node ids"),
    ],
)
def test_a_name_that_is_invalid_in_a_certificate_is_refused(
    here: Path, capsys: pytest.CaptureFixture[str], words: list[str], why: str
) -> None:
    tls(capsys, "ca")
    assert why in tls(capsys, "cert", *words, code=2)[1]
    assert len(list(here.iterdir())) == 2


def test_show_fails_if_a_certificate_has_expired(here: Path, capsys: pytest.CaptureFixture[str]) -> None:
    tls(capsys, "ca")
    tls(capsys, "cert", "n1", "--days", "1e-9")
    assert "n1" in tls(capsys, "show", code=1)[0]


def test_show_omits_the_loopback_names(here: Path, capsys: pytest.CaptureFixture[str]) -> None:
    tls(capsys, "ca")
    tls(capsys, "cert", "n1", "--host", "10.0.0.1")
    assert tls(capsys, "show", "tls/n1.pem")[0].splitlines()[1].split()[1:] == ["n1", "voter", "365", "10.0.0.1"]
