"""Charges client commands to the quotas of their users and buckets (``features/access/quotas.py``).

A command counts as one request for each key or collection element that it names. Commands that concern only
the connection or the cluster, such as PING, AUTH and INFO, are free.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Final, Protocol

import numpy as np

from sadik.api.resp.commands import table
from sadik.commands.core.containers import find
from sadik.commands.core.error_replies import refusal
from sadik.commands.core.replies import error
from sadik.commands.core.session import CommandError, Recipient, Session
from sadik.commands.handlers.keyspace.keys import selected_bucket
from sadik.commands.monitoring.instruments import RespInstruments
from sadik.kernels import batch as columns
from sadik.kernels import resp

if TYPE_CHECKING:
    from sadik.features.access.quotas import Allowance, Quotas

_SCRATCH_OPERATIONS: Final = 1024
_THROTTLE_PAUSE_S: Final = 0.1
"""The pause of a throttled client's input. A client that retries at once would delay all others."""


class MeteredConnection(Recipient, Protocol):
    """A connection whose user or bucket has a limit."""

    buffer: resp.ClientBuffer
    pending: deque[list[bytes]]

    def send(self, data: bytes) -> None: ...

    def throttle(self, seconds: float) -> None: ...


def pull(
    connection: MeteredConnection, batch: columns.Batch, operations_max: int, instruments: RespInstruments
) -> int:
    """Put the fast-path commands of a rate-limited client into the batch, as many as its limit allows.

    If the limit allows none, all waiting commands are refused at once.

    Returns:
        The result of ``ClientBuffer.pull``.
    Raises:
        ProtocolError: The input is malformed. Earlier commands are in the batch, or refused.
    """
    buffer, allowance = connection.buffer, connection.session.allowance
    assert allowance is not None, "only connections with a quota are metered"
    if allowed := allowance.requests_left():
        first = batch.count
        try:
            return buffer.pull(batch, buffer.prefix, min(operations_max, allowed))
        finally:
            allowance.charge(requests_in(batch, first))
    refused = columns.Batch(_SCRATCH_OPERATIONS, batch.bytes_max)
    try:
        result = buffer.pull(refused, buffer.prefix, operations_max)
        if refused.count and result == resp.NEED_INPUT:
            pause_throttled(connection)
        return result
    finally:
        if refused.count:
            reply = refusal(allowance.refuse(requests_in(refused, 0)))
            count = int(np.count_nonzero(np.frombuffer(refused.commands, np.int32, refused.count) >> 8))
            instruments.error(reply, count)
            connection.send(error(reply.value) * count)


def pause_throttled(connection: MeteredConnection) -> None:
    """Pause the input of a throttled client for a moment, unless more of its commands wait."""
    if not (connection.buffer.buffered() or connection.pending):
        connection.throttle(_THROTTLE_PAUSE_S)


def requests_in(batch: columns.Batch, first: int) -> int:
    """Count the requests among the operations from ``first`` on. Adjacent ones on one key count once."""
    if first == batch.count:
        return 0
    starts = np.frombuffer(batch.name_starts, np.int64, batch.count)[first:]
    # The KEY operation of a collection has a name of its own, but is no request.
    return 1 + int(np.count_nonzero(np.diff(starts))) - batch.kinds[first : batch.count].count(columns.KEY)


def refund(session: Session, commands: Iterable[list[bytes]]) -> None:
    """Refund the commands that a batch has not begun. They are charged again when they run."""
    if session.allowance is not None:
        counts = (table.COMMANDS[words[0].lower()].requests(words) for words in commands)
        session.allowance.charge(-sum(counts))


def charge_transaction(quotas: Quotas, session: Session, commands: Iterable[list[bytes]]) -> None:
    """Charge all commands of a transaction to their limits, or none of them.

    Raises:
        QuotaReached, TooManyRequests: None may run.
    """
    bucket = session.bucket
    costs: dict[Allowance, tuple[int, bool]] = {}
    for words in commands:
        command = find(table.COMMANDS, words)
        if command is None:
            continue
        if command.name == "select":
            with suppress(CommandError):
                bucket = selected_bucket(session, words[1])
        elif command.name == "sadik.use":
            bucket = words[1]
        elif command.right.level and (allowance := quotas.allowance(session.user.name, bucket)) is not None:
            count, grows = costs.get(allowance, (0, False))
            costs[allowance] = count + command.requests(words), grows or command.grows
    for allowance, (count, grows) in costs.items():
        allowance.check(count, grows=grows)
    for allowance, (count, _) in costs.items():
        allowance.charge(count)
