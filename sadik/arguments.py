"""Validates public arguments, to catch mistakes that Python would silently accept.

Python iterates over a string as it does over a list, and text that cannot be encoded as UTF-8 would fail only
deep inside a call. Public functions that take a collection, or text as bytes, therefore check the argument
here.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from typing import Any, Final

from sadik.errors import InvalidRequest

_STRING_TYPES: Final = (str, bytes, bytearray, memoryview)
_COLLECTION_TYPES: Final[frozenset[object]] = frozenset({dict, frozenset, list, set, tuple})
"""The usual collection types. A lookup here is ten times as fast as a check of the abstract classes."""


def several[Given: Iterable[Any] | Container[Any]](given: Given, what: str) -> Given:
    """Return ``given`` if it is a collection. ``what`` names its items in the error message.

    Raises:
        InvalidRequest: It is a single string, or no collection.
    """
    if type(given) in _COLLECTION_TYPES:
        return given
    if isinstance(given, _STRING_TYPES) or not isinstance(given, Iterable | Container):
        raise InvalidRequest(f"{what} must be a list, not {type(given).__name__}")
    return given


def by_key[MappingT: Mapping[Any, Any]](given: MappingT, what: str) -> MappingT:
    """Return ``given`` if it is a mapping. ``what`` names its values in the error message.

    Raises:
        InvalidRequest: It is no mapping.
    """
    if not isinstance(given, Mapping):
        raise InvalidRequest(f"{what} must be a dict, not {type(given).__name__}")
    return given


def as_bytes(given: bytes | str, what: str) -> bytes:
    """Return bytes unchanged, and text as UTF-8. Errors never show the value, which may be secret.

    Raises:
        InvalidRequest: It is neither bytes nor text, or the text has a lone surrogate.
    """
    if isinstance(given, bytes):
        return given
    if not isinstance(given, str):
        raise InvalidRequest(f"{what} must be bytes or text, not {type(given).__name__}")
    try:
        return given.encode()
    except UnicodeEncodeError:
        raise InvalidRequest(
            f"{what} contains a lone surrogate, which cannot be encoded as UTF-8; pass bytes instead"
        ) from None
