"""Shared parts of the simulated clients: connecting, waiting for a reply, and classifying it."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Final

from sadik.client.answers import MAYBE_APPLIED, Sibling
from sadik.client.connection import Connection, Handshake, Lost, NotReached
from sadik.client.limits import Limits
from sadik.client.replies import ErrorReply
from sadik.errors import InvalidRequest
from sadik.settings import Address
from sadik.sim.history import NEVER, Outcome, Seen

TIMED_OUT: Final = Lost("no answer in time", sent=True)
_LIMITS: Final = Limits(connect_timeout_ms=300)


class Connections(dict[Address, Connection]):
    """One client's connections to a bucket, by address."""

    def __init__(self, bucket: bytes) -> None:
        super().__init__()
        self._greeting = Handshake(bucket, None)

    def is_open(self, address: Address) -> bool:
        return address in self and not self[address].closed

    async def connect(self, address: Address) -> Connection | Lost:
        """Return the open connection to an address, or a new one; ``Lost`` if connecting fails."""
        if not self.is_open(address):
            try:
                self[address] = await Connection.open(address, self._greeting, _LIMITS, lambda closed: None)
            except (NotReached, InvalidRequest) as error:
                return Lost(str(error), sent=False)
        return self[address]

    def abort(self, address: Address) -> None:
        if (connection := self.pop(address, None)) is not None:
            connection.abort("is given up")


async def wait_for_reply(connection: Connection, pending: asyncio.Future[object], timeout_s: float) -> object:
    """Return a pending reply. After ``timeout_s``, abort the connection and return ``TIMED_OUT``."""
    timer = pending.get_loop().call_later(timeout_s, _time_out, pending)
    reply = await pending
    timer.cancel()
    if reply is TIMED_OUT:
        connection.abort("does not answer")
    return reply


def _time_out(pending: asyncio.Future[object]) -> None:
    if not pending.done():
        pending.set_result(TIMED_OUT)


def outcome_of(reply: object) -> tuple[Outcome, str]:
    """Classify a reply for the history. Returns the outcome, and the reason of a failure."""
    if isinstance(reply, Lost):
        return "unknown" if reply.sent else "refused", reply.reason
    if isinstance(reply, ErrorReply):
        return "unknown" if MAYBE_APPLIED in reply.text else "refused", reply.text
    return "done", ""


def seen_values(siblings: Iterable[Sibling]) -> tuple[Seen, ...]:
    """Convert the siblings of a read to the values that the history records."""
    return tuple(
        Seen(
            sibling.value, sibling.stamp_ms, NEVER if sibling.expires_at_ms is None else sibling.expires_at_ms
        )
        for sibling in siblings
    )
