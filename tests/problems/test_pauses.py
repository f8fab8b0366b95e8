"""What a loop says while the work type of one of its stages is paused."""

from ringraft.problems.work import stuck_loops
from tests.api.training import test_rollback

run = test_rollback.run


def causes(run):
    return [problem.cause for problem in stuck_loops(run.tables, run.api.node.settings.notify)]


async def test_a_loop_is_not_called_stuck_while_another_stage_goes_on(run):
    loop = await run.start("endless")
    training = await run.until(lambda item: item["work_type"] == "training")
    await run.post("/work/types/selfplay/pause")
    await run.post("/work/complete", **await run.report(training))
    match = await run.until(lambda item: item["work_type"] == "evaluation")
    why = "its selfplay items wait: the work type selfplay is paused"
    assert causes(run) == [f"{loop['id']} is held up: {why}"]
    await run.post("/work/complete", **await run.report(match))
    await run.until(lambda item: False)
    assert causes(run) == [f"{loop['id']} is stuck: {why}"]
