"""A member's side of tombstone purging: runs the leader's steps, and suspends purging when necessary.

``leader.py`` describes the protocol. Its steps, in order, with those of a *partial* proof in brackets::

    once        SUSPEND, DRAIN, GIVE_BACK (hand off the keys of other replicas), DRAIN
    each proof  COMPARE, DRAIN, [CENSUS, DISCARD, DRAIN,] RECORD (store the proof), FORGET (purge by it)

A ``Proof`` is a sequence number, which orders proofs, and a timestamp. A finished one sets ``Store.proven``,
or ``Census.proven`` if it is partial, and the garbage collector purges the tombstones below that timestamp.
``messages.py`` explains the fields of requests and replies.

A replica that is being filled gets old records in any order, such as the head record of a collection before
its elements. So a proof is valid only until the next restart, link change, rebalancing, restore or data loss.
Each of these starts a new *epoch* of this member.

The member's ``ProofRecord`` survives restarts, and is gossiped. Its ``recorded`` is the last full proof that
this data directory has stored, and ``partial`` the last partial one. ``forgotten`` is the last full proof by
which some member purges, which all members have stored before. So a directory whose ``recorded`` is below a
gossiped ``forgotten`` is an *old copy*, such as a disk snapshot, and ``members/membership.py`` refuses it.

Restores use this module too: ``outdated_since`` finds the records of an old copy whose tombstones may have
been purged, and which would therefore resurrect deleted data.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

import numpy as np

from sadik.comms.endpoint import Endpoint, replies_in
from sadik.comms.messages import BULK, Kind
from sadik.comms.peers import Peers
from sadik.comms.time_limits import REQUEST_ROUND_TRIPS
from sadik.errors import InvalidRequest, SadikError, Unavailable
from sadik.ids import NodeId, stamp_ms
from sadik.kernels import digest, versions
from sadik.members.membership import Membership
from sadik.members.proof_record import Proof
from sadik.node.barrier import ALL_ABSENT, Barrier
from sadik.node.data.items import Item
from sadik.node.data.purges import Purges, greatest_by_bucket
from sadik.node.data.store import Store
from sadik.node.purging.messages import TIMEOUT_MS, ProofReply, ProofRequest, ProofStep
from sadik.node.purging.partial import PartialProofs
from sadik.node.rebalancing.service import RebalancingService
from sadik.node.repair.anti_entropy.rounds import AntiEntropy
from sadik.node.repair.hints.store import HintStore

_REMOVING_ELEMENTS: Final = "is still removing the elements of deleted keys"


class ProofParticipant:
    """Answers PROOF calls, and sets ``Store.proven`` or ``Store.census``.

    Args:
        has_cleared: Given a Unix time in ms, returns True once the garbage collector has removed all data
            that was deleted or expired by then. Polling it starts that work.
        sync: Returns once all writes to the data and to the hints are on disk.
        make_partial: Creates the state of partial proofs (``partial.py``) for a new epoch.
        purges: Knows the timestamps up to which this node has purged tombstones.
    """

    def __init__(
        self,
        *,
        members: Membership,
        peers: Peers,
        store: Store,
        hints: HintStore,
        anti_entropy: AntiEntropy,
        rebalancing: RebalancingService,
        barrier: Barrier,
        has_cleared: Callable[[int], bool],
        sync: Callable[[], Awaitable[None]],
        purges: Purges,
        make_partial: Callable[[], PartialProofs],
    ) -> None:
        self._make_partial = make_partial
        self._partial = make_partial()
        self.purges = purges
        self._members = members
        self._proof_record = members.proofs
        self._store = store
        self._hints = hints
        self._anti_entropy = anti_entropy
        self._rebalancing = rebalancing
        self._barrier = barrier
        self._has_cleared = has_cleared
        self._sync = sync
        self._suspensions = self._losses = 0
        members.subscribe(lambda view: self.suspend())
        # An absent member may get records as soon as it has a link, before it enters the view.
        peers.watch(lambda peer: self.suspend(), lambda node, reason: self.suspend())
        # The DRAIN step waits for the requests in flight, and then probes all nodes.
        self.endpoint = Endpoint(
            peers,
            Kind.PROOF,
            ProofRequest,
            ProofReply,
            self._answer,
            timeout_ms=TIMEOUT_MS,
            round_trips=2 + REQUEST_ROUND_TRIPS,
        )

    def group(self) -> set[NodeId]:
        """Return the nodes that take part in a proof: all members, or the linked nodes if any is absent."""
        members = self._members
        if members.absent():
            return {members.me, *members.linked()}
        return self.all_members()

    def all_members(self) -> set[NodeId]:
        """Return the members that have not left the cluster, whether they are up or down."""
        return self._members.present()

    def suspend(self) -> None:
        """Stop removing tombstones until a new proof is complete, and start a new epoch.

        The census is discarded too, because a node that was absent may have received newer records since.
        """
        self._suspensions += 1
        self._store.proven = 0
        self._store.census = None
        self._partial = self._make_partial()
        self._anti_entropy.merges_busy_keys = False

    def note_loss(self) -> None:
        """Record that this node may lack writes that it once had, or should have."""
        self.suspend()
        self._proof_record.note_loss(self._now_ms())

    def suspend_if_unsafe(self) -> None:
        """Suspend purging if the engine has lost data, or if new writes could fall below the proof."""
        if self._store.engine.losses != self._losses:
            self._losses = self._store.engine.losses
            self.note_loss()
        # The clock was set back. A new tombstone could be purged before the other replicas have it.
        if self._now_ms() < stamp_ms(self._store.proven_outside_census):
            self.suspend()

    async def outdated_since(self, made_ms: int, *, needs_all: bool = False) -> Callable[[Item], bool]:
        """Suspend purging on all reachable members, before records from an old copy of the data return.

        Args:
            made_ms: The time at which the copy was made.
            needs_all: Raise ``Unavailable`` unless all nodes of the layout answer. A caller that destroys the
                outdated records needs this, whereas a restore leaves them in its backup.
        Returns:
            A predicate for the records that must not be restored. A replica that has lost no data since that
            time either has such a record already, or has purged its tombstone. A member that does not
            answer is assumed to have lost nothing, so deleted data stays deleted.
        """
        members = self._members
        replies = await self._suspend_all()
        if needs_all and (silent := {*members.view.nodes} - replies.keys()):
            raise Unavailable(f"node {min(silent)} has not reported whether it has lost data")
        # A node that has just joined may not have heard of the horizon yet.
        self._proof_record.raise_horizon(max([reply.horizon for reply in replies.values()], default=0))
        damaged = _damaged_since(replies, made_ms)
        evicted = greatest_by_bucket(reply.evicted for reply in replies.values())

        def is_outdated(item: Item) -> bool:
            key_digest, name, stored = item
            bucket = self._store.buckets.of_record(name)
            if bucket.is_strong:
                # Proofs do not cover such a bucket, whose partitions' leaders decide what it holds.
                return False
            cutoff = self.purges.cluster_cutoff(bucket, evicted.get(bucket.name, 0))
            if versions.timestamp_max(stored) >= cutoff:
                # A tombstone for this record would still exist, and wins the merge.
                return False
            # The layout is the current one, while `damaged` stays as of the suspension.
            view = members.view
            replicas = view.owners(view.partition_of(key_digest), bucket.properties.n, bucket.name)
            # If all replicas have lost data, the record may have been lost and not deleted, so restore it.
            return any(replica not in damaged for replica in replicas)

        return is_outdated

    async def ambiguous_losses_since(self, made_ms: int) -> list[NodeId]:
        """Return the members that have lost data since a time, if they are all replicas of some partition.

        It is then impossible to tell whether an old record of that partition was lost or deleted. Otherwise
        the result is empty. This suspends purging on all reachable members.
        """
        damaged = _damaged_since(await self._suspend_all(), made_ms)
        if not damaged:
            return []
        view = self._members.view
        is_damaged = np.array([node in damaged for node in view.nodes])
        for n in self._store.buckets.replica_counts():
            # The table has a row of node numbers for each partition.
            if is_damaged[view.targets(n).primaries].all(axis=1).any():
                return sorted(damaged)
        return []

    async def _suspend_all(self) -> dict[NodeId, ProofReply]:
        """Suspend the members that can be reached, and return the replies of those that answer.

        A broken link has suspended the others. A linked member that is too slow still gets the request later,
        or loses its link. Meanwhile no new proof can complete, because this node's epoch has changed.
        """
        nodes = [self._members.me, *self._members.linked()]
        return replies_in(await self.endpoint.ask_all(nodes, ProofRequest(ProofStep.SUSPEND)))

    async def _answer(self, sender: NodeId, request: ProofRequest) -> ProofReply:
        if sender != self._members.me and sender not in self._members.linked():
            raise InvalidRequest(f"node {sender} is not a member of this cluster")
        waits, obsolete = "", b""
        if request.step == ProofStep.SUSPEND:
            self.suspend()
        elif request.step == ProofStep.CHECK:
            obsolete = self._partial.find_obsolete(request.hints, request.proof.stamp)
        elif request.epoch == self._checked_epoch():
            waits = await self._run_step(request)
        # A step of another epoch is skipped, although the empty `waits` reads as done. The leader compares
        # the epochs first, and starts over (`ProofLeader._step`). The epoch is read after the step, so the
        # leader also notices a suspension during the step.
        return ProofReply(
            waits=waits,
            epoch=self._checked_epoch(),
            cluster=self.cluster_digest(),
            wall_ms=self._now_ms(),
            rounds=self._anti_entropy.rounds_begun,
            hops=self._anti_entropy.hops,
            recorded=self._proof_record.number,
            lost_ms=self._proof_record.lost_ms,
            evicted=self.purges.evicted() if request.step == ProofStep.SUSPEND else {},
            directory=self._members.node_info.directory,
            obsolete=obsolete,
            horizon=self._proof_record.horizon,
        )

    async def _run_step(self, request: ProofRequest) -> str:
        """Work on a step. Returns the reason why it is not done yet, or ``""``."""
        match request.step:
            case ProofStep.DRAIN:
                return await self._drain()
            case ProofStep.GIVE_BACK:
                return "" if self._rebalancing.ensure_cleaned_up() else "is still rebalancing"
            case ProofStep.COMPARE:
                return self._compare(request.last_begun_round)
            case ProofStep.CENSUS:
                return await self._take_census(request)
            case ProofStep.DISCARD:
                return await self._discard_hints(request.proof)
            case ProofStep.RECORD:
                return await self._record_proof(request)
            case ProofStep.FORGET:
                self._start_purging(request)
        # REPORT has no work.
        return ""

    def _compare(self, last_begun_round: int) -> str:
        """Run the COMPARE step: wait for a later anti-entropy round."""
        # A round that skips the keys which clients are writing does not count as complete, so one hot key
        # would block every proof. Rounds merge such keys from now until the next suspension.
        self._anti_entropy.merges_busy_keys = True
        if self._anti_entropy.last_round_for_proof <= last_begun_round:
            return "has not completed its next anti-entropy round"
        return ""

    async def _record_proof(self, request: ProofRequest) -> str:
        """Run the RECORD step."""
        if request.proof <= self._proof_record.forgotten:
            # This is a late request: members purge by this proof or a later one, so all have stored that.
            # Storing an earlier one would make this directory look like an old copy.
            return ""
        is_partial = self._store.census is not None
        # In a partial proof, the CENSUS step has already waited for this.
        if not is_partial and not self._has_cleared(request.drained_ms):
            return _REMOVING_ELEMENTS
        # The first sync keeps a power failure from undoing a delete that the proof covers. The second puts
        # the proof itself on disk, before any member purges by it.
        await self._sync()
        if is_partial:
            self._proof_record.record_partial(request.proof)
        else:
            self._proof_record.record(request.proof)
        await self._sync()
        return ""

    def _start_purging(self, request: ProofRequest) -> None:
        """Run the FORGET step. The log gets the proof before the first purged tombstone."""
        census = self._store.census
        if census is not None:
            # Unlike below, the request's proof is not compared with the stored one, whose number may differ.
            # A node that has not gossiped since its start keeps its old number, so that an old copy cannot
            # catch up by proofs of its own (`record_partial`). The epoch vouches for the proof instead: the
            # leader sends FORGET only after all members have finished RECORD in the epoch of this census.
            self._proof_record.note_partial_purge(request.directories)
            census.proven = self._proof_record.partial.stamp
        elif request.proof == self._proof_record.recorded:
            self._proof_record.note_purge(request.proof)
            self._store.proven = request.proof.stamp
        # Otherwise the request is late. Ignoring it only keeps tombstones until the next proof.

    async def _drain(self) -> str:
        """Run the DRAIN step. Hints for nodes that are down may stay, because DISCARD handles them."""
        down, absent = self._members.view.down, self._members.absent()
        # `down` is the nodes of the layout that are not up, and `absent` the members without a link. A
        # partial proof allows only for absent members, and anti-entropy would skip any other down node.
        if not down <= absent:
            return "cannot reach all nodes"
        # Run the barrier only once no hints wait for a live node, so that it also covers their delivery.
        if down.issuperset(self._hints.waiting):
            others = sorted(self.group() - {self._members.me})
            # The barrier ignores the hints for these nodes. An empty name excuses none.
            excused = ALL_ABSENT if absent else ""
            try:
                await self._barrier.drain(others, TIMEOUT_MS // 3, excused)
            except SadikError as error:
                return f"is waiting: {error}"
        # The requests that the barrier has waited for may have left new hints.
        waiting = {*self._hints.waiting} - down
        return f"still has hints for node {min(waiting)}" if waiting else ""

    async def _take_census(self, request: ProofRequest) -> str:
        """Run the CENSUS step. Setting ``Store.census`` makes this epoch's proofs partial."""
        state = self._partial
        # A suspension during the scan replaces `_partial`, and the old census must not be used.
        if not await state.take_census() or state is not self._partial:
            return "is still scanning its records"
        if self._store.census is None:
            # Earlier partial proofs may have purged tombstones of records that this census contains. Note
            # their timestamp, from which `data/purges.py` computes the cutoff of these records.
            state.census.purged_before = self._proof_record.purged_here
        self._store.census = state.census
        return "" if self._has_cleared(request.drained_ms) else _REMOVING_ELEMENTS

    async def _discard_hints(self, proof: Proof) -> str:
        """Run the DISCARD step."""

        async def ask(node: NodeId, hints: Sequence[Item]) -> bytes:
            request = ProofRequest(ProofStep.CHECK, proof=proof, hints=hints)
            return (await self.endpoint.call(node, request, timeout_ms=TIMEOUT_MS // 3, lane=BULK)).obsolete

        try:
            is_done = await self._partial.discard_hints(proof, self._members.absent(), ask)
        except SadikError as error:
            return f"is waiting: {error}"
        return "" if is_done else "is still checking its hints"

    def cluster_digest(self) -> bytes:
        """Return a digest of the layout, members and links, on which a proof's members must agree."""
        members = self.all_members()
        # The absent members, and any linked node that is no member.
        exceptions = members ^ self.group()
        names = [*sorted(members), *sorted(exceptions)]
        return digest.digest(" ".join([str(self._members.state.layout.mark), *names]).encode())

    def _checked_epoch(self) -> bytes:
        """Suspend purging if that is due, and return the token of the epoch."""
        self.suspend_if_unsafe()
        return digest.digest(
            b"%d %d %b" % (self._members.node_info.actor, self._suspensions, self.cluster_digest())
        )

    def _now_ms(self) -> int:
        return max(0, self._store.clock.wall_ms())


def _damaged_since(replies: Mapping[NodeId, ProofReply], time_ms: int) -> set[NodeId]:
    """Return the members that may have lost data at or after a Unix time. A ``lost_ms`` of 0 is never."""
    return {node for node, reply in replies.items() if reply.lost_ms >= max(1, time_ms)}
