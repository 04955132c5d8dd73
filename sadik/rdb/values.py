"""Reads one value in any of its encodings."""

from __future__ import annotations

import math
import string
from collections.abc import Callable
from functools import partial
from typing import Final

from sadik.kernels import rdb as kernel
from sadik.rdb import format
from sadik.rdb.model import RdbHash, RdbList, RdbSet, RdbSortedSet, RdbValue
from sadik.rdb.packed import intset_items, ziplist_items, zipmap_items
from sadik.rdb.source import STEP, RdbSource, Reading, Unpack
from sadik.rdb.streams import read_stream

_NAME_LETTERS: Final = string.ascii_uppercase + string.ascii_lowercase + string.digits + "-_"
_SPECIAL_SCORES: Final = {253: b"nan", 254: b"inf", 255: b"-inf"}
_PLAIN_NODE: Final = 1
_PACKED_NODE: Final = 2

ValueReader = Callable[[RdbSource], Reading[RdbValue | None]]
"""A function that reads one value. It returns None for a skipped type, and notes it in ``omitted``."""


def _add[T](source: RdbSource, elements: dict[bytes, T], pairs: list[tuple[bytes, T]]) -> None:
    count = len(elements) + len(pairs)
    elements.update(pairs)
    if len(elements) < count:
        raise source.error("a collection has a duplicate element")


def _read_pairs[T](source: RdbSource, read: Callable[[], T]) -> Reading[dict[bytes, T]]:
    """Read a count and as many names. ``read`` reads the value behind each name."""
    elements: dict[bytes, T] = {}
    for step in source.steps():
        _add(source, elements, [(source.string(), read()) for _ in step])
        yield
    return elements


def _parse_pairs[T](
    source: RdbSource, names: list[bytes], texts: list[bytes], parse: Callable[[bytes], T]
) -> Reading[dict[bytes, T]]:
    elements: dict[bytes, T] = {}
    for at in range(0, len(names), STEP):
        _add(
            source, elements, list(zip(names[at : at + STEP], map(parse, texts[at : at + STEP]), strict=True))
        )
        yield
    return elements


def _string(source: RdbSource) -> Reading[bytes]:
    yield
    return source.string()


# Lists and sets.


def _list(source: RdbSource) -> Reading[RdbList]:
    items: list[bytes] = []
    for step in source.steps():
        items += [source.string() for _ in step]
        yield
    return RdbList(items)


def _packed_list(kind: int, source: RdbSource) -> Reading[RdbList]:
    items: list[bytes] = []
    for _ in range(1 if kind == format.LIST_ZIPLIST else source.length()):
        if kind != format.LIST_LISTPACKS:
            items += source.items(ziplist_items)
        elif (node := source.length()) == _PACKED_NODE:
            items += source.items(kernel.listpack_items)
        elif node == _PLAIN_NODE:
            items.append(source.string())
        else:
            raise source.error(f"unknown list node type {node}")
        yield
    return RdbList(items)


def _set(source: RdbSource) -> Reading[RdbSet]:
    return RdbSet(list((yield from _read_pairs(source, bytes))))


def _packed_set(unpack: Unpack, source: RdbSource) -> Reading[RdbSet]:
    items = source.items(unpack)
    yield from _parse_pairs(source, items, items, len)
    return RdbSet(items)


# Sorted sets.


def _score(source: RdbSource, raw: bytes | float) -> float:
    try:
        score = float(raw)
    except ValueError:
        score = math.nan
    if math.isnan(score):
        raise source.error("a score is not a number")
    return score


def _text_score(source: RdbSource) -> float:
    length = source.byte()
    return _score(source, _SPECIAL_SCORES.get(length) or source.take(length))


def _binary_score(source: RdbSource) -> float:
    return _score(source, format.DOUBLE.unpack(source.take(8))[0])


def _sorted_set(read_score: Callable[[RdbSource], float], source: RdbSource) -> Reading[RdbSortedSet]:
    return RdbSortedSet((yield from _read_pairs(source, partial(read_score, source))))


def _packed_sorted_set(unpack: Unpack, source: RdbSource) -> Reading[RdbSortedSet]:
    items = source.items(unpack, 2)
    return RdbSortedSet((yield from _parse_pairs(source, items[::2], items[1::2], partial(_score, source))))


# Hashes.


def _hash(source: RdbSource) -> Reading[RdbHash]:
    return RdbHash((yield from _read_pairs(source, source.string)))


def _packed_hash(unpack: Unpack, source: RdbSource) -> Reading[RdbHash]:
    items = source.items(unpack, 2)
    return RdbHash((yield from _parse_pairs(source, items[::2], items[1::2], bytes)))


def _add_field(source: RdbSource, result: RdbHash, name: bytes, value: bytes, at_ms: int) -> None:
    if not -1 <= at_ms < 1 << 63:
        raise source.error("the expiry of a field is out of range")
    _add(source, result.fields, [(name, value)])
    if at_ms != -1:
        result.expiries[name] = at_ms


def _expiring_hash(source: RdbSource) -> Reading[RdbHash]:
    result, earliest = RdbHash({}), source.time()
    for step in source.steps():
        for _ in step:
            later = source.length()
            _add_field(
                source, result, source.string(), source.string(), earliest + later - 1 if later else -1
            )
        yield
    return result


def _packed_expiring_hash(source: RdbSource) -> Reading[RdbHash]:
    result, _earliest, items = RdbHash({}), source.time(), source.items(kernel.listpack_items, 3)
    for at in range(0, len(items), 3):
        name, value, time = items[at : at + 3]
        if not time.isdigit() or len(time) > 19:
            raise source.error("the expiry of a field is not a number")
        _add_field(source, result, name, value, int(time) or -1)
        if not at % STEP:
            yield
    return result


def _valkey_expiring_hash(source: RdbSource) -> Reading[RdbHash]:
    result = RdbHash({})
    for step in source.steps():
        for _ in step:
            _add_field(source, result, source.string(), source.string(), source.time())
        yield
    return result


# Values that are skipped.


def module_name(source: RdbSource) -> str:
    """Read a module's id, which has nine letters of six bits, and ten bits of a version."""
    number = source.length()
    return "".join(_NAME_LETTERS[number >> shift & 63] for shift in range(58, 9, -6))


def skip_module_data(source: RdbSource) -> Reading[None]:
    """Skip a module's data. Tags 1 and 2 are integers, 3 to 5 are float, double and string, and 0 ends it."""
    while tag := source.length():
        if tag <= 2:
            source.length()
        elif tag <= 4:
            source.take(4 if tag == 3 else 8)
        elif tag == 5:
            source.skip_string()
        else:
            raise source.error(f"unknown tag {tag} in module data")
        yield


def skip_key_metadata(source: RdbSource) -> Reading[None]:
    source.omitted.append("the metadata that a module has attached to a key")
    for _ in range(source.length()):
        source.take(4)
        yield from skip_module_data(source)
        yield


def _module_value(source: RdbSource) -> Reading[None]:
    source.omitted.append(f"a value of the module type {module_name(source)}")
    yield from skip_module_data(source)


def _array(source: RdbSource) -> Reading[None]:
    """Skip an array. Each element has an index and a tag: string, integer, double or short string."""
    source.omitted.append("a value of the type array")
    steps, has_cursor = source.steps(), source.length()
    if has_cursor:
        source.length()
    for step in steps:
        for _ in step:
            _index, tag = source.length(), source.length()
            if tag in (0, 3):
                source.skip_string()
            elif tag in (1, 2):
                source.take(8)
            else:
                raise source.error(f"unknown array tag {tag}")
        yield


_COMMON_READERS: Final[dict[int, ValueReader]] = {
    format.STRING: _string,
    format.LIST: _list,
    format.LIST_ZIPLIST: partial(_packed_list, format.LIST_ZIPLIST),
    format.LIST_ZIPLISTS: partial(_packed_list, format.LIST_ZIPLISTS),
    format.LIST_LISTPACKS: partial(_packed_list, format.LIST_LISTPACKS),
    format.SET: _set,
    format.SET_INTSET: partial(_packed_set, intset_items),
    format.SET_LISTPACK: partial(_packed_set, kernel.listpack_items),
    format.SORTED_SET: partial(_sorted_set, _binary_score),
    format.SORTED_SET_TEXT: partial(_sorted_set, _text_score),
    format.SORTED_SET_ZIPLIST: partial(_packed_sorted_set, ziplist_items),
    format.SORTED_SET_LISTPACK: partial(_packed_sorted_set, kernel.listpack_items),
    format.HASH: _hash,
    format.HASH_ZIPMAP: partial(_packed_hash, zipmap_items),
    format.HASH_ZIPLIST: partial(_packed_hash, ziplist_items),
    format.HASH_LISTPACK: partial(_packed_hash, kernel.listpack_items),
    format.STREAM: partial(read_stream, format.STREAM),
    format.STREAM_WITH_COUNTS: partial(read_stream, format.STREAM_WITH_COUNTS),
    format.STREAM_WITH_ACTIVITY: partial(read_stream, format.STREAM_WITH_ACTIVITY),
    format.MODULE: _module_value,
}
_REDIS_READERS: Final[dict[int, ValueReader]] = {
    **_COMMON_READERS,
    format.EXPIRING_HASH: _expiring_hash,
    format.EXPIRING_HASH_LISTPACK: _packed_expiring_hash,
    format.STREAM_WITH_PRODUCERS: partial(read_stream, format.STREAM_WITH_PRODUCERS),
    format.STREAM_WITH_NACKS: partial(read_stream, format.STREAM_WITH_NACKS),
    format.ARRAY: _array,
}
_VALKEY_READERS: Final[dict[int, ValueReader]] = {
    **_COMMON_READERS,
    format.VALKEY_EXPIRING_HASH: _valkey_expiring_hash,
}


def reader_of(source: RdbSource, kind: int, version: int) -> ValueReader:
    """The reader for the type that has just been read. A type keeps its meaning in later versions."""
    # RedisShake gives each payload version 6. Redis has used the number of Valkey's type only in version 12.
    is_valkey = version >= format.VALKEY_9 or (
        kind == format.VALKEY_EXPIRING_HASH and version < format.REDIS_7_4
    )
    reader = (_VALKEY_READERS if is_valkey else _REDIS_READERS).get(kind)
    if reader is not None:
        return reader
    reason = f"the type {kind} is unknown"
    if version > format.REDIS_8_8 and version != format.VALKEY_9:
        reason += f"; RDB version {version} is newer than those of Redis 8.8 and Valkey 9.1"
    raise source.error(reason, back=1)
