"""Links with little bandwidth, and links that lose packets.

A message waits for the earlier ones on its link, and then takes its length divided by the bandwidth. TCP
retransmits a lost packet, so a loss costs time but no data. TCP's congestion window is not modelled.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from sadik.errors import InvalidRequest
from sadik.sim.runtime.path import NetworkPath

LOSS_MAX: Final = 0.5
_PAYLOAD_BYTES: Final = 1448
_HEADER_BYTES: Final = 52
"""The size of the IP and TCP headers of a packet."""
_RETRANSMIT_S: Final = 0.2
"""Linux retransmits a packet after a round trip plus this time."""


@dataclass(slots=True)
class Bottleneck:
    """One direction of a link, which several paths may share.

    Attributes:
        mbit_per_s: The bandwidth; None for no limit.
        loss: The probability with which each packet is lost, independently of the others.
        free_s: The time at which the link has sent everything that is queued.
    Raises:
        InvalidRequest: The bandwidth is not above 0, or the loss is not from 0 to ``LOSS_MAX``.
    """

    mbit_per_s: float | None = None
    loss: float = 0.0
    free_s: float = 0.0

    def __post_init__(self) -> None:
        if self.mbit_per_s is not None and not (
            type(self.mbit_per_s) in (int, float) and self.mbit_per_s > 0
        ):
            raise InvalidRequest(f"bandwidth must be a number of Mbit/s above 0, not {self.mbit_per_s!r}")
        if type(self.loss) not in (int, float) or not 0 <= self.loss <= LOSS_MAX:
            raise InvalidRequest(
                f"loss must be a fraction from 0 to {LOSS_MAX}, such as 0.01, not {self.loss!r}"
            )


class BottleneckLatency:
    """Draws the latency of each message of a path through a bottleneck. It serves as ``NetworkPath.draw_s``.

    Args:
        latency_s: Draws the time of one way without the bottleneck.

    Attributes:
        bottleneck: May be replaced between messages.
    """

    def __init__(
        self,
        path: NetworkPath,
        bottleneck: Bottleneck,
        latency_s: Callable[[], float],
        now_s: Callable[[], float],
        rng: random.Random,
    ) -> None:
        self._path = path
        self.bottleneck = bottleneck
        self._latency_s = latency_s
        self._now_s = now_s
        self._rng = rng
        self._seen_bytes = path.sent_bytes
        self._last_s = float("-inf")

    def __call__(self) -> float:
        # A path counts the bytes of a message before it draws the time.
        length, self._seen_bytes = self._path.sent_bytes - self._seen_bytes, self._path.sent_bytes
        link, now_s, latency_s = self.bottleneck, self._now_s(), self._latency_s()
        packets = max(1, -(-length // _PAYLOAD_BYTES))
        pause_s, self._last_s = now_s - self._last_s, now_s
        late_s, again = 0.0, 0
        for packet in range(packets if link.loss else 0):
            losses = 0
            while self._rng.random() < link.loss:
                losses += 1
            if losses:
                # The next packet reveals a loss. The last pause estimates the time until the next message.
                noticed_s = min(pause_s, _RETRANSMIT_S) if packet == packets - 1 else 0.0
                # Only the retransmission timeout reveals a further loss, and it doubles each time.
                timeouts_s = (2 ** (losses - 1) - 1) * (_RETRANSMIT_S + 2 * latency_s)
                late_s, again = max(late_s, noticed_s + 2 * latency_s + timeouts_s), again + losses
        if link.mbit_per_s is None:
            return latency_s + late_s
        bits = 8 * (length + packets * _HEADER_BYTES) * (1 + again / packets)
        link.free_s = max(link.free_s, now_s) + bits / (1e6 * link.mbit_per_s)
        return link.free_s - now_s + latency_s + late_s
