"""Conflict resolvers reduce a key's siblings to one value. A bucket property names the resolver.

A resolver is a function in the entry points ``sadik.resolvers``. It gets two or more values, the newest
first, and returns the value that readers see. The siblings stay stored until a write replaces them.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from decimal import Decimal
from typing import Final, TypeAlias

from sadik.errors import InvalidRequest
from sadik.parts import RESOLVERS

Resolver: TypeAlias = Callable[[list[bytes]], bytes]

DEFAULT: Final = "newest"
_NUMBER: Final = re.compile(rb"[+-]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]{1,4})?")


def newest(values: list[bytes]) -> bytes:
    """The value that was written last. This is the default, and the kernels choose it without a call."""
    return values[0]


def oldest(values: list[bytes]) -> bytes:
    """The value that was written first."""
    return values[-1]


def greatest(values: list[bytes]) -> bytes:
    """The greatest of some decimal numbers, such as high scores."""
    if not all(map(_NUMBER.fullmatch, values)):
        raise ValueError("a sibling is not a decimal number")
    return max(values, key=lambda value: Decimal(value.decode()))


def load_resolver(name: str) -> Resolver:
    """The installed resolver of a name. Raises ``InvalidRequest`` if there is none, or if it is broken."""
    resolver: Resolver = RESOLVERS.load(name)
    if not callable(resolver):
        raise InvalidRequest(f"the resolver {name!r} must be a function, not {type(resolver).__name__}")
    return resolver
