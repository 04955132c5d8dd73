"""Asks a read quorum whether records have really expired, before their events are published.

A replica may have missed the write that extended a record's TTL. Its ``expired`` event would then make an
application end a live session. ``removals.py`` queues the records to check, and those of one event loop turn
share their quorum reads.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import Final, NamedTuple

from sadik.errors import SadikError
from sadik.features.collections.remote_copies import RemoteCopies, Unread
from sadik.features.transactions.interface import Replication
from sadik.features.transactions.transaction import Transaction
from sadik.kernels import typed, versions
from sadik.node.buckets.registry import Bucket
from sadik.node.data.items import has_value
from sadik.node.hooks import Feature
from sadik.node.quorums.options import RequestOptions

_RECORDS_PER_READ: Final = 256
_READS_MAX: Final = 16
"""The limit on the quorum reads of one group of records. A replica truncates a large reply, so one may not
suffice."""


class ExpiredRecord(NamedTuple):
    """A key, or a field of a hash, that has expired in this node's replica.

    Attributes:
        timestamp: The record's newest timestamp here. A newer write at another replica cancels the event.
        announce: Called if the quorum confirms the expiry.
        on_failure: Called if no quorum has answered.
    """

    key: bytes
    field: bytes | None
    timestamp: int
    announce: Callable[[], None]
    on_failure: Callable[[], None]


class ExpiryChecks(Feature):
    """Batches the quorum reads for the expired records of one turn."""

    def __init__(self, replication: Replication, deadline_ns: Callable[[], int]) -> None:
        self._replication, self._deadline_ns = replication, deadline_ns
        self._waiting: dict[tuple[bytes, RequestOptions], list[ExpiredRecord]] = {}
        self._is_stopped = False

    def add(self, bucket: Bucket, options: RequestOptions, record: ExpiredRecord) -> None:
        if (bucket.name, options) not in self._waiting:
            asyncio.get_running_loop().call_soon(self._check_waiting, bucket, options)
        self._waiting.setdefault((bucket.name, options), []).append(record)

    def stop(self) -> None:
        self._is_stopped = True

    def _check_waiting(self, bucket: Bucket, options: RequestOptions) -> None:
        records = self._waiting.pop((bucket.name, options))
        for first in range(0, len(records), _RECORDS_PER_READ):
            part = records[first : first + _RECORDS_PER_READ]
            self._check(bucket, options, part, RemoteCopies(), self._deadline_ns())

    def _check(
        self,
        bucket: Bucket,
        options: RequestOptions,
        records: list[ExpiredRecord],
        copies: RemoteCopies,
        deadline_ns: int,
    ) -> None:
        """Announce the records that have no value. Runs again after each reply from other replicas."""
        if self._is_stopped:
            return

        def check_again(is_same: bool) -> None:
            # Equal copies or not, the next run finds the replies in ``copies``.
            asyncio.get_running_loop().call_soon(self._check, bucket, options, records, copies, deadline_ns)

        # None means unknown, which is the result after an error or too many reads.
        results: list[bool | None] = [None] * len(records)
        with contextlib.suppress(SadikError):
            with contextlib.closing(self._replication.begin(bucket, options, copies)) as transaction:
                verdicts = [_is_gone(transaction, record) for record in records]
            # The verdicts count only once a quorum has confirmed each record. Until then they rest on the
            # local replica. ``ask`` collects the replies in ``copies`` for the next run.
            if not transaction.unconfirmed_records:
                results = verdicts
            elif copies.read_rounds < _READS_MAX:
                copies.read_rounds += 1
                self._replication.ask(transaction, options, deadline_ns, check_again)
                return
        for record, is_gone in zip(records, results, strict=True):
            if is_gone:
                record.announce()
            elif is_gone is None:
                record.on_failure()


def _is_gone(transaction: Transaction, expired: ExpiredRecord) -> bool | None:
    """Return True if a record has no value and no newer write; None if that is unknown."""
    try:
        record = transaction.key(expired.key)
        if expired.field is not None:
            record = transaction.element(record, typed.HASH, expired.field)
        return versions.timestamp_max(record.encoded) <= expired.timestamp and not has_value(record.view)
    except (Unread, SadikError):
        return None
