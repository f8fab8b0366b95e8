"""A training run that resumes from its checkpoint. It uses two environment variables and does not import ringraft."""

import argparse
import json
import os
import signal
import sys
import threading
import time
from pathlib import Path

import torch

parser = argparse.ArgumentParser()
parser.add_argument("--steps", type=int, default=1200)
parser.add_argument("--save-every", type=int, default=100)
parser.add_argument("--out", type=Path, default=Path())
arguments = parser.parse_args()

torch.manual_seed(0)
x = torch.linspace(-3, 3, 256).unsqueeze(1)
model = torch.nn.Sequential(torch.nn.Linear(1, 32), torch.nn.Tanh(), torch.nn.Linear(32, 1))
optimizer = torch.optim.Adam(model.parameters(), lr=0.003)

path, start = Path(os.environ.get("RINGRAFT_CHECKPOINT_DIR", "."), "state.pt"), 0
if path.exists():
    state = torch.load(path)
    model.load_state_dict(state["model"])
    optimizer.load_state_dict(state["optimizer"])
    start = state["step"]

stopping = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stopping.set())
print(f"starting after step {start}")
for step in range(start + 1, arguments.steps + 1):
    loss = torch.nn.functional.mse_loss(model(x), x.sin())
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    time.sleep(0.1)  # Stands in for a larger network, so that there is time to stop a worker.
    with open(os.environ.get("RINGRAFT_METRICS_FILE", os.devnull), "a") as file:
        print(json.dumps({"step": step, "loss": loss.item()}), file=file)
    if (must_stop := stopping.is_set()) or step % arguments.save_every == 0:
        torch.save({"model": model.state_dict(), "optimizer": optimizer.state_dict(), "step": step}, f"{path}.tmp")
        os.replace(f"{path}.tmp", path)
        print(f"saved step {step}")
    if must_stop:
        sys.exit(143)

torch.save(model.state_dict(), arguments.out / "model.pt")
