"""The responding side of an exchange. It answers each question from the present data, without state.

Questions and answers have size limits. A question beyond them raises ``ProtocolError``.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import groupby, pairwise

from sadik.comms.messages import encode
from sadik.errors import ProtocolError
from sadik.kernels import merkle, replica, versions
from sadik.node.repair import exchange_messages as messages
from sadik.node.repair.holdings import ExchangeStore
from sadik.storage.engine import DIGEST_BYTES

_OTHER_LAYOUT = "the two nodes have different layouts at the moment"


class ExchangeResponder:
    """Answers the questions of another node's Merkle comparison.

    Args:
        begin: Gives this node's own ``Begin``. A peer must have the same layout and bucket facts.
    """

    def __init__(self, holdings: ExchangeStore, begin: Callable[[], messages.Begin]) -> None:
        self._holdings = holdings
        self._trees = holdings.trees
        self._begin = begin

    def answer(self, question: messages.Question) -> bytes:
        """Encoded reply to a question of another node.

        Raises:
            ProtocolError: It is beyond the limits.
            StorageError: The engine cannot answer.
        """
        match question:
            case messages.Begin():
                now = self._begin()
                reason = messages.OTHER_FACTS if question.layout == now.layout else _OTHER_LAYOUT
                allowed = question == now
                return encode(
                    messages.Begun("" if allowed else reason, self._trees.counts if allowed else [])
                )
            case messages.Roots():
                return encode(self._flags(question))
            case messages.Nodes():
                return encode(self._children(question))
            case messages.Keys():
                leaves = _numbers(question.leaves, 4, messages.LEAVES_MAX, 1 << self._holdings.bits)
                if len(question.after) not in (0, DIGEST_BYTES):
                    raise ProtocolError(f"a digest of {len(question.after)} bytes")
                return encode(self._holdings.list_keys(question.n, leaves, question.after))
            case messages.Sets():
                return encode(self._items(question))
            case messages.Same():
                return encode(self._compare(question))

    def _flags(self, question: messages.Roots) -> messages.Flags:
        partitions = _numbers(question.partitions, 2, messages.PARTITIONS_MAX, self._trees.partitions)
        theirs = messages.split(question.roots, merkle.HASH_BYTES)
        if len(theirs) != len(partitions):
            raise ProtocolError(f"{len(theirs)} roots for {len(partitions)} partitions")
        if question.layout != self._begin().layout:
            return messages.Flags(_OTHER_LAYOUT, b"")
        ours = messages.split(self._trees.roots(question.n, messages.pack(partitions, 4)), merkle.HASH_BYTES)
        flags = [
            int(mine != root) if self._trees.are_built else messages.UNBUILT
            for mine, root in zip(ours, theirs, strict=True)
        ]
        damaged = self._holdings.unreadable_partitions()
        return messages.Flags("", bytes(flags), messages.pack([p for p in partitions if p in damaged], 2))

    def _children(self, question: messages.Nodes) -> messages.Children:
        shape = self._trees.tree(question.n, 0)
        if not 0 <= question.level < shape.depth:
            raise ProtocolError(f"trees have no inner nodes on level {question.level}")
        width = shape.width(question.level)
        nodes = _numbers(question.nodes, 4, messages.NODES_MAX, width * self._trees.partitions)
        hashes: list[bytes] = []
        unbuilt: list[int] = []
        for partition, group in groupby(nodes, lambda node: node // width):
            if self._trees.are_built:
                wanted = messages.pack([node % width for node in group], 4)
                hashes.append(self._trees.tree(question.n, partition).children(question.level, wanted))
            else:
                unbuilt.append(partition)
        return messages.Children(b"".join(hashes), messages.pack(unbuilt, 2))

    def _items(self, question: messages.Sets) -> messages.Items:
        digests = messages.split(question.digests, DIGEST_BYTES)
        ours, theirs = messages.unpack(question.ours, 8), messages.unpack(question.theirs, 8)
        if not 1 <= len(digests) <= messages.SETS_KEYS_MAX or not len(digests) == len(ours) == len(theirs):
            raise ProtocolError(f"{len(digests)} keys, {len(ours)} and {len(theirs)} fingerprints")
        status = bytearray()
        sets: list[tuple[bytes, bytes]] = []
        bytes_left, oversized = messages.PAGE_BYTES_MAX, 0
        for digest, their_fingerprint, listed in zip(digests, ours, theirs, strict=True):
            held = self._holdings.look(digest)
            bytes_left -= len(held.whole)
            if bytes_left < 0 and status:
                break
            if held.stored is None:
                status.append(messages.UNREADABLE)
            elif versions.fingerprint(digest, held.stored) == their_fingerprint:
                status.append(messages.EQUAL)
            elif not self._holdings.oversized.fits((digest, held.name, held.whole)):
                status.append(messages.UNREADABLE)
                oversized += 1
            else:
                status.append(messages.DIFFERENT if held.listed == listed else messages.MOVED)
                sets.append((held.name, held.whole))
        return messages.Items(bytes(status), sets, oversized)

    def _compare(self, question: messages.Same) -> messages.Flags:
        count = len(question.digests) // DIGEST_BYTES
        if not 1 <= count <= messages.SAME_KEYS_MAX or len(question.fingerprints) != 8 * count:
            raise ProtocolError(f"{count} keys and {len(question.fingerprints)} bytes of fingerprints")
        if question.layout != self._begin().layout:
            return messages.Flags(_OTHER_LAYOUT, b"")
        stored = self._holdings.engine.read_batch(count, question.digests, messages.PAGE_BYTES_MAX)
        compared = replica.compare_batch(stored.taken, question.digests, question.fingerprints, *stored[1:])
        return messages.Flags("", bytes(compared.status))


def _numbers(packed: bytes, size: int, count_max: int, below: int) -> list[int]:
    """Unpack and check a non-empty list of ascending numbers of ``size`` bytes each."""
    numbers = messages.unpack(packed, size)
    if not 1 <= len(numbers) <= count_max:
        raise ProtocolError(f"{len(numbers)} numbers asked for, must be 1 to {count_max}")
    if numbers[-1] >= below or any(first >= second for first, second in pairwise(numbers)):
        raise ProtocolError(f"numbers must ascend and be below {below}")
    return numbers
