"""A request's class gives its schema, its typed instance, and the fields that the client sends."""

from typing import Annotated

import pytest
from msgspec import UNSET, UnsetType, field

from ringraft.base.schema import NAME, Array, Boolean, Checker, Either, Field, Integer, Map, Nullable, Number
from ringraft.client.fields import fields_of, if_given
from ringraft.requests.base import AT_RUN_TIME, Request


class Gpu(Request):
    name: Annotated[str, Field(NAME)]
    vram_gb: Annotated[float, Field(Nullable(Number()))] = 8


class Offer(Request, kw_only=True):
    is_spot: Annotated[bool, Field(Nullable(Boolean()), "Default: {default}.")] = True
    gpus: Annotated[list[Gpu], Field(AT_RUN_TIME)]
    best: Annotated[str | Gpu | None, Field(Either((NAME, Gpu.schema()), "a GPU"))] = None
    by_node: Annotated[dict[str, Gpu], Field(Map(Gpu.schema(), 2))] = field(default_factory=dict)
    target: Annotated[int | UnsetType | None, Field(Nullable(Integer()))] = UNSET
    from_: Annotated[int, Field(Integer())] = 0


def test_the_schema_has_the_run_time_limit_and_lists_all_faults():
    schema = Offer.schema(gpus=Array(Gpu.schema(), 1))
    faults = Checker(schema).faults({"gpus": [{}, {}], "from": "x"})
    assert [fault.pointer for fault in faults] == ["/gpus", "/gpus/0/name", "/from"]
    assert schema.json_schema()["required"] == ["gpus"]
    assert schema.fields["is_spot"].doc == "Default: true."


def test_a_run_time_type_must_be_passed_under_its_name():
    with pytest.raises(KeyError, match="gpus"):
        Offer.schema()
    with pytest.raises(AssertionError, match="best"):
        Offer.schema(gpus=NAME, best=NAME)


def test_nested_objects_are_read_and_numbers_stay_as_sent():
    gpu = {"name": "a", "vram_gb": 24}
    offer = Offer.of({"gpus": [gpu], "best": gpu, "by_node": {"n": gpu}, "from": 3, "redirect": True})
    assert offer == Offer(gpus=[Gpu("a", 24)], best=Gpu("a", 24), by_node={"n": Gpu("a", 24)}, from_=3)
    assert type(offer.gpus[0].vram_gb) is int
    assert Offer.of({"gpus": [], "best": "a"}).best == "a"


def test_null_is_the_default_unless_that_is_unset():
    offer = Offer.of({"gpus": [], "is_spot": None, "target": None})
    assert (offer.is_spot, offer.target) == (True, None)
    assert Offer.of({"gpus": []}).target is UNSET


def test_the_client_sends_what_was_given_in_its_order():
    body = fields_of(lambda: Offer)(from_=0, target=None, best=if_given(None), gpus=[], is_spot=if_given(False))
    assert list(body.items()) == [("from", 0), ("target", None), ("gpus", []), ("is_spot", False)]
