"""The training backends: NumPy, or PyTorch if it is installed (the extra ``torch``)."""

from __future__ import annotations

import importlib.util
from collections.abc import Iterable
from typing import Protocol

from ringraft.training.builtin.network import Adam, Batch, Network


class Learner(Protocol):
    """Trains a network. The network and its optimiser hold the result after each epoch."""

    @property
    def name(self) -> str:
        """The backend's name for the item's result: ``numpy``, ``torch-cpu`` or ``torch-cuda``."""
        ...

    def epoch(self, batches: Iterable[Batch]) -> None:
        """Take one optimiser step per batch."""
        ...


class NumpyLearner:
    """Trains with the network's own gradients. The results are identical on machines with the same NumPy."""

    name = "numpy"

    def __init__(self, network: Network, adam: Adam) -> None:
        self._network = network
        self._adam = adam

    def epoch(self, batches: Iterable[Batch]) -> None:
        """Take one optimiser step per batch."""
        for batch in batches:
            _, gradients = self._network.gradients(*batch)
            self._adam.step(gradients)


def has_torch() -> bool:
    """Return True if PyTorch is installed."""
    return importlib.util.find_spec("torch") is not None


def learner_for(network: Network, adam: Adam, *, force_numpy: bool) -> Learner:
    """Return the PyTorch learner if PyTorch is installed and ``force_numpy`` is False, otherwise NumPy's."""
    if force_numpy or not has_torch():
        return NumpyLearner(network, adam)
    # Imported late, because PyTorch costs seconds and hundreds of MiB.
    from ringraft.training.builtin.torchnet import TorchLearner

    return TorchLearner(network, adam)
