"""JSON documents about keys and buckets."""

from typing import Annotated, Literal, NotRequired, TypedDict

from msgspec import UNSET, Meta, Struct, UnsetType

from sadik.api.http.documents.base import Hexadecimal, Name, Positive
from sadik.node.buckets.properties import SIBLINGS_CEILING, Policy
from sadik.node.buckets.quorum_names import Quorum


class Entry(TypedDict):
    """One actor's part of a clock."""

    actor: Hexadecimal
    stamp: Hexadecimal


class Ballot(TypedDict):
    """An election term of a strongly consistent partition. The higher number wins. 0 is no ballot."""

    number: int
    node: str


class Position(TypedDict):
    """A point in the history of a strongly consistent partition."""

    ballot: Ballot
    stamp: Hexadecimal


class ExactReplica(TypedDict):
    """One node's state of a strongly consistent partition.

    Attributes:
        role: A candidate holds an election, or waits for a majority to follow.
        promised: The replica takes no writes under a lower ballot.
        condition: A ``sound`` copy has exactly the records of its position. A ``doubted`` copy may have lost
            some. A ``mixed`` copy has some records of a later position. An ``incomplete`` copy is being
            filled for the first time, or emptied.
        is_voter: False for a new replica, and for one that has lost data, until it has all records.
    """

    role: Literal["owner", "follower", "candidate", "none"]
    promised: Ballot
    position: Position
    condition: Literal["sound", "doubted", "mixed", "incomplete"]
    is_voter: bool


class Ownership(TypedDict):
    """The newest state of a strongly consistent partition that any replica reports.

    Attributes:
        owner: The leader, or null if no responding replica knows one.
        voters: One set of nodes, or the old and the new set while the replicas change.
    """

    owner: str | None
    ballot: Ballot
    voters: list[list[str]]


class Replica(TypedDict):
    """One node's state of a key.

    Attributes:
        state: ``hinted``: stored for another node. ``unknown``: the node does not respond.
        holds: Type of the key on this node; empty without a value, or from an earlier version.
        exact: Only in a strongly consistent bucket, from a node that answers.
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
    """Cluster-wide usage, compared with the limits.

    Attributes:
        user_bytes_left: In a bucket's document, the unused part of the requesting user's quota.
    """

    requests_per_second: int
    bytes: int
    user_bytes_left: int


class BucketProperties(Struct, forbid_unknown_fields=True):
    """Properties of a bucket.

    A PUT resets the omitted ones, except ``slots``, ``consistent``, ``together`` and ``partition``. A
    change of these, or of ``tags``, copies all keys, and requires all nodes to be up.

    Attributes:
        n: The number of replicas of a key, in total or by site (zone).
        ttl_ms: Time to live of values that are written without one; null for none.
        tags: Omitted from responses if false.
        slots: Keys are placed by their Redis Cluster hash slots. Omitted from responses if false.
        consistent: The bucket is strongly consistent. It then has no r, w, pr and pw. Omitted from responses
            if false.
        together: All keys are in one partition. Omitted from responses if false.
        partition: The partition of a single-partition (``together``) bucket. By default the node chooses one.
        requests_per_second: Limit of the whole cluster; null for none.
        bytes_max: Limit of the whole cluster; null for none.
        evict: At ``bytes_max`` the bucket evicts keys. Omitted from responses if false.
        updates: The coordinators of read-modify-write commands, such as INCR. ``spread``:
            one for each key. ``one``: the same for all keys. ``anywhere``: any node that holds the key. Null
            is ``spread`` until the first transaction on keys of several partitions, and ``one`` from then on.
        eviction: The eviction policy of a cache, like Redis's maxmemory-policy. By default allkeys-lru.
        resolver: The installed function that resolves siblings for Redis commands and the Python client. Null
            means ``newest``, which responses omit.
        home: The site whose replicas run all commands, or lead a strongly consistent bucket; null for none.
        use: Only in responses, for a bucket with limits.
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
