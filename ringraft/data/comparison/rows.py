"""Turns work items into the rows of a table."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import msgspec

from ringraft.base.run_config import RUN_TYPE
from ringraft.data.comparison import fields
from ringraft.data.comparison.extremes import Key
from ringraft.data.comparison.table import Builder
from ringraft.state.payloads import unpacked, unpacked_map
from ringraft.state.records import Item
from ringraft.state.view import rfc3339

ERROR_CHARS_MAX: Final = 200


def add_items(
    builder: Builder, items: Sequence[Item], points: Mapping[Key, list[str]],
    extremes: Mapping[Key, Mapping[str, fields.Cell]],
) -> Iterator[None]:  # fmt: skip
    """Add one row in each step. ``points`` has the items' last metric points."""
    for item in items:
        spec, is_run = item.spec, item.spec.new.work_type == RUN_TYPE
        config = unpacked_map(spec.new.config)
        parameters = fields.run_parameters(config) if is_run else fields.config_parameters(config)
        results = {} if item.end is None else fields.numbers(unpacked(item.end.result))
        metrics: dict[str, fields.Cell] = {}
        key = (spec.id, str(rfc3339(spec.created_wall_ms)) if points else "")
        for text in points.get(key, ()):
            metrics |= fields.numbers(msgspec.json.decode(text))
        error = item.error.partition("\n")[0][:ERROR_CHARS_MAX] if item.error else None
        parameters = {"work_type": spec.new.work_type, **parameters}
        builder.add(
            spec.work_id, item.state.value, error, parameters, results, metrics, extremes.get(key, {}), is_text=is_run
        )
        yield
