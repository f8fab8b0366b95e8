"""Requests that control scheduling: weights, node limits, quarantine and submitters' shares."""

from collections.abc import Mapping
from typing import Annotated

from msgspec import UNSET, UnsetType, field

from ringraft.base.schema import ID, NAME, NODE_ID, Array, Field, Integer, Map, Nullable
from ringraft.bounds import EVERYBODY, NODE_LIMIT_MAX, WEIGHT_DEFAULT, WEIGHT_MAX, WEIGHTS_MAX
from ringraft.requests.base import AT_RUN_TIME, Request

WEIGHT = Nullable(Integer(1, WEIGHT_MAX))
CHANGES_MAX = 100
"""The maximum number of limits or shares in one request."""


class WeightChanges(Request):
    types: Annotated[
        Mapping[str, int | None],
        Field(Map(WEIGHT, WEIGHTS_MAX, ID), f"Weights by work type; null restores the default of {WEIGHT_DEFAULT}."),
    ] = field(default_factory=dict)
    configs: Annotated[
        Mapping[str, int | None],
        Field(Map(WEIGHT, WEIGHTS_MAX, NAME), "Weights by game or variant, such as `hex8` or `hex8_2p`."),
    ] = field(default_factory=dict)


class LimitChange(Request, kw_only=True):
    node_id: Annotated[str | None, Field(Nullable(NODE_ID), "Default: every node that has no limit of its own.")] = None
    work_type: Annotated[str, Field(ID)]
    limit: Annotated[
        int | None, Field(Nullable(Integer(0, NODE_LIMIT_MAX)), "Maximum concurrent leases; null removes the limit.")
    ]


class LimitChanges(Request):
    limits: Annotated[list[LimitChange], Field(Array(LimitChange.schema(), CHANGES_MAX, 1))]


class QuarantinedVariant(Request):
    work_type: Annotated[str, Field(ID)]
    config: Annotated[str, Field(NAME, "A game or a variant, such as `hex8` or `hex8_2p`.")]


class ShareChange(Request):
    submitter: Annotated[
        str, Field(NAME, f"For example `developer:alice`, or `alice`. `{EVERYBODY}` sets the default for all.")
    ]
    weight: Annotated[int | UnsetType | None, Field(WEIGHT, f"null restores the default of {WEIGHT_DEFAULT}.")] = UNSET
    items: Annotated[
        int | UnsetType | None, Field(AT_RUN_TIME, "Maximum unfinished items; null removes the limit.")
    ] = UNSET
    leases: Annotated[
        int | UnsetType | None, Field(AT_RUN_TIME, "Maximum concurrent leases; null removes the limit.")
    ] = UNSET


class ShareChanges(Request):
    shares: Annotated[list[ShareChange], Field(AT_RUN_TIME)]
