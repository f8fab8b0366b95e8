"""Requests that upload and read the output and metrics of attempts."""

from typing import Annotated

from ringraft.base.schema import ID, NODE_ID, Boolean, Field, Integer, Number, String
from ringraft.bounds import GANG_SIZE_MAX
from ringraft.requests.base import AT_RUN_TIME, Request
from ringraft.requests.work import WAIT_S_MAX

Count = Annotated[int, Field(Integer(0))]


class AttemptQuery(Request):
    attempt: Annotated[
        int | None, Field(Integer(1), "The attempt's number in `/attempts`, from 1. Default: the newest.")
    ] = None
    rank: Annotated[int, Field(Integer(0, GANG_SIZE_MAX), "The rank of a gang member. Default: {default}.")] = 0


class LogQuery(AttemptQuery):
    follow: Annotated[bool, Field(Boolean(), "Keep streaming new output until the attempt ends.")] = False


class OutputQuery(AttemptQuery):
    offset: Annotated[int, Field(Integer(0), "`next_offset` from the previous response.")] = 0
    wait_s: Annotated[float, Field(Number(0, WAIT_S_MAX), "Seconds to wait for new output.")] = 0


class MetricsQuery(AttemptQuery):
    attempt: Annotated[
        int | None, Field(Integer(1), "This attempt's points as written. Default: one curve over all.")
    ] = None
    name: Annotated[str | None, Field(AT_RUN_TIME, "Only this metric.")] = None


class UploadPosition(Request):
    size: Count
    points: Count
    is_closed: Annotated[bool, Field(Boolean())]


class OutputUpdate(Request):
    work_id: Annotated[str, Field(ID)]
    token: Count
    node_id: Annotated[str, Field(NODE_ID)]
    rank: Annotated[int, Field(Integer(0, GANG_SIZE_MAX), "The rank in a gang; otherwise 0.")]
    start: Annotated[
        UploadPosition, Field(UploadPosition.schema(), "The position in the output that the voters last acknowledged.")
    ]
    end: Annotated[UploadPosition, Field(UploadPosition.schema(), "The position in the output after this upload.")]
    data: Annotated[str, Field(String(2 << 20), "The output from `start` to `end`, in base64.")]
    points: Annotated[str, Field(AT_RUN_TIME, "Metrics: NUMBER SERIES INDEX JSON lines.")]
    strides: Annotated[list[int], Field(AT_RUN_TIME, "Each series' downsampling step.")]


class OutputUpload(Request):
    updates: Annotated[list[OutputUpdate], Field(AT_RUN_TIME)]


class OutputChangesQuery(Request):
    after: Annotated[int, Field(Integer(0), "`last` of the previous page.")] = 0
    store_id: Annotated[str | None, Field(ID, "`store_id` of the previous page.")] = None


class OutputStreamQuery(Request):
    work_id: Annotated[str, Field(ID)]
    token: Count
    size: Count
    points: Count
