"""JSON documents about counters and collections."""

from typing import Literal, NotRequired, TypedDict

Score = float | Literal["inf", "-inf"]
"""A score in JSON. Infinite scores are text, because JSON has no such numbers."""


class Expiring(TypedDict):
    """A key that may have a time to live."""

    expires_at_ms: int | None


class Page(Expiring):
    """A page of a collection. A read of named elements has neither size nor cursor."""

    size: NotRequired[int]
    cursor: NotRequired[str | None]


class Counter(Expiring):
    """A counter."""

    value: float


class CounterChanged(TypedDict):
    """The counter after the change."""

    value: float


class Set(Page):
    """Members of a set."""

    members: list[str]


class Hash(Page):
    """Fields of a hash."""

    fields: dict[str, str]


class ScoredMember(TypedDict):
    """A member of a sorted set. Ranks are returned only when reading specific members."""

    member: str
    score: Score
    rank: NotRequired[int]


class SortedSet(Page):
    """Members of a sorted set, in the order of their scores."""

    members: list[ScoredMember]


class SetChanged(TypedDict):
    """Number of members that were added and removed."""

    added: int
    removed: int


class HashChanged(SetChanged):
    """Number of fields that were added and removed, and the new values of incremented fields."""

    values: dict[str, float]


class SortedSetChanged(SetChanged):
    """Number of members that were added and removed, and the new scores of incremented members."""

    scores: dict[str, Score]


class List(Page):
    """Elements of a list, from the left."""

    elements: list[str]


class ListChanged(TypedDict):
    """Number of elements that were removed by their values, and the elements that were popped.

    Attributes:
        encoding: Only if ``popped`` is base64 although the request has not asked for that.
    """

    removed: int
    popped: list[str]
    encoding: NotRequired[Literal["base64"]]
