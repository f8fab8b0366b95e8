"""Fits a small network to a sine wave. An ordinary script: it takes arguments, writes a file and prints a result."""

import argparse
import json
from pathlib import Path

import torch

parser = argparse.ArgumentParser()
parser.add_argument("--lr", type=float, default=0.01)
parser.add_argument("--hidden", type=int, default=32)
parser.add_argument("--steps", type=int, default=300)
parser.add_argument("--out", type=Path, default=Path())
arguments = parser.parse_args()

torch.manual_seed(0)
x = torch.linspace(-3, 3, 256).unsqueeze(1)
model = torch.nn.Sequential(torch.nn.Linear(1, arguments.hidden), torch.nn.Tanh(), torch.nn.Linear(arguments.hidden, 1))
optimizer = torch.optim.Adam(model.parameters(), lr=arguments.lr)
for step in range(arguments.steps):
    loss = torch.nn.functional.mse_loss(model(x), x.sin())
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    if step % 100 == 0:
        print(f"step {step}: loss {loss.item():.4f}")

torch.save(model.state_dict(), arguments.out / "model.pt")
print(json.dumps({"lr": arguments.lr, "hidden": arguments.hidden, "loss": round(loss.item(), 6)}))
