"""The asking side of an exchange (Dynamo 4.7). For each N that either node has keys of::

    roots of the shared partitions  ->  different ones      all that happens between equal replicas
    a pause, and once more
    nodes, level by level           ->  leaves              32 partitions at a time
    a sample of the keys            ->  whole partitions by pages, if one side lacks much
    keys in these leaves            ->  digests that differ
    a pause, and once more
    version sets of these digests   ->  merged here, and what is newer here pushed there

Each comparison is repeated after a pause, because most differences are writes in flight. A key is repaired if
it differs both times, and at least one side has not changed. If both sides have changed, clients are writing
the key.

Every step is bounded, and no state outlasts an exchange. The next exchange finds any remaining difference.

A node that is to become a replica merges keys that are being written to as well: it must end up with all that
the peer has, however busy a key is. So does a round that a proof of deletes waits for.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final, NamedTuple, Protocol

from sadik.env.awaiting import until
from sadik.errors import CorruptRecord, InvalidRequest, ProtocolError
from sadik.kernels import digest, merkle, replica, versions
from sadik.kernels.buffers import Hasher
from sadik.members.copies import Copies, check_copies, in_order
from sadik.node.data.items import Item
from sadik.node.data.trees import Trees
from sadik.node.ranges import LAST_DIGEST
from sadik.node.repair import exchange_messages as messages
from sadik.node.repair.exchange_messages import Call
from sadik.node.repair.holdings import ExchangeStore, LocalKey
from sadik.storage.engine import DIGEST_BYTES

CANDIDATES_MAX: Final = 32768
"""The most differing keys that are gathered before a pause: 5 MiB, and 31 pauses for 1 M keys.
"""
_FLUSH_WAIT_MS: Final = 5000
_MUCH: Final = 1 / 8
"""A replica that lacks this share of some partitions gets them whole. A key in a page takes a twentieth of
the time of a single repair, but pages also carry the values that the replica has."""


class PageCopier(Protocol):
    """Merges all of the peer's records of some partitions here, or all of this node's there."""

    async def fetch(self, n: Copies, partitions: Sequence[int]) -> None: ...

    async def send(self, n: Copies, partitions: Sequence[int]) -> None: ...


class _ListedKeys(NamedTuple):
    """One page of the keys in some leaves, from both sides.

    Attributes:
        differing: Digests, with both sides' fingerprints.
        last: The digest up to which the page is complete; empty in the last page.
    """

    total: int
    differing: list[tuple[bytes, int, int]]
    last: bytes


@dataclass(slots=True)
class ExchangeProgress:
    """The counts of partitions, keys and bytes in some exchanges."""

    partitions_total: int = 0  # Partitions to compare, counted once for each N.
    partitions_done: int = 0  # Compared, or left out because they were unbuilt.
    unbuilt: int = 0  # Partitions whose trees were still being built at either side.
    keys_compared: int = 0  # Listed on either side, in leaves that differ.
    keys_moving: int = 0  # Differed, and were left out because they were being written to.
    keys_repaired: int = 0  # Changed here or there.
    keys_unreadable: int = 0  # Could be read at neither side that has them.
    keys_given_up: int = 0  # Could not be read here, and no other replica has them.
    keys_refused: int = 0  # The merge was refused, or the set fits into no message.
    bytes_sent: int = 0
    bytes_received: int = 0


class MerkleComparison:
    """One Merkle comparison with one peer, which repairs the differences on both sides.

    Args:
        begin: The question that opens it.
        shared: The partitions that both nodes are primaries of, for buckets of property n; ascending.
        progress: Gets the counts of this comparison.
        call: Sends the peer an EXCHANGE call; gives the reply's payload.
        push: Has the peer merge version sets; gives a status for each, 0 where it has the set durably.
        pause: Waits long enough for writes in flight to arrive.
        merge_moving: Merge also those keys that both sides are writing to.
        pages: None repairs all keys one by one.
        descends: Begin with the last partitions. If both nodes ask at once, each then does one half.
    Attributes:
        covered: For the last N compared, the partitions in which this node now has all that the peer had at
            the beginning. Unbuilt partitions are left out, and so are those with an unreadable or refused
            record.
    """

    def __init__(
        self,
        holdings: ExchangeStore,
        *,
        begin: messages.Begin,
        shared: Callable[[Copies], Sequence[int]],
        progress: ExchangeProgress,
        call: Call,
        push: Callable[[list[Item]], Awaitable[bytes]],
        pause: Callable[[], Awaitable[None]],
        merge_moving: bool = False,
        pages: PageCopier | None = None,
        descends: bool = False,
    ) -> None:
        self._pages, self._descends = pages, descends
        # The numbers of keys that single repairs have changed here, and at the peer.
        self._fetched = self._sent = 0
        self._holdings = holdings
        self._trees = holdings.trees
        self._begin = begin
        self._shared = shared
        self._progress = progress
        self._call = call
        self._push = push
        self._pause = pause
        self._merge_moving = merge_moving
        self.covered: set[int] = set()
        self._missed: set[int] = set()
        """The partitions in which this node could not get some record."""
        self._candidates: list[tuple[bytes, int, int]] = []
        """Digests that differ, with both sides' fingerprints as listed."""

    async def run(self, only: Copies | None = None) -> None:
        """Compare the trees, and repair the keys that differ.

        Args:
            only: Look at the buckets with this N alone.
        Raises:
            Unavailable: The peer does not answer, or the two cannot be compared now.
            ProtocolError: An answer is malformed.
            StorageError: The engine refused.
        """
        rebuilds, total_before = self._trees.rebuilds, self._progress.partitions_total
        begun = await messages.ask(self._call, self._begin, messages.Begun)
        try:
            for n in begun.counts:
                check_copies(n)
        except InvalidRequest as error:
            raise ProtocolError(f"not a number of copies: {error}") from error
        # Use the lists of both nodes, because a node that has lost its data has no trees.
        for n in sorted({*self._trees.counts, *begun.counts}, key=in_order) if only is None else [only]:
            await self._compare(n)
        if self._trees.rebuilds != rebuilds:
            # A bucket that got another N meanwhile may have been in none of the compared trees.
            self._progress.unbuilt += self._progress.partitions_total - total_before

    async def _compare(self, n: Copies) -> None:
        await wait_for_flushes(self._trees)
        shared = self._shared(n)
        self._progress.partitions_total += len(shared)
        built = shared if self._trees.are_built else []
        self._skip(len(shared) - len(built))
        self._missed.clear()
        self.covered.clear()
        differing = await self._find_different(n, built)
        if differing:
            await self._pause()
            differing = await self._find_different(n, differing)
        groups = list(_parts(differing, messages.GROUP_PARTITIONS_MAX))
        for group in reversed(groups) if self._descends else groups:
            leaves = await self._descend(n, group)
            if self._pages is not None:
                leaves = await self._refill(self._pages, n, leaves)
            for part in _parts(leaves, messages.LEAVES_MAX):
                await self._find_candidates(n, part)
            self._progress.partitions_done += len(group)
        await self._repair_candidates()
        if self._merge_moving:
            # The peer may have met records that it cannot read only as it listed its keys.
            for part in _parts(differing, messages.PARTITIONS_MAX):
                await self._ask_roots(n, part)
        self.covered |= set(differing) - self._missed

    async def _find_different(self, n: Copies, partitions: Sequence[int]) -> list[int]:
        """Partitions that have another root at the peer; those that are equal or unbuilt are done."""
        different: list[int] = []
        for part in _parts(partitions, messages.PARTITIONS_MAX):
            flags = await self._ask_roots(n, part)
            different += [p for p, flag in zip(part, flags, strict=True) if flag == messages.DIFFERENT]
            equal = {p for p, flag in zip(part, flags, strict=True) if flag == messages.EQUAL}
            self.covered |= equal - self._missed
            self._skip(flags.count(messages.UNBUILT))
            self._progress.partitions_done += flags.count(messages.EQUAL)
        return different

    async def _ask_roots(self, n: Copies, partitions: Sequence[int]) -> bytes:
        """Compare the roots of some partitions, and note those in which the peer has unreadable records."""
        roots = self._trees.roots(n, messages.pack(partitions, 4))
        question = messages.Roots(self._begin.layout, n, messages.pack(partitions, 2), roots)
        reply = await messages.ask(self._call, question, messages.Flags)
        if len(reply.flags) != len(partitions) or max(reply.flags) > messages.UNBUILT:
            raise ProtocolError(f"no flags of {len(partitions)} partitions: {reply.flags[:32]!r}")
        self._missed.update(messages.unpack(reply.unreadable, 2))
        return reply.flags

    def _skip(self, unbuilt: int) -> None:
        self._progress.unbuilt += unbuilt
        self._progress.partitions_done += unbuilt

    async def _descend(self, n: Copies, partitions: Sequence[int]) -> list[int]:
        """The leaves in which some partitions differ, numbered over all partitions."""
        await wait_for_flushes(self._trees)
        built = partitions if self._trees.are_built else []
        self._missed.update(set(partitions) - set(built))
        # Keep these trees, because a rebuild during the descent would show false differences.
        trees = {partition: self._trees.tree(n, partition) for partition in built}
        differing = {partition: messages.pack([0], 4) for partition in built}
        shape = self._trees.tree(n, 0)
        for level in range(shape.depth):
            width, child_width = shape.width(level), shape.width(level + 1)
            nodes = [
                partition * width + node
                for partition, packed in differing.items()
                for node in messages.unpack(packed, 4)
            ]
            if not nodes:
                return []
            question = messages.Nodes(n, level, messages.pack(nodes, 4))
            reply = await messages.ask(self._call, question, messages.Children)
            for partition in messages.unpack(reply.unbuilt, 2):
                if differing.pop(partition, None) is None:
                    raise ProtocolError(f"partition {partition} is said to be unbuilt, and was not asked for")
                self._progress.unbuilt += 1
                self._missed.add(partition)
            child_bytes = merkle.LEAF_BYTES if level + 1 == shape.depth else merkle.HASH_BYTES
            block = child_bytes * (child_width // width)
            if len(reply.hashes) != block * sum(map(len, differing.values())) // 4:
                raise ProtocolError(f"{len(reply.hashes)} bytes of children, in blocks of {block}")
            at = 0
            for partition, packed in differing.items():
                end = at + block * len(packed) // 4
                differing[partition] = trees[partition].differing(level, packed, reply.hashes[at:end])
                at = end
        return [
            (partition << self._trees.leaf_bits) | leaf
            for partition, packed in differing.items()
            for leaf in messages.unpack(packed, 4)
        ]

    async def _refill(self, pages: PageCopier, n: Copies, leaves: list[int]) -> list[int]:
        """Copy whole partitions if a sample shows that one side lacks much. Returns the remaining leaves.

        The sample is repaired, because keys also differ by garbage that only one side has collected.
        """
        bits, trees = self._trees.leaf_bits, self._trees
        shares = {
            partition: count / max(count, (1 << bits) - trees.sums(n, partition).tolist().count(0))
            for partition, count in Counter([leaf >> bits for leaf in leaves]).items()
        }
        dense = {partition: share for partition, share in shares.items() if share >= _MUCH}
        if not (sampled := [one for one in leaves if one >> bits in dense][: messages.LEAVES_MAX]):
            return leaves
        sample = await self._list(n, sampled, b"")
        if not sample.last:
            await self._gather(sample)
            return sorted({*leaves}.difference(sampled))
        # The sample has only leaves that differ.
        much = _MUCH * max(sample.total * len(dense) / sum(dense.values()), messages.PAGE_KEYS_MAX)
        if len(sample.differing) < much:
            return leaves
        self._fetched = self._sent = 0
        await self._repair(sample.differing)
        self._progress.keys_compared += sample.total
        if self._fetched >= much:
            await pages.fetch(n, [*dense])
        if self._sent >= much:
            await pages.send(n, [*dense])
        return await self._descend(n, [*shares])

    async def _find_candidates(self, n: Copies, leaves: Sequence[int]) -> None:
        """Gather the keys that differ in some leaves."""
        after = b""
        while True:
            await self._gather(listed := await self._list(n, leaves, after))
            if not (after := listed.last):
                return

    async def _gather(self, listed: _ListedKeys) -> None:
        self._progress.keys_compared += listed.total
        self._candidates += listed.differing
        if len(self._candidates) >= CANDIDATES_MAX:
            await self._repair_candidates()

    async def _list(self, n: Copies, leaves: Sequence[int], after: bytes) -> _ListedKeys:
        question = messages.Keys(n, messages.pack(leaves, 4), after)
        reply = await messages.ask(self._call, question, messages.Listing)
        theirs = read_page(reply, leaves, after, self._holdings.bits)
        listing = self._holdings.list_keys(n, leaves, after)
        ours = read_listing(listing)
        # The two pages may end at different digests. Compare only the common range.
        last = min(listing.last or LAST_DIGEST, reply.last or LAST_DIGEST)
        keys = sorted([key for key in ours.keys() | theirs.keys() if key <= last])
        differing = [key for key in keys if ours.get(key) != theirs.get(key)]
        return _ListedKeys(
            len(keys),
            [(key, ours.get(key, 0), theirs.get(key, 0)) for key in differing],
            last if listing.last or reply.last else b"",
        )

    async def _repair_candidates(self) -> None:
        """Compare the gathered keys again after a pause, and repair those that still differ."""
        candidates, self._candidates = self._candidates, []
        if candidates:
            await self._pause()
        await self._repair(candidates)

    async def _repair(self, candidates: list[tuple[bytes, int, int]]) -> None:
        while candidates:
            ours: list[LocalKey] = []
            size = 0
            while len(ours) < min(len(candidates), messages.SETS_KEYS_MAX) and size < messages.PAGE_BYTES_MAX:
                ours.append(self._holdings.look(candidates[len(ours)][0]))
                size += len(ours[-1].whole)
            part = candidates[: len(ours)]
            keys = [key for key, _, _ in part]
            fingerprints = [
                versions.fingerprint(k, held.stored or b"") for k, held in zip(keys, ours, strict=True)
            ]
            listed = messages.pack([theirs for _, _, theirs in part], 8)
            question = messages.Sets(b"".join(keys), messages.pack(fingerprints, 8), listed)
            reply = await messages.ask(self._call, question, messages.Items)
            if not 1 <= len(reply.status) <= len(part):
                raise ProtocolError(f"{len(reply.status)} answers for {len(part)} keys")
            self._progress.keys_refused += reply.oversized
            await self._reconcile(part, ours, read_items(keys, reply, self._holdings))
            candidates = candidates[len(reply.status) :]

    async def _reconcile(
        self,
        part: Sequence[tuple[bytes, int, int]],
        ours: Sequence[LocalKey],
        found: Sequence[LocalKey | None],
    ) -> None:
        """Merge the peer's version sets of some keys, and then push those that the peer lacks."""
        standing: dict[bytes, LocalKey] = {}
        incoming: list[Item] = []
        moving: set[bytes] = set()
        for (key, listed, _), held, theirs in zip(part, ours, found, strict=False):
            if theirs is None:
                continue
            if theirs.is_moved and held.listed != listed:
                moving.add(key)
                if not self._merge_moving:
                    self._progress.keys_moving += 1
                    self._missed.add(self._trees.partition_of(key))
                    continue
            if theirs.stored is None:
                self._missed.add(self._trees.partition_of(key))
            standing[key] = theirs
            if theirs.whole and theirs.stored != held.stored:
                incoming.append((key, theirs.name, theirs.whole))
        repaired: set[bytes] = set()
        if incoming:
            statuses = self._holdings.merge(incoming)
            repaired = self._count(incoming, statuses)
            self._fetched += len(repaired - moving)
            for (key, _, _), status in zip(incoming, statuses, strict=True):
                if status > replica.KNOWN:
                    self._missed.add(self._trees.partition_of(key))
        outgoing: list[Item] = []
        for key, theirs in standing.items():
            held = self._holdings.look(key)
            if held.stored is None and theirs.stored is None:
                self._progress.keys_unreadable += 1
            elif held.whole and not self._holdings.is_matched(held, theirs.stored):
                outgoing.append((key, held.name, held.whole))
        for items in _packets(outgoing):
            sent = self._count(items, await self._holdings.oversized.send(self._push, items))
            self._sent += len(sent - moving)
            repaired |= sent
        self._progress.keys_repaired += len(repaired - moving)

    def _count(self, items: Sequence[Item], statuses: bytes) -> set[bytes]:
        """Count the refused items of a merge, and return the keys that it has changed."""
        self._progress.keys_refused += sum(s not in (replica.MERGED, replica.KNOWN) for s in statuses)
        return {key for (key, _, _), status in zip(items, statuses, strict=True) if status == replica.MERGED}


async def wait_for_flushes(trees: Trees) -> None:
    """Wait until flushed keys have left the trees. Otherwise frequent flushes would spoil every round."""
    if trees.leaving:
        await until(lambda: not trees.leaving, _FLUSH_WAIT_MS)


def _parts(numbers: Sequence[int], size: int) -> Iterator[Sequence[int]]:
    for at in range(0, len(numbers), size):
        yield numbers[at : at + size]


def _packets(items: Sequence[Item]) -> Iterator[list[Item]]:
    """Items in packets of bounded bytes; one that is too big goes alone."""
    packet: list[Item] = []
    size = 0
    for item in items:
        if packet and size + len(item[2]) > messages.PAGE_BYTES_MAX:
            yield packet
            packet, size = [], 0
        packet.append(item)
        size += len(item[2])
    if packet:
        yield packet


# Checks of replies.


def read_listing(listing: messages.Listing) -> dict[bytes, int]:
    """Check a listing, and return its fingerprints by digest."""
    digests = messages.split(listing.digests, DIGEST_BYTES)
    fingerprints = messages.unpack(listing.fingerprints, 8)
    if len(digests) != len(fingerprints) or len(digests) > messages.PAGE_KEYS_MAX:
        raise ProtocolError(f"a page of {len(digests)} keys and {len(fingerprints)} fingerprints")
    return dict(zip(digests, fingerprints, strict=True))


def read_page(reply: messages.Listing, leaves: Sequence[int], after: bytes, bits: int) -> dict[bytes, int]:
    """A peer's answer to ``Keys`` as fingerprints by digest; ``bits`` are those of a leaf's number."""
    fingerprints = read_listing(reply)
    if reply.last and (len(reply.last) != DIGEST_BYTES or reply.last <= after):
        raise ProtocolError("a page of keys that does not go on")
    wanted = frozenset(leaves)
    rest = 8 * DIGEST_BYTES - bits
    for before, key in pairwise([after, *fingerprints]):
        if key <= before or int.from_bytes(key, "big") >> rest not in wanted:
            raise ProtocolError("a page of keys out of order, or with keys that nobody asked for")
    return fingerprints


def read_items(
    keys: Sequence[bytes], reply: messages.Items, holdings: ExchangeStore
) -> list[LocalKey | None]:
    """Check the reply to ``Sets``, and return the peer's keys. None stands for an equal key."""
    given = iter(reply.sets)
    found: list[LocalKey | None] = []
    for key, status in zip(keys, reply.status, strict=False):
        if status == messages.EQUAL:
            found.append(None)
        elif status == messages.UNREADABLE:
            found.append(LocalKey(b"", None))
        elif status in (messages.DIFFERENT, messages.MOVED) and (one := next(given, None)) is not None:
            name, whole = one
            if whole:
                _check_set(key, name, whole, holdings.hasher)
            stored = holdings.without_forgotten(name, whole, False) if whole else b""
            found.append(LocalKey(name, stored, whole=whole, is_moved=status == messages.MOVED))
        else:
            raise ProtocolError(f"a key of status {status}, or without its version set")
    if next(given, None) is not None:
        raise ProtocolError("more version sets than keys that differ")
    return found


def _check_set(key: bytes, name: bytes, stored: bytes, hasher: Hasher | None) -> None:
    """Raise ``ProtocolError`` unless a peer's version set is valid, and belongs to the requested key."""
    try:
        if digest.name_digest(name, b"", hasher)[8:] != key[8:]:
            raise ProtocolError("a version set of a key that nobody asked for")
        versions.validate(stored)
    except (InvalidRequest, CorruptRecord) as error:
        raise ProtocolError(f"a peer sent what is no version set: {error}") from error
