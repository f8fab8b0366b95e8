"""A small Lightning training with loader processes, for ``test_lightning.py``. Its best epoch is the second of eight.

``python -m training OUT PAUSES`` waits in the epoch that each file in the directory ``PAUSES`` names.
"""

import json
import os
import shutil
import signal
import sys
import time
from pathlib import Path

import lightning
import torch
from lightning.pytorch.callbacks import ModelCheckpoint
from torch.utils.data import DataLoader, TensorDataset


class Model(lightning.LightningModule):
    def __init__(self, pauses):
        super().__init__()
        self.layer = torch.nn.Linear(4, 1)
        self.pauses = pauses

    def training_step(self, batch, index):
        if not index and (pause := self.pauses / str(self.current_epoch)).exists():
            print(f"pausing in epoch {self.current_epoch}")
            while pause.exists() and not self.trainer.is_stopping:
                time.sleep(0.05)
        return torch.nn.functional.mse_loss(self.layer(batch[0]), batch[1])

    def on_train_epoch_end(self):
        self.log("score", float(abs(self.current_epoch - 1)))

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=0.05, momentum=0.9)


class StopAfterEpoch(lightning.Callback):
    """On SIGTERM the epoch is finished, which needs the loaders, and saved."""

    def on_train_start(self, trainer, module):
        signal.signal(signal.SIGTERM, lambda *_: setattr(trainer, "is_stopping", True))

    def on_train_epoch_start(self, trainer, module):
        if trainer.is_stopping:
            sys.exit(143)


def main():
    lightning.seed_everything(1)
    out, pauses, directory = Path(sys.argv[1]), Path(sys.argv[2]), Path(os.environ["RINGRAFT_CHECKPOINT_DIR"])
    inputs = torch.randn(64, 4)
    loader = DataLoader(TensorDataset(inputs, inputs.sum(1, keepdim=True)), batch_size=4, num_workers=2)
    best, last = (
        ModelCheckpoint(directory, monitor="score"),
        ModelCheckpoint(directory, "last", enable_version_counter=False),
    )
    trainer = lightning.Trainer(
        max_epochs=8, accelerator="cpu", callbacks=[StopAfterEpoch(), best, last], logger=False,
        enable_progress_bar=False, enable_model_summary=False,
    )  # fmt: skip
    trainer.is_stopping, model = False, Model(pauses)
    trainer.fit(model, loader, ckpt_path=path if (path := directory / "last.ckpt").exists() else None)
    shutil.copy(best.best_model_path, out / "best.ckpt")
    weights = torch.load(best.best_model_path)["state_dict"]["layer.weight"].tolist()
    print(
        json.dumps({"best": Path(best.best_model_path).name, "weights": weights, "last": model.layer.weight.tolist()})
    )


if __name__ == "__main__":
    main()
