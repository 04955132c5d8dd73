"""Keeps a node that resumes after a process pause from executing stale requests.

A client that has timed out may have retried at another node, and then written newer values. Its first request
is still in a socket of the paused node, and would overwrite them. So a node that detects a gap between its
timer ticks sends each peer a probe (``PROBE``), and:

- holds client input until a majority has replied, and the event loop has read the sockets. By then the node
  knows whether it was demoted, and which clients have closed their connections.
- returns unexecuted the forwarded requests that arrive before their sender's reply to the probe, because only
  that peer knows whether their clients are still waiting. A node that learns of its demotion does this too,
  since its links may have stalled.

A *pause* is a stall of the whole process, such as SIGSTOP, and has nothing to do with paused buckets. A peer
is *confirmed* once none of its requests from before the latest probe can still arrive. As an exception, a
linked peer is also confirmed if its probe fails or times out, so that a hung peer cannot block this node.

The client APIs call ``hold_if_needed`` and ``is_holding``, and ``forwards.py`` calls ``is_stale``. A request
may be the first event after a pause, so each of these looks for one first, and may send the probes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from sadik.comms.messages import Kind, encode
from sadik.comms.peers import Peers
from sadik.comms.transport import Identity
from sadik.config import ClusterConfig
from sadik.errors import SadikError
from sadik.ids import NodeId, is_node_majority
from sadik.node.coordinator.batches import TICK_MS, BatchCoordinator
from sadik.node.coordinator.touched import ConflictsRequest

STALL_NS: Final = 250_000_000
"""A longer gap between two ticks is a pause. A client that disconnects after a longer wait has timed out."""
TICK_NS: Final = TICK_MS * 1_000_000

_POLL_S: Final = 0.002
_POLLS_MIN: Final = 10
"""Enough iterations of the event loop to accept a connection, and to read its requests and its EOF."""
PROBE: Final = encode(ConflictsRequest(b"", 0))
"""A request without effect. Unlike a PONG, its reply is delivered after the peer's earlier requests."""


class ResumeGuard:
    """Detects pauses of this process. Requests consult it only past ``BatchCoordinator.awake_until_ns``."""

    def __init__(self, config: ClusterConfig, batches: BatchCoordinator, peers: Peers) -> None:
        # The monotonic time of the latest probe. Replies to earlier probes are ignored.
        self._probed_ns = 0
        self._batches, self._peers, self._now_ns = batches, peers, batches.now_ns
        self._timeout_ms = config.peer_timeout_ms
        # For this long after a tick, requests skip all checks (``BatchCoordinator.awake_until_ns``). It
        # allows a late tick, but stays far below ``takeover_ms``, after which a peer may have demoted this
        # node. It must not exceed ``STALL_NS``, or a request could skip the checks after a pause.
        self._awake_ns = min(TICK_NS + config.takeover_ms * 1_000_000 // 4, STALL_NS)
        # The monotonic time of the latest tick. None before the first one and after ``stop``.
        self._ticked_ns: int | None = None
        self._linked: set[NodeId] = set()
        # The peers that have neither answered the latest probe nor opened a new link since.
        self._unconfirmed: set[NodeId] = set()
        # The callbacks of held client input, as an ordered set. Input is held while ``_poller`` is set.
        self._held: dict[Callable[[], object], None] = {}
        self._poller: asyncio.TimerHandle | None = None
        self._polls = 0
        # Wait for all peers instead of a majority. Another site may have taken over during a long pause, and
        # only its nodes can report that.
        self._awaits_all = False
        peers.watch(self._on_link_up, self._on_link_down)

    def stop(self) -> None:
        self._ticked_ns = None
        self._release()

    def is_holding(self) -> bool:
        """Return True if client input must wait."""
        self._detect_pause()
        return self._poller is not None

    def hold_if_needed(self, resume: Callable[[], object]) -> bool:
        """Like ``is_holding``. If it returns True, ``resume`` is called once when the wait is over."""
        if is_holding := self.is_holding():
            self._held[resume] = None
        return is_holding

    def is_stale(self, peer: NodeId) -> bool:
        """Return True if a request forwarded by this peer may predate a pause, and must not be executed."""
        self._detect_pause()
        return peer in self._unconfirmed

    def has_paused_since(self, begun_ns: int) -> bool:
        """Return True if this node has paused, or was demoted by a peer, since the monotonic time given."""
        self._detect_pause()
        return begun_ns < self._probed_ns

    def is_timeout(self, waited_ns: int, is_queued: bool = False) -> bool:
        """Return True if a client that disconnected after waiting this long has given up on its request.

        A single node drops only requests that are still queued, because its clients cannot have retried at
        another node.
        """
        return waited_ns > STALL_NS and (is_queued or not self._batches.is_alone)

    def probe(self) -> None:
        """Probe all peers, and treat the requests that each forwards as stale until it has replied."""
        self._probed_ns, self._batches.awake_until_ns = self._now_ns(), 0
        self._unconfirmed |= self._linked
        for peer in sorted(self._linked):
            self._ask(peer)

    def _ask(self, peer: NodeId) -> None:
        done = partial(self._on_reply, peer, self._probed_ns)
        try:
            self._peers.ask(peer, Kind.CONFLICTS, PROBE, self._timeout_ms, done)
        except SadikError as error:
            asyncio.get_running_loop().call_later(TICK_NS / 1e9, done, error)

    def on_tick(self) -> None:
        """Look for a pause, and let requests skip their checks again once all peers are confirmed."""
        self._detect_pause()
        self._ticked_ns = now_ns = self._now_ns()
        # A peer that lost its link in the pause stays unconfirmed, so that client input waits for its new
        # link. After the peer timeout it is taken to be down.
        if now_ns - self._probed_ns > self._timeout_ms * 1_000_000:
            self._unconfirmed &= self._linked
        if self._poller is None and not self._unconfirmed:
            self._batches.awake_until_ns = now_ns + self._awake_ns

    def _detect_pause(self) -> None:
        """Start holding client input, and probe the peers, if the last tick is too long ago."""
        now_ns = self._now_ns()
        # A single node ignores pauses, because its clients cannot have retried at another node.
        if self._ticked_ns is not None and now_ns - self._ticked_ns > STALL_NS and not self._batches.is_alone:
            # A pause of over half the peer timeout may have let the other sites take this node for down.
            is_long = 2 * (now_ns - self._ticked_ns) > self._timeout_ms * 1_000_000
            self._awaits_all |= is_long and len(self._batches.view.site_names) > 1
            self._ticked_ns, self._polls = now_ns, 0
            self._poller = self._poller or asyncio.get_running_loop().call_later(_POLL_S, self._poll)
            self.probe()

    def _poll(self) -> None:
        """Release the client input if enough peers have replied, or else poll again."""
        self._detect_pause()
        self._polls += 1
        view = self._batches.view
        heard = [
            node for node, up in zip(view.nodes, view.up, strict=True) if up and node not in self._unconfirmed
        ]
        is_enough = not self._awaits_all and is_node_majority(heard, view.nodes)
        # If no peer is left to wait for, a node without a majority releases its input, too.
        if self._polls >= _POLLS_MIN and (is_enough or not self._unconfirmed):
            self._release()
        else:
            self._poller = asyncio.get_running_loop().call_later(_POLL_S, self._poll)

    def _release(self) -> None:
        if self._poller is not None:
            self._poller.cancel()
        held, self._held, self._poller = self._held, {}, None
        self._awaits_all = False
        for resume in held:
            asyncio.get_running_loop().call_soon(resume)

    def _on_reply(self, peer: NodeId, probed_ns: int, outcome: bytes | Exception) -> None:
        """Confirm a linked peer, even if its probe has failed, which bounds the wait by the peer timeout."""
        # The reply may itself have waited through another pause. That starts a new probe, and voids this one.
        self._detect_pause()
        if probed_ns == self._probed_ns and self._peers.is_up(peer):
            self._unconfirmed.discard(peer)

    def _on_link_up(self, peer: Identity) -> None:
        self._linked.add(peer.node)
        # A new link carries no old requests, so it confirms its peer. But ``_awaits_all`` also needs the
        # peer's report of a takeover, which is sure to have arrived only once the peer has replied.
        if self._awaits_all and peer.node in self._unconfirmed:
            asyncio.get_running_loop().call_soon(self._ask, peer.node)
        else:
            self._unconfirmed.discard(peer.node)

    def _on_link_down(self, peer: NodeId, reason: str) -> None:
        # A link that broke during a pause may be the first event after it. The peer must still be in
        # ``_linked`` when the pause is detected, so that it becomes unconfirmed.
        self._detect_pause()
        self._linked.discard(peer)
