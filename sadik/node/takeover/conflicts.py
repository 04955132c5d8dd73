"""The updates that are under way while the terms change.

A next coordinator waits until they have their quorum. If it has not waited, the updates are *doubted*: their
answers are held back, and the other primaries are asked whether they have used the keys meanwhile. An update
with a quorum is seen by all that begin later. So it is acknowledged if no primary has used its key, and a
wrong suspicion mostly costs one round trip. Otherwise its outcome is unknown.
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
from sadik.node.coordinator import refusals
from sadik.node.coordinator.batches import Batches
from sadik.node.coordinator.flight import Flight
from sadik.node.coordinator.routing import Routes
from sadik.node.coordinator.touched import ConflictsRequest, keys_of

_UPDATING: Final = (columns.ADD, columns.DELETE, columns.MAKE, columns.CLAIM, columns.APPEND, columns.SCORE)


class EarlierUpdates:
    """Follows the batches with updates that began under earlier terms, until each is decided.

    Args:
        on_checked: Called when the answers of a doubted batch have left.
    """

    def __init__(self, batches: Batches, peers: Peers, on_checked: Callable[[], None]) -> None:
        self._batches = batches
        self._peers = peers
        self._on_checked = on_checked
        self._waiting: dict[Flight, None] = {}
        # By batch, the number of nodes that are asked for conflicts and have not answered.
        self._checked: dict[Flight, int] = {}
        peers.serve(Kind.CONFLICTS, self._serve)

    @property
    def is_empty(self) -> bool:
        return not (self._waiting or self._checked)

    def add(self) -> None:
        """Follow all updates that are under way now."""
        self._waiting |= dict.fromkeys(one for one in self._batches.quorums.flying if one.routes is not None)

    def doubt(self, is_doubted: Callable[[Flight], bool]) -> None:
        """Hold back the answers of some of the batches with updates."""
        self.add()
        for flight in self._waiting:
            if flight.held_runs is None and flight.routes is not None and is_doubted(flight):
                flight.held_runs = []

    def look(self) -> None:
        """End the wait for the batches whose quorums are decided, and check the doubted ones."""
        for flight in [one for one in self._waiting if not one.tally.waiting]:
            del self._waiting[flight]
            routes, flight.routes = flight.routes, None
            if flight.held_runs is not None and routes is not None:
                self._check(flight, routes)

    def _check(self, flight: Flight, routes: Routes) -> None:
        self._checked[flight] = 1
        keys = keys_of(flight.batch)
        timeout_ms = max((self._batches.deadline_ns() - self._batches.now_ns()) // 1_000_000, 1)
        for node, index in self._rivals(flight, routes).items():
            request = ConflictsRequest(keys[index].tobytes(), routes.view.layout.mark)
            self._checked[flight] += 1
            done = partial(self._on_answer, flight, node, index)
            try:
                self._peers.ask(node, Kind.CONFLICTS, encode(request), timeout_ms, done)
            except SadikError as error:
                done(error)
        self._count(flight)

    def _rivals(self, flight: Flight, routes: Routes) -> dict[NodeId, list[int]]:
        """The other primaries of a batch's updates, each with its operations.

        A node that no node reaches, and that has been demoted all the time, has coordinated nothing. In the
        scope of a site, only the nodes of that site are rivals.
        """
        view, now, rivals = routes.view, self._batches.routes, dict[NodeId, list[int]]()
        for i in _updates_of(flight.batch):
            bucket, partition = flight.bucket(i), view.partition_of(flight.batch.digest(i))
            scope = routes.of(bucket)
            epochs = (now if scope is routes else now.site or now).epochs
            for node in () if bucket.is_exact else view.owners(partition, bucket.properties.n, bucket.name):
                if scope is not routes and view.sites[view.nodes.index(node)]:
                    continue
                epoch = scope.epochs.get(node, 0)
                is_running = self._peers.is_up(node) or node in now.indirect
                is_out = epoch % 2 and epoch == epochs.get(node) and not is_running
                if node != self._batches.node and not is_out:
                    rivals.setdefault(node, []).append(i)
        return rivals

    def _on_answer(self, flight: Flight, node: NodeId, index: list[int], outcome: bytes | Exception) -> None:
        text = f"node {node} may have taken the key over meanwhile; may have been applied"
        for i in index:
            if not isinstance(outcome, bytes) or flight.batch.digest(i)[:8] in outcome:
                refusals.end(flight.batch, i, Unavailable(text, maybe_applied=True))
        if self._count(flight):
            self._on_checked()

    def _count(self, flight: Flight) -> bool:
        """Count one answer. Returns True after the last one, and lets the batch's answers leave then."""
        self._checked[flight] -= 1
        if self._checked[flight]:
            return False
        del self._checked[flight]
        runs, flight.held_runs = flight.held_runs, None
        if runs:
            self._batches.quorums.hand_out(flight, runs)
        return True

    def _serve(self, node: NodeId, payload: bytes) -> bytes:
        request = decoded(payload, ConflictsRequest)
        # In a later layout a key may have primaries that the sender does not ask.
        if self._batches.view.layout.mark > request.layout:
            return request.keys
        return self._batches.touched.among(node, request.keys)


def _updates_of(batch: columns.Batch) -> Iterable[int]:
    """The writes that this node has done on the keys with an update. A commit has only such keys."""
    done = [
        i
        for i in range(batch.count)
        if batch.kinds[i] & columns.WRITES and batch.places[i] == columns.HERE and batch.set(i)
    ]
    keys = keys_of(batch).tolist()
    updated = {keys[i] for i in range(batch.count) if batch.kinds[i] in _UPDATING}
    return [i for i in done if keys[i] in updated or not updated]
