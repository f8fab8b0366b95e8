"""Commands that wait go on through a restart of the cluster that takes longer than their timeout."""

import contextlib
import sys

from tests import forking
from tests.run.secured import SecuredCluster
from tests.waiting import eventually

PROGRAM = """
import os, sys, time
print("before", flush=True)
while not os.path.exists(sys.argv[2]):
    time.sleep(0.02)
print("after")
open(sys.argv[1] + "/model", "w").write("weights")
"""


def test_a_followed_job_prints_each_line_once_and_is_downloaded_after_an_outage(tmp_path):
    cluster, go_on, said = SecuredCluster(tmp_path), tmp_path / "go-on", tmp_path / "said"
    with contextlib.closing(cluster), said.open("w") as errors:
        cluster.start().start_worker("w1", allow_code=True, lease_s=600)
        flags = ("--id", "a", "--timeout", "5", "--follow", "--download", str(tmp_path / "results"))
        words = ("ringraft", "run", *flags, "--", sys.executable, "-c", PROGRAM, "{out}", str(go_on))
        command = forking.start(words, errors, environment=cluster.environment())
        try:
            eventually(lambda: "added a" in said.read_text(), describe=said.read_text)
            cluster.output("a", "before")
            assert command.stdout.readline() == "before\n", said.read_text()
            cluster.nodes["n1"].kill()
            go_on.touch()
            eventually(lambda: "reconnecting" in said.read_text())
            cluster.nodes["n1"].start()
            assert (command.stdout.read(), command.wait()) == ("after\n", 0), said.read_text()
        finally:
            command.kill()
            command.wait()
            command.stdout.close()
    assert "reconnected" in said.read_text()
    assert (tmp_path / "results" / "model").read_text() == "weights"
