"""Mutual exclusion between the stop hooks of different nodes.

A *stop hook*, such as a Kubernetes preStop hook, polls ``sadik can-stop`` until its node may shut down
without costing a quorum (``stop_check.py``). The quorum check alone lets two hooks pass together, because
each sees the other node still running. So a hook publishes a claim, and then checks the quorums as if all
nodes with a claim had stopped. This is the one-bit algorithm of Burns and Lamport, except that nodes conflict
only if stopping all of them costs a quorum.

Each poll of a hook takes two steps. Both ask every process for its state with a ``STOP_CLAIM`` message.

1. Check the quorums as if the cleared nodes, and the claimants with a lower name, had stopped. On failure,
   withdraw the claim.
2. Claim, and check as if all cleared nodes and claimants had stopped. On success the node is cleared to stop.
   On failure the claim stays until the next poll.

A *permanent* refusal, which waiting would not lift, counts as a success in both steps, because the hook ends.

* **Safety.** Of the nodes that are cleared together, the last one to claim has seen all the other claims.
* **Progress.** The claimant with the highest name makes the same check twice, so it withdraws or is cleared.
* **Expiry.** Claims and clearances are leases, because a hook may be killed and a stop may never come.
* **Older versions** make no claims and respect none. Such a node counts as stopping while its hook runs.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from enum import IntEnum
from typing import Final

from sadik.comms.endpoint import Endpoint
from sadik.comms.messages import Kind, Packed
from sadik.comms.peers import Peers
from sadik.env.clock import Clock
from sadik.errors import InvalidRequest, SadikError
from sadik.features.operations.stop_check import UnsafeStop
from sadik.ids import NodeId, node_of

_CLAIM_NS: Final = 15_000_000_000
"""The lease of a claim. A waiting hook renews it every second."""
_CLEARANCE_NS: Final = 60_000_000_000
"""The lease of a clearance. It covers the time from the end of a hook until the node's SIGTERM."""
_TIMEOUT_MS: Final = 1000

StopCheck = Callable[[Mapping[NodeId, str]], UnsafeStop | None]
"""Checks a stop, given the other nodes or processes that may stop too, each with the reason."""


class StopState(IntEnum):
    """The progress of a node's stop hook. The values are sent between nodes."""

    NONE = 0
    CLAIMED = 1
    CLEARED = 2


class StopClaim(Packed, frozen=True):
    """STOP_CLAIM and its reply.

    A request without a state is a query. One with a state updates another process of the same node.
    """

    state: StopState | None = None


class StopClaims:
    """Holds this node's claim, and collects those of the others.

    Args:
        members: Gives all processes of the cluster.
    """

    def __init__(self, peers: Peers, members: Callable[[], Collection[NodeId]], clock: Clock) -> None:
        self._me, self._members, self._clock = peers.node, members, clock
        self._claimed_until_ns = self._cleared_until_ns = clock.monotonic_ns()
        self._checks_in_flight = 0
        self._endpoint = Endpoint(
            peers, Kind.STOP_CLAIM, StopClaim, StopClaim, self._answer, timeout_ms=_TIMEOUT_MS
        )

    async def acquire(self, check: StopCheck, terminating: Collection[NodeId]) -> UnsafeStop | None:
        """Try once to clear this node to stop, and return the last result of ``check``.

        A permanent refusal also clears the node, because its hook ends.

        Args:
            terminating: As for ``stopping``.
        """
        node = node_of(self._me)
        refusal = check(await self.stopping(terminating, claims_below=node))
        if refusal and not refusal.is_permanent:
            await self._set(StopState.NONE)
            return refusal
        # This holds the claim even if the lease expires, or a second hook withdraws it, during the check.
        self._checks_in_flight += 1
        try:
            # Claim before asking. Of two hooks that run at once, at least one then sees the other's claim.
            await self._set(StopState.CLAIMED)
            refusal = check(await self.stopping(terminating))
            await self._set(StopState.CLAIMED if refusal and not refusal.is_permanent else StopState.CLEARED)
        finally:
            self._checks_in_flight -= 1
        return refusal

    async def stopping(
        self, terminating: Collection[NodeId], claims_below: NodeId | None = None
    ) -> dict[NodeId, str]:
        """Return the processes that may stop at any moment, each with the reason.

        The result may include this node's own, which makes no difference to the check of its own stop.

        Args:
            terminating: The nodes whose reports announce a stop. Only those of older versions count.
            claims_below: Ignore the claims of nodes from this name on.
        """
        members, silent, reasons = sorted(self._members()), {}, {}
        for name, reply in (await self._endpoint.ask_all(members, StopClaim())).items():
            node = node_of(name)
            if isinstance(reply, InvalidRequest):
                # An older version does not know the message.
                if node in terminating:
                    reasons[node] = f"{node} is terminating"
            elif isinstance(reply, SadikError):
                # It may have a claim or a clearance that this node cannot see, so it counts as stopping.
                silent[name] = f"{name} does not answer"
            elif reply.state == StopState.CLEARED:
                reasons[node] = f"{node} has been cleared to stop"
            elif reply.state == StopState.CLAIMED and (claims_below is None or node < claims_below):
                reasons.setdefault(node, f"{node} is also about to stop")
        return silent | {name: reasons[node_of(name)] for name in members if node_of(name) in reasons}

    async def _set(self, state: StopState) -> None:
        """Set the state in all processes of this node, because each poll may reach another one."""
        self._answer(self._me, StopClaim(state))
        own_processes = [name for name in self._members() if node_of(name) == node_of(self._me)]
        # Failures are safe to ignore, because a checking node asks all processes: it sees the state at this
        # one, or else counts this one as stopping.
        await self._endpoint.ask_all(sorted({*own_processes} - {self._me}), StopClaim(state))

    def _answer(self, sender: NodeId, request: StopClaim) -> StopClaim:
        """Report this node's state. A request from one of its own processes first sets that state."""
        now_ns = self._clock.monotonic_ns()
        if request.state is not None and node_of(sender) == node_of(self._me):
            self._claimed_until_ns = now_ns + _CLAIM_NS if request.state == StopState.CLAIMED else now_ns
            # No later state withdraws a clearance, because the hook that got it has ended, and SIGTERM may
            # follow.
            if request.state == StopState.CLEARED:
                self._cleared_until_ns = now_ns + _CLEARANCE_NS
        if now_ns < self._cleared_until_ns:
            return StopClaim(StopState.CLEARED)
        is_claimed = self._checks_in_flight > 0 or now_ns < self._claimed_until_ns
        return StopClaim(StopState.CLAIMED if is_claimed else StopState.NONE)
