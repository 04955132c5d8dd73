"""Compatibility with version 0.5.0 for the puts of embedded nodes, during a rolling upgrade.

That version cannot carry causal contexts in a batch, and forwards each put in its own WRITE message.
``request_batcher.py`` uses this protocol while such a node may be connected.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from sadik.comms.messages import Kind, Packed, decoded, encode
from sadik.comms.peers import Peers
from sadik.errors import InvalidRequest, ProtocolError, SadikError, Unavailable
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import contexts
from sadik.node.buckets.quorum_names import Quorum
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.coordinator.key_routing import Routing
from sadik.node.coordinator.writes import encode_put
from sadik.node.data.items import key_of
from sadik.node.quorums.options import RequestOptions


class Write(Packed, frozen=True):
    """The WRITE request. A ``payload`` of None is a delete, and a timeout of 0 selects the default.

    ``metadata`` and ``pw`` are always empty, because an embedded put has neither. The writes of servers may
    have them, but also have a further field, for which ``serve`` rejects them.
    """

    bucket: bytes
    key: bytes
    payload: bytes | None
    context: bytes | None
    metadata: bytes
    w: Quorum | None
    pw: int | None
    timeout_ms: int
    ttl_ms: int | None
    layout: int = 0


class Written(Packed, frozen=True):
    """The reply to WRITE: the result of ``Contexts.write``."""

    context: bytes | None


def _outcome_of(reply: bytes, node: NodeId) -> bytes | Unavailable:
    """Return the context in a reply to WRITE, or an error if the reply is malformed."""
    try:
        return decoded(reply, Written).context or b""
    except ProtocolError as error:
        return Unavailable(f"node {node}: {error}; may have been applied", maybe_applied=True)


class OlderNodes:
    """Sends and answers WRITE messages."""

    def __init__(
        self, batches: BatchCoordinator, routing: Routing, buckets: BucketRegistry, peers: Peers
    ) -> None:
        self._batches, self._routing, self._buckets, self._peers = batches, routing, buckets, peers

    def forward(
        self,
        batch: columns.Batch,
        index: int,
        options: RequestOptions | None,
        deadline_ns: int,
        done: Callable[[bytes | Exception], None],
    ) -> bool:
        """Forward a put in a WRITE message if a peer may be too old for contexts in a batch.

        Returns:
            False if this does not apply to the operation, if its bucket is paused so that it must wait, or if
            no other node is to coordinate it. ``done`` is then not called.
        """
        batches, bucket = self._batches, self._buckets.of_record(batch.name(index))
        if batch.kinds[index] != columns.CONTEXT_PUT or bucket.is_paused or batches.may_forward_contexts():
            return False
        key = key_of(batch.name(index))
        if (replica := self._routing.replica_for(bucket.name, key)) is None:
            return False
        context, value, _ = contexts.decode_put(batch.payload(index))
        w = options.w if options else None
        left_ms = max((deadline_ns - batches.now_ns()) // 1_000_000, 1)
        ttl_ms = memoryview(batch.ttl_ms).cast("q")[index]
        write = Write(
            bucket=bucket.name,
            key=key,
            payload=value,
            context=context,
            metadata=b"",
            w=w,
            pw=None,
            timeout_ms=left_ms,
            ttl_ms=ttl_ms if ttl_ms > 0 else None,
            layout=batches.layout_mark,
        )

        def on_reply(reply: bytes | Exception) -> None:
            done(reply if isinstance(reply, Exception) else _outcome_of(reply, replica))

        try:
            self._peers.ask(replica, Kind.WRITE, encode(write), left_ms, on_reply, round_trips=0)
        except SadikError as error:
            done(error)
        return True

    def serve(
        self, add: Callable[[int, bytes, bytes, bytes, RequestOptions, int | None], Awaitable[bytes]]
    ) -> None:
        """Answer WRITE messages. ``add`` is ``RequestBatcher.add``."""

        async def on_write(sender: NodeId, payload: bytes) -> bytes:
            write = decoded(payload, Write)
            if len(encode(write)) != len(payload):
                # The decoder skips unknown fields. These may hold a condition, which must not be ignored.
                # Servers forward their writes as commands instead, in CALLS (``transactions/calls.py``).
                raise InvalidRequest(
                    "unsupported fields in a WRITE message (expected a CALLS message); nothing was done"
                )
            self._batches.check_layout(sender, write.layout)
            options = RequestOptions(w=write.w, timeout_ms=write.timeout_ms or None)
            put = encode_put(write.context or b"", write.payload)
            context = await add(columns.CONTEXT_PUT, write.bucket, write.key, put, options, write.ttl_ms)
            return encode(Written(context or None))

        self._peers.serve(Kind.WRITE, on_write)
