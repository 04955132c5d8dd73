"""Repairs this node's unreadable records from all other replicas, at the end of an anti-entropy round.

The record is replaced by the merge of the versions of all other replicas. An ordinary exchange would bring
only one replica's version, which may be stale. All replicas are asked even if the record has been overwritten
meanwhile, because an old hint may have overwritten it.

A corrupt record may be the only copy, such as a write that no quorum has acknowledged. Reads of it would fail
until a client writes the key again. So it is *given up* (removed) once every other replica has answered that
the key is absent, unless the disk error may be transient.

The record's bucket may be unknown, so the replicas for every bucket's N are asked. A record is never given up
if it may belong to a bucket with N=1. The record's *space*, a label in the engine's index, identifies its
bucket if the engine still knows it.

``Trees.unreadable`` lists the records to repair, by digest. Its value is True for a record that is *lost*:
permanently corrupt and absent from all other replicas, but not given up. Reads of a lost record still fail,
but rebalancing and tombstone purging do not wait for it, because no repair can come.

A record that another replica cannot read either is never lost, because that replica's error may be transient.
If both are permanently corrupt and no other has the key, proofs wait until a client writes the key again.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Collection, Sequence
from enum import Enum, auto
from functools import partial
from typing import Final

from sadik.errors import SadikError
from sadik.ids import NodeId
from sadik.kernels import replica, versions
from sadik.members.copies import Copies, count_of
from sadik.members.view import View
from sadik.node.data.items import Item
from sadik.node.repair.anti_entropy import messages as messages
from sadik.node.repair.anti_entropy.local_replica import KeyState, LocalReplica
from sadik.node.repair.anti_entropy.messages import UINT64
from sadik.node.repair.anti_entropy.replies import read_items
from sadik.node.repair.anti_entropy.statistics import ExchangeProgress
from sadik.node.repair.pushes import is_accepted

log = logging.getLogger("sadik.exchange")

ANY_SPACE: Final = 0
"""A space that no bucket has. Asked for its N, the registry returns that of all buckets."""


class _Outcome(Enum):
    """The result of an attempt to repair one record."""

    RESOLVED = auto()  # It was repaired or given up, or is readable and up to date. It leaves the list.
    NO_REPLICAS = auto()  # There is no node to ask. It leaves the list.
    LOST = auto()  # It stays in the list, marked as lost.
    RETRY = auto()  # It stays in the list unchanged.


class UnreadableRecords:
    """Repairs unreadable records from the other replicas, or gives them up.

    Args:
        call: Sends a node an EXCHANGE call, and returns the reply's payload.
        copies: Returns the N of the bucket in a space, or of all buckets for an unknown space.
    """

    def __init__(
        self,
        local_replica: LocalReplica,
        call: Callable[[NodeId, bytes], Awaitable[bytes]],
        copies: Callable[[int], Collection[Copies]],
    ) -> None:
        self._local_replica = local_replica
        self._call = call
        self._copies = copies

    def may_give_up(self, space: int = ANY_SPACE) -> bool:
        """Return True if every key of a space has another replica."""
        return min(map(count_of, self._copies(space))) > 1

    def has_repairable(self) -> bool:
        """Return True if some unreadable record is not lost, so that a later round may repair it."""
        return any(not is_lost for is_lost in self._local_replica.trees.unreadable.values())

    async def repair_all(self, view: View, progress: ExchangeProgress) -> None:
        """Try to repair every known unreadable record. Those that fail stay for the next round.

        Raises:
            StorageError: The engine refused; the others are left for later, too.
        """
        # Only this method removes entries, and one round runs at a time. So an entry outlasts an `await`.
        unreadable = self._local_replica.trees.unreadable
        # A node that has failed to respond is not asked again in this round.
        silent: set[NodeId] = set()
        # While a bucket's N changes, its old replicas may have the key too.
        copies = [*self._copies(ANY_SPACE), *(resize.before for resize in view.layout.resized)]
        for digest in list(unreadable):
            match await self._repair(digest, _other_replicas(view, copies, digest), silent, progress):
                case _Outcome.RESOLVED | _Outcome.NO_REPLICAS:
                    del unreadable[digest]
                case _Outcome.LOST:
                    unreadable[digest] = True

    async def _repair(
        self, digest: bytes, others: Sequence[NodeId], silent: set[NodeId], progress: ExchangeProgress
    ) -> _Outcome:
        """Merge the other replicas' version sets of a key, or give its record up if they have none."""
        if not others:
            # An entry would block tombstone purging, although no round can repair the record. The record
            # itself stays in the engine, and the next read or scan that meets it reports it again.
            return _Outcome.NO_REPLICAS
        if not silent.isdisjoint(others):
            return _Outcome.RETRY
        local = self._local_replica.read_key(digest)
        peer_sets = await self._ask_all(digest, local, others, silent)
        if peer_sets is None:
            return _Outcome.RETRY
        if peer_sets:
            statuses = self._local_replica.merge(peer_sets)
            if replica.MERGED in statuses:
                progress.keys_repaired += 1
            return _Outcome.RESOLVED if all(map(is_accepted, statuses)) else _Outcome.RETRY
        # Read the key again, because a client may have written it while the replicas were asked.
        if self._is_readable(digest):
            return _Outcome.RESOLVED
        # The replicas have shown that they lack the key only if they were compared with an unreadable record.
        # If it became unreadable later, they may have an equal version set.
        if local.is_readable:
            return _Outcome.RETRY
        engine = self._local_replica.engine
        # `is_rotten` is False for an I/O error, which may be transient.
        if self.may_give_up(local.space) and engine.is_rotten(digest):
            engine.remove(digest)
            progress.keys_given_up += 1
            log.warning("removed the corrupt record %s: no other replica has it", digest.hex())
            # If the engine has lost a region of its log meanwhile, even an absent key is unreadable.
            if self._is_readable(digest):
                return _Outcome.RESOLVED
        return _Outcome.LOST if engine.is_rotten(digest) else _Outcome.RETRY

    def _is_readable(self, digest: bytes) -> bool:
        return self._local_replica.read_key(digest).is_readable

    async def _ask_all(
        self, digest: bytes, local: KeyState, others: Sequence[NodeId], silent: set[NodeId]
    ) -> list[Item] | None:
        """Return the other replicas' version sets of a key that differ from ``local``; None if one fails.

        Version sets are compared without their purgeable tombstones (``pruned``), and merged with them
        (``full``). An unreadable local record is compared as an absent one. A node that does not respond is
        added to ``silent``.
        """
        fingerprints = messages.pack([versions.fingerprint(digest, local.pruned or b"")], UINT64)
        # There was no listing, so the peer's listed fingerprint is given as 0.
        request = messages.Sets(digest, fingerprints, listed=messages.pack([0], UINT64))
        peer_sets: list[Item] = []
        for node in others:
            try:
                reply = await messages.ask(partial(self._call, node), request, messages.Items)
                answers = read_items([digest], reply, self._local_replica)
            except SadikError as error:
                log.debug("cannot ask node %s for the record %s: %s", node, digest.hex(), error)
                silent.add(node)
                return None
            if not answers:  # A reply may cover only a prefix of the keys.
                return None
            (peer,) = answers
            if peer is None:  # The peer's version set is equal.
                continue
            # A replica that cannot read its own record does not show that the key is absent.
            if not peer.is_readable:
                return None
            if peer.pruned:
                peer_sets.append((digest, peer.name, peer.full))
        return peer_sets


def _other_replicas(view: View, copies: Sequence[Copies], digest: bytes) -> list[NodeId]:
    """Return a key's other replicas for any N in ``copies``; none if this node is not a replica itself."""
    if view.me < 0:
        return []
    me = view.nodes[view.me]
    partition = view.partition_of(digest)
    replicas = dict.fromkeys(node for n in copies for node in view.owners(partition, n))
    return [node for node in replicas if node != me] if me in replicas else []
