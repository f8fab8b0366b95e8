"""Root ignores file modes, so when the tests run as root, the worker's tests are run again as an ordinary user."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from ringraft.worker.files.scratch import remove_tree
from tests.worker.kit import HERE

FILES = (
    "process/test_programs.py", "process/test_process.py", "files/test_files.py", "files/test_artifacts.py",
    "bundles/test_bundles.py", "files/test_output_cleanup.py", "reporting/test_spool.py",
)  # fmt: skip
"""The test files that depend on file modes."""
WRAPPERS = (
    ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"),
    # For an interpreter or a checkout under /root: a user that owns root's files, but has none of root's capabilities.
    ("unshare", "--user", "--map-user=65534", "--map-group=65534"),
)

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="the tests already run as an ordinary user")


def as_ordinary_user():
    # Through env, because setpriv itself still has root's rights when it executes a program.
    probe = ("env", sys.executable, "-c", "import pytest, tests.worker.kit")
    for wrapper in WRAPPERS:
        if shutil.which(wrapper[0]):
            tried = subprocess.run([*wrapper, *probe], cwd=HERE.parent.parent, capture_output=True, check=False)
            if tried.returncode == 0:
                return wrapper
    pytest.skip("needs setpriv with a Python and a checkout that all users can read, or unshare with user namespaces")


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("files", [FILES, pytest.param(("",), marks=pytest.mark.long)], ids=["file_modes", "all"])
def test_the_workers_tests_pass_as_an_ordinary_user(files):
    wrapper = as_ordinary_user()
    home = subprocess.run(
        [*wrapper, "mktemp", "-d", "-p", "/tmp"], capture_output=True, text=True, check=True
    ).stdout.strip()
    variables = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-W",
        "error",
        "-q",
        "--maxfail=5",
        "--tb=short",
        "-p",
        "no:cacheprovider",
        "-m",
        "not long",
    ]
    try:
        done = subprocess.run(
            [*wrapper, *command, f"--basetemp={home}/tests", *(HERE / name for name in files)],
            cwd=HERE.parent.parent, env=variables | {"HOME": home, "TMPDIR": home}, capture_output=True, text=True,
            check=False,
        )  # fmt: skip
    finally:
        remove_tree(Path(home))
    assert done.returncode == 0, done.stdout[-8000:] + done.stderr[-2000:]
