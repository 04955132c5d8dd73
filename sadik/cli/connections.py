"""The keep-alive HTTP connections of the command line."""

from __future__ import annotations

import http.client
import select
import ssl
import weakref
from collections.abc import Mapping
from typing import Final, NamedTuple

from sadik.env.clock import SystemClock
from sadik.env.worker import Flag
from sadik.settings import Address

_IDLE_NS_MAX: Final = 15_000_000_000
"""A connection is not reused after this idle time, because a firewall may have dropped it silently."""


class _TlsConnection(http.client.HTTPConnection):
    """An HTTPS connection that verifies a given name, which may differ from the dialled host."""

    def __init__(self, address: Address, context: ssl.SSLContext, name: str, timeout_s: float) -> None:
        super().__init__(*address, timeout=timeout_s)
        self._context, self._name = context, name

    def connect(self) -> None:
        super().connect()
        self.sock = self._context.wrap_socket(self.sock, server_hostname=self._name)


class _IdleConnection(NamedTuple):
    connection: http.client.HTTPConnection
    since_ns: int


class ConnectionPool:
    """The idle connections of a ``Remote`` and its copies. They are closed when the pool is dropped.

    Threads share the pool without a lock, because a connection enters and leaves it by one atomic list
    operation. A connection that is in use belongs to one thread.

    Attributes:
        answered: The addresses at which a node has answered.
        stopping: Set when the command is ending. No request is retried after that.
    """

    def __init__(
        self, tls: ssl.SSLContext | None, tls_names: Mapping[Address, str], connect_timeout_s: float
    ) -> None:
        self.answered: set[Address] = set()
        self.stopping = Flag()
        self._tls, self._tls_names = tls, tls_names
        self._timeout_s = connect_timeout_s
        self._idle: dict[Address, list[_IdleConnection]] = {}
        weakref.finalize(self, _close_idle, self._idle)

    def new(self, address: Address) -> http.client.HTTPConnection:
        """A connection that is not open yet."""
        if self._tls is None:
            return http.client.HTTPConnection(*address, timeout=self._timeout_s)
        return _TlsConnection(address, self._tls, self._tls_names.get(address, address.host), self._timeout_s)

    def take(self, address: Address) -> http.client.HTTPConnection:
        """An idle connection that the server has not closed, or else a new one."""
        while True:
            try:
                connection, since_ns = self._idle[address].pop()
            except (KeyError, IndexError):
                return self.new(address)
            # An idle socket is readable only if the server has closed it or has broken the protocol.
            poller = select.poll()
            poller.register(connection.sock, select.POLLIN)
            if not poller.poll(0) and SystemClock.monotonic_ns() - since_ns < _IDLE_NS_MAX:
                return connection
            connection.close()

    def put(self, address: Address, connection: http.client.HTTPConnection) -> None:
        """Keep an open connection whose last response has been read completely."""
        self._idle.setdefault(address, []).append(_IdleConnection(connection, SystemClock.monotonic_ns()))


def _close_idle(idle: Mapping[Address, list[_IdleConnection]]) -> None:
    for connections in list(idle.values()):
        for connection, _ in connections:
            connection.close()
