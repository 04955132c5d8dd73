"""Anti-entropy with Merkle trees (Dynamo 4.7): the initiator's side of one *exchange* with a peer.

An exchange finds the keys on which two replicas differ, and repairs both. ``rounds.py`` schedules
exchanges, and rebalancing uses them to verify a copy. The initiator sends every request
(``messages.py``), and the peer answers statelessly (``responder.py``).

A node has one tree per partition and replication factor N. After ``Begin`` has checked that both nodes have
the same layout and buckets, these steps run for each N of which either node has keys::

    request   compares                        yields
    Roots     roots of the shared partitions  partitions that differ; equal replicas stop here
    Roots     those roots, after a pause      partitions that still differ
    Nodes     tree nodes, level by level      leaves that differ, for 32 partitions at a time
    Keys      a sample of the keys            a bulk copy of whole partitions, if one side lacks many
    Keys      fingerprints in those leaves    digests that differ (the *candidates*)
    Sets      the candidates, after a pause   the peer's version sets, which are merged locally
    Roots     only with ``merge_busy_keys``   partitions in which the peer has met unreadable records

The initiator then pushes the version sets that the peer lacks. A *fingerprint* is a 64-bit hash of a key's
version set. A partition is *unbuilt* while its tree is still being computed, as after a restart.

Comparisons are repeated after a pause because most differences are writes in flight. A key is repaired if it
differs both times and at least one side has not changed. If both sides have changed, clients are writing the
key. Such a key is called *busy* (``keys_moving`` in the statistics), and is skipped.

With ``merge_busy_keys``, busy keys are merged too. A node that is to become a replica needs that, because it
must end up with everything that the peer has, however busy a key is. So does a round that a tombstone purge
proof waits for.

Every step is bounded, and no state outlasts an exchange. The next exchange finds any remaining difference.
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
from sadik.node.repair.anti_entropy import messages as messages
from sadik.node.repair.anti_entropy.local_replica import KeyState, LocalReplica
from sadik.node.repair.anti_entropy.messages import Call
from sadik.storage.engine import DIGEST_BYTES

CANDIDATES_MAX: Final = 32768
"""The most differing keys collected before a pause. They take 5 MiB, and 1 M keys need 31 pauses."""
_FLUSH_WAIT_MS: Final = 5000
_BULK_COPY_FRACTION: Final = 1 / 8
"""A replica that lacks this fraction of some partitions' keys gets these partitions in bulk.

A key in a bulk page takes a twentieth of the time of an individual repair, but pages also carry the values
that the replica already has.
"""


class PageCopier(Protocol):
    """Copies whole partitions in pages: ``fetch`` from the peer to this node, ``send`` the other way."""

    async def fetch(self, n: Copies, partitions: Sequence[int]) -> None: ...

    async def send(self, n: Copies, partitions: Sequence[int]) -> None: ...


class _ListedKeys(NamedTuple):
    """The comparison of both nodes' key listings for one page of some leaves.

    Attributes:
        total: The number of keys that either node has listed.
        differing: (digest, local fingerprint, peer's fingerprint); 0 for a key that is not listed.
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
    keys_moving: int = 0  # Busy keys: skipped because they were being written on both nodes.
    keys_repaired: int = 0  # Changed here or there.
    keys_unreadable: int = 0  # Unreadable on both nodes.
    keys_given_up: int = 0  # Could not be read here, and no other replica has them.
    keys_refused: int = 0  # The merge was refused, or the version set exceeds a message.
    bytes_sent: int = 0
    bytes_received: int = 0


class MerkleComparison:
    """One Merkle comparison with one peer, which repairs the differences on both sides.

    Args:
        begin: The request that opens the exchange.
        shared: Returns the partitions that both nodes are primaries of for a given N, ascending.
        progress: Accumulates the counts of this comparison.
        call: Sends the peer an EXCHANGE call, and returns the reply's payload.
        push: Sends the peer version sets to merge. Returns a status for each, 0 if it is durable there.
        pause: Waits long enough for writes in flight to arrive.
        merge_busy_keys: Also merge the keys that are being written on both nodes.
        pages: Copies partitions in bulk. With None, all keys are repaired individually.
        in_reverse: Begin with the last partitions. If both nodes initiate at once, each then does one half.
    Attributes:
        covered: For the last N compared, the partitions in which this node now has all that the peer had at
            the beginning. Unbuilt partitions are left out, and so are those with an unreadable or refused
            record.
    """

    def __init__(
        self,
        local_replica: LocalReplica,
        *,
        begin: messages.Begin,
        shared: Callable[[Copies], Sequence[int]],
        progress: ExchangeProgress,
        call: Call,
        push: Callable[[list[Item]], Awaitable[bytes]],
        pause: Callable[[], Awaitable[None]],
        merge_busy_keys: bool = False,
        pages: PageCopier | None = None,
        in_reverse: bool = False,
    ) -> None:
        self._pages, self._in_reverse = pages, in_reverse
        # The numbers of keys that individual repairs have changed on this node, and on the peer.
        self._fetched = self._sent = 0
        self._local_replica = local_replica
        self._trees = local_replica.trees
        self._begin = begin
        self._shared = shared
        self._progress = progress
        self._call = call
        self._push = push
        self._pause = pause
        self._merge_busy_keys = merge_busy_keys
        self.covered: set[int] = set()
        self._incomplete: set[int] = set()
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
            raise ProtocolError(f"the peer sent an invalid replication factor: {error}") from error
        # Use the lists of both nodes, because a node that has lost its data has no trees.
        for n in sorted({*self._trees.counts, *begun.counts}, key=in_order) if only is None else [only]:
            await self._compare(n)
        if self._trees.rebuilds != rebuilds:
            # A bucket that got another N meanwhile has moved its keys to other trees, and may have been in
            # none of the compared ones. Count all partitions as unbuilt, so that the round is not complete.
            self._progress.unbuilt += self._progress.partitions_total - total_before

    async def _compare(self, n: Copies) -> None:
        """Run all steps in the module docstring for the trees of one N."""
        await wait_for_flushes(self._trees)
        shared = self._shared(n)
        self._progress.partitions_total += len(shared)
        built = shared if self._trees.are_built else []
        self._skip(len(shared) - len(built))
        self._incomplete.clear()
        self.covered.clear()
        differing = await self._find_different(n, built)
        if differing:
            await self._pause()
            differing = await self._find_different(n, differing)
        groups = list(_parts(differing, messages.GROUP_PARTITIONS_MAX))
        for group in reversed(groups) if self._in_reverse else groups:
            leaves = await self._descend(n, group)
            if self._pages is not None:
                leaves = await self._refill(self._pages, n, leaves)
            for part in _parts(leaves, messages.LEAVES_MAX):
                await self._find_candidates(n, part)
            self._progress.partitions_done += len(group)
        await self._repair_candidates()
        if self._merge_busy_keys:
            # The peer may discover unreadable records only as it lists its keys. Ask again, so that their
            # partitions are in `_incomplete` and do not count as covered.
            for part in _parts(differing, messages.PARTITIONS_MAX):
                await self._ask_roots(n, part)
        self.covered |= set(differing) - self._incomplete

    async def _find_different(self, n: Copies, partitions: Sequence[int]) -> list[int]:
        """Return the partitions whose root differs at the peer. Equal and unbuilt ones count as done."""
        different: list[int] = []
        for part in _parts(partitions, messages.PARTITIONS_MAX):
            flags = await self._ask_roots(n, part)
            different += [p for p, flag in zip(part, flags, strict=True) if flag == messages.DIFFERENT]
            equal = {p for p, flag in zip(part, flags, strict=True) if flag == messages.EQUAL}
            self.covered |= equal - self._incomplete
            self._skip(flags.count(messages.UNBUILT))
            self._progress.partitions_done += flags.count(messages.EQUAL)
        return different

    async def _ask_roots(self, n: Copies, partitions: Sequence[int]) -> bytes:
        """Compare the roots of some partitions, and note those in which the peer has unreadable records."""
        roots = self._trees.roots(n, messages.pack(partitions, 4))
        request = messages.Roots(self._begin.layout, n, messages.pack(partitions, 2), roots)
        reply = await messages.ask(self._call, request, messages.Flags)
        if len(reply.flags) != len(partitions) or max(reply.flags) > messages.UNBUILT:
            raise ProtocolError(f"invalid reply for {len(partitions)} Merkle roots: {reply.flags[:32]!r}")
        self._incomplete.update(messages.unpack(reply.unreadable, 2))
        return reply.flags

    def _skip(self, unbuilt: int) -> None:
        self._progress.unbuilt += unbuilt
        self._progress.partitions_done += unbuilt

    async def _descend(self, n: Copies, partitions: Sequence[int]) -> list[int]:
        """Descend the trees of some partitions, and return the differing leaves by global number."""
        await wait_for_flushes(self._trees)
        built = partitions if self._trees.are_built else []
        self._incomplete.update(set(partitions) - set(built))
        # Keep these trees, because a rebuild during the descent would show false differences.
        trees = {partition: self._trees.tree(n, partition) for partition in built}
        # By partition, the nodes of the current level that differ, as uint32. The descent starts at node 0,
        # the root. All trees have the same shape.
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
            request = messages.Nodes(n, level, messages.pack(nodes, 4))
            reply = await messages.ask(self._call, request, messages.Children)
            for partition in messages.unpack(reply.unbuilt, 2):
                if differing.pop(partition, None) is None:
                    raise ProtocolError(
                        f"the peer's reply includes partition {partition}, which was not requested"
                    )
                self._progress.unbuilt += 1
                self._incomplete.add(partition)
            child_bytes = merkle.LEAF_BYTES if level + 1 == shape.depth else merkle.HASH_BYTES
            block = child_bytes * (child_width // width)
            if len(reply.hashes) != block * sum(map(len, differing.values())) // 4:
                raise ProtocolError(
                    f"the reply has the wrong number of Merkle hashes: {len(reply.hashes)} bytes"
                )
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
        """Copy partitions in bulk if a sample shows that one side lacks many keys.

        Returns the leaves that still have to be compared key by key. The sample is repaired and only actual
        changes are counted, because keys also differ by garbage that only one side has collected.
        """
        bits, trees = self._trees.leaf_bits, self._trees
        # By partition, the fraction of its non-empty leaves that differ.
        fractions = {
            partition: count / max(count, (1 << bits) - trees.sums(n, partition).tolist().count(0))
            for partition, count in Counter([leaf >> bits for leaf in leaves]).items()
        }
        dense = {partition: part for partition, part in fractions.items() if part >= _BULK_COPY_FRACTION}
        if not (sampled := [leaf for leaf in leaves if leaf >> bits in dense][: messages.LEAVES_MAX]):
            return leaves
        sample = await self._list(n, sampled, b"")
        if not sample.last:
            # The sample has listed all keys of its leaves, so they are too few for a bulk copy.
            await self._gather(sample)
            return sorted({*leaves}.difference(sampled))
        # The sample has only differing leaves, so scale its key count up to the whole partitions.
        threshold = _BULK_COPY_FRACTION * max(
            sample.total * len(dense) / sum(dense.values()), messages.PAGE_KEYS_MAX
        )
        if len(sample.differing) < threshold:
            return leaves
        self._fetched = self._sent = 0
        await self._repair(sample.differing)
        self._progress.keys_compared += sample.total
        if self._fetched >= threshold:
            await pages.fetch(n, [*dense])
        if self._sent >= threshold:
            await pages.send(n, [*dense])
        # The repairs have changed the trees, so find the leaves that still differ.
        return await self._descend(n, [*fractions])

    async def _find_candidates(self, n: Copies, leaves: Sequence[int]) -> None:
        """Gather the keys that differ in some leaves."""
        after = b""
        while True:
            await self._gather(listed := await self._list(n, leaves, after))
            if not (after := listed.last):
                return

    async def _gather(self, listed: _ListedKeys) -> None:
        """Add the differing keys of a page to the candidates, and repair them once there are enough."""
        self._progress.keys_compared += listed.total
        self._candidates += listed.differing
        if len(self._candidates) >= CANDIDATES_MAX:
            await self._repair_candidates()

    async def _list(self, n: Copies, leaves: Sequence[int], after: bytes) -> _ListedKeys:
        """Fetch the peer's next page of keys in some leaves, and compare it with the local one."""
        request = messages.Keys(n, messages.pack(leaves, 4), after)
        reply = await messages.ask(self._call, request, messages.Listing)
        peer_keys = read_page(reply, leaves, after, self._local_replica.bits)
        listing = self._local_replica.list_keys(n, leaves, after)
        local_keys = read_listing(listing)
        # The two pages may end at different digests. Compare only the common range.
        last = min(listing.last or LAST_DIGEST, reply.last or LAST_DIGEST)
        keys = sorted([key for key in local_keys.keys() | peer_keys.keys() if key <= last])
        differing = [key for key in keys if local_keys.get(key) != peer_keys.get(key)]
        return _ListedKeys(
            len(keys),
            [(key, local_keys.get(key, 0), peer_keys.get(key, 0)) for key in differing],
            last if listing.last or reply.last else b"",
        )

    async def _repair_candidates(self) -> None:
        """Compare the gathered keys again after a pause, and repair those that still differ."""
        candidates, self._candidates = self._candidates, []
        if candidates:
            await self._pause()
        await self._repair(candidates)

    async def _repair(self, candidates: list[tuple[bytes, int, int]]) -> None:
        """Fetch the peer's version sets of the candidates, a request at a time, and reconcile them."""
        while candidates:
            local_keys: list[KeyState] = []
            size = 0
            while (
                len(local_keys) < min(len(candidates), messages.SETS_KEYS_MAX)
                and size < messages.PAGE_BYTES_MAX
            ):
                local_keys.append(self._local_replica.read_key(candidates[len(local_keys)][0]))
                size += len(local_keys[-1].whole)
            part = candidates[: len(local_keys)]
            keys = [key for key, _, _ in part]
            fingerprints = [
                versions.fingerprint(k, local.stored or b"")
                for k, local in zip(keys, local_keys, strict=True)
            ]
            listed = messages.pack([peer_fingerprint for _, _, peer_fingerprint in part], 8)
            request = messages.Sets(b"".join(keys), messages.pack(fingerprints, 8), listed)
            reply = await messages.ask(self._call, request, messages.Items)
            if not 1 <= len(reply.status) <= len(part):
                raise ProtocolError(f"the peer sent {len(reply.status)} answers for {len(part)} keys")
            self._progress.keys_refused += reply.oversized
            await self._reconcile(part, local_keys, read_items(keys, reply, self._local_replica))
            candidates = candidates[len(reply.status) :]

    async def _reconcile(
        self,
        part: Sequence[tuple[bytes, int, int]],
        local_keys: Sequence[KeyState],
        peer_keys: Sequence[KeyState | None],
    ) -> None:
        """Merge the peer's version sets of some keys, and then push those that the peer lacks.

        Args:
            part: The candidates: digest, and the local and the peer's fingerprint when they were listed.
            local_keys, peer_keys: Their current states. A peer's state is None if the key is equal by now.
                ``peer_keys`` may cover only the first candidates.
        """
        to_repair: dict[bytes, KeyState] = {}
        incoming: list[Item] = []
        busy: set[bytes] = set()
        for (key, listed, _), local, remote in zip(part, local_keys, peer_keys, strict=False):
            if remote is None:
                continue
            # `listed` is the local fingerprint at the time of the listing, and `local.listed` the present
            # one. So the key has changed on both nodes.
            if remote.has_changed and local.listed != listed:
                busy.add(key)
                if not self._merge_busy_keys:
                    self._progress.keys_moving += 1
                    self._incomplete.add(self._trees.partition_of(key))
                    continue
            # The peer cannot read or send its record, which may have a write that this node lacks.
            if remote.stored is None:
                self._incomplete.add(self._trees.partition_of(key))
            to_repair[key] = remote
            # Compare the sets without purgeable garbage (`stored`), but merge the whole one, because its
            # tombstones may still delete a value here.
            if remote.whole and remote.stored != local.stored:
                incoming.append((key, remote.name, remote.whole))
        repaired: set[bytes] = set()
        if incoming:
            statuses = self._local_replica.merge(incoming)
            repaired = self._count(incoming, statuses)
            # Busy keys would have arrived anyway, so they are no repairs and no reason for a bulk copy.
            self._fetched += len(repaired - busy)
            for (key, _, _), status in zip(incoming, statuses, strict=True):
                if status > replica.KNOWN:
                    self._incomplete.add(self._trees.partition_of(key))
        outgoing: list[Item] = []
        for key, remote in to_repair.items():
            # Read the key after the merge, so that the peer gets the result of it.
            local = self._local_replica.read_key(key)
            if local.stored is None and remote.stored is None:
                self._progress.keys_unreadable += 1
            elif local.whole and not self._local_replica.matches_peer(local, remote.stored):
                outgoing.append((key, local.name, local.whole))
        for items in _packets(outgoing):
            sent = self._count(items, await self._local_replica.oversized.send(self._push, items))
            self._sent += len(sent - busy)
            repaired |= sent
        self._progress.keys_repaired += len(repaired - busy)

    def _count(self, items: Sequence[Item], statuses: bytes) -> set[bytes]:
        """Count the refused items of a merge, and return the keys that it has changed."""
        self._progress.keys_refused += sum(s not in (replica.MERGED, replica.KNOWN) for s in statuses)
        return {key for (key, _, _), status in zip(items, statuses, strict=True) if status == replica.MERGED}


async def wait_for_flushes(trees: Trees) -> None:
    """Wait until the keys of flushed buckets have left the trees.

    Otherwise frequent bucket flushes would leave every round incomplete.
    """
    if trees.retiring:
        await until(lambda: not trees.retiring, _FLUSH_WAIT_MS)


def _parts(numbers: Sequence[int], size: int) -> Iterator[Sequence[int]]:
    for at in range(0, len(numbers), size):
        yield numbers[at : at + size]


def _packets(items: Sequence[Item]) -> Iterator[list[Item]]:
    """Group items into packets of at most ``PAGE_BYTES_MAX``. A larger item gets its own packet."""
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
        raise ProtocolError(f"invalid key listing: {len(digests)} keys and {len(fingerprints)} fingerprints")
    return dict(zip(digests, fingerprints, strict=True))


def read_page(reply: messages.Listing, leaves: Sequence[int], after: bytes, bits: int) -> dict[bytes, int]:
    """Validate a peer's reply to ``Keys``, and return its fingerprints by digest.

    ``bits`` is the number of leading bits of a digest that form its global leaf number.
    """
    fingerprints = read_listing(reply)
    if reply.last and (len(reply.last) != DIGEST_BYTES or reply.last <= after):
        raise ProtocolError("invalid key listing: its cursor is malformed or does not advance")
    wanted = frozenset(leaves)
    rest = 8 * DIGEST_BYTES - bits
    for before, key in pairwise([after, *fingerprints]):
        if key <= before or int.from_bytes(key, "big") >> rest not in wanted:
            raise ProtocolError("invalid key listing: unsorted or unrequested keys")
    return fingerprints


def read_items(
    keys: Sequence[bytes], reply: messages.Items, local_replica: LocalReplica
) -> list[KeyState | None]:
    """Check the reply to ``Sets``, and return the peer's keys. None stands for an equal key."""
    version_sets = iter(reply.sets)
    peer_keys: list[KeyState | None] = []
    for key, status in zip(keys, reply.status, strict=False):
        if status == messages.EQUAL:
            peer_keys.append(None)
        elif status == messages.UNREADABLE:
            peer_keys.append(KeyState(b"", None))
        elif (
            status in (messages.DIFFERENT, messages.CHANGED)
            and (named_set := next(version_sets, None)) is not None
        ):
            name, whole = named_set
            if whole:
                _check_set(key, name, whole, local_replica.hasher)
            stored = local_replica.without_purgeable(name, whole, False) if whole else b""
            peer_keys.append(KeyState(name, stored, whole=whole, has_changed=status == messages.CHANGED))
        else:
            raise ProtocolError(
                f"invalid key in the peer's reply: unknown status or missing version set (status {status})"
            )
    if next(version_sets, None) is not None:
        raise ProtocolError("the peer sent more version sets than expected")
    return peer_keys


def _check_set(key: bytes, name: bytes, stored: bytes, hasher: Hasher | None) -> None:
    """Raise ``ProtocolError`` unless a peer's version set is valid, and belongs to the requested key."""
    try:
        # The first half of a digest depends on the bucket's key placement, so check only the second.
        if digest.name_digest(name, b"", hasher)[8:] != key[8:]:
            raise ProtocolError("the peer sent the version set of a key that was not requested")
        versions.validate(stored)
    except (InvalidRequest, CorruptRecord) as error:
        raise ProtocolError(f"the peer sent an invalid version set: {error}") from error
