"""A failed training's cause is a field of its report. The error's words count only if that is missing."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from ringraft.state.training.health import health_of
from ringraft.state.training.results import DIVERGED
from ringraft.worker.reporting.reports import Reports
from ringraft.worker.reporting.spool import Spool
from tests.api.training import test_rollback
from tests.api.training.test_rollback import KEY, Link

run = test_rollback.run


@pytest.mark.parametrize(
    ("link", "cause", "diverged", "files"),
    [
        (Link, {"diverged": "typed"}, "typed", []),
        (Link, {"file": {"name": "games.gz", "sha256": "ab" * 32}}, None, [b"\xab" * 32]),
        (Link, {}, None, []),
    ],
)
async def test_a_report_s_cause_reaches_the_health_of_its_run(run, tmp_path, link, cause, diverged, files):
    await run.start("endless")
    training = await run.until(lambda item: item["work_type"] == "training")
    with ThreadPoolExecutor(1) as disk:
        reports = Reports(Spool(tmp_path / "spool"), link(run.api), run.api.node.clock, disk)
        body = {"error": f"{DIVERGED}in words", "cause": cause}
        await reports.put("fail", training["work_id"], training["lease"]["token"], body)
        await reports.deliver()
    health = health_of(run.tables.datasets[KEY])
    assert (health.diverged and health.diverged.subject) == diverged
    assert [suspect.sha256 for suspect in health.suspects] == files
