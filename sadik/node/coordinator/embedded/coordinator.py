"""Dynamo's interface: ``get(key)`` and ``put(key, value, context)`` (Dynamo 4.1, 4.5).

A get waits for R replicas. It returns every value that no other value supersedes, with a causal context that
covers these versions. Read repair updates stale replicas afterwards.

A put replaces the versions that its context covers, keeps the others as siblings, and returns once W replicas
have stored the result. Fallback nodes substitute for replicas that are down (Dynamo 4.6).

``Coordinator`` is the entry point of embedded nodes, and only validates arguments. The requests of one turn
become a batch (``request_batcher.py``), which ``batches.py`` coordinates exactly like the batches of Redis
and HTTP clients.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from sadik.config import LimitsConfig
from sadik.errors import InvalidRequest
from sadik.kernels import batch as columns
from sadik.node.buckets.quorum_names import Quorum
from sadik.node.coordinator.context_operations import decode_siblings
from sadik.node.coordinator.embedded.request_batcher import RequestBatcher
from sadik.node.coordinator.key_routing import Routing
from sadik.node.coordinator.writes import check_payload, encode_put
from sadik.node.quorums.options import RequestOptions, parse_options

DEFAULT_BUCKET: Final = b"0"


class Siblings(NamedTuple):
    """The concurrent values of a key, newest first, and the context with which a write replaces them."""

    values: list[bytes]
    context: bytes


class Coordinator:
    """Reads and writes single keys of eventually consistent buckets.

    R and W default to the bucket's, or else to a majority. Options are validated as text, by the parser of
    the other interfaces, so that all accept the same values.
    """

    def __init__(self, requests: RequestBatcher, routing: Routing, limits: LimitsConfig) -> None:
        self._add, self._routing, self._limits = requests.add, routing, limits

    async def get(
        self,
        key: bytes,
        *,
        bucket: bytes = DEFAULT_BUCKET,
        r: Quorum | None = None,
        timeout_ms: int | None = None,
    ) -> Siblings:
        """Read a key from R replicas. Raises ``Unavailable`` if fewer respond in time."""
        require_bytes(bucket=bucket, key=key)
        options = self._options(bucket, "r", r, timeout_ms)
        siblings, context = decode_siblings(await self._add(columns.CONTEXT_GET, bucket, key, b"", options))
        return Siblings([sibling.payload for sibling in siblings], context)

    async def put(
        self,
        key: bytes,
        value: bytes,
        context: bytes | None = None,
        *,
        bucket: bytes = DEFAULT_BUCKET,
        w: Quorum | None = None,
        ttl_ms: int | None = None,
        timeout_ms: int | None = None,
    ) -> bytes | None:
        """Store a value on W replicas, in place of the values that were read with ``context``.

        Args:
            ttl_ms: The value expires after this time. By default the bucket's ``ttl_ms`` applies.
        Returns:
            The context for a further write, or None if siblings remain.
        Raises:
            InvalidRequest: An argument is invalid, or a limit is reached. Nothing was written.
            Unavailable, StorageError: The write may still take effect if the error has ``maybe_applied``.
        """
        require_bytes(bucket=bucket, key=key, value=value, context=b"" if context is None else context)
        check_payload(value, self._limits.value_bytes_max)
        payload, options = encode_put(context or b"", value), self._options(bucket, "w", w, timeout_ms)
        if ttl_ms is not None:
            ttl_ms = parse_options([("ttl_ms", str(ttl_ms))]).ttl_ms
        return await self._add(columns.CONTEXT_PUT, bucket, key, payload, options, ttl_ms) or None

    async def delete(
        self,
        key: bytes,
        context: bytes,
        *,
        bucket: bytes = DEFAULT_BUCKET,
        w: Quorum | None = None,
        timeout_ms: int | None = None,
    ) -> bytes | None:
        """Like ``put``, but write a tombstone. Values that ``context`` has not seen survive."""
        require_bytes(bucket=bucket, key=key, context=context)
        payload, options = encode_put(context, None), self._options(bucket, "w", w, timeout_ms)
        return await self._add(columns.CONTEXT_PUT, bucket, key, payload, options) or None

    def _options(
        self, bucket: bytes, name: str, quorum: Quorum | None, timeout_ms: int | None
    ) -> RequestOptions | None:
        if quorum is None and timeout_ms is None:
            return None
        given = {name: quorum, "timeout_ms": timeout_ms}
        options = parse_options((option, str(value)) for option, value in given.items() if value is not None)
        self._routing.check_options(bucket, options)
        return options


def require_bytes(**arguments: object) -> None:
    for name, value in arguments.items():
        if not isinstance(value, bytes):
            raise InvalidRequest(f"{name} must be bytes, not {type(value).__name__}")
