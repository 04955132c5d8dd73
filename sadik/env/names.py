"""DNS resolution: connects to hosts by name, even if DNS is slow or some addresses are dead.

- **A name server may take seconds**, even to say that there is no such name. So each lookup has a thread of
  its own, and neither connections to other hosts nor the exit of the process wait for it. Each name has at
  most one lookup in flight.
- **Meanwhile the cached addresses of the last lookup are used.** They are also kept if a later lookup fails.
- **An address may drop every packet.** So after a short delay the next one is tried in parallel (Happy
  Eyeballs, RFC 8305).
"""

from __future__ import annotations

import asyncio
import ipaddress
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from aiohappyeyeballs import start_connection

from sadik.env.worker import run_aside
from sadik.settings import Address

_LOOK_UP_WAIT_S: Final = 0.05
"""How long a connection waits for a new look-up before it uses the cached addresses."""
_NEXT_ADDRESS_DELAY_S: Final = 0.25
"""How long a connection tries one address before it also tries the next."""


class SocketAddress(NamedTuple):
    """One address of a host, as the tuple ``(IP, port, ...)`` of ``socket``. The port is ignored."""

    family: int
    address: tuple[Any, ...]


def look_up(host: str) -> list[SocketAddress]:
    """All addresses of a host, the best first; blocks. Raises OSError."""
    results = socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)
    return [SocketAddress(family, address) for family, _, _, _, address in results]


class HostNames:
    """The cached addresses of hosts, for the connections of one event loop.

    Args:
        look_up: Replaces the module's function ``look_up``.
    """

    def __init__(self, look_up: Callable[[str], Sequence[SocketAddress]] | None = None) -> None:
        self._look_up = look_up
        self._cached_addresses: dict[str, Sequence[SocketAddress]] = {}
        self._pending: dict[str, asyncio.Future[Sequence[SocketAddress]]] = {}

    def lacks(self, host: str) -> bool:
        """Whether the first lookup of a name is still in flight."""
        return host in self._pending and host not in self._cached_addresses

    async def connect(self, factory: Callable[[], asyncio.BaseProtocol], address: Address) -> None:
        """Open a connection for the protocol that ``factory`` makes.

        If the caller is cancelled, the lookup continues, and the next caller gets its result.

        Raises:
            OSError: There is no such name, or none of its addresses can be reached.
        """
        loop = asyncio.get_running_loop()
        if _is_ip(address.host):
            await loop.create_connection(factory, address.host, address.port)
            return
        addresses = [
            (family, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (ip, address.port, *more))
            for family, (ip, _, *more) in await self._resolve(address.host)
        ]
        try:
            connected = await start_connection(addresses, happy_eyeballs_delay=_NEXT_ADDRESS_DELAY_S)
        except RuntimeError as error:
            # uvloop raises this class for some socket errors.
            raise OSError(str(error)) from None
        try:
            await loop.create_connection(factory, sock=connected)
        except BaseException:
            connected.close()
            raise

    async def _resolve(self, host: str) -> Sequence[SocketAddress]:
        pending = self._pending.get(host) or self._start_look_up(host)
        known = self._cached_addresses.get(host)
        await asyncio.wait([pending], timeout=_LOOK_UP_WAIT_S if known else None)
        if known and (not pending.done() or pending.exception()):
            return known
        return pending.result()

    def _start_look_up(self, host: str) -> asyncio.Future[Sequence[SocketAddress]]:
        loop = asyncio.get_running_loop()
        pending = self._pending[host] = loop.create_future()

        def end(addresses: Sequence[SocketAddress], error: OSError | None) -> None:
            del self._pending[host]
            if error is None:
                self._cached_addresses[host] = addresses
                pending.set_result(addresses)
            else:
                pending.set_exception(error)
                # Mark the error as seen, because the caller may have been cancelled.
                pending.exception()

        def work() -> None:
            addresses: Sequence[SocketAddress] = ()
            error: OSError | None = None
            try:
                addresses = (self._look_up or look_up)(host)
            except OSError as failure:
                error = failure
            except UnicodeError as failure:
                # A part of the name is too long.
                error = OSError(str(failure))
            # The event loop may have ended meanwhile.
            with suppress(RuntimeError):
                loop.call_soon_threadsafe(end, addresses, error)

        run_aside(work)
        return pending


def _is_ip(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
