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
permanently corrupt and on no other replica, but not removed.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import partial

from sadik.errors import SadikError
from sadik.ids import NodeId
from sadik.kernels import replica, versions
from sadik.members.copies import Copies, count_of
from sadik.members.view import View
from sadik.node.data.items import Item
from sadik.node.repair.anti_entropy import messages as messages
from sadik.node.repair.anti_entropy.comparison import ExchangeProgress, read_items
from sadik.node.repair.anti_entropy.local_replica import KeyState, LocalReplica

log = logging.getLogger("sadik.exchange")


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

    def may_give_up(self, space: int = 0) -> bool:
        """Whether every key of a space should have another replica. Space 0 stands for all buckets."""
        return min(map(count_of, self._copies(space))) > 1

    async def repair_all(self, view: View, progress: ExchangeProgress) -> None:
        """Try to repair every known unreadable record. Those that fail stay for the next round.

        Raises:
            StorageError: The engine refused; the others are left for later, too.
        """
        known = self._local_replica.trees.unreadable
        # A node that has failed to respond is not asked again in this round.
        silent: set[NodeId] = set()
        # Space 0 stands for all buckets. While a bucket's N changes, its old replicas may have the key too.
        copies = [*self._copies(0), *(resize.before for resize in view.layout.resized)]
        for digest in list(known):
            partition = view.partition_of(digest)
            nodes = dict.fromkeys(node for n in copies for node in view.owners(partition, n))
            me = view.nodes[view.me] if view.me >= 0 else None
            # No node can be asked if this node is not a replica of the key, or is its only one.
            others = [node for node in nodes if node != me] if me in nodes else []
            if others:
                if not silent.isdisjoint(others):
                    continue
                local = self._local_replica.read_key(digest)
                versions_found = await self._ask_all(digest, local.stored or b"", others, silent)
                if versions_found is None or not self._repair(digest, local, versions_found, progress):
                    # None means that a replica could not answer, and [] that none has the key. In the second
                    # case a permanently corrupt record is lost. Reads of it still fail, but rebalancing and
                    # tombstone purging must not wait for a repair that cannot come.
                    known[digest] |= versions_found == [] and self._local_replica.engine.is_rotten(digest)
                    continue
            del known[digest]

    def _repair(
        self, digest: bytes, local: KeyState, peer_sets: list[Item], progress: ExchangeProgress
    ) -> bool:
        """Merge the other replicas' versions of a key, or give its record up. Returns True when done.

        If ``local`` was readable, an empty ``peer_sets`` means that the other replicas have nothing
        different, not that they lack the key.
        """
        if peer_sets:
            status = self._local_replica.merge(peer_sets)
            progress.keys_repaired += replica.MERGED in status
            return max(status) <= replica.KNOWN
        engine = self._local_replica.engine
        # Read the key again, because a client may have written it while the replicas were asked.
        is_unreadable = local.stored is None and self._local_replica.read_key(digest).stored is None
        if is_unreadable and self.may_give_up(local.space) and engine.is_rotten(digest):
            engine.remove(digest)
            progress.keys_given_up += 1
            log.warning("removed the corrupt record %s: no other replica has it", digest.hex())
        return self._local_replica.read_key(digest).stored is not None

    async def _ask_all(
        self, digest: bytes, stored: bytes, others: Sequence[NodeId], silent: set[NodeId]
    ) -> list[Item] | None:
        """The other replicas' version sets of a key that differ from ``stored``; None if one fails."""
        fingerprints = messages.pack([versions.fingerprint(digest, stored)], 8)
        # There was no listing, so the peer's listed fingerprint is given as 0.
        request = messages.Sets(digest, fingerprints, messages.pack([0], 8))
        peer_sets: list[Item] = []
        for node in others:
            try:
                reply = await messages.ask(partial(self._call, node), request, messages.Items)
                answers = read_items([digest], reply, self._local_replica)
            except SadikError as error:
                log.debug("cannot ask node %s for the record %s: %s", node, digest.hex(), error)
                silent.add(node)
                return None
            # An answer of None means equal. A replica that cannot read its own record (`stored` is None) does
            # not show that the key is absent.
            if not answers or ((remote := answers[0]) is not None and remote.stored is None):
                return None
            if remote is not None and remote.stored:
                peer_sets.append((digest, remote.name, remote.whole))
        return peer_sets
