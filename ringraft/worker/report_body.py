"""What a worker reports of an attempt. The spool stores it as it is, and adds the work id and the token."""

from typing import Any, TypedDict

from ringraft.responses.parts import Json


class ReportBody(TypedDict, total=False):
    """A completion has some of the fields before ``error``, a failure the others, and a release none."""

    result: Any
    artifacts: Any
    spawn: Any
    then: Any
    trainer_state: Json
    error: str
    retryable: bool
    cause: Json
