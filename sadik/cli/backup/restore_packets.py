"""Splits the packets of a restore, so that they pass a proxy's limit on request bodies."""

from __future__ import annotations

from array import array
from collections.abc import Container
from typing import Final

from sadik.features.consistent.restoring import marked
from sadik.kernels import packets
from sadik.node.data.items import EXCHANGE, Item, encode_items, key_bytes

BODY_BYTES_MAX: Final = 1 << 20
"""The default limit of nginx and of its Kubernetes ingress."""


def halves(packet: bytes, *, is_consistent: bool) -> tuple[bytes, bytes] | None:
    """Split a packet into two with the same effect if sent in order. Returns None if impossible."""
    if not is_consistent:
        batch = packets.decode_sets([packet])[0]
        if not (middle := batch.count // 2):
            return None
        numbers = array("i", range(batch.count))
        return packets.pass_sets(batch, numbers[:middle], EXCHANGE), packets.pass_sets(
            batch, numbers[middle:], EXCHANGE
        )
    # In a strongly consistent bucket, elements follow their key, which is unfinished until its last packet.
    items = items_in(packet)
    keys = [index for index, item in enumerate(items) if key_name(item) == item[1]]
    if len(keys) > 1:
        middle = keys[len(keys) // 2]
        first, second = items[:middle], items[middle:]
    elif len(items) > 2:
        (digest, name, stored), middle = items[0], (len(items) + 1) // 2
        first = [(digest, name, marked(stored, is_unfinished=True)), *items[1:middle]]
        second = [items[0], *items[middle:]]
    else:
        return None
    return encode_items(first, EXCHANGE), encode_items(second, EXCHANGE)


def without_keys(packet: bytes, names: Container[bytes]) -> tuple[bytes, int]:
    """Remove some keys and their elements. Returns the rest, which may be empty, and the number removed."""
    items = items_in(packet)
    kept = [item for item in items if key_name(item) not in names]
    return encode_items(kept, EXCHANGE) if kept else b"", len(items) - len(kept)


def items_in(packet: bytes) -> list[Item]:
    batch = packets.decode_sets([packet])[0]
    return [(batch.digest(index), batch.name(index), batch.payload(index)) for index in range(batch.count)]


def key_name(item: Item) -> bytes:
    """The record name of the key to which an item belongs."""
    return item[1][: key_bytes(item[1])]
