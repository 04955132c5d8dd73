"""The client's routing table, from SADIK.LAYOUT: the primaries of each partition, and their addresses.

This module is compiled (``routes.pxd``).
"""

from __future__ import annotations

import logging
import sys
from array import array
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from typing import Final

import msgspec

from sadik.decoding import DECODE_ERRORS
from sadik.errors import InvalidRequest, ProtocolError
from sadik.hashing.address_hash import DEFAULT_LABEL, hash_with
from sadik.ids import NodeId, node_of
from sadik.kernels import digest as kernel
from sadik.kernels.buffers import Hasher
from sadik.settings import Address

log = logging.getLogger("sadik.client")

PARTITIONS_MAX: Final = 1 << 16


class _NodeDocument(msgspec.Struct):
    node: str
    resp: str | None = None
    up: bool = True
    demoted: bool = False
    site: str = ""


class _Document(msgspec.Struct):
    version: int
    partitions: int
    width: int
    nodes: list[_NodeDocument]
    assignment: bytes
    """The node numbers of all partitions, which JSON carries in base64."""
    cluster_id: str = ""
    placement: str = "digests"
    consistent: bool = False
    partition: int | None = None
    resolver: str = ""
    hash: str = DEFAULT_LABEL
    preferred: list[list[int]] = []
    site: str = ""
    local: bool = False
    tag: str = ""
    ttl_ms: int | None = None


@dataclass(frozen=True, slots=True)
class NodeAddress:
    """A node of the layout.

    Attributes:
        address: The address for clients; None if it is unknown.
        up: The node that sent the layout can reach this node, and has not demoted it.
        hint: The number that identifies the node in a context (``node_hint``).
    """

    node: NodeId
    address: Address | None
    up: bool
    hint: int
    site: str = ""


class Routes:
    """One version of the layout.

    Attributes:
        cluster: The id of the cluster.
        version: Rises with every change of the layout.
        nodes: The nodes, indexed by node number. A multi-process node has one entry per process.
        node_count: The number of distinct nodes.
        partitions: The number of partitions (Dynamo's Q), a power of two.
        is_strong: The client's bucket is strongly consistent.
        has_resolver: The client's bucket has a resolver other than the default.
        preferred: The nodes to ask for each partition, in the cluster's order; empty before version 0.6.0.
        site: The site of the node that sent the layout; empty if there is only one.
        is_local: The bucket's requests must stay in their client's site.
        tag: Works like an ETag: given it, a node sends the layout only after a change. Empty before version
            0.6.0.
        ttl_ms: The bucket's default TTL; None without one, and before version 0.7.0.
    """

    def __init__(
        self,
        version: int,
        partitions: int,
        nodes: tuple[NodeAddress, ...],
        width: int,
        assignment: array[int],
        cluster: str = "",
        placement: str = "digests",
        *,
        is_strong: bool = False,
        partition: int | None = None,
        has_resolver: bool = False,
        hash_label: str = DEFAULT_LABEL,
    ) -> None:
        """Take the parts of a layout.

        Args:
            assignment: Node numbers, row after row of ``width``, one row for each partition.
            placement: How the client's bucket places its keys: by ``digests``, ``tags`` or ``slots``.
            partition: The partition of all keys, if the client's bucket is ``together``.
            hash_label: The label of the cluster's hash.
        """
        self._hasher: Hasher | None = None
        self._has_hash = True
        if hash_label != DEFAULT_LABEL:
            try:
                self._hasher = hash_with(hash_label).hasher
            except InvalidRequest as error:
                self._has_hash = False
                _warn_once(str(error))
        self._placement, self._partition = placement, partition
        self.cluster = cluster
        self.is_strong = is_strong
        self.has_resolver = has_resolver
        self.version = version
        self.partitions = partitions
        self.nodes = nodes
        self.node_count = len({node_of(node.node) for node in nodes})
        self.preferred: list[list[int]] = []
        self.site, self.is_local, self.tag = "", False, ""
        self.ttl_ms: int | None = None
        self._width = width
        self._assignment = assignment
        self._shift = 65 - partitions.bit_length()

    @classmethod
    def decode(cls, document: object) -> Routes:
        """Decode the JSON of SADIK.LAYOUT. Unknown fields are ignored.

        Raises:
            ProtocolError: It is not such a document.
        """
        if not isinstance(document, bytes):
            raise ProtocolError("the node sent an invalid reply to SADIK.LAYOUT")
        try:
            layout = msgspec.json.decode(document, type=_Document)
        except DECODE_ERRORS as error:
            raise ProtocolError(f"invalid layout: {error}") from None
        assignment = array("H")
        partitions, width = layout.partitions, layout.width
        if not 1 <= partitions <= PARTITIONS_MAX or partitions & (partitions - 1) or width < 0:
            raise ProtocolError(f"invalid layout: {partitions} partitions with {width} nodes each")
        if len(layout.assignment) != partitions * width * assignment.itemsize:
            raise ProtocolError(
                f"invalid layout: the assignment has the wrong size, {len(layout.assignment)} bytes"
            )
        assignment.frombytes(layout.assignment)
        if sys.byteorder == "big":
            assignment.byteswap()
        if len(layout.preferred) not in (0, partitions):
            raise ProtocolError(
                f"invalid layout: it has preferred nodes for {len(layout.preferred)} partitions, not "
                f"{partitions}"
            )
        if not {*assignment}.union(*layout.preferred) <= {*range(len(layout.nodes))}:
            raise ProtocolError("invalid layout: a partition is assigned to an unknown node")
        nodes = tuple(
            NodeAddress(
                NodeId(node.node),
                _address(node.resp),
                node.up and not node.demoted,
                node_hint(node.node),
                node.site,
            )
            for node in layout.nodes
        )
        routes = cls(
            layout.version,
            partitions,
            nodes,
            width,
            assignment,
            layout.cluster_id,
            layout.placement,
            is_strong=layout.consistent,
            partition=None if layout.partition is None else layout.partition % partitions,
            has_resolver=bool(layout.resolver),
            hash_label=layout.hash,
        )
        routes.preferred, routes.site, routes.is_local = layout.preferred, layout.site, layout.local
        routes.tag, routes.ttl_ms = layout.tag, layout.ttl_ms
        return routes

    def primaries_of(self, bucket: bytes, key: bytes, digest: bytes) -> array[int]:
        """``primaries`` of a key of the client's bucket. ``digest`` is BLAKE3 of the key's address.

        The result is empty if it depends on a hash that is not installed here.
        """
        return self._row(self._partition_of(bucket, key, digest))

    def preferred_for(self, bucket: bytes, key: bytes, digest: bytes) -> Sequence[int]:
        """Return the nodes to ask for a key. Older nodes name only its primaries."""
        partition = self._partition_of(bucket, key, digest)
        return self.preferred[partition] if self.preferred and partition is not None else self._row(partition)

    def primaries(self, digest: bytes) -> array[int]:
        """The numbers of a key's primaries, in preference order. Empty if the layout has no nodes."""
        return self._row(int.from_bytes(digest[:8], "big") >> self._shift)

    def _row(self, partition: int | None) -> array[int]:
        if partition is None:
            return array("H")
        return self._assignment[partition * self._width : (partition + 1) * self._width]

    def _partition_of(self, bucket: bytes, key: bytes, digest: bytes) -> int | None:
        if self._partition is not None:
            return self._partition
        if self._placement == "slots":
            return kernel.key_slot(key) * self.partitions // kernel.SLOTS
        if not self._has_hash:
            return None
        if self._hasher is not None:
            digest = kernel.name_digest(kernel.address_name(bucket, key), b"", self._hasher)
        if self._placement == "tags":
            name, placed = kernel.address_name(bucket, key), bytearray(digest)
            rule = name[: 1 + len(bucket)]
            kernel.apply_tags(1, name, bytes(8), array("q", [len(name)]), placed, rule, self._hasher)
            digest = bytes(placed)
        return int.from_bytes(digest[:8], "big") >> self._shift


@cache
def _warn_once(reason: str) -> None:
    log.warning("cannot use the cluster's hash function, so requests may take an extra hop: %s", reason)


def node_hint(node: str) -> int:
    """The number by which a context names the node that answered a read."""
    return int.from_bytes(kernel.digest(node.encode())[:8], "big")


def _address(text: str | None) -> Address | None:
    # A node without a valid address is reached through the other nodes.
    try:
        address = Address.parse(text) if text else None
    except InvalidRequest:
        return None
    return address if address is not None and address.port else None
