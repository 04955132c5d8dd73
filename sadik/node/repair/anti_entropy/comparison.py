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
must end up with everything that the peer has, however busy a key is. So does a node that has lost data, and a
round that a tombstone purge proof waits for.

Trees and listings cover a key's version set as it is stored (``KeyState.full``). ``Sets`` compares it without
its purgeable tombstones (``KeyState.pruned``), so that a replica does not get back what it has purged. If the
pruned sets differ, the full ones are merged, because their tombstones may still delete a value.

Every step is bounded, and no state outlasts an exchange. The next exchange finds any remaining difference.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Final, NamedTuple, Protocol

from sadik.env.awaiting import until
from sadik.errors import InvalidRequest, ProtocolError
from sadik.kernels import merkle, replica, versions
from sadik.members.copies import Copies, check_copies, in_order
from sadik.node.data.items import Item
from sadik.node.data.trees import Trees
from sadik.node.ranges import LAST_DIGEST
from sadik.node.repair.anti_entropy import messages as messages
from sadik.node.repair.anti_entropy.local_replica import KeyState, LocalReplica
from sadik.node.repair.anti_entropy.messages import UINT16, UINT32, UINT64, Call
from sadik.node.repair.anti_entropy.replies import read_items, read_listing, read_page
from sadik.node.repair.anti_entropy.statistics import ExchangeProgress
from sadik.node.repair.pushes import is_accepted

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


class _Candidate(NamedTuple):
    """A key on which the two nodes' listings differ, with their fingerprints; 0 if it was not listed."""

    digest: bytes
    local_fingerprint: int
    peer_fingerprint: int


class _ComparedPage(NamedTuple):
    """The comparison of both nodes' key listings for one page of some leaves.

    Attributes:
        key_count: The number of keys that either node has listed.
        last: The digest up to which the page is complete; empty in the last page.
    """

    key_count: int
    candidates: list[_Candidate]
    last: bytes


class _Repaired(NamedTuple):
    """The digests of the keys that a repair has changed on this node, and on the peer."""

    here: set[bytes]
    at_peer: set[bytes]


class MerkleComparison:
    """One Merkle comparison with one peer, which repairs the differences on both sides.

    Args:
        begin: The request that opens the exchange.
        shared: Returns the partitions that both nodes are primaries of for a given N, ascending.
        progress: Accumulates the counts of this comparison.
        call: Sends the peer an EXCHANGE call, and returns the reply's payload.
        push: Sends the peer version sets to merge. Returns a status for each (``pushes.push``).
        pause: Waits long enough for writes in flight to arrive.
        merge_busy_keys: Also merge the keys that are being written on both nodes.
        pages: Copies partitions in bulk. With None, all keys are repaired individually.
        in_reverse: Begin with the last partitions. If both nodes initiate at once, each then does one half.
    Attributes:
        covered: For the last N compared, the partitions in which this node now has all that the peer had at
            the beginning. Unbuilt partitions are left out, and so are those with an unreadable or refused
            record. Busy keys are covered only with ``merge_busy_keys``.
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
        self._pages = pages
        self._in_reverse = in_reverse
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
        """The partitions in which this node could not get some record. They never count as covered."""
        self._candidates: list[_Candidate] = []
        """The candidates that wait for the next pause."""

    async def run(self, only: Copies | None = None) -> None:
        """Compare the trees, and repair the keys that differ.

        Args:
            only: Look at the buckets with this N alone.
        Raises:
            Unavailable: The peer does not answer, or the two cannot be compared now.
            ProtocolError: An answer is malformed.
            StorageError: The engine refused.
        """
        rebuilds = self._trees.rebuilds
        total_before = self._progress.partitions_total
        begun = await messages.ask(self._call, self._begin, messages.Begun)
        try:
            for n in begun.replication_factors:
                check_copies(n)
        except InvalidRequest as error:
            raise ProtocolError(f"the peer sent an invalid replication factor: {error}") from error
        # Use the lists of both nodes, because a node that has lost its data has no trees.
        factors = {*self._trees.replica_counts, *begun.replication_factors} if only is None else {only}
        for n in sorted(factors, key=in_order):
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
        self._skip_unbuilt(len(shared) - len(built))
        self._incomplete.clear()
        self.covered.clear()
        differing = await self._find_different(n, built)
        if differing:
            await self._pause()
            differing = await self._find_different(n, differing)
        groups = list(_parts(differing, messages.GROUP_PARTITIONS_MAX))
        if self._in_reverse:
            groups.reverse()
        for group in groups:
            leaves = await self._descend(n, group)
            if self._pages is not None:
                leaves = await self._copy_in_bulk(self._pages, n, leaves)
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
            self._skip_unbuilt(flags.count(messages.UNBUILT))
            self._progress.partitions_done += flags.count(messages.EQUAL)
        return different

    async def _ask_roots(self, n: Copies, partitions: Sequence[int]) -> bytes:
        """Compare the roots of some partitions, and note those in which the peer has unreadable records."""
        roots = self._trees.roots(n, messages.pack(partitions, UINT32))
        request = messages.Roots(self._begin.layout, n, messages.pack(partitions, UINT16), roots)
        reply = await messages.ask(self._call, request, messages.Flags)
        if len(reply.flags) != len(partitions) or max(reply.flags) > messages.UNBUILT:
            raise ProtocolError(f"invalid reply for {len(partitions)} Merkle roots: {reply.flags[:32]!r}")
        self._incomplete.update(messages.unpack(reply.unreadable, UINT16))
        return reply.flags

    def _skip_unbuilt(self, unbuilt: int) -> None:
        self._progress.unbuilt += unbuilt
        self._progress.partitions_done += unbuilt

    async def _descend(self, n: Copies, partitions: Sequence[int]) -> list[int]:
        """Descend the trees of some partitions, and return the differing leaves by global number."""
        await wait_for_flushes(self._trees)
        if not self._trees.are_built:
            self._progress.unbuilt += len(partitions)
            self._incomplete.update(partitions)
            return []
        # Keep these trees, because a rebuild during the descent would show false differences.
        trees = {partition: self._trees.tree(n, partition) for partition in partitions}
        # By partition, the nodes of the current level that differ, as uint32. The descent starts at node 0,
        # the root. All trees have the same shape.
        differing = {partition: messages.pack([0], UINT32) for partition in partitions}
        shape = self._trees.tree(n, 0)
        for level in range(shape.depth):
            width, child_width = shape.width(level), shape.width(level + 1)
            nodes = [
                partition * width + node
                for partition, packed in differing.items()
                for node in messages.unpack(packed, UINT32)
            ]
            if not nodes:
                return []
            request = messages.Nodes(n, level, messages.pack(nodes, UINT32))
            reply = await messages.ask(self._call, request, messages.Children)
            for partition in messages.unpack(reply.unbuilt, UINT16):
                if differing.pop(partition, None) is None:
                    raise ProtocolError(
                        f"the peer's reply includes partition {partition}, which was not requested"
                    )
                self._progress.unbuilt += 1
                self._incomplete.add(partition)
            child_bytes = merkle.LEAF_BYTES if level + 1 == shape.depth else merkle.HASH_BYTES
            bytes_per_parent = child_bytes * (child_width // width)
            if len(reply.hashes) != bytes_per_parent * sum(map(len, differing.values())) // UINT32:
                raise ProtocolError(
                    f"the reply has the wrong number of Merkle hashes: {len(reply.hashes)} bytes"
                )
            at = 0
            for partition, packed in differing.items():
                end = at + bytes_per_parent * len(packed) // UINT32
                differing[partition] = trees[partition].differing(level, packed, reply.hashes[at:end])
                at = end
        return [
            (partition << self._trees.leaf_bits) | leaf
            for partition, packed in differing.items()
            for leaf in messages.unpack(packed, UINT32)
        ]

    async def _copy_in_bulk(self, pages: PageCopier, n: Copies, leaves: list[int]) -> list[int]:
        """Copy partitions in bulk if a sample shows that one side lacks many keys.

        Returns the leaves that still have to be compared key by key. The sample is repaired and only actual
        changes are counted, because keys also differ by tombstones that only one side has purged.
        """
        bits = self._trees.leaf_bits
        fractions = self._differing_fractions(n, leaves)
        # Only in these partitions can one side lack enough keys.
        dense = {p: fraction for p, fraction in fractions.items() if fraction >= _BULK_COPY_FRACTION}
        sampled_leaves = [leaf for leaf in leaves if leaf >> bits in dense][: messages.LEAVES_MAX]
        if not sampled_leaves:
            return leaves
        sample = await self._compare_page(n, sampled_leaves, after=b"")
        if not sample.last:
            # The sample has listed all keys of its leaves, so they are too few for a bulk copy.
            await self._gather(sample)
            return sorted({*leaves}.difference(sampled_leaves))
        # A side gets a bulk copy if it lacks `_BULK_COPY_FRACTION` of all keys in the range of digests that
        # the sample spans. The sample omits the equal leaves in that range, so estimate their keys: if half
        # of the leaves differ, 200 listed keys stand for 400, and the threshold is 50.
        mean_fraction = sum(dense.values()) / len(dense)
        keys_in_range = sample.key_count / mean_fraction
        # A page of large values has few keys. The lower bound keeps a handful of them from deciding.
        threshold = _BULK_COPY_FRACTION * max(keys_in_range, messages.PAGE_KEYS_MAX)
        if len(sample.candidates) < threshold:
            return leaves
        repaired = await self._repair(sample.candidates)
        self._progress.keys_compared += sample.key_count
        if len(repaired.here) >= threshold:
            await pages.fetch(n, [*dense])
        if len(repaired.at_peer) >= threshold:
            await pages.send(n, [*dense])
        # The repairs have changed the trees, so find the leaves that still differ.
        return await self._descend(n, [*fractions])

    def _differing_fractions(self, n: Copies, leaves: Sequence[int]) -> dict[int, float]:
        """Return by partition the fraction of its non-empty leaves that are among ``leaves``."""
        bits = self._trees.leaf_bits
        fractions: dict[int, float] = {}
        for partition, differing in Counter([leaf >> bits for leaf in leaves]).items():
            non_empty = (1 << bits) - self._trees.sums(n, partition).tolist().count(0)
            # A differing leaf may be empty on this node.
            fractions[partition] = differing / max(differing, non_empty)
        return fractions

    async def _find_candidates(self, n: Copies, leaves: Sequence[int]) -> None:
        """Gather the keys that differ in some leaves."""
        after = b""
        while True:
            page = await self._compare_page(n, leaves, after)
            await self._gather(page)
            if not page.last:
                return
            after = page.last

    async def _gather(self, page: _ComparedPage) -> None:
        """Collect the candidates of a page, and repair them once there are enough."""
        self._progress.keys_compared += page.key_count
        self._candidates += page.candidates
        if len(self._candidates) >= CANDIDATES_MAX:
            await self._repair_candidates()

    async def _compare_page(self, n: Copies, leaves: Sequence[int], after: bytes) -> _ComparedPage:
        """Fetch the peer's next page of keys in some leaves, and compare it with the local one."""
        request = messages.Keys(n, messages.pack(leaves, UINT32), after)
        reply = await messages.ask(self._call, request, messages.Listing)
        peer_keys = read_page(reply, leaves, after, self._local_replica.bits)
        listing = self._local_replica.list_keys(n, leaves, after)
        local_keys = read_listing(listing)
        # The two pages may end at different digests. Compare only the common range.
        last = min(listing.last or LAST_DIGEST, reply.last or LAST_DIGEST)
        keys = sorted([key for key in local_keys.keys() | peer_keys.keys() if key <= last])
        candidates = [
            _Candidate(key, local_keys.get(key, 0), peer_keys.get(key, 0))
            for key in keys
            if local_keys.get(key) != peer_keys.get(key)
        ]
        return _ComparedPage(len(keys), candidates, last if listing.last or reply.last else b"")

    # Repair of single keys.

    async def _repair_candidates(self) -> None:
        """Compare the gathered keys again after a pause, and repair those that still differ."""
        candidates, self._candidates = self._candidates, []
        if candidates:
            await self._pause()
        await self._repair(candidates)

    async def _repair(self, candidates: list[_Candidate]) -> _Repaired:
        """Fetch the peer's version sets of the candidates, a request at a time, and reconcile them."""
        total = _Repaired(set(), set())
        while candidates:
            local_states = self._read_first(candidates)
            peer_states = await self._ask_sets(candidates[: len(local_states)], local_states)
            repaired = await self._reconcile(candidates, local_states, peer_states)
            total.here.update(repaired.here)
            total.at_peer.update(repaired.at_peer)
            candidates = candidates[len(peer_states) :]
        return total

    def _read_first(self, candidates: Sequence[_Candidate]) -> list[KeyState]:
        """Read the local states of as many candidates as one ``Sets`` request may name."""
        states: list[KeyState] = []
        size = 0
        for candidate in candidates[: messages.SETS_KEYS_MAX]:
            states.append(self._local_replica.read_key(candidate.digest))
            size += len(states[-1].full)
            if size >= messages.PAGE_BYTES_MAX:
                break
        return states

    async def _ask_sets(
        self, candidates: Sequence[_Candidate], local_states: Sequence[KeyState]
    ) -> list[KeyState | None]:
        """Return the peer's states of the first candidates, at least one. None stands for an equal key."""
        keys = [candidate.digest for candidate in candidates]
        fingerprints = [
            versions.fingerprint(key, local.pruned or b"")
            for key, local in zip(keys, local_states, strict=True)
        ]
        request = messages.Sets(
            digests=b"".join(keys),
            fingerprints=messages.pack(fingerprints, UINT64),
            listed=messages.pack([candidate.peer_fingerprint for candidate in candidates], UINT64),
        )
        reply = await messages.ask(self._call, request, messages.Items)
        if not 1 <= len(reply.status) <= len(keys):
            raise ProtocolError(f"the peer sent {len(reply.status)} answers for {len(keys)} keys")
        self._progress.keys_refused += reply.oversized
        return read_items(keys, reply, self._local_replica)

    async def _reconcile(
        self,
        candidates: Sequence[_Candidate],
        local_states: Sequence[KeyState],
        peer_states: Sequence[KeyState | None],
    ) -> _Repaired:
        """Merge the peer's version sets of the candidates that it has answered, and push what it lacks."""
        differing: dict[bytes, KeyState] = {}
        incoming: list[Item] = []
        busy: set[bytes] = set()
        for candidate, local, peer in zip(candidates, local_states, peer_states, strict=False):
            if peer is None:
                continue
            key = candidate.digest
            has_changed_here = local.fingerprint != candidate.local_fingerprint
            if has_changed_here and peer.has_changed:
                busy.add(key)
                if not self._merge_busy_keys:
                    self._progress.keys_moving += 1
                    self._note_incomplete(key)
                    continue
            # The peer cannot read or send its record, which may have a write that this node lacks.
            if not peer.is_readable:
                self._note_incomplete(key)
            differing[key] = peer
            if peer.full and peer.pruned != local.pruned:
                incoming.append((key, peer.name, peer.full))
        # Busy keys would have arrived anyway, so they are no repairs and no reason for a bulk copy.
        here = self._merge(incoming) - busy
        at_peer = await self._push_lacking(differing) - busy
        self._progress.keys_repaired += len(here | at_peer)
        return _Repaired(here, at_peer)

    def _merge(self, items: Sequence[Item]) -> set[bytes]:
        """Merge the peer's version sets into the local replica. Returns the keys that have changed."""
        if not items:
            return set()
        statuses = self._local_replica.merge(items)
        for key in _refused_keys(items, statuses):
            self._progress.keys_refused += 1
            self._note_incomplete(key)
        return _changed_keys(items, statuses)

    async def _push_lacking(self, peer_states: dict[bytes, KeyState]) -> set[bytes]:
        """Push the local version sets that differ from the peer's. Returns the keys that it has stored."""
        outgoing: list[Item] = []
        for key, peer in peer_states.items():
            # Read the key again, so that the peer gets the result of the merge.
            local = self._local_replica.read_key(key)
            if not local.is_readable and not peer.is_readable:
                self._progress.keys_unreadable += 1
            elif local.full and not self._local_replica.matches_peer(local, peer.pruned):
                outgoing.append((key, local.name, local.full))
        changed: set[bytes] = set()
        for items in _packets(outgoing):
            statuses = await self._local_replica.oversized.send(self._push, items)
            self._progress.keys_refused += len(_refused_keys(items, statuses))
            changed |= _changed_keys(items, statuses)
        return changed

    def _note_incomplete(self, key: bytes) -> None:
        self._incomplete.add(self._trees.partition_of(key))


def _changed_keys(items: Sequence[Item], statuses: bytes) -> set[bytes]:
    return {key for (key, _, _), status in zip(items, statuses, strict=True) if status == replica.MERGED}


def _refused_keys(items: Sequence[Item], statuses: bytes) -> list[bytes]:
    return [key for (key, _, _), status in zip(items, statuses, strict=True) if not is_accepted(status)]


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
        _, _, version_set = item
        if packet and size + len(version_set) > messages.PAGE_BYTES_MAX:
            yield packet
            packet, size = [], 0
        packet.append(item)
        size += len(version_set)
    if packet:
        yield packet
