"""Building a release bundle, and installing it as on a host."""

from __future__ import annotations

import asyncio
import hashlib
import json
import re
import shutil
import subprocess
import sys
import tarfile
from dataclasses import replace
from pathlib import Path

import pytest

import ringraft
from ringraft.fleet.onhost.packages import pip_fault
from ringraft.fleet.release import CannotBuild, Release, Source, make_release
from ringraft.fleet.ssh import program
from ringraft.release import archives
from tests.fleet.machines import ROOT, make_locks, make_wheel
from tests.waiting import HANG_S


def make(source: Source, workspace: Path) -> Release:
    return asyncio.run(make_release(source, workspace))


def release_of(tmp_path: Path, wheel: Path, name: str) -> Release:
    workspace = tmp_path / name
    workspace.mkdir()
    source = Source(tmp_path, wheel=wheel, locks=tmp_path / "locks", wheels=tmp_path / "wheels")
    return make(source, workspace)


def test_a_release_is_named_by_its_content(tmp_path: Path) -> None:
    make_locks(tmp_path)
    (tmp_path / "other").mkdir()
    one = make_wheel(tmp_path, "7.0.0")
    other = make_wheel(tmp_path / "other", "7.0.0", {"ringraft/base/clock.py": "\nCHANGED = True\n"})
    first, again, changed = [release_of(tmp_path, wheel, n) for n, wheel in (("a", one), ("b", one), ("c", other))]
    assert first.release_id == again.release_id != changed.release_id
    assert first.release_id.startswith("7.0.0-")
    assert first.version == "7.0.0"
    assert first.sha256 == hashlib.sha256(first.bundle.read_bytes()).hexdigest()
    with tarfile.open(first.bundle) as archive:
        names = archive.getnames()
        run = archive.extractfile("run.txt")
        assert run is not None
        last = run.read().decode().splitlines()[-1]
    assert {"run.txt", "build.txt", one.name} <= set(names)
    assert last == f"ringraft==7.0.0 --hash=sha256:{hashlib.sha256(one.read_bytes()).hexdigest()}"


def test_a_release_has_the_id_that_its_voters_serve_unless_it_has_other_locks(tmp_path: Path) -> None:
    _, wheels = make_locks(tmp_path)
    own = make(Source(ROOT, wheels=wheels), tmp_path)
    assert own.release_id == archives.describe().release_id
    (tmp_path / "bare").mkdir()
    without_clone = Source(tmp_path / "bare", wheel=tmp_path / "dist" / own.wheel, wheels=wheels)
    assert make(without_clone, tmp_path / "bare").release_id == own.release_id
    other = release_of(tmp_path, tmp_path / "dist" / own.wheel, "other")
    pins = b"".join((tmp_path / "other" / "bundle" / name).read_bytes() for name in ("run.txt", "build.txt"))
    assert other.release_id == f"{own.version}-{hashlib.sha256(pins).hexdigest()[:12]}", "as in deployed prefixes"


def test_a_release_is_built_from_the_given_commit(tmp_path: Path) -> None:
    """Uncommitted changes are not part of the release."""
    locks, wheels = make_locks(tmp_path)
    checkout = tmp_path / "checkout"
    checkout.mkdir()
    for name in ("ringraft", "config", "pyproject.toml", "README.md", "LICENSE", "CHANGELOG.md", "SECURITY.md"):
        copy = shutil.copytree if (ROOT / name).is_dir() else shutil.copy
        copy(ROOT / name, checkout / name)
    git = ["git", "-C", str(checkout), "-c", "user.name=t", "-c", "user.email=t@example.org"]
    for words in (["init", "-q"], ["add", "-A"], ["commit", "-q", "-m", "one"]):
        subprocess.run([*git, *words], check=True, capture_output=True)
    (checkout / "ringraft" / "__init__.py").write_text('__version__ = "8.8.8"\n')
    (tmp_path / "w").mkdir()
    release = make(Source(checkout, commit="HEAD", locks=locks, wheels=wheels), tmp_path / "w")
    assert release.version == ringraft.__version__
    (tmp_path / "v").mkdir()
    with pytest.raises(CannotBuild, match="no-such-commit"):
        make(Source(checkout, commit="no-such-commit", locks=locks, wheels=wheels), tmp_path / "v")


@pytest.mark.parametrize(
    "change, message", [("wheel", "is not a ringraft wheel"), ("locks", "run.txt is missing"), ("wheels", "no wheels")]
)
def test_a_build_error_names_the_missing_input(tmp_path: Path, change: str, message: str) -> None:
    locks, wheels = make_locks(tmp_path)
    wheel = tmp_path / "x.whl"
    wheel.write_bytes(b"no zip")
    if change == "locks":
        (locks / "run.txt").unlink()
    if change == "wheels":
        wheel = make_wheel(tmp_path, "7.0.0")
        shutil.rmtree(wheels)
        wheels.mkdir()
    (tmp_path / "w").mkdir()
    with pytest.raises(CannotBuild, match=re.escape(message)):
        make(Source(tmp_path, wheel=wheel, locks=locks, wheels=wheels), tmp_path / "w")


def install(tmp_path: Path, release: Release, *, is_there: bool = False) -> Path:
    """Install a release as on a host, and return its virtual environment. ``is_there``: expect it to be installed."""
    (tmp_path / "onhost.pyz").write_bytes(program())
    params = {
        "prefix": str(tmp_path / "opt"), "release": release.release_id, "bundle": str(release.bundle),
        "sha256": release.sha256, "wheel": release.wheel, "online": release.is_online, "key": release.key,
    }  # fmt: skip
    done = subprocess.run(
        [sys.executable, "-I", str(tmp_path / "onhost.pyz"), "install"], input=json.dumps(params), text=True,
        capture_output=True, check=True, timeout=800,
    )  # fmt: skip
    assert json.loads(done.stdout) == {"ok": True, "installed": not is_there}
    return tmp_path / "opt" / "releases" / release.release_id / "venv"


@pytest.mark.long
def test_a_release_shares_the_packages_that_did_not_change(tmp_path: Path) -> None:
    locks, _ = make_locks(tmp_path)
    first = install(tmp_path, release_of(tmp_path, make_wheel(tmp_path, "7.0.0"), "a"))
    again = release_of(tmp_path, tmp_path / "ringraft-7.0.0-py3-none-any.whl", "again")
    assert install(tmp_path, replace(again, key="a key"), is_there=True) == first
    assert (tmp_path / "opt/etc/release.pub").read_text() == "a key"
    second = install(tmp_path, release_of(tmp_path, make_wheel(tmp_path, "7.0.1"), "b"))
    with (locks / "run.txt").open("a") as lock:
        lock.write("# another lock\n")
    third = install(tmp_path, release_of(tmp_path, tmp_path / "ringraft-7.0.1-py3-none-any.whl", "c"))
    packages = [next(made.glob("lib/python*/site-packages")) for made in (first, second, third)]
    inodes = [(path / "fleet_test_dependencies.pth").stat().st_ino for path in packages]
    assert inodes[0] == inodes[1] != inodes[2]
    counts = [(path / "ringraft" / "__init__.py").read_text().count('"7.0.1"') for path in packages]
    assert counts == [0, 1, 1], "each release has its own copy of ringraft"


def test_an_unreachable_package_index_suggests_ship_wheels() -> None:
    missing = "ERROR: No matching distribution found for yarl==1.20"
    warning = "WARNING: Retrying (Retry(total=0)) after connection broken by 'NameResolutionError': /simple/yarl/\n"
    assert pip_fault(missing, "retry") == "pip: No matching distribution found for yarl==1.20"
    assert pip_fault(warning + missing, "retry").startswith(pip_fault(missing, "retry") + "; ")
    assert pip_fault(warning + missing, "retry").endswith("no package index: retry")


@pytest.mark.long
@pytest.mark.timeout(900)
def test_the_real_locks_install_on_a_host_without_network(tmp_path: Path) -> None:
    """The operator's machine downloads all wheels, so the host downloads nothing."""
    (tmp_path / "w").mkdir()
    release = make(Source(ROOT, ships_wheels=True), tmp_path / "w")
    python = install(tmp_path, release) / "bin" / "python"
    completed = subprocess.run(
        [python, "-I", "-m", "ringraft", "fleet", "--help"], capture_output=True, text=True, check=True, timeout=HANG_S
    )
    assert "rollback" in completed.stdout


CONTAINER = (ROOT / "Containerfile").read_text().replace("\\\n", " ")


def test_the_containerfile_copies_only_existing_files() -> None:
    copied = re.findall(r"^COPY (?!--from)(.+) \S+$", CONTAINER, re.MULTILINE)
    assert [name for line in copied for name in line.split() if not (ROOT / name).exists()] == []
    pinned = (ROOT / "requirements" / "run.txt").read_text()
    assert "\nhatchling==" in pinned, "the image's build tool is pinned in the lock"


@pytest.mark.long
@pytest.mark.timeout(900)
def test_the_containerfile_build_steps_run(tmp_path: Path) -> None:
    """Runs the first stage's commands in a temporary directory, so that no container builder is needed."""
    source, target = tmp_path / "source", tmp_path / "image"
    source.mkdir()
    first_stage = CONTAINER.split("\nFROM")[1]
    for line in first_stage.splitlines():
        word, _, rest = line.partition(" ")
        if word == "COPY":
            *names, _ = rest.split()
            for name in names:
                copy = shutil.copytree if (ROOT / name).is_dir() else shutil.copy
                copy(ROOT / name, source / name)
        if word == "RUN":
            script = rest.replace("/opt/ringraft", str(target)).replace("python -m venv", f"{sys.executable} -m venv")
            done = subprocess.run(
                ["sh", "-ec", script], cwd=source, capture_output=True, text=True, timeout=800, check=False
            )
            assert done.returncode == 0, done.stdout + done.stderr
    entry = json.loads(re.findall(r"^ENTRYPOINT (.+)$", CONTAINER, re.MULTILINE)[0])
    command = [word.replace("/opt/ringraft", str(target)) for word in entry]
    completed = subprocess.run(
        [*command, "--version"], capture_output=True, text=True, check=True, timeout=HANG_S, cwd=tmp_path
    )
    assert ringraft.__version__ in completed.stdout
