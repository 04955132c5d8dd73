"""The audit log: the logger ``sadik.audit`` gets one line for each administrative change.

These lines are always written. Neither ``--log-level`` nor the limit on repeated lines drops them.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import msgspec

from sadik.errors import SadikError

LOGGER: Final = "sadik.audit"
_log = logging.getLogger(LOGGER)


@contextmanager
def audited(
    user: str, address: str, change: str, get_arguments: Callable[[], dict[str, object]]
) -> Iterator[None]:
    """Log a change after it has succeeded, or has failed with an unknown outcome.

    Args:
        user, address: The client that makes the change.
        change: The command or route, as the client has named it.
        get_arguments: Returns the arguments of the change, without secrets. It is called afterwards.
    """
    try:
        yield
    except SadikError as error:
        if getattr(error, "maybe_applied", False):
            _log_change(user, address, change, get_arguments(), "unknown")
        raise
    _log_change(user, address, change, get_arguments(), "done")


def _log_change(user: str, address: str, change: str, arguments: dict[str, object], outcome: str) -> None:
    fields = {"user": user, "address": address, "change": change, "given": arguments, "outcome": outcome}
    arguments_json = msgspec.json.encode(arguments).decode()
    _log.info(
        "%s %s by %s from %s: %s", change, arguments_json, user, address, outcome, extra={"facts": fields}
    )
