"""Types of members that many documents share, and the documents of probes and errors."""

from typing import Annotated, Literal, NotRequired, Required, TypedDict

from msgspec import Meta

Positive = Annotated[int, Meta(ge=1)]
Name = Annotated[str, Meta(min_length=1)]
Hexadecimal = Annotated[str, Meta(pattern="^[0-9a-f]{16}$")]
Base64 = Annotated[str, Meta(extra_json_schema={"contentEncoding": "base64"})]


class Facts(TypedDict):
    """A JSON object with any members."""


class State(TypedDict):
    """The state of the node in one word. A node that is ready may also name a problem."""

    status: Literal["ok", "ready"]
    trouble: NotRequired[str]


class FailedReplica(TypedDict):
    """A replica that did not count for the quorum, and why."""

    node: str
    reason: str


class Problem(TypedDict, total=False):
    """An error (RFC 9457).

    Attributes:
        code: A machine-readable error code, which is stable across versions.
        outcome: Refused: nothing was changed. Unknown: a write may have been applied.
        retry_after_ms: Time until the next request is allowed (429).
        permanent: From `/v1/can-stop`: whether waiting cannot improve the outcome.
        holds: The key's actual type, as TYPE reports it, if the request needs another.
        path: Path at which this key can be read.
        line: Number of the line of an import that failed, from 1.
    """

    type: Required[str]
    title: Required[str]
    status: Required[int]
    detail: Required[str]
    code: Required[str]
    outcome: Literal["refused", "unknown"]
    required: int
    received: int
    replicas: list[FailedReplica]
    retry_after_ms: int
    permanent: bool
    holds: str
    path: str
    line: int
    context: str
    siblings: Annotated[list[str], Meta(max_length=0)]
