"""The built-in network and optimiser in PyTorch, on a GPU if there is one.

Weights and optimiser state are copied from the NumPy arrays and written back after each epoch. So both backends share
model and checkpoint files. Their results agree up to rounding.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import numpy as np
import torch

from ringraft.training.builtin.network import BETA1, BETA2, EPSILON, WEIGHT_DECAY, Adam, Array, Batch, Network

Tensors = dict[str, Any]


class TorchLearner:
    """The PyTorch counterpart of ``learner.NumpyLearner``."""

    def __init__(self, network: Network, adam: Adam, device: str | None = None) -> None:
        self.device = torch.device(device or ("cuda" if torch.cuda.is_available() else "cpu"))
        self.name = f"torch-{self.device.type}"
        self._network = network
        self._adam = adam
        self._weights = self._copy_to_device(network.weights)
        self._mean = self._copy_to_device(adam.mean)
        self._square = self._copy_to_device(adam.square)
        for weight in self._weights.values():
            weight.requires_grad_()

    def predict(self, observations: Array) -> tuple[Array, Array]:
        """Like ``Network.predict``, with the current PyTorch weights."""
        with torch.no_grad():
            logits, values = self._forward(self._to_device(observations))
        return logits.cpu().numpy(), values.cpu().numpy()

    def epoch(self, batches: Iterable[Batch]) -> None:
        """Take one step per batch, then write the result back to the network and the optimiser."""
        for batch in batches:
            self._step(*(self._to_device(part) for part in batch))
        with torch.no_grad():
            for own, theirs in (
                (self._weights, self._network.weights), (self._mean, self._adam.mean), (self._square, self._adam.square)
            ):  # fmt: skip
                for name, tensor in own.items():
                    theirs[name][...] = tensor.detach().cpu().numpy()

    def _forward(self, observations: Any) -> tuple[Any, Any]:
        w = self._weights
        first = torch.relu(observations @ w["w1"] + w["b1"])
        second = torch.relu(first @ w["w2"] + w["b2"])
        return second @ w["wp"] + w["bp"], torch.tanh(second @ w["wv"] + w["bv"])

    def _step(self, observations: Any, policies: Any, legal: Any, values: Any) -> None:
        logits, found = self._forward(observations)
        log_probabilities = torch.log_softmax(logits.masked_fill(~legal, float("-inf")), dim=-1)
        # Mask illegal actions, because 0 times -inf is NaN.
        policy = -(policies * log_probabilities.masked_fill(~legal, 0.0)).sum(dim=1).mean()
        gradients = torch.autograd.grad(policy + ((found - values) ** 2).mean(), list(self._weights.values()))
        adam = self._adam
        adam.steps += 1
        scale = float(adam.learning_rate * np.sqrt(1 - BETA2**adam.steps) / (1 - BETA1**adam.steps))
        with torch.no_grad():
            for (name, weight), gradient in zip(self._weights.items(), gradients, strict=True):
                mean, square = self._mean[name], self._square[name]
                mean.lerp_(gradient, 1 - BETA1)
                square.lerp_(gradient * gradient, 1 - BETA2)
                weight.sub_(scale * mean / (square.sqrt() + EPSILON))
                if weight.ndim > 1:
                    weight.sub_(adam.learning_rate * WEIGHT_DECAY * weight)

    def _copy_to_device(self, arrays: dict[str, Array]) -> Tensors:
        # Copy, so that training does not modify an array while it is being checkpointed.
        return {name: self._to_device(array.copy()) for name, array in arrays.items()}

    def _to_device(self, array: Any) -> Any:
        return torch.from_numpy(np.ascontiguousarray(array)).to(self.device)
