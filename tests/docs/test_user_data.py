"""The line of ``docs/how-to/join-a-machine.md`` that writes cloud-init's user data."""

import subprocess

from tests.docs.pages import code


def test_the_user_data_is_a_script_that_is_as_private_as_its_token(tmp_path):
    [line] = [block for block in code("docs/how-to/join-a-machine.md", "sh") if "user-data" in block]
    join = "exec env RINGRAFT_JOIN_TOKEN=secret sh -c 'echo 100%s' \"$@\""
    (tmp_path / "join.sh").write_text(f"{join}\n")
    subprocess.run(["sh", "-ec", f"{line}sh -n user-data"], cwd=tmp_path, umask=0o022, check=True)
    written = tmp_path / "user-data"
    assert written.read_text().startswith("#!/bin/sh\n") and join in written.read_text()
    assert written.stat().st_mode & 0o777 == 0o600
