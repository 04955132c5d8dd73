"""The properties of a bucket, and the values that they may have."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, Literal

import msgspec

from sadik.errors import InvalidRequest
from sadik.members.copies import Copies, check_copies, count_of, sites_of
from sadik.members.layout_node import LABEL
from sadik.node.buckets.quorum_names import Quorum

SIBLINGS_CEILING: Final = 64
LIMIT_MAX: Final = 1 << 60
"""Greatest limit of requests a second, or of bytes."""
_NAME_CHARACTERS_MAX: Final = 255

Policy = Literal[
    "allkeys-lru",
    "allkeys-lfu",
    "allkeys-random",
    "volatile-lru",
    "volatile-lfu",
    "volatile-random",
    "volatile-ttl",
]


class BucketProperties(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=False):
    """Properties of a bucket; None takes the cluster's default.

    Attributes:
        n: Replicas wanted, or those in each site as text (``members/copies.py``); the effective number is at
            most the nodes of the layout.
        r, w: Quorum sizes, ``local`` or ``each`` (``quorum_names.py``); None is the majority of the
            effective n.
        pr, pw: Primaries among them; None is 0.
        lww: Keep only the newest value at merge (last writer wins).
        ttl_ms: Time to live of values written without their own, None for ever.
        siblings_max: Client writes that would leave more siblings are refused.
        tags: The part of a key in its first braces decides the partition. It is true or absent, so that
            earlier versions can read the document.
        slots: The slot of a key in Redis Cluster decides the partition; true, or not there. In a change,
            false switches slots off, and a missing value leaves them as they are.
        consistent: The bucket is exact (``features/consistent``); true, or not there, like ``slots``.
        together: All keys lie in one partition, whatever their tags and slots; true, or not there, like
            ``slots``.
        partition: The partition of a bucket that is together. If a change names none, the node chooses it.
        updates: The coordinator of a key's updates (``node/coordinator/routing.py``). ``spread``: the key's
            first live primary. ``one``: the same node for all keys, while each node holds all keys.
            ``anywhere``: any node that holds the key, so two clients may get the same number. Not there:
            ``spread``, until a transaction needs ``one`` (``features/keyspace/one_coordinator.py``).
        requests_per_second, bytes_max: Limits for all clients of the cluster together
            (``features/access/quotas.py``); a number, or absent.
        resolver: The name of the function that makes one value of siblings (``causality/resolvers.py``). Not
            there: readers see the newest.
        evict: At ``bytes_max`` the bucket drops its coldest keys, and refuses no write (``features/caches``);
            true, or not there. It also drops keys when a node's memory is nearly full.
        eviction: The keys that ``evict`` drops, as in ``maxmemory-policy`` of Redis. Not there: allkeys-lru.
        home: The site whose replicas run all commands, as long as one of them is up.
    """

    n: Copies = 3
    r: Quorum | None = None
    w: Quorum | None = None
    pr: int | None = None
    pw: int | None = None
    lww: bool = False
    ttl_ms: int | None = None
    siblings_max: int = SIBLINGS_CEILING
    tags: bool | msgspec.UnsetType = msgspec.UNSET
    requests_per_second: int | msgspec.UnsetType | None = msgspec.UNSET
    bytes_max: int | msgspec.UnsetType | None = msgspec.UNSET
    updates: Literal["anywhere", "one", "spread"] | msgspec.UnsetType | None = msgspec.UNSET
    slots: bool | msgspec.UnsetType = msgspec.UNSET
    consistent: bool | msgspec.UnsetType = msgspec.UNSET
    together: bool | msgspec.UnsetType = msgspec.UNSET
    partition: int | msgspec.UnsetType | None = msgspec.UNSET
    resolver: str | msgspec.UnsetType | None = msgspec.UNSET
    evict: bool | msgspec.UnsetType = msgspec.UNSET
    eviction: Policy | msgspec.UnsetType | None = msgspec.UNSET
    home: str | msgspec.UnsetType | None = msgspec.UNSET


DEFAULTS: Final = BucketProperties()
PLACEMENT_PROPERTIES: Final = ("tags", "slots", "together", "partition", "consistent")
"""The properties that decide on the digests of a bucket's keys, or on its replication protocol."""


def policy_of(properties: BucketProperties) -> str:
    return (properties.eviction or "allkeys-lru") if properties.evict else "noeviction"


def keeps_some_keys(properties: BucketProperties) -> bool:
    """Whether a cache evicts only keys with a time to live."""
    return policy_of(properties).startswith("volatile")


def are_updates_anywhere(properties: BucketProperties) -> bool:
    """Return True if each replica of a key may coordinate its updates.

    A ``volatile`` policy overrides that, because a key's coordinator orders its eviction and a PERSIST.
    """
    return properties.updates == "anywhere" and not keeps_some_keys(properties)


def has_several_coordinators(properties: BucketProperties) -> bool:
    """Return True if two nodes of a healthy cluster may update one key at the same time."""
    return are_updates_anywhere(properties) or (properties.w == "local" and not properties.home)


def check_properties(properties: BucketProperties) -> None:
    """Raise ``InvalidRequest`` naming the property that is out of range, or does not go with another one."""
    check_copies(properties.n)
    if properties.ttl_ms is not None and not 1 <= properties.ttl_ms <= 1 << 48:
        raise InvalidRequest(f"ttl_ms must be 1 to 2**48, not {properties.ttl_ms}")
    if not 1 <= properties.siblings_max <= SIBLINGS_CEILING:
        raise InvalidRequest(f"siblings_max must be 1 to {SIBLINGS_CEILING}, not {properties.siblings_max}")
    for name in ("requests_per_second", "bytes_max"):
        check_limit(name, getattr(properties, name))
    if isinstance(properties.partition, int) and not 0 <= properties.partition < 1 << 16:
        raise InvalidRequest(f"partition must be the number of a partition, not {properties.partition}")
    if isinstance(properties.home, str) and not LABEL.fullmatch(properties.home):
        raise InvalidRequest(f"home must be the name of one site, not {properties.home[:80]!r}")
    if isinstance(properties.resolver, str) and not 1 <= len(properties.resolver) <= _NAME_CHARACTERS_MAX:
        raise InvalidRequest(f"resolver must be a name of 1 to {_NAME_CHARACTERS_MAX} characters")
    for _, reason in conflicts(properties):
        raise InvalidRequest(reason)


def conflicts(properties: BucketProperties) -> Iterator[tuple[str, str]]:
    """Yield each property that does not go with another one, and the reason.

    If concurrent changes cause a conflict, the yielded property is reset. It is never one that moves data.
    """
    count = count_of(properties.n)
    for name in ("r", "w", "pr", "pw"):
        number = getattr(properties, name)
        low = 0 if name in ("pr", "pw") else 1
        if isinstance(number, int) and not low <= number <= count:
            yield name, f"{name} must be {low} to n={count}, not {number}"
    if properties.updates == "one" and properties.w == "local":
        yield "updates", "updates=one does not go with w=local, because each site coordinates its own"
    if properties.home and isinstance(properties.n, str) and properties.home not in sites_of(properties.n):
        yield "home", f"home={properties.home} needs a replica there, but n is {properties.n}"
    if properties.resolver and properties.consistent:
        yield "resolver", "resolver does not go with consistent, because such a bucket keeps no siblings"
    elif properties.resolver and properties.lww:
        yield "lww", "resolver does not go with lww, because such a bucket keeps no siblings"
    if properties.consistent:
        if properties.evict:
            yield "evict", "evict does not go with consistent, because an exact bucket loses no key"
        for name in ("r", "w", "pr", "pw", "updates"):
            if getattr(properties, name) and getattr(properties, name) not in ("one", "spread"):
                yield name, f"{name} does not go with consistent, because a majority always decides"


def check_limit(name: str, limit: int | msgspec.UnsetType | None) -> None:
    """Raise ``InvalidRequest`` for a limit out of range. None and UNSET stand for no limit."""
    if limit is not None and limit is not msgspec.UNSET and not 1 <= limit <= LIMIT_MAX:
        raise InvalidRequest(f"{name} must be 1 to 2**60, or null for no limit, not {limit}")
