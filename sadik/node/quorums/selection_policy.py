"""The public policy for replica selection and hedged reads."""

from __future__ import annotations

from collections.abc import Mapping, Sequence


class ReplicaSelection:
    """Decides where a node forwards reads, and when it hedges them. This base class changes nothing.

    A node that does not hold a key forwards its reads to a primary, which collects the read quorum. A policy
    chooses that primary. It has no influence on quorum sizes, or on the route of any write.

    Each node needs its own instance. The methods run on the node's event loop, so they must not block.
    """

    def on_response(self, node: str, time_ms: float, forwarded: bool) -> None:
        """Record a peer's reply to a batch.

        Args:
            time_ms: The time since the batch began.
            forwarded: The peer coordinated the operations. Otherwise it answered as one of their replicas.
        """

    def rank(self, outstanding: Mapping[str, int]) -> Sequence[str]:
        """Return peers in order of preference. Omitted peers follow in the default order.

        The order decides among a key's healthy primaries in the nearest site. A node asks for it at most once
        per millisecond.

        Args:
            outstanding: For each live peer, the number of this node's requests that it has not answered.
        """
        return ()

    def hedge_ms(self, node: str, usual_ms: float) -> float:
        """Return how long a read waits for ``node`` before it asks other replicas; ``math.inf`` for no hedge.

        Args:
            usual_ms: The delay without a policy. If this is returned, the node checks for due hedges every
                50 ms, and otherwise it sets a timer. A hedge that might reach a fallback waits at least this
                long.
        """
        return usual_ms
