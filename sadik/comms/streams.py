"""``Links`` over real byte streams: the listener, dialling, TLS, and the timer that drives the ticks.

The scheme of each address selects its transport, so the nodes of a cluster may listen on different ones. All
decisions about links are in ``links.py``.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from sadik.comms.connection import PeerConnection
from sadik.comms.dial import Dial
from sadik.comms.handshake import refuse
from sadik.comms.link import Link
from sadik.comms.links import Links
from sadik.comms.messages import NOT_ADMITTED, Refuse
from sadik.comms.transport import Identity
from sadik.comms.transports import Transport, listen, transport_for
from sadik.config import ClusterConfig
from sadik.env.certificates import Certificates
from sadik.env.clock import Clock
from sadik.env.entropy import Entropy
from sadik.env.names import HostNames
from sadik.env.sockets import UrgentSockets
from sadik.env.tls import TlsStream
from sadik.errors import InvalidRequest
from sadik.parts import TRANSPORTS, PartGroup
from sadik.settings import Address

log = logging.getLogger("sadik.comms")

_PLAIN_REFUSED: Final = refuse(
    Refuse(NOT_ADMITTED, "the peer speaks TLS, and this node does not: set --tls-cert on all nodes or none")
)


class StreamLinks(Links):
    """Links over real sockets.

    Args:
        listen: Address for other nodes; port 0 lets the system choose.
        certificates: With them, links are encrypted, and both sides check each other's certificate.
        names: The cache of resolved host names.
        ipv6_only: See ``open_port``.
    """

    def __init__(
        self,
        listen: Address,
        identity: Identity,
        secret: bytes | None,
        config: ClusterConfig,
        *,
        clock: Clock,
        entropy: Entropy,
        payload_bytes_max: int,
        certificates: Certificates | None = None,
        names: HostNames | None = None,
        ipv6_only: bool = False,
        old_secret: bytes | None = None,
        transports: PartGroup = TRANSPORTS,
    ) -> None:
        super().__init__(
            identity,
            secret,
            config,
            clock=clock,
            entropy=entropy,
            payload_bytes_max=payload_bytes_max,
            old_secret=old_secret,
        )
        self._listen = listen
        self._available = transports
        self._certificates = certificates
        self._names = names or HostNames()
        self._ipv6_only = ipv6_only
        self._transports: dict[tuple[str, bool], Transport] = {}
        self._timeout_ms = config.peer_timeout_ms
        self._server: asyncio.Server | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._opening: set[asyncio.Task[None]] = set()
        self._closed: asyncio.Future[None] | None = None
        self._urgent: UrgentSockets | None = None

    async def start(self) -> Address:
        loop = asyncio.get_running_loop()
        self.outbox.call_soon = loop.call_soon
        address, transport = self._listen, self._transport_for(self._listen)
        self._urgent = UrgentSockets()
        self._server = await listen(transport, address, lambda: self._protocol(self.on_accepted))
        if not address.is_settled:
            address = address.with_port(self._server.sockets[0].getsockname()[1])
        self.start_dialling()
        self._run_timer()
        return address

    async def stop(self) -> None:
        """Close all links; queued messages have ``peer_timeout_ms`` to leave."""
        if self._server is not None:
            self._server.close()
        self.close_all()
        for task in list(self._opening):
            task.cancel()
        await asyncio.gather(*self._opening, return_exceptions=True)
        # Keep the timer running, because it aborts links that do not close.
        self._closed = asyncio.get_running_loop().create_future()
        self._check_closed()
        await self._closed
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._server is not None:
            await self._server.wait_closed()
            self._server = None
        if self._urgent is not None:
            self._urgent.close()
            self._urgent = None

    def pause(self, seconds: float) -> None:
        if self._urgent is not None:
            self._urgent.pause(seconds)

    def _transport_for(self, address: Address) -> Transport:
        """Return the transport for an address. Raises InvalidRequest if none is installed."""
        form = address.scheme, bool(address.path)
        if form not in self._transports:
            kind = transport_for(address, self._available)
            self._transports[form] = kind(names=self._names, ipv6_only=self._ipv6_only)
        return self._transports[form]

    def _run_timer(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(self.tick_ns / 1e9, self._run_timer)
        self.tick()
        self._check_closed()

    def _check_closed(self) -> None:
        if self._closed is not None and not self._closed.done() and not self.is_closing:
            self._closed.set_result(None)

    def _open(self, dial: Dial, attempt: int) -> None:
        task = asyncio.get_running_loop().create_task(self._dial(dial, attempt))
        self._opening.add(task)
        task.add_done_callback(self._opening.discard)

    def _protocol(
        self, attach: Callable[[PeerConnection], Link | None], host: str | None = None
    ) -> asyncio.BaseProtocol:
        """Make the protocol of a new connection. ``host`` is the dialled host, or None for the listener."""
        connection = PeerConnection(attach, timeout_ms=self._timeout_ms, urgent=self._urgent)
        if self._certificates is None:
            return connection
        contexts = self._certificates.contexts
        return TlsStream(
            connection,
            contexts.nodes if host is None else contexts.dialling,
            host=host,
            notice=_PLAIN_REFUSED,
            handshake_s=self._timeout_ms / 1000,
            # A peer without TLS waits for a CHALLENGE. It must get the notice before its own time-out.
            silence_s=self._timeout_ms / 2000,
            on_secured=connection.on_secured,
        )

    async def _dial(self, dial: Dial, attempt: int) -> None:
        def attach(wire: PeerConnection) -> Link | None:
            return self.on_opened(dial, attempt, wire)

        host = dial.address.host
        try:
            transport = self._transport_for(dial.address)
            async with asyncio.timeout(self._timeout_ms / 1000):
                await transport.connect(dial.address, lambda: self._protocol(attach, host))
        except TimeoutError:
            silent = "no answer from the name server" if self._names.lacks(host) else "no answer"
            self.on_failed(dial, attempt, silent)
        except OSError as error:
            self.on_failed(dial, attempt, error.strerror or str(error))
        except InvalidRequest as error:
            self.on_failed(dial, attempt, str(error))
        except Exception as error:  # noqa: BLE001
            # Without an answer the address would never be dialled again.
            self.on_failed(dial, attempt, f"the transport failed: {type(error).__name__}: {error}")
