"""Tells a service manager such as systemd when the node is ready, and when it stops."""

from __future__ import annotations

import logging
import os
import socket

log = logging.getLogger("sadik.process")


def notify(state: str) -> None:
    """Send ``READY=1`` or ``STOPPING=1`` to the socket in ``NOTIFY_SOCKET``, if that variable is set.

    A failure is only logged, because the node can work without its manager.
    """
    address = os.environ.get("NOTIFY_SOCKET", "")
    if not address.startswith(("/", "@")):
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.setblocking(False)
        try:
            # An @ stands for the NUL before an abstract name.
            manager.sendto(state.encode(), address.replace("@", "\0", 1) if address[0] == "@" else address)
        except OSError as error:
            log.warning("cannot notify the service manager of %s: %s", state, error)
