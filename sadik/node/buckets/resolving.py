"""Calls the conflict resolvers of buckets (``causality/resolvers.py``), and reports their failures clearly.

A node that lacks a bucket's resolver still stores and repairs that bucket. Only its reads of keys with
siblings fail.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from sadik.causality.resolvers import Resolver, load_resolver
from sadik.errors import InvalidRequest
from sadik.kernels import versions
from sadik.node.buckets.bucket import Bucket

log = logging.getLogger("sadik.resolvers")

_REASON_CHARACTERS_MAX: Final = 300


class Resolvers:
    """The resolvers that one node has loaded.

    Attributes:
        node: The name of the node, for errors.
    """

    def __init__(self, node: str) -> None:
        self.node = node
        self._loaded: dict[str, Resolver] = {}
        self._logged: set[str] = set()

    def resolve(self, bucket: Bucket, siblings: Callable[[], list[versions.Value]]) -> bytes | None:
        """Reduce a key's siblings to one value; None with fewer than two, or with the default resolver.

        Raises:
            InvalidRequest: The resolver is missing, has raised an error, or has returned no bytes.
        """
        name = bucket.properties.resolver
        if not name or len(values := siblings()) < 2:
            return None
        return self._call(name, [value.payload for value in values])

    def try_resolve(self, bucket: Bucket, payloads: list[bytes]) -> bytes | None:
        """Reduce siblings to one value; None with the default resolver, or if the resolver fails."""
        with suppress(InvalidRequest):
            return self._call(name, payloads) if (name := bucket.properties.resolver) else None
        return None

    def _call(self, name: str, payloads: list[bytes]) -> bytes:
        if name not in self._loaded:
            try:
                self._loaded[name] = load_resolver(name)
            except InvalidRequest as error:
                raise self._failure(name, str(error), error) from error
        try:
            value = self._loaded[name](payloads)
        except (Exception, SystemExit) as error:
            reason = f"the resolver {name!r} raised {type(error).__name__}: {error}"
            raise self._failure(name, reason, error) from error
        if not isinstance(value, bytes):
            raise self._failure(name, f"the resolver {name!r} returned {type(value).__name__}, not bytes")
        return bytes(value)

    def _failure(self, name: str, reason: str, cause: BaseException | None = None) -> InvalidRequest:
        reason = " ".join(reason[:_REASON_CHARACTERS_MAX].split())
        if name not in self._logged:
            # Each read of the key fails again, so only the first failure is logged.
            self._logged.add(name)
            log.warning("cannot resolve siblings: %s", reason, exc_info=cause)
        return InvalidRequest(
            f"node {self.node} cannot resolve the siblings of this key: {reason}; "
            "SADIK.GET shows them, and SET replaces them"
        )
