"""The manual's recipes for the real Lightning and Hugging Face Trainer, on a worker that is stopped midway."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from ringraft.data.output import Update
from ringraft.worker.reporting.capture import Capture
from tests.waiting import until
from tests.worker.kit import Config

pytestmark = [pytest.mark.process, pytest.mark.timeout(1500)]

END_S = 600
PYTHON = shutil.which(os.environ.get("FRAMEWORKS_PYTHON") or "python3")
PAGE = Path(__file__).parents[2] / "docs/how-to/trainers.md"
COMMON = """
import os, time, torch
from pathlib import Path
def step(number):
    print(f"step {number}.")
    time.sleep(0.05 * bool(os.environ["IS_SLOW"] and number > 120))
"""
LIGHTNING = """
import lightning
from lightning.pytorch.callbacks import ModelCheckpoint
class Model(lightning.LightningModule):
    def training_step(self, batch, index):
        step(self.global_step)
        self.log("loss", loss := self.layer(batch).square().mean())
        return loss
    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=0.01)
model, loader = Model(), torch.utils.data.DataLoader(torch.randn(100, 4))
model.layer = torch.nn.Linear(4, 1)
"""
HUGGING_FACE = """
from transformers import Trainer, TrainingArguments
from transformers.trainer_utils import get_last_checkpoint
class Model(torch.nn.Linear):
    def forward(self, x):
        step(trainer.state.global_step)
        return {"loss": super().forward(x).square().mean()}
model, dataset = Model(4, 1), [{"x": x} for x in torch.randn(800, 4)]
"""


@pytest.fixture(scope="module", autouse=True)
def installed():
    names = ["lightning", "transformers", "accelerate"]
    code = f"import importlib.util, sys; sys.exit(not all(map(importlib.util.find_spec, {names})))"
    if PYTHON is None or subprocess.run([PYTHON, "-c", code], check=False).returncode:
        pytest.skip("needs lightning, transformers and accelerate in FRAMEWORKS_PYTHON, or in the python3 on PATH")


@pytest.mark.parametrize(("number", "model"), [(0, LIGHTNING), (1, HUGGING_FACE)], ids=["lightning", "hugging_face"])
async def test_a_stopped_training_goes_on_where_it_was_and_has_metrics(make, cluster, monkeypatch, number, model):
    async def start(is_slow):
        variables = {"IS_SLOW": is_slow, "HF_HUB_OFFLINE": "1"}
        job = {"command": [PYTHON, "-c", COMMON + model + recipe], "environment": variables, "collect": True}
        worker = make(Config({"job": job}))
        await worker.start()
        return worker

    def update(capture, node_id, make_update=Capture.update) -> Update:
        points.extend((made := make_update(capture, node_id)).points)
        return made

    recipe, points = re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)[number], []
    monkeypatch.setattr(Capture, "update", update)
    cluster.add("a", "job", grace_s=300)
    first = await start("yes")
    await until(lambda: (path := first.log_path("a")) and "step 130." in path.read_text(), END_S)
    await first.stop()
    second = await start("")
    await until(lambda: cluster.reports["complete"] or cluster.reports["fail"], END_S)
    assert not cluster.reports["fail"]
    output = second.log_path("a").read_text()
    assert 130 <= int(re.search(r"step (\d+)\.", output)[1]) < 899 and "step 899." in output
    assert "starting over" not in output
    assert any('"loss"' in point.text for point in points)
