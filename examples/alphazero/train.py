"""Trains a network on files of self-play: the policy on the search's visits, the value on the games' outcomes."""

import argparse
import json
import os
from pathlib import Path

import torch
from board import Board
from network import DEVICE, Network, encode
from torch import Tensor
from torch.nn import functional

BATCH_SIZE = 128
LEARNING_RATE = 3e-3
METRICS_STEPS = 5
"""Training steps between two loss reports. Reading the loss makes the CPU wait for the GPU."""
OUTCOME_SHARE = 0.5
"""Weight of the game's outcome in the value target.

The rest is the search's value estimate, which is less noisy when there are few games.
"""


def read_positions(paths: list[str]) -> tuple[Tensor, Tensor, Tensor]:
    """The planes, the policy target and the value target of every position."""
    boards, visits, values = [], [], []
    for path in paths:
        with open(path) as file:
            for game in map(json.loads, file):
                board, outcome = Board(), game["outcome"]
                for move, searched in zip(game["moves"], game["values"]):
                    boards.append(board)
                    values.append(OUTCOME_SHARE * outcome + (1 - OUTCOME_SHARE) * searched)
                    board, outcome = board.play(move), -outcome
                visits += game["visits"]
    counts = torch.tensor(visits, device=DEVICE)
    return encode(boards), counts / counts.sum(1, keepdim=True), torch.tensor(values, device=DEVICE)


def write_metrics(path: str, **point: float) -> None:
    """Add a point to the loss curves, as one line of JSON."""
    with open(path, "a") as file:
        print(json.dumps(point), file=file)


def resume(args: argparse.Namespace) -> tuple[Network, torch.optim.Optimizer, int, int]:
    """The network, its optimizer, and the steps and samples so far, as the last training saved them."""
    has_state = args.state is not None and (args.state / "optimizer.pt").exists()
    start = str(args.state / "network.pt") if has_state else args.init
    network = (Network.load(start) if start else Network(args.channels, args.blocks)).train()
    optimizer = torch.optim.AdamW(network.parameters(), LEARNING_RATE)
    if not has_state:
        return network, optimizer, 0, 0
    saved = torch.load(args.state / "optimizer.pt", map_location="cpu", weights_only=True)
    optimizer.load_state_dict(saved["optimizer"])
    optimizer.param_groups[0].update(lr=LEARNING_RATE, initial_lr=LEARNING_RATE)  # Each training anneals it anew.
    return network, optimizer, saved["steps"], saved["samples"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("files", nargs="+")
    parser.add_argument("--init", default="", help="the model to start from while there is no state")
    parser.add_argument("--state", type=Path, help="a directory to continue from, and to save to")
    parser.add_argument("--epochs", type=int, default=2)
    parser.add_argument("--channels", type=int, default=32)
    parser.add_argument("--blocks", type=int, default=2)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--metrics", default=os.devnull, help="a file to append the losses to")
    parser.add_argument("--out", required=True)
    args = parser.parse_args()

    torch.manual_seed(args.seed)
    planes, policies, values = read_positions(args.files)
    network, optimizer, steps, samples = resume(args)
    batches = -(-len(values) // BATCH_SIZE)
    schedule = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, args.epochs * batches)
    for epoch in range(1, args.epochs + 1):
        sums = torch.zeros(2, device=DEVICE)
        for batch in torch.randperm(len(values), device=DEVICE).tensor_split(batches):
            inputs, targets = planes[batch], policies[batch]
            half = len(batch) // 2  # The game is symmetric, so half of each batch is mirrored.
            inputs[:half], targets[:half] = inputs[:half].flip(3), targets[:half].flip(1)
            logits, predicted = network(inputs)
            losses = torch.stack(
                [functional.cross_entropy(logits, targets), functional.mse_loss(predicted, values[batch])]
            )
            optimizer.zero_grad()
            losses.sum().backward()
            optimizer.step()
            schedule.step()
            sums += losses.detach()
            steps, samples = steps + 1, samples + len(batch)
            if schedule.last_epoch % METRICS_STEPS == 1:
                policy_loss, value_loss = losses.tolist()
                total = policy_loss + value_loss
                write_metrics(args.metrics, step=steps, loss=total, policy_loss=policy_loss, value_loss=value_loss)
        policy_loss, value_loss = (round(total / batches, 4) for total in sums.tolist())
        report = {"epoch": epoch, "positions": len(values), "policy_loss": policy_loss, "value_loss": value_loss}
        print(json.dumps(report | {"samples": samples, "passes": epoch, "device": DEVICE.type}))
    network.save(args.out)
    if args.state is not None:
        network.save(str(args.state / "network.pt"))
        saved = {"optimizer": optimizer.state_dict(), "steps": steps, "samples": samples}
        torch.save(saved, args.state / "optimizer.pt")


if __name__ == "__main__":
    main()
