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
"""The highest allowed quota, in requests per second or in bytes."""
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
DEFAULT_POLICY: Final = "allkeys-lru"


class BucketProperties(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=False):
    """The properties of a bucket. ``merging.py`` says how to add one.

    Properties that may be unset are omitted while they are off, so that older versions can read the rest.
    Users switch one off with None or False, which the registry stores as unset (``merging.normalized``).

    Attributes:
        n: The number of replicas, or the replicas per site as text (``members/copies.py``). The effective
            number is at most the number of nodes in the layout.
        r, w: Quorum sizes, ``local`` or ``each`` (``quorum_names.py``); None is a majority of the effective
            n.
        pr, pw: How many of these replies must come from primaries; None is 0.
        lww: A merge keeps only the newest value (last write wins).
        ttl_ms: The TTL of values that are written without one; None for no expiry.
        siblings_max: Client writes that would leave more siblings are rejected.
        tags: A key's hash tag, the part in its first braces, determines its partition. True or unset.
        slots: A key's Redis Cluster slot determines its partition. True or unset. In a change, false switches
            slots off, and an unset value leaves them as they are.
        consistent: The bucket is strongly consistent (``features/consistent``). True or unset, like
            ``slots``.
        together: All keys are in one partition, whatever their tags and slots. True or unset, like ``slots``.
        partition: The partition of a bucket with ``together``. If a change names none, the node chooses it.
        updates: The coordinator of a key's updates (``coordinator/routing_inputs.py``). ``spread``: the key's
            first live primary. ``one``: the same node for all keys, while each node holds all keys.
            ``anywhere``: any replica of the key, so two clients may get the same number from INCR. Unset:
            ``spread``, until a transaction needs ``one`` (``features/keyspace/one_coordinator.py``).
        requests_per_second, bytes_max: Quotas for all clients of the cluster together
            (``features/access/quotas.py``). A number or unset.
        resolver: The name of the function that reduces siblings to one value (``causality/resolvers.py``).
            Unset: readers see the newest.
        evict: The bucket is a cache (``features/caches``). At ``bytes_max`` it evicts its coldest keys
            instead of rejecting writes. It also evicts when a node's memory is nearly full. True or unset.
        eviction: Which keys are evicted, as in Redis's ``maxmemory-policy``. Unset: allkeys-lru.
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
"""The properties that determine the digests of a bucket's keys, or its replication protocol."""


def policy_of(properties: BucketProperties) -> str:
    return (properties.eviction or DEFAULT_POLICY) if properties.evict else "noeviction"


def evicts_only_volatile(properties: BucketProperties) -> bool:
    """Return True if a cache evicts only keys with a TTL."""
    return policy_of(properties).startswith("volatile")


def are_updates_anywhere(properties: BucketProperties) -> bool:
    """Return True if each replica of a key may coordinate its updates.

    A ``volatile`` eviction policy overrides that, because one coordinator must order a key's eviction and a
    PERSIST.
    """
    return properties.updates == "anywhere" and not evicts_only_volatile(properties)


def has_several_coordinators(properties: BucketProperties) -> bool:
    """Return True if two nodes of a healthy cluster may update one key at the same time."""
    return are_updates_anywhere(properties) or (properties.w == "local" and not properties.home)


def check_properties(properties: BucketProperties) -> None:
    """Raise ``InvalidRequest`` naming the property that is out of range, or conflicts with another one."""
    check_copies(properties.n)
    if properties.ttl_ms is not None and not 1 <= properties.ttl_ms <= 1 << 48:
        raise InvalidRequest(f"ttl_ms must be 1 to 2**48, not {properties.ttl_ms}")
    if not 1 <= properties.siblings_max <= SIBLINGS_CEILING:
        raise InvalidRequest(f"siblings_max must be 1 to {SIBLINGS_CEILING}, not {properties.siblings_max}")
    for name in ("requests_per_second", "bytes_max"):
        check_limit(name, getattr(properties, name))
    if isinstance(properties.partition, int) and not 0 <= properties.partition < 1 << 16:
        raise InvalidRequest(f"partition must be a valid partition number, not {properties.partition}")
    if isinstance(properties.home, str) and not LABEL.fullmatch(properties.home):
        raise InvalidRequest(f"home must be the name of one site, not {properties.home[:80]!r}")
    if isinstance(properties.resolver, str) and not 1 <= len(properties.resolver) <= _NAME_CHARACTERS_MAX:
        raise InvalidRequest(f"resolver must be a name of 1 to {_NAME_CHARACTERS_MAX} characters")
    if conflict := next(conflicts(properties), None):
        _, reason = conflict
        raise InvalidRequest(reason)


def conflicts(properties: BucketProperties) -> Iterator[tuple[str, str]]:
    """Yield each property that conflicts with another one, and the reason.

    If concurrent changes cause a conflict, the yielded property is reset. It is never one that moves data.
    """
    count = count_of(properties.n)
    for name in ("r", "w", "pr", "pw"):
        number = getattr(properties, name)
        low = 0 if name in ("pr", "pw") else 1
        if isinstance(number, int) and not low <= number <= count:
            yield name, f"{name} must be {low} to n={count}, not {number}"
    if properties.updates == "one" and properties.w == "local":
        yield (
            "updates",
            "updates=one cannot be combined with w=local, because each site coordinates its own updates",
        )
    if properties.home and isinstance(properties.n, str) and properties.home not in sites_of(properties.n):
        yield "home", f"home={properties.home} needs a replica there, but n is {properties.n}"
    if properties.resolver and properties.consistent:
        yield (
            "resolver",
            "resolver cannot be combined with consistent, because such a bucket keeps no siblings",
        )
    elif properties.resolver and properties.lww:
        yield "lww", "resolver cannot be combined with lww, because such a bucket keeps no siblings"
    if properties.consistent:
        if properties.evict:
            yield "evict", "evict cannot be combined with consistent, because such a bucket never drops keys"
        names = [name for name in ("r", "w", "pr", "pw") if getattr(properties, name)]
        if properties.updates == "anywhere":
            names.append("updates")
        for name in names:
            yield name, f"{name} cannot be combined with consistent, which always uses a majority"


def check_limit(name: str, limit: int | msgspec.UnsetType | None) -> None:
    """Raise ``InvalidRequest`` for a limit out of range. None and UNSET stand for no limit."""
    if limit is not None and limit is not msgspec.UNSET and not 1 <= limit <= LIMIT_MAX:
        raise InvalidRequest(f"{name} must be 1 to 2**60, or null for no limit, not {limit}")
