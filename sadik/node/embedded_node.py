"""The node that ``open_node`` (``embedded.py``) yields, and the calls with which a program operates it.

``EmbeddedNode`` is the Dynamo core (``node.py``) without features or client listeners. It inherits ``get``,
``put`` and ``delete``, and adds what ``sadik-node`` offers over HTTP: layout changes, key listings, bucket
properties and a graceful stop. To *refill* a node is to copy its data back after it has lost its disk.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from sadik.config import NodeConfig
from sadik.env import platforms
from sadik.env.awaiting import end, until
from sadik.errors import InvalidRequest, Unavailable
from sadik.ids import NodeId
from sadik.members.node_changes import NodeChanges
from sadik.members.state import Presence
from sadik.members.view import View
from sadik.node.buckets.property_documents import decode_changes, properties_document, with_changes
from sadik.node.coordinator.embedded.coordinator import DEFAULT_BUCKET, require_bytes
from sadik.node.directory import DataDirectory
from sadik.node.environment import Environment
from sadik.node.joining import join_cluster
from sadik.node.keyspace.listing import BucketLister
from sadik.node.keyspace.property_changes import PropertyChanges
from sadik.node.node import Node

TIMEOUT_MS: Final = 30_000
_WATCH_INTERVAL_S: Final = 0.1
_PAGE_KEYS: Final = 1000
_PROPERTIES: Final = ("n", "r", "w", "pr", "pw", "home", "lww", "ttl_ms", "siblings_max")
"""The bucket properties that need no feature."""


class Member(NamedTuple):
    """A node of the cluster, as one node sees it.

    Attributes:
        state: ``alive``; ``suspect`` without a link, and ``dead`` after 30 s of that; ``left`` once removed.
        in_layout: The node has a share of the data.
    """

    name: str
    address: str
    zone: str
    state: Presence
    in_layout: bool


class EmbeddedNode(Node):
    """A node of ``open_node``. Other nodes can use its ``address`` as a seed."""

    address = ""

    def __init__(
        self,
        config: NodeConfig,
        environment: Environment,
        directory: DataDirectory,
        kept: Mapping[str, bytes],
    ) -> None:
        """``kept`` has the gossip tables that a seed sent when this node joined."""
        super().__init__(config, environment, directory, kept)
        members, store, timeout_ms = self.members, self.store, config.limits.request_timeout_ms
        self._stopping: asyncio.Task[None] | None = None
        # ``Node.open`` passes the first view to ``_on_view`` after this constructor has returned.
        self._was_in_layout = False
        self._add_pauses()
        self._listing = BucketLister(
            self.batches, store, self.peers, lambda: self.anti_entropy.is_complete, timeout_ms
        )
        self._property_changes = PropertyChanges(members, store, self.sync, self.pauses, self._has_keys)
        self._node_changes = NodeChanges(
            members, self.buckets.replica_counts, self.cluster_state.sync_layout, self.rebalancing.obstacle
        )

    # Membership.

    def list_members(self) -> list[Member]:
        """Return all nodes that this node knows of, by name."""
        return [
            Member(member["node"], member["peer"], member["zone"], member["state"], member["in_layout"])
            for member in self.members.members()
        ]

    async def add_nodes(self, *names: str | Iterable[str], timeout_ms: int = TIMEOUT_MS) -> None:
        """Add members to the layout, and wait until they have their data. Those already in it are skipped.

        Raises:
            InvalidRequest: The placement has failed.
            Unavailable: A needed node is down, or a wait has timed out. A committed change continues.
        """
        self._check_call(timeout_ms)
        await self._node_changes.add({*_names_in(names)}, timeout_ms)

    async def remove_nodes(
        self, *names: str | Iterable[str], force: bool = False, timeout_ms: int = TIMEOUT_MS
    ) -> None:
        """Remove live or dead nodes from the layout, and wait until the other nodes have their data.

        A live node keeps coordinating requests, and leaves the cluster permanently when it stops. A
        rebalancing that a dead node blocks is abandoned first.

        Args:
            force: Continue without a majority, and give up the writes that only the dead nodes have.
        Raises:
            InvalidRequest: A name is unknown, or no node would remain.
            Unavailable: As ``add_nodes``.
        """
        self._check_call(timeout_ms)
        await self._node_changes.remove({*_names_in(names)}, timeout_ms, force=force)

    # Buckets.

    async def list_keys(self, *, bucket: bytes = DEFAULT_BUCKET) -> AsyncIterator[bytes]:
        """Yield each key that has a value at some live replica, in no useful order.

        Raises:
            Unavailable: No intact replica of some partition can be reached.
        """
        require_bytes(bucket=bucket)
        cursor = 0
        while True:
            keys, cursor = await self._list_page(bucket, cursor)
            for key in keys:
                yield key
            if not cursor:
                return

    async def _list_page(self, bucket: bytes, cursor: int) -> tuple[list[bytes], int]:
        self._check_call()
        return await self._listing.page(bucket, cursor, _PAGE_KEYS, asks_all=True)

    async def _has_keys(self, bucket: bytes) -> bool:
        keys, cursor = await self._listing.page(bucket, 0, 1, asks_all=True)
        # A listing that is not finished may have keys on a later page.
        return bool(keys or cursor)

    def properties(self, *, bucket: bytes = DEFAULT_BUCKET) -> dict[str, Any]:
        """Return a bucket's properties. None stands for a default."""
        require_bytes(bucket=bucket)
        document = properties_document(self.buckets.properties(bucket))
        return {name: document.get(name) for name in _PROPERTIES}

    async def set_properties(
        self, *, bucket: bytes = DEFAULT_BUCKET, timeout_ms: int = TIMEOUT_MS, **changes: object
    ) -> dict[str, Any]:
        """Change bucket properties on all live nodes, and return all properties.

        A change of N waits for the rebalancing that it causes.

        Raises:
            InvalidRequest: A property is unknown or out of range.
            Unavailable: As ``add_nodes``, or a new home lacks some writes.
        """
        self._check_call(timeout_ms)
        if unknown := sorted(changes.keys() - self.properties(bucket=bucket).keys()):
            raise InvalidRequest(
                f"unknown property {unknown[0]!r} for an embedded node; available: {', '.join(_PROPERTIES)}"
            )
        try:
            document = decode_changes(msgspec.json.encode(changes))
        except TypeError as error:
            raise InvalidRequest(f"property values must be numbers, strings or dicts: {error}") from None
        change = partial(self._property_changes.change, bucket, document)
        known = self.buckets.properties(bucket)
        n = with_changes(known, document).n
        if n == known.n:
            await change()
        else:
            await self._node_changes.retry(change, timeout_ms)
        # A new N needs a layout change, which moves data.
        if any(resize.bucket == bucket for resize in self.members.state.layout.resized):
            await self._node_changes.wait_for_rebalancing(timeout_ms)
        await self.members.gossip_with_all()
        if "n" in changes and self.buckets.properties(bucket).n != n:
            raise Unavailable(
                "the change of n was reverted or overridden by another change; try again", maybe_applied=True
            )
        return self.properties(bucket=bucket)

    def _check_call(self, timeout_ms: int = TIMEOUT_MS) -> None:
        if not (isinstance(timeout_ms, int | float) and timeout_ms >= 0):
            raise InvalidRequest(f"timeout_ms must be a number of milliseconds, not {timeout_ms!r}")
        if not self.readiness.is_open:
            raise Unavailable(f"node {self.id} is not running; nothing was done")

    # Start and stop.

    async def stop(self) -> None:
        """Finish the requests in flight, notify the other nodes, and close. Further calls only wait."""
        self._stopping = self._stopping or asyncio.get_running_loop().create_task(self._stop())
        await asyncio.shield(self._stopping)

    async def _stop(self) -> None:
        self.readiness.is_open = False
        try:
            # Other nodes take over this node's keys, while it finishes the requests that it has accepted.
            await self.graceful_shutdown.begin()
            await self.barrier.requests_ended(self.config.drain_timeout_ms)
            await self.graceful_shutdown.finish()
            await self._leave_if_removed()
        finally:
            await self.close()
            # Closing the links can start further calls, whose timer must not stay in the caller's loop.
            await self.peers.stop()

    async def _leave_if_removed(self) -> None:
        """End the membership of a removed node, because tombstones accumulate while a member is down."""
        is_removed = self._was_in_layout and self.id not in self.members.state.layout.all_nodes
        # A node that the cluster has rejected (``fault``) stays a member.
        if not is_removed or self.members.fault:
            return
        are_hints_delivered = await self.handoff.wait(self.config.drain_timeout_ms / 1000)
        if are_hints_delivered:
            with suppress(InvalidRequest, Unavailable):
                await self.members.leave()

    def _on_view(self, view: View) -> None:
        super()._on_view(view)
        # ``view.me`` is -1 while this node is not in the layout.
        self._was_in_layout |= view.me >= 0

    async def _watch(self) -> None:
        """Enforce ``memory_max``, and stop if the cluster rejects this node. Membership logs the reason."""
        while self._stopping is None and not self.members.fault:
            if (limit := self.config.limits.memory_max) and (used := platforms.private_bytes()):
                self.store.memory.note(used, limit)
            await asyncio.sleep(_WATCH_INTERVAL_S)
        await self.stop()


@asynccontextmanager
async def run_node(
    config: NodeConfig, environment: Environment, join_timeout_ms: int
) -> AsyncIterator[EmbeddedNode]:
    """Join or found a cluster, and run a node in it for the duration of the block."""
    config = replace(config, rejoin_wait_ms=min(config.rejoin_wait_ms, join_timeout_ms // 2))
    async with AsyncExitStack() as cleanup:
        cleanup.callback(environment.worker.close)
        try:
            async with asyncio.timeout(join_timeout_ms / 1000):
                joined = await join_cluster(config, environment, EmbeddedNode.FEATURES)
        except TimeoutError:
            asked = ", ".join(map(str, config.seed_nodes))
            raise Unavailable(
                f"node {config.node_id} timed out after {join_timeout_ms} ms joining the cluster via seeds "
                f"{asked}"
            ) from None
        node = EmbeddedNode.open(config, environment, joined)
        cleanup.push_async_callback(node.stop)
        bound = await node.listen()
        node.address = str(config.advertise or bound)
        node.start(peer=node.address)
        cleanup.push_async_callback(end, asyncio.create_task(node._watch()))
        yield node


async def wait_until_serving(node: EmbeddedNode, others: Iterable[str], timeout_ms: int) -> None:
    """Return once a node sees the others in the layout, reaches its quorums, and has been refilled."""
    names = {*others}

    def obstacle() -> str:
        view = node.batches.view
        down = ", ".join(sorted(view.down))
        if not (view.layout.is_settled and names <= {*view.nodes} - {*view.down}):
            return "has not connected to all the nodes"
        if not node.readiness.ready():
            return f"is not ready: {node.readiness.degraded_reason or 'it cannot reach a quorum'}"
        if not node.anti_entropy.is_complete:
            cause = f", which needs the nodes that are down: {down}" if down else ""
            return f"has not yet copied its data from the other replicas{cause}"
        return ""

    if not await until(lambda: not obstacle(), timeout_ms, interval_s=0.02):
        raise Unavailable(f"timed out after {timeout_ms} ms: node {node.id} {obstacle()}")


def _names_in(given: Iterable[object]) -> Iterator[NodeId]:
    """Flatten arguments that are names, nodes, or lists of them."""
    for argument in given:
        if isinstance(name := getattr(argument, "id", argument), str):
            yield NodeId(name)
        elif isinstance(argument, Iterable) and not isinstance(argument, bytes):
            yield from _names_in(argument)
        else:
            raise InvalidRequest(f"a node name must be a string, not {type(argument).__name__}")
