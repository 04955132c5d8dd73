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
from sadik.node.repair.anti_entropy.messages import UINT16, UINT32, UINT64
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
                return encode(self._compare_metadata(request))
            case messages.Roots():
                return encode(self._compare_roots(request))
            case messages.Nodes():
                return encode(self._children(request))
            case messages.Keys():
                leaves = _numbers(request.leaves, UINT32, messages.LEAVES_MAX, 1 << self._local_replica.bits)
                if len(request.after) not in (0, DIGEST_BYTES):
                    raise ProtocolError(f"the cursor has {len(request.after)} bytes, expected {DIGEST_BYTES}")
                return encode(self._local_replica.list_keys(request.n, leaves, request.after))
            case messages.Sets():
                return encode(self._items(request))
            case messages.Same():
                return encode(self._compare_keys(request))

    def _compare_metadata(self, request: messages.Begin) -> messages.Begun:
        """Refuse the exchange unless the peer has the same layout and buckets."""
        own = self._begin()
        if request.layout != own.layout:
            return messages.Begun(_OTHER_LAYOUT, [])
        if request.buckets != own.buckets:
            return messages.Begun(messages.BUCKETS_DIFFER, [])
        return messages.Begun(refusal="", replication_factors=self._trees.replica_counts)

    def _compare_roots(self, request: messages.Roots) -> messages.Flags:
        """Compare the peer's roots with the local ones, and list the partitions with unreadable records."""
        partitions = _numbers(request.partitions, UINT16, messages.PARTITIONS_MAX, self._trees.partitions)
        peer_roots = messages.split(request.roots, merkle.HASH_BYTES)
        if len(peer_roots) != len(partitions):
            raise ProtocolError(
                f"the request has {len(peer_roots)} Merkle roots for {len(partitions)} partitions"
            )
        if request.layout != self._begin().layout:
            return messages.Flags(_OTHER_LAYOUT, b"")
        packed_roots = self._trees.roots(request.n, messages.pack(partitions, UINT32))
        if self._trees.are_built:
            pairs = zip(messages.split(packed_roots, merkle.HASH_BYTES), peer_roots, strict=True)
            flags = [messages.EQUAL if local == peer else messages.DIFFERENT for local, peer in pairs]
        else:
            flags = [messages.UNBUILT] * len(partitions)
        damaged = self._local_replica.unreadable_partitions()
        unreadable = messages.pack([p for p in partitions if p in damaged], UINT16)
        return messages.Flags(refusal="", flags=bytes(flags), unreadable=unreadable)

    def _children(self, request: messages.Nodes) -> messages.Children:
        """Return the hashes of the children of some inner tree nodes, unless the trees are being built."""
        shape = self._trees.tree(request.n, 0)
        if not 0 <= request.level < shape.depth:
            raise ProtocolError(f"invalid Merkle tree level {request.level}: expected 0 to {shape.depth - 1}")
        width = shape.width(request.level)
        nodes = _numbers(request.nodes, UINT32, messages.NODES_MAX, width * self._trees.partitions)
        hashes: list[bytes] = []
        unbuilt: list[int] = []
        for partition, group in groupby(nodes, lambda node: node // width):
            if self._trees.are_built:
                wanted = messages.pack([node % width for node in group], UINT32)
                hashes.append(self._trees.tree(request.n, partition).children(request.level, wanted))
            else:
                unbuilt.append(partition)
        return messages.Children(b"".join(hashes), messages.pack(unbuilt, UINT16))

    def _items(self, request: messages.Sets) -> messages.Items:
        """Return the local version sets that differ from the peer's, up to a page of bytes.

        A key is compared without its purgeable tombstones (``pruned``), but sent with them (``full``).

        The request also carries the fingerprint that this node has listed for each key, in its reply to
        ``Keys``. If the key has another one by now, it is CHANGED instead of DIFFERENT. The peer recognizes
        from this the keys that clients are writing.
        """
        digests = messages.split(request.digests, DIGEST_BYTES)
        peer_fingerprints = messages.unpack(request.fingerprints, UINT64)
        listed_fingerprints = messages.unpack(request.listed, UINT64)
        are_aligned = len(digests) == len(peer_fingerprints) == len(listed_fingerprints)
        if not (are_aligned and 1 <= len(digests) <= messages.SETS_KEYS_MAX):
            raise ProtocolError(
                f"invalid request for version sets: {len(digests)} keys, "
                f"{len(peer_fingerprints)} current and {len(listed_fingerprints)} listed fingerprints"
            )
        status = bytearray()
        sets: list[tuple[bytes, bytes]] = []
        bytes_left = messages.PAGE_BYTES_MAX
        oversized = 0
        for digest, peer_fingerprint, listed_fingerprint in zip(
            digests, peer_fingerprints, listed_fingerprints, strict=True
        ):
            local = self._local_replica.read_key(digest)
            bytes_left -= len(local.full)
            # The first key is always answered, so that the peer makes progress.
            if bytes_left < 0 and status:
                break
            if local.pruned is None:
                status.append(messages.UNREADABLE)
            elif versions.fingerprint(digest, local.pruned) == peer_fingerprint:
                status.append(messages.EQUAL)
            elif not self._local_replica.oversized.fits((digest, local.name, local.full)):
                # The set exceeds a message. As for an unreadable one, the peer must conclude neither that the
                # key is absent here, nor that it has all writes of this node.
                status.append(messages.UNREADABLE)
                oversized += 1
            else:
                has_changed = local.fingerprint != listed_fingerprint
                status.append(messages.CHANGED if has_changed else messages.DIFFERENT)
                sets.append((local.name, local.full))
        return messages.Items(bytes(status), sets, oversized)

    def _compare_keys(self, request: messages.Same) -> messages.Flags:
        """Check for each key whether the local version set has the peer's fingerprint."""
        count = len(request.digests) // DIGEST_BYTES
        are_aligned = (
            len(request.digests) == DIGEST_BYTES * count and len(request.fingerprints) == UINT64 * count
        )
        if not (are_aligned and 1 <= count <= messages.SAME_KEYS_MAX):
            raise ProtocolError(
                f"invalid request: {count} keys and {len(request.fingerprints)} bytes of fingerprints"
            )
        if request.layout != self._begin().layout:
            return messages.Flags(_OTHER_LAYOUT, b"")
        batch = self._local_replica.engine.read_batch(count, request.digests, messages.PAGE_BYTES_MAX)
        # The read may end early, so only the first `taken` keys get a status. The kernel's status SAME has
        # the value of `messages.EQUAL`.
        compared = replica.compare_batch(
            batch.taken, request.digests, request.fingerprints, batch.status, batch.data, batch.offsets
        )
        return messages.Flags(refusal="", flags=bytes(compared.status))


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
