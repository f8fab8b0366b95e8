"""Test certificates: a certificate authority, and node files in the layout of ``ringraft tls``."""

from __future__ import annotations

from pathlib import Path

from ringraft.tls.authority import Authority, KeyPair, make_authority, write


class CertificateDirectory:
    """A directory with a certificate authority and the certificates that it issued."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(exist_ok=True)
        self.directory = directory
        self.ca_file = directory / "ca.pem"
        self.renew_authority()

    def renew_authority(self, keep: bytes = b"") -> bytes:
        """Switch to a new CA. Pass the old CA's certificate as ``keep`` to trust both."""
        self.made = make_authority("test")
        self.authority = Authority(self.made)
        write(self.ca_file, self.made.certificate + keep, is_secret=False)
        return self.made.certificate

    def issue(self, node_id: str, *, is_voter: bool = True, days: float = 1.0, as_file: str = "") -> KeyPair:
        """Issue a certificate and write it and its key to the directory."""
        made = self.authority.issue(node_id, (), is_voter=is_voter, days=days)
        certificate, key = self.paths(as_file or node_id)
        write(key, made.key, is_secret=True)
        write(certificate, made.certificate, is_secret=False)
        return made

    def paths(self, name: str) -> tuple[Path, Path]:
        """Return the paths of a certificate and its key."""
        return self.directory / f"{name}.pem", self.directory / f"{name}.key"

    def flags(self, name: str) -> list[str]:
        """Return the command-line flags that make a node use the named certificate."""
        certificate, key = self.paths(name)
        files = {"tls.cert_file": certificate, "tls.key_file": key, "tls.ca_file": self.ca_file}
        return [word for setting, path in files.items() for word in ("--set", f"{setting}={path}")]
