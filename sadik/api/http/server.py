"""The HTTP server of one node, with its listeners and a graceful stop."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Final

from aiohttp import web

from sadik.api.full_node import FullNode
from sadik.api.http.application import Application
from sadik.api.http.endpoints import PATHS_BY_TYPE
from sadik.api.http.instruments import HttpInstruments
from sadik.api.http.openapi import document as openapi
from sadik.api.http.protocol.connection import ConnectionSet, HttpConnection
from sadik.api.http.protocol.limits import HttpLimits
from sadik.api.http.protocol.probes import ProbeConnection, Probes
from sadik.api.http.protocol.problems import ProblemError, busy, raw_response
from sadik.api.http.routes.commands import CommandRunner
from sadik.api.http.routes.services import Backups, Services
from sadik.api.listening import Listener, listen
from sadik.api.logins import Logins
from sadik.api.traces import Tracer
from sadik.commands.execution.sibling_values import SiblingValues
from sadik.commands.monitoring.client_errors import ClientErrors
from sadik.config import NodeConfig
from sadik.env.certificates import Certificates
from sadik.env.clock import Clock, SystemClock
from sadik.env.ports import SharedPort
from sadik.metrics import Registry
from sadik.settings import Address

if TYPE_CHECKING:
    from sadik.api.overview.overview import OverviewService
    from sadik.features.access.quotas import Quotas
    from sadik.features.operations.administration import Administration

_TLS_REQUIRED: Final = raw_response(
    ProblemError(400, "ERR", "this node speaks TLS: use https instead of http")
)


class HttpServer:
    """Serves one coordinator over HTTP/1.1 on the running event loop.

    Args:
        config: The addresses to listen on, and the limits.
        run: Runs commands of the Redis protocol, for values that have a type.
        registry: Gets the server's instruments; ``/metrics`` shows all of it.
        limits: Replace those that follow from ``config``.
        administration, overview: Serve operator commands and reports; without them their routes answer 404.
        backups: Serves backups; without it their routes answer 404.
        logins: Tells who a client is.
        quotas: Limits of users and buckets; without it there are none.
        tracer: Records requests; without it its route answers 404.
        client_errors: Counts the errors that clients get; without it no metric shows them.
    Attributes:
        probe_address: The bound address of the port for probes, if there is one.
    """

    def __init__(
        self,
        node: FullNode,
        config: NodeConfig,
        registry: Registry,
        *,
        run: CommandRunner,
        values: SiblingValues,
        clock: Clock | None = None,
        limits: HttpLimits | None = None,
        administration: Administration | None = None,
        overview: OverviewService | None = None,
        backups: Backups | None = None,
        certificates: Certificates | None = None,
        logins: Logins,
        quotas: Quotas | None = None,
        tracer: Tracer | None = None,
        client_errors: ClientErrors | None = None,
    ) -> None:
        self._listen, self._listen_to_probes = config.http.listen, config.http.probe
        self._ipv6_only = config.ipv6_only(config.http.listen)
        self._certificates = certificates
        self._limits = limits or HttpLimits.of(config)
        self.instruments = HttpInstruments(
            registry,
            client_errors or ClientErrors(Registry(process=False)),
            lambda: len(self.connections.open),
            lambda: self.application.budget.used,
        )
        full = busy(f"all {self._limits.connections_max} connections are in use")
        only_probes = ProblemError(404, "NOROUTE", "this probe port serves only /health and /ready")
        probes = Probes(node.readiness.ready, full, self.instruments.refuse_connection, self._limits.linger_s)
        # These refusals are not counted, because the metric is about the connection limit.
        self._probes = Probes(node.readiness.ready, only_probes, lambda: None, self._limits.linger_s)
        clock = clock or SystemClock()
        self.connections = ConnectionSet(
            self._limits, probes, self.instruments, node.resume_guard, node.load, clock
        )
        self.probe_address: Address | None = None
        services = Services(
            node=node,
            run=run,
            values=values,
            logins=logins,
            registry=registry,
            clock=clock,
            limits=self._limits,
            paths_by_type=PATHS_BY_TYPE,
            encoded_openapi=partial(openapi.encoded, self._limits),
            administration=administration,
            overview=overview,
            backups=backups,
            quotas=quotas,
            tracer=tracer,
        )
        self.application = Application(services, self.instruments)
        if tracer is not None:
            tracer.taps.append(services.tap)
        self._aiohttp_server: web.Server | None = None
        self._listeners: list[Listener] = []
        self._head_timer: asyncio.TimerHandle | None = None

    async def start(self) -> Address:
        """Listen; returns the bound address. Raises OSError when that is not possible."""
        listener = await listen(
            self.connect, self._listen, self._certificates, _TLS_REQUIRED, ipv6_only=self._ipv6_only
        )
        self._listeners.append(listener)
        if self._listen_to_probes is not None:
            self._listeners.append(
                await listen(lambda: ProbeConnection(self._probes), self._listen_to_probes)
            )
            self.probe_address = self._listeners[-1].address
        self._close_late_heads()
        return listener.address

    async def share(self, port: SharedPort, probe: SharedPort | None) -> None:
        """Also listen on the ports that all processes of the node share. Raises OSError."""
        await self._listeners[0].share(port)
        if probe is not None:
            self._listeners.append(Listener(lambda: ProbeConnection(self._probes)))
            await self._listeners[-1].share(probe)

    def connect(self) -> HttpConnection:
        """A protocol for one new connection; the listener calls this."""
        loop = asyncio.get_running_loop()
        if self._aiohttp_server is None:
            # aiohttp's server only tracks the connections, because ``RequestLoop`` calls the handler.
            self._aiohttp_server = web.Server(self.application.handle)  # type: ignore[arg-type]
        return HttpConnection(self._aiohttp_server, self.application.handle, self.connections, loop)

    async def stop(self, grace_s: float) -> None:
        """Stop listening, and close all connections. Running requests get ``grace_s`` to finish."""
        if self._head_timer is not None:
            self._head_timer.cancel()
            self._head_timer = None
        for listener in self._listeners:
            listener.close()
        if self._aiohttp_server is not None:
            self._aiohttp_server.pre_shutdown()
            await self._aiohttp_server.shutdown(grace_s)
            self._aiohttp_server = None

    def _close_late_heads(self) -> None:
        loop = asyncio.get_running_loop()
        self.connections.close_late_heads(loop.time())
        self._head_timer = loop.call_later(self._limits.request_timeout_s / 4, self._close_late_heads)
