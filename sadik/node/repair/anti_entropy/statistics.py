"""The counts of anti-entropy, for operators and metrics. ``rounds.py`` also judges a round by them."""

from __future__ import annotations

from dataclasses import dataclass, fields


@dataclass(slots=True)
class ExchangeProgress:
    """The counts of partitions, keys and bytes in some exchanges."""

    partitions_total: int = 0  # Partitions to compare, counted once for each N.
    partitions_done: int = 0  # Compared, or left out because they were unbuilt.
    unbuilt: int = 0  # Partitions whose trees were still being built at either side.
    keys_compared: int = 0  # Listed on either side, in leaves that differ.
    keys_moving: int = 0  # Busy keys: skipped because they were being written on both nodes.
    keys_repaired: int = 0  # Changed here or there.
    keys_unreadable: int = 0  # Unreadable on both nodes.
    keys_given_up: int = 0  # Could not be read here, and no other replica has them.
    keys_refused: int = 0  # The merge was refused, or the version set exceeds a message.
    bytes_sent: int = 0
    bytes_received: int = 0

    def __add__(self, other: ExchangeProgress) -> ExchangeProgress:
        return ExchangeProgress(*[getattr(self, f.name) + getattr(other, f.name) for f in fields(self)])


@dataclass(frozen=True, slots=True)
class ExchangeStatistics:
    """A snapshot of one node's anti-entropy rounds."""

    running: bool  # A round is running or requested.
    peer: str  # The node that is compared with at the moment, or empty.
    round: ExchangeProgress  # The counts of the current or last round.
    total: ExchangeProgress  # Since the start.
    rounds: int  # Finished.
    exchanges: int  # An exchange is the part of a round with one peer.
    failures: int  # Exchanges that have failed.
    errors: tuple[str, ...]  # The first few reasons why this round's exchanges have failed.
