"""Decides when a collection's comparison by parts (``quorum_reads.py``) has enough responses."""

from __future__ import annotations

from sadik.ids import NodeId
from sadik.node.coordinator.routing import Routes
from sadik.node.data.items import HashedKey
from sadik.node.quorums import selection, site_quorums
from sadik.node.quorums.sizes import QuorumSizes


class ReadQuorum:
    """Counts the responses to one read (``kernels/reference/quorum_rule.py``).

    If a primary is up, the quorum must include one, because a fallback has no elements from before the
    outage. A fallback's response therefore counts only after a primary's, except for this node's own.

    Attributes:
        primaries: All primaries of the key, also those that are down.
        to_ask: The other live nodes whose responses count, including fallbacks. If the voters of R include
            fewer primaries than PR, the remaining primaries are asked too, and count only towards PR.
        required, received: The number of responses that the read needs, and of those that count so far.
        primaries_required, primaries_received: The same for PR.
    """

    def __init__(self, routes: Routes, hashed_key: HashedKey, quorum_sizes: QuorumSizes) -> None:
        view, bucket = routes.view, hashed_key.bucket
        targets = view.targets(bucket.properties.n, bucket.name)
        partition = view.partition_of(hashed_key.digest)
        self.required, voters = site_quorums.read_quorum(
            targets, partition, quorum_sizes.r, routes.local_quorums(bucket)
        )
        self.received = self.primaries_received = 0
        self.primaries_required = quorum_sizes.pr
        self.primaries = {view.nodes[number] for number in targets.primaries[partition].tolist()}
        live_primaries = selection.live_primaries_of(targets, partition)
        self._is_voter = view.me in voters
        self._is_live_primary = view.me in live_primaries
        self._lacks_primary = bool(live_primaries)
        if live_primaries and not self._is_live_primary and set(voters).isdisjoint(live_primaries):
            voters = [*voters, live_primaries[0]]
        self._voters = {view.nodes[number] for number in voters}
        non_voters = [number for number in live_primaries if number not in voters and number != view.me]
        asked = [*voters, *non_voters] if len(live_primaries) - len(non_voters) < quorum_sizes.pr else voters
        self.to_ask = [view.nodes[number] for number in asked if number != view.me]

    @property
    def is_met(self) -> bool:
        return self.received >= self.required and self.primaries_received >= self.primaries_required

    def count_own(self, is_whole: bool) -> None:
        """Count this node's copy, if it is complete. Call this once, before any ``count``."""
        if self._is_live_primary and is_whole:
            self.primaries_received = 1
        if self._is_voter and is_whole:
            self.received = 1
            if self._is_live_primary:
                self._lacks_primary = False
        if self._lacks_primary and not self._is_live_primary:
            # Even with R=1, a fallback's own copy is not enough.
            self.required = max(self.required, self.received + 1)

    def count(self, node: NodeId) -> None:
        if node in self.primaries:
            self.primaries_received += 1
            self._lacks_primary = False
        if node in self._voters and not self._lacks_primary:
            self.received += 1
