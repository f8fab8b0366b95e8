"""A residual network with a policy head and a value head. It runs on the GPU if there is one."""

from __future__ import annotations

import os
from collections.abc import Sequence

import torch
from board import COLUMNS, ROWS, STRIDE, Board
from torch import Tensor, nn

# With a GPU that was given to this program and is unusable, the first tensor raises. The CPU would waste the machine.
IS_GIVEN_GPU = os.environ.get("CUDA_VISIBLE_DEVICES", "") not in ("", "-1")
DEVICE = torch.device("cuda" if IS_GIVEN_GPU or torch.cuda.is_available() else "cpu")
CELL_BITS = torch.tensor([[column * STRIDE + row for column in range(COLUMNS)] for row in range(ROWS)], device=DEVICE)


def encode(boards: Sequence[Board]) -> Tensor:
    """Encode each position as three planes: the mover's stones, the opponent's stones, and the playable cells."""
    stones = (torch.tensor(boards, device=DEVICE)[:, :, None, None] >> CELL_BITS & 1).float()
    taken = stones.sum(1, keepdim=True)
    supported = torch.cat([torch.ones_like(taken[:, :, :1]), taken[:, :, :-1]], 2)
    return torch.cat([stones, supported - taken], 1)


def convolution(inputs: int, outputs: int, size: int) -> nn.Module:
    return nn.Sequential(nn.Conv2d(inputs, outputs, size, padding=size // 2, bias=False), nn.BatchNorm2d(outputs))


class Network(nn.Module):
    def __init__(self, channels: int, blocks: int) -> None:
        super().__init__()
        self.size = {"channels": channels, "blocks": blocks}
        self.stem = convolution(3, channels, 5)
        self.blocks = nn.ModuleList(
            nn.Sequential(convolution(channels, channels, 3), nn.ReLU(), convolution(channels, channels, 3))
            for _ in range(blocks)
        )
        self.policy = nn.Conv2d(channels, 1, 1)
        self.value = nn.Sequential(nn.Linear(2 * channels, channels), nn.ReLU(), nn.Linear(channels, 1), nn.Tanh())
        self.to(DEVICE)

    def forward(self, planes: Tensor) -> tuple[Tensor, Tensor]:
        """Return the logits of the columns, and the value for the player to move."""
        features = self.stem(planes).relu()
        for block in self.blocks:
            features = (features + block(features)).relu()
        # A column's logit is that of the cell where its stone would land.
        logits = (self.policy(features)[:, 0] * planes[:, 2]).sum(1)
        pooled = torch.cat([features.mean((2, 3)), features.amax((2, 3))], 1)
        return logits, self.value(pooled)[:, 0]

    @torch.inference_mode()
    def evaluate(self, boards: Sequence[Board]) -> list[tuple[list[float], float]]:
        logits, values = self(encode(boards))
        return [(row[:COLUMNS], row[COLUMNS]) for row in torch.cat([logits.softmax(1), values[:, None]], 1).tolist()]

    def save(self, path: str) -> None:
        torch.save({"size": self.size, "weights": self.state_dict()}, path)

    @classmethod
    def load(cls, path: str) -> Network:
        saved = torch.load(path, map_location=DEVICE, weights_only=True)
        network = cls(**saved["size"])
        network.load_state_dict(saved["weights"])
        return network.eval()
