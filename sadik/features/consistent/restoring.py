"""The leader's part of a restore: it writes the keys of a backup that its partition lacks.

``leader_requests.py`` calls ``restore`` for each ``Restore`` request. An existing key is left unchanged.
Timestamps cannot tell which value is newer, because those of a strongly consistent bucket may be ahead of any
clock. The restored records keep their timestamps, and the term continues above them. They are written
as *entries*, the atomic writes that a leader replicates (``term.py``).

A large collection arrives as a sequence of *pieces*. Each piece includes the key's record, which is marked as
unfinished in all pieces but the last. Only an unfinished collection accepts further elements. A restore can
therefore resume after an interruption, and it adds nothing to a collection that was complete.

A restore is not atomic (``docs/backup.md``). If a client deletes a collection between two pieces, that
removes the elements restored so far. The next piece looks like a first one, and creates the key again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from sadik.errors import CorruptRecord, InvalidRequest, Misrouted
from sadik.features.consistent.request_errors import LEADER_CHANGED
from sadik.features.consistent.term import Term
from sadik.kernels import typed, versions
from sadik.node.buckets.registry import ELEMENTS
from sadik.node.data.items import EXCHANGE, Item, encode_items, key_bytes, key_name_of, key_of
from sadik.node.data.records import Record
from sadik.node.ranges import range_of

_UNFINISHED_MARKS: Final = ((2, 1), (256, 1))
"""The vector clock entries (actor, timestamp) that mark a collection as unfinished. Client writes keep them.

No write has the timestamp 1, and no node has such a small actor id. But a revival writes with the
collection's kind as its actor (``features/collections/revival.py``), and a conversion keeps that entry. A
revived hash thus has the actor 2 already, and gets the second mark. Older nodes know only the first.
"""
_TIMESTAMP_MAX: Final = 1 << 63
"""The upper bound of a restored timestamp, which leaves headroom for those of later writes."""
_ENTRY_RECORDS: Final = 128
"""The leader yields to other requests after this many records."""
_PAGE_RECORDS: Final = 1024
_PAGE_BYTES: Final = 1 << 20


class Piece(NamedTuple):
    """A key with all or some of its elements. Each ``Item`` is a digest, a name and a version set."""

    key: Item
    elements: list[Item]

    @property
    def key_name(self) -> bytes:
        _, name, _ = self.key
        return name

    @property
    def key_set(self) -> bytes:
        _, _, stored = self.key
        return stored

    @property
    def records(self) -> list[Item]:
        return [self.key, *self.elements]


def marked(stored: bytes, *, is_unfinished: bool) -> bytes:
    """Return the version set of a collection's key with the unfinished mark set or cleared."""
    clock, values = versions.decode(stored)
    entries = [entry for entry in clock if entry not in _UNFINISHED_MARKS]
    if is_unfinished:
        actors = dict(entries)
        entries.append(next((actor, stamp) for actor, stamp in _UNFINISHED_MARKS if actor not in actors))
    return versions.encode(sorted(entries), values)


def _is_unfinished(stored: bytes) -> bool:
    return any(entry in _UNFINISHED_MARKS for entry in versions.context(stored))


def pieces_of(items: Iterable[Item]) -> list[Piece]:
    """Group the records of a packet by key. Each element must come after its key.

    Raises:
        InvalidRequest: The records cannot have come from a strongly consistent bucket.
    """
    pieces: list[Piece] = []
    seen: set[bytes] = set()
    for item in items:
        digest, name, stored = item
        reason = "a record appears twice" if digest in seen else _rejection_reason(name, stored)
        if reason:
            raise InvalidRequest(f"invalid packet for a strongly consistent bucket: {reason}")
        seen.add(digest)
        if key_bytes(name) == len(name):
            pieces.append(Piece(item, []))
        elif pieces and pieces[-1].key_name == key_name_of(name):
            pieces[-1].elements.append(item)
        else:
            raise InvalidRequest(
                "invalid packet for a strongly consistent bucket: an element is not preceded by its key"
            )
    return pieces


def _rejection_reason(name: bytes, stored: bytes) -> str:
    """Return why a strongly consistent bucket cannot accept a version set, or ``""`` if it can."""
    try:
        values = versions.decode(stored)[1]
    except CorruptRecord as error:
        return str(error)
    if not values:
        return "a record has no value"
    if (
        key_bytes(name) == len(name)
        and sum(value.kind not in (typed.HEAD, typed.TOTAL) for value in values) > 1
    ):
        return "a record has siblings"
    return "a timestamp is too large" if versions.timestamp_max(stored) >= _TIMESTAMP_MAX else ""


async def restore(term: Term, pieces: Sequence[Piece], read: Callable[[bytes], Record]) -> int:
    """Write the pieces as entries. Returns the number of keys that keep a different value.

    Args:
        read: Returns the leader's record of a key, after deleting the key if it has expired.
    Raises:
        Misrouted: The term has ended. The same pieces can be sent to the next leader.
        StorageError: The engine rejected a write.
    """
    buffered: list[Item] = []
    kept = 0
    for number, piece in enumerate(pieces, 1):
        key = key_of(piece.key_name)
        record = read(key)
        while _remove_hidden_records(term, record, piece):
            await _write_and_yield(term, buffered)
            # A client may have written the key meanwhile.
            record = read(key)
        if _continues_collection(record, piece):
            buffered += _missing_records(term, record, piece)
        elif not record.exists:
            buffered += piece.records
        elif not _is_unfinished(piece.key_set) and _differs(term, record, piece):
            # The key exists, and stays. Only its last piece is compared, so that it counts once.
            kept += 1
        if len(buffered) >= _ENTRY_RECORDS or not number % _ENTRY_RECORDS:
            await _write_and_yield(term, buffered)
    _write(term, buffered)
    return kept


def _write(term: Term, items: Sequence[Item]) -> None:
    """Store records as one entry of the term, with their original timestamps."""
    if items:
        packet = encode_items(items, EXCHANGE)
        timestamp = max(versions.timestamp_max(stored) for _, _, stored in items)
        term.write(term.hard_state.batch_of(packet), packet, timestamp=timestamp)


async def _write_and_yield(term: Term, buffered: list[Item]) -> None:
    """Write the buffered records before another request can change their keys, and then yield."""
    _write(term, buffered)
    buffered.clear()
    await asyncio.sleep(0)
    if not term.is_open:
        raise Misrouted(LEADER_CHANGED)


def _continues_collection(record: Record, piece: Piece) -> bool:
    """Return True if the key holds the collection of a piece, and earlier pieces have left it unfinished."""
    return (
        bool(record.kind)
        and _is_unfinished(record.encoded)
        and _creation(record.encoded) == _creation(piece.key_set)
    )


def _creation(stored: bytes) -> set[bytes]:
    """Return a collection's identity: its creation timestamp and kind, as encoded by ``typed``."""
    # The first 8 bytes are the clear timestamp, which is not part of the identity.
    return {value.payload[8:] for value in versions.decode(stored)[1] if value.kind == typed.HEAD}


def _missing_records(term: Term, record: Record, piece: Piece) -> list[Item]:
    """Return the records that a piece adds to its unfinished collection."""
    local_sets = term.hard_state.store.sets([digest for digest, _, _ in piece.elements])
    # An element that is already stored stays, because a client may have written it between two pieces. That
    # includes an unreadable one (None), which is repaired from another replica like any unreadable record.
    items = [item for item, stored in zip(piece.elements, local_sets, strict=True) if stored == b""]
    if not _is_unfinished(piece.key_set):
        items.append((record.digest, record.name, marked(record.encoded, is_unfinished=False)))
    return items


def _differs(term: Term, record: Record, piece: Piece) -> bool:
    """Return True if the leader stores another version set for a piece's key, or for one of its elements."""
    if record.encoded != piece.key_set:
        return True
    local_sets = term.hard_state.store.sets([digest for digest, _, _ in piece.elements])
    return local_sets != [stored for _, _, stored in piece.elements]


def _remove_hidden_records(term: Term, record: Record, piece: Piece) -> bool:
    """Remove a page of the records that a deleted key has left. Returns False if there is none.

    The restored key would show the hidden elements again. The key's own record goes last, because it hides
    them until then.
    """
    if record.exists or _continues_collection(record, piece):
        return False
    engine, space = term.hard_state.store.engine, term.hard_state.bucket.space | ELEMENTS
    after, last = range_of(record.digest)
    gone: list[bytes] = []
    while not gone and (page := engine.scan(after, last, _PAGE_RECORDS, _PAGE_BYTES, space)):
        # Another key may share this digest range, so check the names. An unreadable record may have none.
        gone = [found.digest for found in page if found.value is None or found.name.startswith(record.name)]
        after = page[-1].digest
    if not gone and not record.encoded:
        return False
    term.write(batch=None, packet=b"", removed=gone or [record.digest])
    return True
