"""Signed releases: a release that was modified, renamed or signed with another key is not installed."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from ringraft.fleet.release import Release, sha256_of
from ringraft.fleet.signing import SignatureError, check, make_key, read_release, sign, write_signature
from tests.fleet.fake_hosts import NEW, FakeFleet

KEY, PUBLIC = make_key()
OTHER_KEY, OTHER_PUBLIC = make_key()


def built(directory: Path, version: str, key: bytes = KEY) -> Path:
    """Create a signed release of ``version`` and return its file."""
    bundle = directory / f"{version}-abc.tar"
    bundle.write_text(f"what is installed as {version}")
    made = Release(bundle.stem, version, "ringraft.whl", bundle, sha256_of(bundle), True, None)
    write_signature(sign(made, key))
    return bundle


def signature_file(bundle: Path) -> Path:
    return bundle.with_name(bundle.name + ".sig")


def change(bundle: Path) -> Path:
    bundle.write_text("something else")
    return bundle


def lose_signature(bundle: Path) -> Path:
    signature_file(bundle).unlink()
    return bundle


def claim_another_version(bundle: Path) -> Path:
    note = signature_file(bundle)
    note.write_text(note.read_text().replace('"1.0"', '"2.0"'))
    return bundle


def pass_as_another(bundle: Path) -> Path:
    """Rename an old release and its signature file to a newer version."""
    signature_file(bundle).rename(bundle.with_name("2.0-abc.tar.sig"))
    return bundle.rename(bundle.with_name("2.0-abc.tar"))


def take_its_signature(bundle: Path) -> Path:
    """Rename an old release to a newer version, and edit its signature file to match."""
    newer = pass_as_another(bundle)
    note = signature_file(newer)
    note.write_text(note.read_text().replace("1.0", "2.0"))
    return newer


@pytest.mark.parametrize(
    "harm, message",
    [
        (change, "1.0-abc has an invalid signature"),
        (claim_another_version, "1.0-abc has an invalid signature"),
        (take_its_signature, "2.0-abc has an invalid signature"),
        (lose_signature, "keep a release and its signature together"),
        (pass_as_another, "2.0-abc.tar has the signature of 1.0-abc"),
        (lambda bundle: built(bundle.parent, "1.0", OTHER_KEY), "signed with another key"),
        (lambda bundle: (signature_file(bundle).write_text("[]"), bundle)[1], "is not a release signature"),
    ],
)
def test_a_tampered_release_is_refused(tmp_path: Path, harm: Callable[[Path], Path], message: str) -> None:
    bundle = built(tmp_path, "1.0")
    check(read_release(bundle), PUBLIC.decode())
    with pytest.raises(SignatureError, match=message):
        check(read_release(harm(bundle)), PUBLIC.decode())


async def test_hosts_receive_the_key_even_if_the_release_is_installed(tmp_path: Path) -> None:
    fleet = FakeFleet(tmp_path, "n1", "w1")
    await fleet.update()
    assert fleet.release_keys == {}
    await fleet.update(release=replace(sign(fleet.release, KEY), key=PUBLIC.decode()))
    assert fleet.release_keys == dict.fromkeys(("n1", "w1"), PUBLIC.decode())


async def test_hosts_keep_the_key_and_refuse_releases_not_signed_with_it(tmp_path: Path) -> None:
    fleet = FakeFleet(tmp_path, "n1", "w1")
    signed = sign(fleet.release, KEY)
    results = await fleet.update(release=signed)
    assert "pass --release-key" in results["n1"].detail
    results = await fleet.update(release=replace(signed, key=PUBLIC.decode()))
    assert all(result.is_ok for result in results.values())
    assert fleet.release_keys == dict.fromkeys(("n1", "w1"), PUBLIC.decode())
    newer = replace(fleet.release, release_id="1.2-newer", version="1.2")
    for refused, why in (
        (newer, "1.2-newer is not signed"),
        (replace(sign(newer, OTHER_KEY), key=OTHER_PUBLIC.decode()), "signed with another key"),
    ):
        results = await fleet.update(release=refused)
        assert {why in result.detail for result in results.values()} == {True}
    assert fleet.running == {"n1": NEW, "w1": NEW}
    results = await fleet.update(release=sign(newer, KEY))
    assert fleet.running == {"n1": "1.2-newer", "w1": "1.2-newer"}


def test_an_existing_key_is_not_overwritten(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "ringraft", "fleet", "key", str(tmp_path / "release.key")]
    assert subprocess.run(command, capture_output=True, check=False).returncode == 0
    made = (tmp_path / "release.key").read_bytes()
    assert (tmp_path / "release.key").stat().st_mode & 0o777 == 0o600
    again = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (again.returncode, "already exists" in again.stderr) == (2, True)
    assert (tmp_path / "release.key").read_bytes() == made
