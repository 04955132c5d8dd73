"""The Redis Cluster slot map: the master of each slot, and the CLUSTER replies that describe it.

The slots of a partition belong to its first live primary, which coordinates their updates. A map lists no
replicas. In Redis a node is either a master or a replica, and every node of Sadik is a master of some slots.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import cached_property
from hashlib import blake2b
from itertools import pairwise
from typing import Final, NamedTuple

import numpy as np
import numpy.typing as npt

from sadik.commands.core.replies import encode
from sadik.commands.core.values import Reply, Verbatim
from sadik.ids import NodeId
from sadik.kernels import digest, resp
from sadik.members.view import Targets, View
from sadik.settings import Address

_ID_BYTES: Final = 20
"""The length of a node's id. Clients expect 40 hexadecimal digits."""


class Master(NamedTuple):
    """A node as Redis Cluster clients see it."""

    node: NodeId
    id: str
    address: Address

    @property
    def endpoint(self) -> str:
        """``host:port``. Redis writes an IPv6 address without brackets."""
        return f"{self.address.host}:{self.address.port}"


def id_of(cluster_id: str, node: NodeId) -> str:
    """The id of a node in Redis Cluster. It stays the same over restarts."""
    return blake2b(f"{cluster_id} {node}".encode(), digest_size=_ID_BYTES).hexdigest()


class SlotMap:
    """A map from slots to masters. It never changes, so each reply is encoded once.

    Args:
        targets: The replicas of the bucket that the map is for.
        masters: The nodes that have a Redis Cluster port, including this node.
        degraded: Nodes that should not coordinate.
        partition: The partition of a ``together`` bucket. Its master gets all slots.
        leader_order: For a strongly consistent bucket, each partition's replicas in order of leader
            preference.
    Attributes:
        masters: The nodes that are up, sorted by name.
        me: The number of this node in ``masters``.
        owners: The number of the master of each partition.
        epoch: The version of the layout.
    """

    def __init__(
        self,
        view: View,
        targets: Targets,
        me: NodeId,
        masters: Mapping[NodeId, Master],
        degraded: Collection[NodeId] = (),
        partition: int | None = None,
        leader_order: npt.NDArray[np.uint16] | None = None,
    ) -> None:
        primaries = targets.primaries if leader_order is None else leader_order
        up = {node for node, is_up in zip(view.nodes, view.up, strict=True) if is_up and node in masters}
        self.masters = [masters[node] for node in sorted({*up, me})]
        numbers = {master.node: number for number, master in enumerate(self.masters)}
        self.me = numbers[me]
        self.epoch = view.layout.version
        self._slots_each = digest.SLOTS >> view.partition_bits
        self._encoded: dict[tuple[str, int], bytes] = {}
        number_of = np.array([numbers.get(node, -1) for node in view.nodes], dtype=np.int64)
        healthy_number_of = np.where([node in degraded for node in view.nodes], -1, number_of)
        owners = np.full(1 << view.partition_bits, -1, dtype=np.int64)
        # Any node accepts any request. So if no primary is available, a fallback serves the slots, and as a
        # last resort this node.
        for candidates, number in (
            (primaries, healthy_number_of),
            (primaries, number_of),
            (view.order, number_of),
        ):
            rows = np.flatnonzero(owners < 0)
            if candidates.size and rows.size:
                numbered = number[candidates[rows]]
                owners[rows] = numbered[np.arange(len(rows)), (numbered >= 0).argmax(axis=1)]
        if partition is not None:
            owners[:] = owners[partition % len(owners)]
        self.owners: npt.NDArray[np.int64] = np.where(owners < 0, self.me, owners)

    def master_of(self, slot: int) -> Master:
        return self.masters[int(self.owners[self.partition_of(slot)])]

    def partition_of(self, slot: int) -> int:
        return slot // self._slots_each

    @cached_property
    def own_partitions(self) -> npt.NDArray[np.bool_]:
        """A mask of the partitions that this node serves."""
        mask: npt.NDArray[np.bool_] = self.owners == self.me
        return mask

    @cached_property
    def own_slots(self) -> bytes:
        """One byte for each slot: 1 if this node serves it, and otherwise 0."""
        return np.repeat(self.own_partitions, self._slots_each).tobytes()

    def share_of(self, count: int) -> int:
        """This node's part of a number, by its slots. The parts of all masters add up to the number."""
        before, own = int((self.owners < self.me).sum()), int(self.own_partitions.sum())
        return count * (before + own) // len(self.owners) - count * before // len(self.owners)

    @cached_property
    def ranges(self) -> list[tuple[int, int, int]]:
        """First slot, last slot and master of each range. Neighbours with the same master are one range."""
        starts = np.flatnonzero(np.diff(self.owners, prepend=-1))
        bounds = pairwise([*(starts * self._slots_each).tolist(), digest.SLOTS])
        owners = self.owners[starts].tolist()
        return [(first, stop - 1, owner) for (first, stop), owner in zip(bounds, owners, strict=True)]

    @cached_property
    def ranges_by_master(self) -> list[list[tuple[int, int]]]:
        """First and last slot of the ranges of each master."""
        by_master: list[list[tuple[int, int]]] = [[] for _ in self.masters]
        for first, last, owner in self.ranges:
            by_master[owner].append((first, last))
        return by_master

    def reply(self, name: str, protocol: int) -> bytes:
        """The reply to CLUSTER ``name``: slots, shards or nodes."""
        encoded = self._encoded.get((name, protocol))
        if encoded is None:
            make = {"slots": self._slots, "shards": self._shards, "nodes": self._nodes}[name]
            encoded = self._encoded[name, protocol] = make(protocol)
        return encoded

    def _slots(self, protocol: int) -> bytes:
        nodes = [
            encode([master.address.host, master.address.port, master.id, {}], protocol)
            for master in self.masters
        ]
        return resp.array(
            [b"*3\r\n:%d\r\n:%d\r\n%b" % (first, last, nodes[owner]) for first, last, owner in self.ranges]
        )

    def _shards(self, protocol: int) -> bytes:
        shards: list[Reply] = []
        for master, ranges in zip(self.masters, self.ranges_by_master, strict=True):
            node: Reply = {
                "id": master.id,
                "port": master.address.port,
                "ip": master.address.host,
                "endpoint": master.address.host,
                "role": "master",
                "replication-offset": 0,
                "health": "online",
            }
            shards.append({"slots": [end for ends in ranges for end in ends], "nodes": [node]})
        return encode(shards, protocol)

    def _nodes(self, protocol: int) -> bytes:
        lines = []
        for number, (master, ranges) in enumerate(zip(self.masters, self.ranges_by_master, strict=True)):
            flags = "myself,master" if number == self.me else "master"
            slots = "".join(f" {first}" if first == last else f" {first}-{last}" for first, last in ranges)
            # The port of the cluster bus is 0, because Sadik has no such bus.
            lines.append(f"{master.id} {master.endpoint}@0 {flags} - 0 0 {self.epoch} connected{slots}\n")
        return encode(Verbatim("".join(lines)), protocol)
