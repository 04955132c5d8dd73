"""Limits the memory of a script or an EXEC, which holds all that it reads and writes until its end."""

from __future__ import annotations

from sadik.errors import LimitReached
from sadik.features.collections.remote_copies import Unread
from sadik.features.consistent.expiry import check_entry
from sadik.features.transactions.transaction import Transaction


def check_script_memory(bytes_max: int, size: int) -> None:
    """End a script that makes the node keep too many bytes. One string of Lua may become many copies."""
    if size > bytes_max:
        raise Unread(
            LimitReached(
                f"the commands of the script take more than {bytes_max} bytes (--resp-request-bytes-max and "
                "four times --resp-script-bytes-max); nothing was done"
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
    """End a step that holds too many bytes. Otherwise return the ``Transaction.size`` for the next check.

    Args:
        used_first, log_first: The lengths of the transaction's ``used`` and ``log`` before the step.
        read_max: The limit for the stored values that the step has read or replaced.
        is_one_entry: The writes must fit into one entry of an exact bucket.
        written_max: For a script, whose writes can be much larger than its request.
    Raises:
        Unread: With the error for the client.
    """
    transaction.shorten_log(log_first)
    read, written = 0, []
    for owner in set(transaction.used[used_first:]):
        elements = () if owner.collection is None else owner.collection.records
        read += len(owner.first) + sum(len(one.first) for one in elements if not one.changed)
        written += [len(one.stored) for one in (owner, *elements) if one.changed]
    if read > read_max:
        raise Unread(transaction.store.too_much(read_max))
    if is_one_entry:
        try:
            check_entry(written)
        except LimitReached as failure:
            raise Unread(failure) from None
    if written_max:
        check_script_memory(written_max, sum(written))
    # The size of the transaction counts each state of a value. So it only says when to look again.
    return transaction.size + min(transaction.read_bytes_max, max(read_max - read, read_max // 8))
