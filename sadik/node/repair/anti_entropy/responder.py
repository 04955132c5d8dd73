"""The responder's side of an anti-entropy exchange (one Merkle tree comparison of two nodes).

``rounds.py`` passes each incoming request here. The responder is stateless: it answers from its
current data. ``comparison.py`` describes the protocol, and ``messages.py`` the requests and
their size limits. A request beyond these limits raises ``ProtocolError``.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import groupby, pairwise

from sadik.comms.messages import encode
from sadik.errors import ProtocolError
from sadik.kernels import merkle, replica, versions
from sadik.node.repair.anti_entropy import messages as messages
from sadik.node.repair.anti_entropy.local_replica import LocalReplica
from sadik.storage.engine import DIGEST_BYTES

_OTHER_LAYOUT = "the two nodes have different layouts at the moment"


class ExchangeResponder:
    """Answers the requests of a peer that compares its Merkle trees with this node's.

    Args:
        begin: Returns this node's own ``Begin``. A peer must have the same layout and bucket metadata.
    """

    def __init__(self, local_replica: LocalReplica, begin: Callable[[], messages.Begin]) -> None:
        self._local_replica = local_replica
        self._trees = local_replica.trees
        self._begin = begin

    def answer(self, request: messages.ExchangeRequest) -> bytes:
        """Return the encoded reply to a peer's request.

        Raises:
            ProtocolError: The request exceeds the limits.
            StorageError: The engine cannot answer.
        """
        match request:
            case messages.Begin():
                own_begin = self._begin()
                reason = messages.BUCKETS_DIFFER if request.layout == own_begin.layout else _OTHER_LAYOUT
                allowed = request == own_begin
                return encode(
                    messages.Begun("" if allowed else reason, self._trees.counts if allowed else [])
                )
            case messages.Roots():
                return encode(self._compare_roots(request))
            case messages.Nodes():
                return encode(self._children(request))
            case messages.Keys():
                leaves = _numbers(request.leaves, 4, messages.LEAVES_MAX, 1 << self._local_replica.bits)
                if len(request.after) not in (0, DIGEST_BYTES):
                    raise ProtocolError(f"the cursor has {len(request.after)} bytes, expected {DIGEST_BYTES}")
                return encode(self._local_replica.list_keys(request.n, leaves, request.after))
            case messages.Sets():
                return encode(self._items(request))
            case messages.Same():
                return encode(self._compare(request))

    def _compare_roots(self, request: messages.Roots) -> messages.Flags:
        """Compare the peer's roots with the local ones, and list the partitions with unreadable records."""
        partitions = _numbers(request.partitions, 2, messages.PARTITIONS_MAX, self._trees.partitions)
        peer_roots = messages.split(request.roots, merkle.HASH_BYTES)
        if len(peer_roots) != len(partitions):
            raise ProtocolError(
                f"the request has {len(peer_roots)} Merkle roots for {len(partitions)} partitions"
            )
        if request.layout != self._begin().layout:
            return messages.Flags(_OTHER_LAYOUT, b"")
        local_roots = messages.split(
            self._trees.roots(request.n, messages.pack(partitions, 4)), merkle.HASH_BYTES
        )
        flags = [
            int(local_root != root) if self._trees.are_built else messages.UNBUILT
            for local_root, root in zip(local_roots, peer_roots, strict=True)
        ]
        damaged = self._local_replica.unreadable_partitions()
        return messages.Flags("", bytes(flags), messages.pack([p for p in partitions if p in damaged], 2))

    def _children(self, request: messages.Nodes) -> messages.Children:
        """Return the hashes of the children of some inner tree nodes, unless the trees are being built."""
        shape = self._trees.tree(request.n, 0)
        if not 0 <= request.level < shape.depth:
            raise ProtocolError(f"invalid Merkle tree level {request.level}: expected 0 to {shape.depth - 1}")
        width = shape.width(request.level)
        nodes = _numbers(request.nodes, 4, messages.NODES_MAX, width * self._trees.partitions)
        hashes: list[bytes] = []
        unbuilt: list[int] = []
        for partition, group in groupby(nodes, lambda node: node // width):
            if self._trees.are_built:
                wanted = messages.pack([node % width for node in group], 4)
                hashes.append(self._trees.tree(request.n, partition).children(request.level, wanted))
            else:
                unbuilt.append(partition)
        return messages.Children(b"".join(hashes), messages.pack(unbuilt, 2))

    def _items(self, request: messages.Sets) -> messages.Items:
        """Return the local version sets that differ from the peer's, up to a page of bytes."""
        digests = messages.split(request.digests, DIGEST_BYTES)
        peer_fingerprints = messages.unpack(request.fingerprints, 8)
        listed_fingerprints = messages.unpack(request.listed, 8)
        are_aligned = len(digests) == len(peer_fingerprints) == len(listed_fingerprints)
        if not (are_aligned and 1 <= len(digests) <= messages.SETS_KEYS_MAX):
            raise ProtocolError(
                f"invalid request for version sets: {len(digests)} keys, "
                f"{len(peer_fingerprints)} current and {len(listed_fingerprints)} listed fingerprints"
            )
        status = bytearray()
        sets: list[tuple[bytes, bytes]] = []
        bytes_left, oversized = messages.PAGE_BYTES_MAX, 0
        for digest, peer_fingerprint, listed in zip(
            digests, peer_fingerprints, listed_fingerprints, strict=True
        ):
            local = self._local_replica.read_key(digest)
            bytes_left -= len(local.whole)
            if bytes_left < 0 and status:
                break
            if local.stored is None:
                status.append(messages.UNREADABLE)
            elif versions.fingerprint(digest, local.stored) == peer_fingerprint:
                status.append(messages.EQUAL)
            elif not self._local_replica.oversized.fits((digest, local.name, local.whole)):
                status.append(messages.UNREADABLE)
                oversized += 1
            else:
                status.append(messages.DIFFERENT if local.listed == listed else messages.CHANGED)
                sets.append((local.name, local.whole))
        return messages.Items(bytes(status), sets, oversized)

    def _compare(self, request: messages.Same) -> messages.Flags:
        """Check for each key whether the local version set has the peer's fingerprint."""
        count = len(request.digests) // DIGEST_BYTES
        if not 1 <= count <= messages.SAME_KEYS_MAX or len(request.fingerprints) != 8 * count:
            raise ProtocolError(
                f"invalid request: {count} keys and {len(request.fingerprints)} bytes of fingerprints"
            )
        if request.layout != self._begin().layout:
            return messages.Flags(_OTHER_LAYOUT, b"")
        stored = self._local_replica.engine.read_batch(count, request.digests, messages.PAGE_BYTES_MAX)
        # The read may end early, so only the first `taken` keys get a status. The kernel's status SAME has
        # the value of `messages.EQUAL`.
        compared = replica.compare_batch(stored.taken, request.digests, request.fingerprints, *stored[1:])
        return messages.Flags("", bytes(compared.status))


def _numbers(packed: bytes, size: int, count_max: int, below: int) -> list[int]:
    """Unpack and check a non-empty list of ascending numbers of ``size`` bytes each."""
    numbers = messages.unpack(packed, size)
    if not 1 <= len(numbers) <= count_max:
        raise ProtocolError(
            f"invalid request: expected 1 to {count_max} partitions or tree nodes, got {len(numbers)}"
        )
    if numbers[-1] >= below or any(first >= second for first, second in pairwise(numbers)):
        raise ProtocolError(f"invalid partition or tree node list: expected ascending numbers below {below}")
    return numbers
