"""Runs are also compared by their losses."""

from ringraft.training.history import compared_run, losses
from tests.api.training.seeded_runs import open_lab


async def test_a_loss_has_a_bounded_curve_for_each_run_that_reports_it(tmp_path, monkeypatch):
    for module in (compared_run, losses):
        monkeypatch.setattr(module, "CURVE_POINTS_MAX", 2)
    async with open_lab(tmp_path) as lab:
        await lab.train("silent")
        lab.losses = {"value_loss": 0.25}
        await lab.train("wide", generations=3)
        found = await lab.get("/training/experiments?config=toy")
        assert (found["losses"], found["loss_curves"]) == (["value_loss"], {})
        curves = (await lab.get("/training/experiments?config=toy&loss=value_loss"))["loss_curves"]
        points = [(point["generation"], point["games"], point["value"]) for point in curves["wide"]]
        assert (curves["silent"], points) == ([], [(1, 10, 0.25), (3, 30, 0.25)])
