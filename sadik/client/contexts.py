"""A session's contexts by key, and the check that its reads are monotonic.

A context has a stamp for each actor, up to which all events of that actor are known. A read is at least as
new as an earlier one exactly if its stamp is at least as high for every actor. Programs treat contexts as
opaque. This module decodes one format, and accepts a context of any other format without a check.

A flush removes all events up to its stamp, the *floor*, which contexts carry. A read may lack those events,
but a read that does not know of the flush is stale. The floor also rises when the cluster forgets deletes. A
read need not know of that.

In two cases a context shrinks although nothing is missing. A single node forgets the entries of its earlier
runs at once, so a session on one node does not compare. And a full context keeps only its newest entries, so
a missing entry does not count if it is older than all of these.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Mapping
from functools import lru_cache
from typing import Final, NamedTuple

from sadik.causality import context as format_
from sadik.errors import InvalidContext


class Seen(NamedTuple):
    """The writes of a key that a session has seen.

    Attributes:
        entries, floor: The latest stamp of each actor, never mutated; and the latest flush's stamp, or 0.
    """

    entries: Mapping[int, int]
    floor: int = 0


NOTHING: Final = Seen({})


class _KeyContext(NamedTuple):
    context: bytes
    seen: Seen


class Contexts:
    """The contexts of one session, for the ``keys_max`` most recently used keys."""

    def __init__(self, keys_max: int) -> None:
        self._keys_max = keys_max
        self._known: OrderedDict[bytes, _KeyContext] = OrderedDict()

    def __len__(self) -> int:
        return len(self._known)

    def context(self, key: bytes) -> bytes:
        """The context of the latest answer for ``key``, which the next write sends; ``b""`` before any."""
        known = self._known.get(key)
        if known is None:
            return b""
        self._known.move_to_end(key)
        return known.context

    def seen(self, key: bytes) -> Seen:
        """The writes that a read of ``key`` must show if it starts now."""
        known = self._known.get(key)
        return NOTHING if known is None else known.seen

    def on_read(self, key: bytes, context: bytes) -> None:
        """Keep the context of a read, unless the session has seen more by now."""
        if covers(context, self.seen(key)):
            self._keep(key, context, seen_by(context))

    def on_write(self, key: bytes, context: bytes | None) -> None:
        """Keep the context of a write. None is ignored: it means that unseen siblings remain."""
        if context is None:
            return
        before, new = self.seen(key), seen_by(context)
        entries = dict(before.entries)
        for actor, stamp in new.entries.items():
            entries[actor] = max(entries.get(actor, 0), stamp)
        newest = sorted(entries.items(), key=lambda entry: entry[1])[-format_.ENTRIES_MAX :]
        self._keep(key, context, Seen(dict(newest), max(before.floor, new.floor)))

    def replace(self, key: bytes, context: bytes) -> None:
        """Replace all that the session has seen of ``key`` by ``context``."""
        self._keep(key, context, seen_by(context))

    def forget(self, key: bytes | None = None) -> None:
        """Forget the context of ``key``, or of all keys for None."""
        if key is None:
            self._known.clear()
        else:
            self._known.pop(key, None)

    def _keep(self, key: bytes, context: bytes, seen: Seen) -> None:
        self._known[key] = _KeyContext(context, seen)
        self._known.move_to_end(key)
        if len(self._known) > self._keys_max:
            self._known.popitem(last=False)


def covers(context: bytes, seen: Seen) -> bool:
    """Whether ``context`` includes all writes of ``seen``."""
    known = _parse(context)
    if known is None or known == seen or seen is NOTHING:
        return True
    entries, floor = known
    # A full context may have left out the oldest.
    oldest = min(entries.values()) if len(entries) >= format_.ENTRIES_MAX else 0
    if not format_.is_flush(seen.floor):
        floor = max(floor, seen.floor)
    return floor >= seen.floor and all(
        entries.get(actor, 0) >= stamp or stamp <= floor or (actor not in entries and stamp < oldest)
        for actor, stamp in seen.entries.items()
    )


def seen_by(context: bytes) -> Seen:
    """The writes that a context covers; none for an unknown format."""
    return _parse(context) or NOTHING


@lru_cache(maxsize=64)
def _parse(context: bytes) -> Seen | None:
    """Decode a context; None for an unknown format.

    Only nodes check the MAC, because that needs the cluster's id.
    """
    if not context:
        return NOTHING
    try:
        raw = format_.from_text(context)
    except InvalidContext:
        return None
    if len(raw) < format_.HEADER_BYTES + format_.MAC_BYTES:
        return None
    body = raw[: -format_.MAC_BYTES]
    form = format_.form_of(body)
    return None if form is None else Seen(dict(format_.ENTRY.iter_unpack(body[form.first :])), form.floor)
