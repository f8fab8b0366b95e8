"""Samples this process's GPUs in a thread, while one stage of a trial runs after another."""

from __future__ import annotations

import threading
from dataclasses import dataclass
from typing import Final

from ringraft.membership.machines import IDLE_PERCENT
from ringraft.worker.machine.gpu_detection import detect

SAMPLE_S: Final = 0.1
REST_S: Final = 1.0
"""The driver's figure of load looks back up to this long, so a stage waits for that of the last one to pass."""
CONTEXT_GB: Final = 0.05
"""Less than the memory of a CUDA context."""


@dataclass(slots=True)
class Use:
    """The highest load and the most memory that were seen on one GPU."""

    percent: int = 0
    vram_gb: float = 0.0

    @property
    def is_seen(self) -> bool:
        return self.percent >= IDLE_PERCENT or self.vram_gb >= CONTEXT_GB


class GpuMeter:
    """A context manager. ``uses`` stays empty if the driver reports neither figure."""

    def __init__(self) -> None:
        self.uses: dict[str, Use] = {}
        self._stage = ""
        self._at_rest = detect({}).gpus
        self._done = threading.Event()
        self._thread = threading.Thread(target=self._sample, name="gpu-meter")

    def __enter__(self) -> GpuMeter:
        self._thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        self._done.set()
        self._thread.join()

    def begin(self, stage: str) -> None:
        if stage != self._stage and self._at_rest:
            self._done.wait(REST_S)
        self._stage = stage

    def _sample(self) -> None:
        while self._at_rest and not self._done.wait(SAMPLE_S):
            stage = self._stage
            for name, gpu in detect({}).gpus.items():
                if name in self._at_rest and (gpu.percent, gpu.vram_used_gb) != (None, None):
                    use = self.uses.setdefault(stage, Use())
                    use.percent = max(use.percent, gpu.percent or 0)
                    use.vram_gb = max(use.vram_gb, (gpu.vram_used_gb or 0) - (self._at_rest[name].vram_used_gb or 0))
