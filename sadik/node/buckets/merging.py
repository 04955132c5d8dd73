"""Changes and merges a bucket's properties as a map of last-write-wins registers (``members/metadata.py``).

``registry.py`` calls this for local changes and for gossip. Each property is one field with its own
timestamp. Two fields need more, because changing them moves data. They have an *epoch*: a counter of
such moves, which takes precedence over the timestamp.

- The placement properties form a single field, because a conversion changes them together. Its epoch is the
  bucket's ``generation`` (how often its keys got new digests) and ``life`` (how often it has stopped being
  strongly consistent). If these are equal, the strongly consistent side wins.
- The epoch of N is ``resized``, the mark of the layout that last changed it.

With timestamps alone, a later change on a node that has missed the conversion or the layout could win. The
properties would then point to digests or replicas that no longer hold the data.

The property ``updates`` says who coordinates a key's updates: its first live primary (``spread``), one node
for all keys (``one``), or any replica (``anywhere``). Older versions reject the first two values, so these
are gossiped beside the properties. ``split_updates`` takes them out, and ``with_updates`` puts them back.

A new property needs no code here if its default is ``UNSET``, and None or False switch it off. Otherwise:

- If it changes the digests or the protocol, add it to ``PLACEMENT_PROPERTIES``, and to ``_STICKY_FLAGS``
  if a change that omits it must keep it.
- If users can name its default by another value, unset that value in ``_without_explicit_defaults``.
- If it excludes other properties, add that to ``conflicts``. Merges then reset it (``without_conflicts``).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any, Final, TypedDict

import msgspec
from msgspec.structs import asdict, replace

from sadik.causality import resolvers
from sadik.members.metadata import FieldTimestamps, RecordVersion, merge_versions, timestamps_or_whole
from sadik.node.buckets.bucket import (
    Conversion,
    GossipedBucket,
    StagedCopy,
    rank_of,
    split_updates,
    with_updates,
)
from sadik.node.buckets.properties import (
    DEFAULT_POLICY,
    DEFAULTS,
    PLACEMENT_PROPERTIES,
    BucketProperties,
    conflicts,
)

_PLACEMENT: Final = "placement"
_REMOVED: Final = "is_removed"
# Sticky properties keep their value if a change leaves them unset. `partition` is sticky too, but is no flag.
_STICKY_FLAGS: Final = ("slots", "consistent", "together")
_ORDINARY_PROPERTIES: Final = tuple(name for name in asdict(DEFAULTS) if name not in PLACEMENT_PROPERTIES)


class BucketChanges(TypedDict, total=False):
    """New values for some attributes of a ``Bucket``, as ``BucketRegistry.update`` takes them."""

    properties: BucketProperties
    flushed_at: int
    stamp: int
    timestamps: FieldTimestamps
    resized: int
    life: int
    is_removed: bool
    conversion: Conversion
    generation: int
    staged: StagedCopy | None


def fields_of(names: Iterable[str]) -> set[str]:
    """Return the fields that hold some properties."""
    return {_PLACEMENT if name in PLACEMENT_PROPERTIES else name for name in names}


def timestamp_of(timestamps: FieldTimestamps, name: str) -> int:
    """Return the timestamp of a property. It is 0 if it was never set, not even to its default."""
    (field,) = fields_of([name])
    return timestamps.of(field)


def named_properties(
    current: BucketProperties, wanted: BucketProperties, given: Collection[str] = _ORDINARY_PROPERTIES
) -> tuple[str, ...]:
    """Return the properties that a change sets: the ``given`` ones, and those that change as a consequence.

    The placement counts only if it changes, because its timestamp dates the last conversion.
    """
    before, after = asdict(normalized(current)), asdict(normalized(wanted))
    explicit = set(given).intersection(_ORDINARY_PROPERTIES)
    return tuple(name for name in before if name in explicit or before[name] != after[name])


def with_sticky_properties(known: BucketProperties, properties: BucketProperties) -> BucketProperties:
    """Fill in the properties that keep their ``known`` values when a change leaves them unset.

    A bucket that becomes strongly consistent gets slots unless it has tags, so that keys can share a
    partition. Values that the result makes redundant are unset.
    """
    kept: dict[str, object] = {field: bool(getattr(known, field)) for field in _STICKY_FLAGS}
    if properties.consistent and not known.consistent and not properties.tags:
        kept["slots"] = True
    kept["partition"] = known.partition
    missing = {field: value for field, value in kept.items() if getattr(properties, field) is msgspec.UNSET}
    properties = _without_explicit_defaults(replace(properties, **missing))
    # A bucket that has `updates=one` may change to `w=local`, which drops it. A change that asks for both at
    # once keeps both here, so that `check_properties` rejects it.
    if properties.together or known.updates == "one":
        properties = without_redundant_updates(properties)
    return properties


def _without_explicit_defaults(properties: BucketProperties) -> BucketProperties:
    """Unset the values that mean the same as unset. ``normalized`` does so for None and False in general."""
    if properties.resolver in (None, resolvers.DEFAULT):
        properties = replace(properties, resolver=msgspec.UNSET)
    if properties.eviction in (None, DEFAULT_POLICY):
        properties = replace(properties, eviction=msgspec.UNSET)
    if not properties.together:
        properties = replace(properties, partition=msgspec.UNSET)
    return properties


def normalized(properties: BucketProperties) -> BucketProperties:
    """Unset the optional properties that are off, because older versions reject unknown properties."""
    off = [
        name
        for name, value in asdict(properties).items()
        if getattr(DEFAULTS, name) is msgspec.UNSET and (value is None or value is False)
    ]
    return replace(properties, **dict.fromkeys(off, msgspec.UNSET))


def without_redundant_updates(properties: BucketProperties) -> BucketProperties:
    """Unset ``updates`` if other properties determine the coordinator. ``anywhere`` always stays.

    With ``together`` all keys are in one partition, so ``one`` and ``spread`` both mean its first primary.
    With ``w=local`` each site coordinates its own updates, which rules out only ``one``.
    """
    is_decided = properties.together or (properties.w == "local" and properties.updates == "one")
    if is_decided:
        properties, _ = split_updates(properties)
    return properties


def without_conflicts(properties: BucketProperties) -> tuple[BucketProperties, list[str]]:
    """Reset the properties that conflict with others. Returns the result, and the names of the reset ones.

    A dropped ``updates=one`` or ``spread`` is not among the names. It need not be an operator's choice: a
    cross-partition transaction sets ``one`` by itself (``features/keyspace/one_coordinator.py``).
    """
    properties = without_redundant_updates(properties)
    names = [name for name, _ in conflicts(properties)]
    return replace(properties, **{name: getattr(DEFAULTS, name) for name in names}), names


def with_fields_from(
    current: BucketProperties, wanted: BucketProperties, fields: Collection[str]
) -> BucketProperties:
    """Take some fields from ``wanted``, and all others from ``current``."""
    taken = {field: value for field, value in _values_of(wanted).items() if field in fields}
    return _properties_of(_values_of(current) | taken)


def merged_attributes(local: GossipedBucket, remote: GossipedBucket) -> BucketChanges:
    """Merge another node's metadata of a bucket. Returns the attributes of ``Bucket`` to set, if any.

    ``BucketRegistry._merge_entry`` adds the greater ``generation`` and ``conversion``, and stores all in one
    write. The generation comes first in the placement's epoch, so both are always taken from the same side.
    It also merges ``flushed_at``. ``staged`` is not gossiped.

    ``rank_of`` orders whole entries: by the placement's epoch, the epoch of N, ``stamp``, and then content.

    Args:
        local: It always has ``timestamps``. Only a ``remote`` from an older version lacks them.
    """
    if remote.timestamps is None:
        # An older version sends no timestamps per field, so one side wins as a whole.
        return _attributes_of(remote) if rank_of(remote) > rank_of(local) else {}
    timestamp, timestamps, values = merge_versions(_version_of(local), _version_of(remote), _resolve)
    # The generation comes first, as in the epoch of the placement.
    _, life = max((side.generation, side.life) for side in (local, remote))
    merged = BucketChanges(
        stamp=timestamp,
        timestamps=timestamps,
        properties=_properties_of(values),
        is_removed=values[_REMOVED],
        resized=max(local.resized, remote.resized),
        life=life,
    )
    return {} if merged == _attributes_of(local) else merged


def _attributes_of(entry: GossipedBucket) -> BucketChanges:
    """Return one side's values of the attributes that ``merged_attributes`` merges."""
    return BucketChanges(
        stamp=entry.stamp,
        timestamps=timestamps_or_whole(entry.timestamps, entry.stamp, is_removed=entry.is_removed),
        properties=with_updates(entry.properties, entry.updates),
        is_removed=entry.is_removed,
        resized=entry.resized,
        life=entry.life,
    )


def _version_of(entry: GossipedBucket) -> RecordVersion:
    """Express gossiped metadata in the generic form that ``merge_versions`` takes."""
    assert entry.timestamps is not None
    properties = with_updates(entry.properties, entry.updates)
    epochs = {_PLACEMENT: (entry.generation, entry.life, bool(properties.consistent)), "n": (entry.resized,)}
    values = _values_of(properties) | {_REMOVED: entry.is_removed}
    return RecordVersion(rank_of(entry), entry.stamp, entry.timestamps, values, epochs)


def _values_of(properties: BucketProperties) -> dict[str, Any]:
    values = asdict(properties)
    values[_PLACEMENT] = {name: values.pop(name) for name in PLACEMENT_PROPERTIES}
    return values


def _properties_of(values: dict[str, Any]) -> BucketProperties:
    return BucketProperties(**{name: values[name] for name in _ORDINARY_PROPERTIES}, **values[_PLACEMENT])


def _resolve(values: dict[str, Any]) -> list[str]:
    """Reset, in place, the merged properties that conflict with each other, and return their names."""
    properties, overruled = without_conflicts(_properties_of(values))
    values |= _values_of(properties)
    return overruled
