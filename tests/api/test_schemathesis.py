"""Schemathesis sends requests generated from the OpenAPI document to a real node, with all its checks."""

from __future__ import annotations

import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from tests.integration.cluster import Cluster
from tests.loopback_only import loopback_only
from tests.waiting import HANG_S

SECRET = "correct-horse-battery-staple-0123456789"
SEED = 20_260_131
EXAMPLES_SHORT = 1
EXAMPLES_LONG = 200
CONFIG = """
# No schema can say that `since` must have passed, or that `workers` needs the id of a join token.
[[operations]]
include-name = ["POST /admin/distrust", "POST /admin/tokens/revoke"]
checks.positive_data_acceptance.expected-statuses = ["2xx", "404", "409", "422"]

# No pattern can say that a player's name is printable and normalized, or how many seats a result's game has.
[[operations]]
include-name = ["POST /elo/result", "POST /elo/import", "POST /elo/name"]
checks.positive_data_acceptance.expected-statuses = ["2xx", "404", "409", "422"]

# A tuning needs a registered game, because no built-in one takes options. This node has none.
[[operations]]
include-name = "POST /spsa/start"
checks.positive_data_acceptance.expected-statuses = ["2xx", "409", "422"]

# A secret must be text and not blank. A pattern for that would repeat the value in its error.
[[operations]]
include-name = "POST /secrets/set"
checks.positive_data_acceptance.expected-statuses = ["2xx", "409", "422"]

# The longest name of a metric does not fit the 8,190 bytes of a request line.
[[operations]]
include-name = "GET /work/item/{id}/metrics"
checks.positive_data_acceptance.expected-statuses = ["2xx", "400", "404"]

# In a query, a list of one empty name, which is invalid, is written like the empty list, which is valid.
[[operations]]
include-name = "GET /training/troubles"
checks.negative_data_rejection.expected-statuses = ["200", "400", "401", "405", "409", "422"]

# A long poll would outlast the generator's patience.
[[operations]]
include-name = "GET /work/item/{id}/output"
parameters = { "query.wait_s" = 0.01 }
"""


def command(url: str, examples: int, phases: str, *more: str) -> list[str]:
    tool = shutil.which("schemathesis", path=f"{sysconfig.get_path('scripts')}:{Path(sys.executable).parent}")
    assert tool is not None, "pip install schemathesis, or the project's extra [test]"
    return [
        tool,
        "run",
        url + "/openapi.json",
        "--header",
        f"Authorization: Bearer {SECRET}",
        "--checks=all",
        f"--max-examples={examples}",
        f"--phases={phases}",
        f"--seed={SEED}",
        f"--request-timeout={HANG_S}",
        # This route would stop the node under test.
        "--exclude-path=/admin/shutdown",
        # The node would run ssh or Apprise on a generated slurm.ssh or notification URL, and wait for it.
        "--exclude-name=POST /notify/add",
        "--exclude-name=POST /pools",
        "--exclude-name=POST /pools/offers",
        "--generation-database=none",
        "--no-color",
        "--warnings=off",
        *more,
    ]


def run(directory: Path, examples: int, phases: str, *more: str) -> None:
    (directory / "schemathesis.toml").write_text(CONFIG)
    with loopback_only() as unsafe:
        more += tuple(f"--exclude-name=POST {path}" for path in unsafe)
        cluster = Cluster(directory, voters=1, environment={"RINGRAFT_AUTH__SECRET": SECRET})
        try:
            url = cluster.start().nodes["n1"].url
            found = subprocess.run(
                command(url, examples, phases, *more), cwd=directory, capture_output=True, text=True, check=False
            )
            (directory / "schemathesis.log").write_text(found.stdout)
            findings = found.stdout[max(0, found.stdout.find(" FAILURES ")) :]
            assert found.returncode == 0, "\n".join(line[:400] for line in findings.splitlines() if line.strip())
            assert cluster.nodes["n1"].terminate() == 0
        finally:
            cluster.close()


@pytest.mark.timeout(1200)
def test_generated_requests_find_nothing(tmp_path: Path) -> None:
    run(tmp_path, EXAMPLES_SHORT, "examples,fuzzing")


@pytest.mark.long
@pytest.mark.timeout(1200)
def test_generated_sequences_of_requests_find_nothing(tmp_path: Path) -> None:
    # After creating a token, Schemathesis expects any token id to exist, and reports the 404 as a failure.
    run(tmp_path, EXAMPLES_LONG, "stateful", "--exclude-path=/admin/tokens/revoke")


@pytest.mark.long
@pytest.mark.timeout(3 * 3600)
def test_many_generated_requests_find_nothing(tmp_path: Path) -> None:
    run(tmp_path, EXAMPLES_LONG, "examples,coverage,fuzzing")
