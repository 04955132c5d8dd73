"""Limits the memory of a script or an EXEC, which retains all that it reads and writes until it ends."""

from __future__ import annotations

from sadik.errors import LimitReached
from sadik.features.collections.remote_copies import Unread
from sadik.features.consistent.entries import check_entry
from sadik.features.transactions.transaction import Transaction


def check_script_memory(bytes_max: int, size: int) -> None:
    """Abort a script that makes the node retain too many bytes. One Lua string may be copied often."""
    if size > bytes_max:
        raise Unread(
            LimitReached(
                f"the script's commands use more than {bytes_max} bytes of memory (--resp-request-bytes-max "
                "plus four times --resp-script-bytes-max); nothing was done"
            )
        )


def check_footprint(
    transaction: Transaction,
    used_first: int,
    log_first: int,
    read_max: int,
    is_one_entry: bool,
    written_max: int = 0,
) -> int:
    """Abort a script or EXEC that retains too many bytes.

    Args:
        used_first, log_first: The lengths of the transaction's ``used`` and ``log`` before the command.
        read_max: The limit for the stored values that the command has read or replaced.
        is_one_entry: The writes must fit into one replication entry of a strongly consistent bucket.
        written_max: The limit for a script's writes, which can be much larger than its request; 0 for none.
    Returns:
        The ``Transaction.size`` at which to check again.
    Raises:
        Unread: With the error for the client.
    """
    transaction.shorten_log(log_first)
    read, written = 0, []
    for key_record in set(transaction.used[used_first:]):
        elements = () if key_record.collection is None else key_record.collection.records
        read += len(key_record.initial) + sum(
            len(element.initial) for element in elements if not element.changed
        )
        written += [len(record.encoded) for record in (key_record, *elements) if record.changed]
    if read > read_max:
        raise Unread(transaction.store.read_limit_error(read_max))
    if is_one_entry:
        try:
            check_entry(written)
        except LimitReached as failure:
            raise Unread(failure) from None
    if written_max:
        check_script_memory(written_max, sum(written))
    # ``transaction.size`` counts every intermediate version of a value, so it only schedules the next check.
    return transaction.size + min(transaction.read_bytes_max, max(read_max - read, read_max // 8))
