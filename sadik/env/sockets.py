"""TCP options and timestamps, and a short sleep that input on a link interrupts."""

from __future__ import annotations

import select
import selectors
import socket
import struct
import sys
from contextlib import suppress
from typing import Final

_KEEPALIVE_PROBES: Final = 3
_KEEPALIVE_IDLE_S_MAX: Final = 32_767
"""Linux refuses a longer idle time."""
_TCP_INFO: Final = struct.Struct("44xI4xII")
"""In Linux's ``tcp_info``: the milliseconds since data was sent, data arrived, and an ACK arrived."""


def _set_tcp_options(stream: socket.socket, **options: int) -> None:
    """Set the named TCP options, skipping those that the platform lacks or the kernel refuses."""
    for name, value in options.items():
        if (option := getattr(socket, name, None)) is not None:
            with suppress(OSError):
                stream.setsockopt(socket.IPPROTO_TCP, option, value)


def set_keepalive(stream: socket.socket, seconds: int) -> None:
    """Probe a connection after ``seconds`` of silence, and close it after twice that time; 0 disables it."""
    stream.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, seconds > 0)
    if idle_s := min(seconds, _KEEPALIVE_IDLE_S_MAX):
        _set_tcp_options(
            stream,
            TCP_KEEPIDLE=idle_s,
            TCP_KEEPALIVE=idle_s,  # The name of TCP_KEEPIDLE on macOS.
            TCP_KEEPINTVL=max(idle_s // _KEEPALIVE_PROBES, 1),
            TCP_KEEPCNT=_KEEPALIVE_PROBES,
        )


def tune_for_links(stream: socket.socket, timeout_ms: int) -> None:
    """Switch off Nagle's algorithm, and limit the wait for acknowledgements. Only TCP sockets change."""
    is_inet = stream.family in (socket.AF_INET, socket.AF_INET6)
    if not (is_inet and stream.type == socket.SOCK_STREAM and stream.proto in (0, socket.IPPROTO_TCP)):
        return
    # Without the timeout, Linux retransmits to a dead machine for a quarter of an hour.
    _set_tcp_options(stream, TCP_NODELAY=1, TCP_USER_TIMEOUT=timeout_ms)


def wait_before_close_ns(stream: socket.socket | None, *, is_reset: bool) -> int:
    """The time between a client's last data and its close; 0 if unknown, or if it got a reply in between.

    The kernel knows this even if the process was too busy to read the socket. A FIN counts as an ACK. A reset
    has no timestamp, so its wait lasts until now.
    """
    if sys.platform == "linux" and stream is not None and stream.fileno() >= 0:
        with suppress(OSError, struct.error):
            info = stream.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
            sent_ms, received_ms, closed_ms = map(int, _TCP_INFO.unpack(info))
            if sent_ms >= received_ms:
                return max(0, received_ms - (0 if is_reset else closed_ms)) * 1_000_000
    return 0


class UrgentSockets:
    """The sockets whose input must not wait for the end of a pause."""

    def __init__(self) -> None:
        self._selector = selectors.DefaultSelector()

    def add(self, descriptor: int) -> None:
        with suppress(KeyError):
            # A closed socket may have had this number.
            self._selector.unregister(descriptor)
        self._selector.register(descriptor, selectors.EVENT_READ)

    def remove(self, descriptor: int) -> None:
        with suppress(KeyError, ValueError):
            self._selector.unregister(descriptor)

    def pause(self, seconds: float) -> None:
        """Sleep for ``seconds``, or until one of the sockets has input."""
        # The selector itself counts in milliseconds. ``select`` refuses a descriptor above 1023.
        with suppress(ValueError):
            select.select((self._selector.fileno(),), (), (), seconds)

    def close(self) -> None:
        self._selector.close()
