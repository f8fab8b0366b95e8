"""Text for people that keeps the numbers which it was made of, so that CSV can have them in columns of their own."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Self


class Quantity(str):
    """A cell such as ``3 min``. In CSV, the column ``AGE`` then brings a further one, ``AGE SECONDS``."""

    numbers: Mapping[str, float | None]

    @classmethod
    def of(cls, text: str, **numbers: float | None) -> Self:
        quantity = cls(text)
        quantity.numbers = numbers
        return quantity


def money(amount: float | None) -> Quantity | None:
    from ringraft.pools.document import dollars

    return None if amount is None else Quantity.of(dollars(amount), dollars=amount)


def fraction(done: int, total: int | None, between: str = "/") -> Quantity:
    """Format a count and its limit, if it has one: ``3/8``."""
    return Quantity.of(str(done) if total is None else f"{done}{between}{total}", count=done, limit=total)
