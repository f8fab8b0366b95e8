"""The options that state what an item requires of its node."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any

import click


def _gpu_count(context: click.Context, option: click.Parameter, count: float | None) -> float | None:
    if count is None or 0 < count < 1:
        return count
    if count == 0 and context.info_name == "rerun":  # It takes the earlier item's GPUs away.
        return 0
    if count < 1 or not count.is_integer():
        raise click.BadParameter(f"{count:g} is not a positive whole number or a fraction between 0 and 1")
    return int(count)


OPTIONS = (
    click.option("--gpu", help="Require a GPU of this model, such as A100, A100-80GB or RTX_5090."),
    click.option(
        "--gpus", type=float, callback=_gpu_count, help="Require this many GPUs, or a fraction of one such as 0.25."
    ),
    click.option(
        "--min-vram-gb", type=click.FloatRange(0, min_open=True), help="Require this much memory on each GPU."
    ),
    click.option("--cpus", type=click.FloatRange(0, min_open=True), help="Require this many CPUs."),
    click.option("--memory-gb", type=click.FloatRange(0, min_open=True), help="Require this much RAM."),
    click.option(
        "--label", "labels", multiple=True, metavar="KEY=VALUE", help="Require a node with this label. Repeatable."
    ),
)


def with_requirements(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options for an item's GPUs, CPUs, memory and labels to a command.

    ``function`` receives them as ``requirements``, in the API's format. It is empty if no such option was given.
    """

    @wraps(function)
    def run(
        gpu: str | None, gpus: float | None, min_vram_gb: float | None, cpus: float | None,
        memory_gb: float | None, labels: tuple[str, ...], **given: Any,
    ) -> Any:  # fmt: skip
        needs: dict[str, Any] = {"cpus": cpus, "memory_gb": memory_gb}
        if gpus is None and min_vram_gb is None:
            needs["gpu"] = gpu
        else:
            more = {"names": None if gpu is None else [gpu], "count": gpus, "min_vram_gb": min_vram_gb}
            needs["gpu"] = _without_none(more)
        needs["labels"] = dict(map(_label, labels)) or None
        return function(requirements=_without_none(needs), **given)

    for option in reversed(OPTIONS):
        run = option(run)
    return run


def _without_none(fields: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}


def _label(word: str) -> tuple[str, str]:
    name, equals, value = word.partition("=")
    if not name or not equals:
        raise click.UsageError(f"--label {word!r}: expected KEY=VALUE")
    return name, value
