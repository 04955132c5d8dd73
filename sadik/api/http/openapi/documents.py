"""JSON documents about keys, buckets, users and backups that the HTTP API answers with.

The OpenAPI document takes its schemas, and their descriptions, from these types (``schemas.py``).
"""

from __future__ import annotations

from typing import Annotated, Final, Literal, NotRequired, Required, TypedDict

from msgspec import UNSET, Meta, Struct, UnsetType

from sadik.api.http.protocol.bodies import Siblings
from sadik.api.http.routes.typed_routes import Score
from sadik.features.backups.config_restore import RestoredConfig
from sadik.node.buckets.properties import SIBLINGS_CEILING, Policy
from sadik.node.buckets.quorum_names import Quorum

Positive = Annotated[int, Meta(ge=1)]
Name = Annotated[str, Meta(min_length=1)]
Hexadecimal = Annotated[str, Meta(pattern="^[0-9a-f]{16}$")]
Base64 = Annotated[str, Meta(extra_json_schema={"contentEncoding": "base64"})]


# Keys and buckets.


class Entry(TypedDict):
    """One actor's part of a clock."""

    actor: Hexadecimal
    stamp: Hexadecimal


class Ballot(TypedDict):
    """The right of a node to own an exact partition. The higher number wins. 0 is no ballot."""

    number: int
    node: str


class Position(TypedDict):
    """A point in the history of an exact partition."""

    ballot: Ballot
    stamp: Hexadecimal


class ExactReplica(TypedDict):
    """One node's state of an exact partition.

    Attributes:
        role: A candidate holds an election, or waits for a majority to follow.
        promised: The replica takes no writes under a lower ballot.
        condition: A sound copy has exactly the records of its position. A doubted copy may have lost some.
            In a mixed copy some records are from a later position. An incomplete copy is being filled for
            the first time, or emptied.
        is_voter: False for a new replica, and for one that has lost data, until it has all records.
    """

    role: Literal["owner", "follower", "candidate", "none"]
    promised: Ballot
    position: Position
    condition: Literal["sound", "doubted", "mixed", "incomplete"]
    is_voter: bool


class Ownership(TypedDict):
    """The newest state of an exact partition that any replica reports.

    Attributes:
        owner: Null if no replica that answers has an owner.
        voters: One set of nodes, or the old and the new set while the replicas change.
    """

    owner: str | None
    ballot: Ballot
    voters: list[list[str]]


class Replica(TypedDict):
    """One node's state of a key.

    Attributes:
        state: Hinted: kept for another node. Unknown: the node does not answer.
        holds: Type of the key on this node; empty without a value, or from an earlier version.
        exact: Only in an exact bucket, from a node that answers.
    """

    node: str
    role: Literal["primary", "next", "fallback", "former"]
    up: bool
    state: Literal["stored", "absent", "error", "hinted", "unknown"]
    entries: list[Entry]
    siblings: int
    bytes: int
    holds: Literal["", "string", "counter", "set", "hash", "zset", "list", "stream"]
    exact: NotRequired[ExactReplica]


class Explanation(TypedDict):
    """The nodes that hold a key, each with its versions."""

    bucket: str
    key: str
    digest: str
    token: Hexadecimal
    partition: int
    n: int
    r: Quorum
    w: Quorum
    replicas: list[Replica]
    exact: NotRequired[Ownership]


class KeyDetails(TypedDict):
    """Type, size and expiry of a key. A counter is a string.

    Attributes:
        size: Bytes of a string, or number of elements.
    """

    type: Literal["string", "set", "hash", "zset", "list", "stream"]
    size: int
    expires_at_ms: int | None


class KeyPage(TypedDict):
    """A page of a bucket's keys."""

    keys: list[Name]
    cursor: str | None
    details: NotRequired[list[KeyDetails]]


class BucketList(TypedDict):
    """Names of all buckets that the user may read."""

    buckets: list[Name]


class Use(TypedDict, total=False):
    """Use of the limits in the whole cluster.

    Attributes:
        user_bytes_left: In a bucket's document, the unused part of the requesting user's quota.
    """

    requests_per_second: int
    bytes: int
    user_bytes_left: int


class BucketProperties(Struct, forbid_unknown_fields=True):
    """Properties of a bucket.

    A PUT resets those that it leaves out, except ``slots``, ``consistent``, ``together`` and ``partition``. A
    change of these, or of ``tags``, copies all keys, for which it needs all nodes.

    Attributes:
        n: Replicas of a key, or those in each site: the zones of nodes.
        ttl_ms: Time to live of values that are written without one; null for none.
        tags: Left out of answers if it is false.
        slots: Keys are placed by their slots of Redis Cluster. Left out of answers if it is false.
        consistent: The bucket is exact. It then has no r, w, pr and pw. Left out of answers if it is false.
        together: All keys are in one partition. Left out of answers if it is false.
        partition: The partition of a bucket that is together. Without it the node chooses one.
        requests_per_second: Limit of the whole cluster; null for none.
        bytes_max: Limit of the whole cluster; null for none.
        evict: At ``bytes_max`` the bucket drops its coldest keys. Left out of answers if it is false.
        updates: The coordinators of writes whose answer depends on the old value, such as INCR. ``spread``:
            one for each key. ``one``: the same for all keys. ``anywhere``: any node that holds the key. Null
            is ``spread`` until the first transaction on keys of several partitions, and ``one`` from then on.
        eviction: The keys that a cache drops, as in maxmemory-policy of Redis. By default allkeys-lru.
        resolver: The installed function that makes one value of siblings, for Redis' commands and the Python
            client. Null is ``newest``, which answers leave out.
        home: The site whose replicas run all commands, or lead an exact bucket; null for none.
        use: Only in answers, for a bucket with limits.
    """

    n: Annotated[int, Meta(ge=1, le=16)] | dict[str, Positive] = 3
    r: Quorum | None = None
    w: Quorum | None = None
    pr: int | None = None
    pw: int | None = None
    lww: bool = False
    ttl_ms: int | None = None
    siblings_max: Annotated[int, Meta(ge=1, le=SIBLINGS_CEILING)] = SIBLINGS_CEILING
    tags: bool = False
    slots: bool | UnsetType = UNSET
    consistent: bool | UnsetType = UNSET
    together: bool | UnsetType = UNSET
    partition: Annotated[int, Meta(ge=0)] | UnsetType | None = UNSET
    requests_per_second: Positive | None = None
    bytes_max: Positive | None = None
    updates: Literal["anywhere", "one", "spread"] | None = None
    resolver: str | None = None
    eviction: Policy | None = None
    evict: bool = False
    home: str | None = None
    use: Use | UnsetType = UNSET


# Types.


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
    """A member of a sorted set. Only a read of named members tells ranks."""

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


# Users.


class User(TypedDict, total=False):
    """A user, with names of buckets that are percent-encoded.

    Attributes:
        read: Buckets that the user may read: names, or beginnings of names with a `*` behind.
        write: Buckets that the user may write.
        admin: Buckets whose properties the user may change.
        password: A new password that the node has drawn.
        token: A new token.
    """

    name: Required[str]
    read: list[Name]
    write: list[Name]
    admin: list[Name]
    has_token: bool
    requests_per_second: int
    bytes_max: int
    use: Use
    password: str
    token: str
    removed: bool


class Users(TypedDict):
    """All users."""

    users: list[User]


# Backups.


class CheckpointFile(TypedDict):
    """A file to copy."""

    name: str
    bytes: int


class Checkpoint(TypedDict):
    """Files that are held for a copy.

    Attributes:
        path: The directory of the files.
        pending: The node still copies its engine, so there are no files yet. Ask again with ``checkpoint``.
        conversions: Changes with each conversion of a bucket. Checkpoints fit together only if no conversion
            lies between them.
        contents: Small files by name, in base64.
    """

    checkpoint: str
    path: str
    pending: bool
    conversions: str
    contents: dict[str, Base64]
    files: list[CheckpointFile]


class Restored(TypedDict):
    """Outcome of the merge of version sets.

    Attributes:
        keys: All records of the request: keys, elements of collections, and tombstones.
        live: Keys that have their values of the backup now. Deleted and expired keys do not count.
        newer: Keys that have a later value or delete.
        hidden: Records that were left out, because their bucket was flushed after they were written.
        flushed: The first of these buckets.
        kept: Keys that an exact bucket keeps with another value.
        outdated: Keys that were left out, because the cluster has them or has deleted them.
        warnings: For a request without a body, the reasons why deleted keys may come back.
        is_first: For such a request, whether the cluster has never had data of the backup's cluster.
    """

    keys: int
    live: int
    newer: NotRequired[int]
    hidden: int
    flushed: NotRequired[list[str]]
    is_first: NotRequired[bool]
    warnings: NotRequired[list[str]]
    outdated: NotRequired[int]
    kept: NotRequired[int]
    refused: int
    reasons: list[str]


class Imported(TypedDict):
    """Outcome of an import.

    Attributes:
        expired: Lines whose time to live had passed.
        siblings_dropped: Older siblings that a strongly consistent bucket cannot keep.
    """

    lines: int
    expired: int
    siblings_dropped: NotRequired[int]


# The node.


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
        code: A word for programs, which stays the same in later versions.
        outcome: Refused: nothing was changed. Unknown: a write may have been applied.
        retry_after_ms: Time until the next request is allowed (429).
        permanent: From `/v1/can-stop`: whether waiting cannot improve the outcome.
        holds: Type of a key that is of another type than the request needs, as TYPE names it.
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


DOCUMENTS: Final = (
    *(Siblings, Explanation, KeyPage, BucketList, BucketProperties),
    *(Counter, CounterChanged, Set, SetChanged, Hash, HashChanged, SortedSet, SortedSetChanged),
    *(List, ListChanged),
    *(Users, Checkpoint, Restored, RestoredConfig, Imported, Facts, State, Problem),
)
"""The top-level documents. The schemas of nested types are found through them."""
