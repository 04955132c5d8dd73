"""Drains and validates the updates that are in flight when coordinators change.

This is the old coordinator's part of two rules of ``agreement.py``, for ``service.py``. Normally the next
coordinator of a key waits until these updates have their quorum (handover rule). It does not wait for a
demoted node, so that node *validates* its updates (validation rule):

1. It holds back their replies to clients.
2. Once their quorums are decided, it sends CONFLICTS to the keys' other primaries, its *rivals*. Each returns
   the keys that it has *used*: those for which it has coordinated any read or write since it last had the
   same routing state as the sender (``coordinator/touched.py``).
3. It acknowledges an update if no rival has used its key. That is safe, because an update with a quorum is
   seen by all updates that begin later. After a conflict or a missing reply, the client gets an error that
   says that the outcome is unknown.

A false suspicion thus mostly costs one round trip.

Demotions happen in two *scopes*, each with its own epochs (``scopes.py``). With several sites, a bucket with
``w=local`` belongs to the scope of this node's site. All other buckets belong to that of the cluster.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from sadik.comms.messages import Kind, decoded, encode
from sadik.comms.peers import Peers
from sadik.errors import SadikError, Unavailable
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.node.buckets.registry import Bucket
from sadik.node.coordinator import refusals
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.coordinator.pending_batch import PendingBatch
from sadik.node.coordinator.routing import Routes
from sadik.node.coordinator.touched import ConflictsRequest, keys_of
from sadik.node.takeover.messages import is_demoted_epoch

_UPDATING: Final = (columns.ADD, columns.DELETE, columns.MAKE, columns.CLAIM, columns.APPEND, columns.SCORE)
"""The operations of a batch that are read-modify-writes, such as INCR (ADD) or SETNX (CLAIM)."""


class EarlierUpdates:
    """Tracks the pending batches whose updates began under an earlier routing state.

    A batch (``PendingBatch``) is *decided* once each operation has reached or missed its quorum. Its
    ``routes`` are those under which it began, or None if it has no updates or is no longer tracked. Its
    ``held_runs`` collect the replies that are held back, and are None unless it must be validated.

    Args:
        on_validated: Called when a rival's reply completes a validation. It is not called for one that ends
            within ``advance``, whose caller reads ``is_empty`` afterwards.
    """

    def __init__(self, batches: BatchCoordinator, peers: Peers, on_validated: Callable[[], None]) -> None:
        self._batches = batches
        self._peers = peers
        self._on_validated = on_validated
        # The tracked batches that are not decided yet, as an ordered set.
        self._waiting: dict[PendingBatch, None] = {}
        # By batch under validation, the number of outstanding replies to CONFLICTS.
        self._awaited_replies: dict[PendingBatch, int] = {}
        peers.serve(Kind.CONFLICTS, self._serve)

    @property
    def is_empty(self) -> bool:
        return not (self._waiting or self._awaited_replies)

    def track_in_flight(self) -> None:
        """Start tracking all batches with updates that are in flight now."""
        self._waiting |= dict.fromkeys(
            batch for batch in self._batches.quorums.in_flight if batch.routes is not None
        )

    def hold_replies(self, must_validate: Callable[[PendingBatch], bool]) -> None:
        """Hold back the client replies of the selected batches, until they have been validated."""
        self.track_in_flight()
        for pending in self._waiting:
            if pending.held_runs is None and pending.routes is not None and must_validate(pending):
                pending.held_runs = []

    def advance(self) -> None:
        """Stop waiting for batches whose quorums are decided, and validate those that are held back."""
        # `tally.waiting` is the number of undecided operations.
        for pending in [batch for batch in self._waiting if not batch.tally.waiting]:
            del self._waiting[pending]
            # Clearing `routes` keeps `track_in_flight` from tracking the batch again, while it waits for
            # replicas beyond its quorum.
            routes, pending.routes = pending.routes, None
            if pending.held_runs is not None and routes is not None:
                self._validate(pending, routes)

    def _validate(self, pending: PendingBatch, routes: Routes) -> None:
        """Ask the other primaries whether they have used the keys of a batch's updates."""
        # The count starts at 1, so that it cannot reach 0 before all requests are sent.
        self._awaited_replies[pending] = 1
        keys = keys_of(pending.batch)
        timeout_ms = max((self._batches.deadline_ns() - self._batches.now_ns()) // 1_000_000, 1)
        for node, indices in self._rival_primaries(pending, routes).items():
            request = ConflictsRequest(keys[indices].tobytes(), routes.view.layout.mark)
            self._awaited_replies[pending] += 1
            callback = partial(self._on_answer, pending, node, indices)
            try:
                self._peers.ask(node, Kind.CONFLICTS, encode(request), timeout_ms, callback)
            except SadikError as error:
                callback(error)
        self._count_reply(pending)

    def _rival_primaries(self, pending: PendingBatch, routes: Routes) -> dict[NodeId, list[int]]:
        """Return the rivals of a batch that began under ``routes``, each with its operations' indices."""
        view = routes.view
        rivals: dict[NodeId, list[int]] = {}
        for i in _updates_of(pending.batch):
            bucket = pending.bucket(i)
            # Strongly consistent buckets have leaders, which takeover does not choose.
            if bucket.is_strong:
                continue
            partition = view.partition_of(pending.batch.digest(i))
            for node in view.owners(partition, bucket.properties.n, bucket.name):
                if self._may_have_coordinated(node, bucket, routes):
                    rivals.setdefault(node, []).append(i)
        return rivals

    def _may_have_coordinated(self, node: NodeId, bucket: Bucket, routes: Routes) -> bool:
        """Return True if another primary may have coordinated a bucket's keys since ``routes`` applied."""
        if node == self._batches.node:
            return False
        view, current = routes.view, self._batches.routes
        current_epochs = current.epochs
        if _is_in_site_scope(bucket, routes):
            # Only the nodes of this site, which has the number 0, take part in its scope.
            if view.sites[view.nodes.index(node)] != 0:
                return False
            current_epochs = (current.site_routes or current).epochs
        epoch = routes.for_bucket(bucket).epochs.get(node, 0)
        was_demoted_throughout = is_demoted_epoch(epoch) and epoch == current_epochs.get(node)
        # A demoted node still coordinates as a last resort, unless it is down. An indirect node is running,
        # but only peers have a link to it.
        is_running = self._peers.is_up(node) or node in current.indirect
        return is_running or not was_demoted_throughout

    def _on_answer(
        self, pending: PendingBatch, node: NodeId, indices: list[int], outcome: bytes | Exception
    ) -> None:
        """Fail the operations at ``indices`` whose keys a primary reports as used, or all after an error."""
        text = f"node {node} may have taken over as coordinator of the key; may have been applied"
        for i in indices:
            # The reply concatenates the first 8 bytes of the used keys' digests. An accidental match across
            # two of them is safe, because it only makes an outcome unknown.
            if not isinstance(outcome, bytes) or pending.batch.digest(i)[:8] in outcome:
                refusals.end(pending.batch, i, Unavailable(text, maybe_applied=True))
        if self._count_reply(pending):
            self._on_validated()

    def _count_reply(self, pending: PendingBatch) -> bool:
        """Count one reply to CONFLICTS. After the last one, release the client replies and return True."""
        self._awaited_replies[pending] -= 1
        if self._awaited_replies[pending]:
            return False
        del self._awaited_replies[pending]
        runs, pending.held_runs = pending.held_runs, None
        if runs:
            self._batches.quorums.deliver(pending, runs)
        return True

    def _serve(self, node: NodeId, payload: bytes) -> bytes:
        """Answer CONFLICTS: return those of the sender's keys that may have been used here meanwhile."""
        request = decoded(payload, ConflictsRequest)
        # In a later layout a key may have primaries that the sender does not ask, so all keys conflict.
        if self._batches.view.layout.mark > request.layout:
            return request.keys
        return self._batches.touched.possible_conflicts(node, request.keys)


def needs_validation(
    pending: PendingBatch, *, current: Routes, me: NodeId, epoch: int, in_site: bool
) -> bool:
    """Return True if this node was demoted when it began a batch, or has been demoted since.

    Args:
        epoch: This node's current epoch in the scope.
        in_site: The scope is this node's site, and not the cluster. Buckets of the other scope do not count.
    """
    if (routes := pending.routes) is None or routes is current:
        return False
    if routes.site_routes is None:
        is_in_scope = not in_site
    else:
        is_in_scope = any(_is_in_site_scope(span.bucket, routes) == in_site for span in pending.batch.spans)
    if not is_in_scope:
        return False
    scope_routes = routes.site_routes if in_site and routes.site_routes else routes
    first_epoch = scope_routes.epochs.get(me, 0)
    return is_demoted_epoch(first_epoch) or first_epoch != epoch


def _is_in_site_scope(bucket: Bucket, routes: Routes) -> bool:
    return routes.for_bucket(bucket) is not routes


def _updates_of(batch: columns.Batch) -> Iterable[int]:
    """Return the indices of the locally applied writes to keys that the batch also updates.

    A batch without an update operation is the commit of a transaction, and all of its writes count.
    """
    # HERE marks the operations that this node coordinates. Those without a resulting set have stored nothing.
    writes = [
        i
        for i in range(batch.count)
        if batch.kinds[i] & columns.WRITES and batch.routing[i] == columns.HERE and batch.set(i)
    ]
    keys = keys_of(batch).tolist()
    updated = {keys[i] for i in range(batch.count) if batch.kinds[i] in _UPDATING}
    return [i for i in writes if keys[i] in updated or not updated]
