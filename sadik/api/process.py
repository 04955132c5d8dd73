"""The node process: builds the real environment, the node and its listeners, and handles signals.

``run`` is the entry point. ``assemble`` connects the parts, and takes the environment as an argument so that
the clock, files and network can be simulated.

Start order: the identity record (a new directory with seed nodes learns its cluster from one of them), the
storage engines, the links to other nodes, RESP, HTTP, and the "ready" log line.

Stop order: the node withdraws from the Redis Cluster slot map and hands its coordination over to other nodes,
the listeners close, requests in flight are answered, background work ends, everything is synced, and the data
directory is unlocked.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import logging
import math
import signal
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import uvloop

import sadik
from sadik.api import descriptors, memory
from sadik.api.backups import backups_of
from sadik.api.disk import disk_of, export_disk
from sadik.api.free_ports import try_ports
from sadik.api.full_node import FullNode
from sadik.api.http.routes import whole_node
from sadik.api.http.server import HttpServer
from sadik.api.logins import Logins
from sadik.api.logs import LogEvent, announce, configure_logging
from sadik.api.node_metrics import export_node
from sadik.api.overview import OverviewService
from sadik.api.overview.file_access import FileAccessCheck
from sadik.api.resp import trace_hooks
from sadik.api.resp.information import ServerInfo
from sadik.api.resp.server import RespServer
from sadik.api.traces import Tracer
from sadik.commands.monitoring.instruments import RespInstruments
from sadik.comms.transports import transport_for
from sadik.config import NodeConfig
from sadik.env import platforms
from sadik.env.certificates import Certificates
from sadik.env.clock import SystemClock
from sadik.env.entropy import SystemEntropy
from sadik.env.files import SystemFiles
from sadik.env.names import HostNames
from sadik.env.service_manager import notify
from sadik.env.slow_links import SlowLinks
from sadik.env.worker import ThreadWorker
from sadik.features.access.quotas import Quotas
from sadik.metrics.registry import Registry
from sadik.node.environment import Environment
from sadik.node.joining import Joined, has_identity_record, join_cluster
from sadik.settings import Address, weakness_of_secret
from sadik.storage.installed import opener_of

log = logging.getLogger("sadik.process")

YOUNG_OBJECTS_MAX = 20_000
"""Python's cycle collector runs after this many new objects, by when those of one turn should be freed."""

Drained = Callable[[], Awaitable[None]]
"""A function that a stop awaits after the clients are answered, and before the links close."""

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT)
IGNORED_SIGNALS = (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
"""Signals that a node ignores.

Log rotation and closed terminals send them, and they would end the process.
"""
_CERTIFICATES_S = 2.0
"""The interval at which the certificate files are checked for changes."""


def run(
    config: NodeConfig,
    on_ready: Callable[[Serving], None] | None = None,
    *,
    drained: Drained | None = None,
    shared: memory.SharedMemoryUsage | None = None,
) -> int:
    """Run a node until a stop signal or a final leave; returns the exit code.

    Args:
        on_ready: Called on the event loop once it serves.
    Raises:
        SadikError, OSError: The node could not start, or its last sync failed.
    """
    events = configure_logging(config.log)
    config = descriptors.raise_limit(config)
    return uvloop.run(serve(config, on_ready, events=events, drained=drained, shared=shared))


@dataclass(frozen=True, slots=True)
class Serving:
    """A running node; addresses are the bound ones, and None where it does not listen."""

    node: FullNode
    registry: Registry
    resp: RespServer
    resp_address: Address
    http_address: Address | None
    peer_address: Address
    probe_address: Address | None = None
    resp_cluster_address: Address | None = None
    http: HttpServer | None = None


async def assemble(
    config: NodeConfig,
    environment: Environment,
    cleanup: contextlib.AsyncExitStack,
    *,
    joined: Joined,
    with_http: bool = True,
    events: Sequence[LogEvent] = (),
    drained: Drained | None = None,
    may_gather: Callable[[], bool] | None = None,
) -> Serving:
    """Open a node and its listeners, and start it.

    Args:
        cleanup: Gets a callback for everything that has to be stopped again.
        joined: The result of ``join_cluster``.
        with_http: Listen for HTTP, too.
        events: This node's log events, for the overview of the cluster.
        may_gather: Passed to ``Batcher``.
    Raises:
        SadikError, OSError: The node cannot start.
    """
    clock, entropy, files = environment.clock, environment.entropy, environment.files
    worker, certificates, registry = environment.worker, environment.certificates, environment.registry
    started_ms = clock.wall_ms()
    grace_s = config.drain_timeout_ms / 1000
    node = FullNode.open(config, environment, joined)
    cleanup.push_async_callback(node.close)
    export_node(registry, node)
    export_disk(registry, partial(disk_of, config, files))
    registry.gauge_function(
        "sadik_certificate_end_timestamp_seconds",
        "Unix time at which the node's certificate or its CA certificate expires; infinite without TLS.",
        lambda: certificates.expires_s if certificates else math.inf,
    )
    server_info = ServerInfo(
        node_id=node.identity.node_id,
        cluster=node.identity.cluster,
        started_ms=started_ms,
        run_id=f"{node.store.actor:016x}".rjust(40, "0"),
        data_directory=config.data_directory,
    )
    logins = Logins(
        config.secret,
        node.users,
        timestamp=lambda: node.store.timestamp_above(0),
        durable=node.sync.durable,
        changing=node.members.changing,
        clock=clock,
        entropy=entropy,
        compute=worker.compute,
        registry=registry,
        old_secret=config.old_secret,
    )
    quotas = Quotas(node, node.users, registry)
    resp = RespServer(
        node,
        config,
        clock=clock,
        instruments=RespInstruments(registry),
        server_info=server_info,
        certificates=certificates,
        logins=logins,
        quotas=quotas,
        may_gather=may_gather,
    )
    resp.pubsub.connect(node.peers)
    resp.monitors.connect(node.peers)
    resp.cluster.connect(node.identity.cluster_id, node.peers, node.transport.statistics)
    resp.sentinel.connect(node.identity.cluster_id, node.peers)
    # HTTP requests and requests from other nodes also run as commands, so the executor stops after them.
    cleanup.push_async_callback(resp.executor.stop)
    cleanup.push_async_callback(node.graceful_shutdown.finish)
    if drained is not None:
        cleanup.push_async_callback(drained)
    http: HttpServer | None = None
    if with_http:
        file_access = FileAccessCheck(config, node.store.cold_reads, worker, clock)
        overview = OverviewService(
            node,
            clock=clock,
            requests=lambda: [resp.instruments.latency, *(http.instruments.key_seconds() if http else ())],
            errors=resp.instruments.client_errors.counts,
            disk=partial(disk_of, config, files),
            events=events,
            certificate_ends_ms=lambda: certificates.expires_s * 1000 if certificates else None,
            cluster_port=resp.cluster,
            full_quotas=quotas.full_quotas,
            file_access=file_access if isinstance(files, SystemFiles) else None,
        )
        whole_node.serve(node.administration, node.about, registry)
        cleanup.callback(overview.stop)
        backups = backups_of(node, resp, files, entropy, worker)
        cleanup.callback(backups.checkpoints.stop)
        tracer = Tracer(node.identity.node_id, config.zone, clock, entropy)
        tracer.taps.append(partial(trace_hooks.tap, resp.batcher, resp.executor))
        cleanup.callback(tracer.stop)
        http = HttpServer(
            node,
            config,
            registry,
            run=resp.run,
            values=resp.values,
            clock=clock,
            administration=node.administration,
            overview=overview,
            backups=backups,
            certificates=certificates,
            logins=logins,
            quotas=quotas,
            tracer=tracer,
            client_errors=resp.instruments.client_errors,
        )
        cleanup.push_async_callback(http.stop, grace_s)
    cleanup.push_async_callback(resp.drain, grace_s)
    # Other nodes ask for this address as soon as they have a link.
    cluster_address = await _start_cluster_port(resp, config)
    peer_address = await node.listen()
    resp_address = await resp.start()
    http_address = await http.start() if http is not None else None
    if http is not None:
        overview.start()
    advertised = config.advertise or peer_address
    node.start(
        peer=str(advertised),
        resp=advertised_at(resp_address, advertised),
        http=advertised_at(http_address, advertised) if http_address else "",
    )
    quotas.start()
    cleanup.push_async_callback(node.graceful_shutdown.begin)
    cleanup.push_async_callback(resp.cluster.withdraw)
    cleanup.push_async_callback(resp.sentinel.withdraw)
    probe_address = http.probe_address if http is not None else None
    return Serving(
        node, registry, resp, resp_address, http_address, peer_address, probe_address, cluster_address, http
    )


async def _start_cluster_port(resp: RespServer, config: NodeConfig) -> Address | None:
    """Listen for Redis Cluster clients. Return the bound address, or None if there is no such port."""
    address, peer = config.resp.cluster, config.advertise or config.peer
    if address is None:
        return None
    try:
        bound = await resp.start_cluster(address)
    except OSError as error:
        if not config.resp.cluster_is_optional:
            raise
        log.warning("cannot open the Redis Cluster port; set --resp-cluster to another address: %s", error)
        return None
    resp.cluster.announce(Address(address.host, bound.port), peer, config.resp.cluster_advertise)
    return bound


async def serve(
    config: NodeConfig,
    on_ready: Callable[[Serving], None] | None = None,
    *,
    events: Sequence[LogEvent] = (),
    drained: Drained | None = None,
    shared: memory.SharedMemoryUsage | None = None,
) -> int:
    """Run a node until a stop signal, or until the cluster rejects it. Return the exit code.

    Args:
        events: The result of ``configure_logging``.
        shared: The memory that the processes of the node use, if there are several.
    """
    loop = asyncio.get_running_loop()
    clock, entropy, files = SystemClock(), SystemEntropy(), SystemFiles()
    names = SlowLinks(config.slow_links, config.zone) if config.slow_links else HostNames()
    stop = asyncio.Event()
    for number in STOP_SIGNALS:
        loop.add_signal_handler(number, stop.set)
    for number in IGNORED_SIGNALS:
        loop.add_signal_handler(number, log.info, "ignoring %s; send SIGTERM to stop the node", number.name)
    if warning := weakness_of_secret(config.secret or b""):
        log.warning(
            "the secret %s; these characters are part of the secret, so every client and node must include "
            "them",
            warning,
        )
    for address in (config.peer, *config.seed_nodes):
        # Raises before anything is written, if an address has the wrong form.
        transport_for(address)
    budget = memory.budget_of(config.limits.memory_max)
    config = memory.fit(config, budget)
    certificates = _certificates(config)
    if not has_identity_record(config, files):
        await _unless_stopped(try_ports(config), stop)
    # An engine that cannot be loaded must not leave its name in an identity record.
    opener_of(config.storage.engine)
    # A failure, at the start or at the end, does not keep the remaining callbacks from running.
    async with contextlib.AsyncExitStack() as cleanup:
        worker = ThreadWorker(loop.call_soon_threadsafe)
        cleanup.callback(worker.close)
        environment = Environment(
            worker=worker,
            clock=clock,
            entropy=entropy,
            files=files,
            registry=Registry(process=True),
            certificates=certificates,
            names=names,
            usage=platforms.thread_usage,
        )
        joined = await _unless_stopped(join_cluster(config, environment), stop)
        if joined is None:
            return 0
        serving = await assemble(config, environment, cleanup, joined=joined, events=events, drained=drained)
        node = serving.node
        node.members.on_fault.subscribe(lambda reason: stop.set())
        if node.members.fault:
            stop.set()
        # Objects that live as long as the process are kept out of every later garbage collection.
        gc.collect()
        gc.freeze()
        gc.set_threshold(YOUNG_OBJECTS_MAX)
        watch = memory.MemoryWatch(node, budget, shared)
        cleanup.callback(watch.stop)
        watch.start()
        optional = {"resp-cluster": serving.resp_cluster_address, "probe": serving.probe_address}
        more = "".join(f"{name}={address} " for name, address in optional.items() if address)
        # On a multi-process node, the supervisor announces when the whole node is ready.
        announce(
            f"sadik-node {sadik.__version__} {'process' if config.process else 'ready'}: "
            f"node={node.identity.node_id} cluster={node.identity.cluster} "
            f"resp={serving.resp_address} http={serving.http_address} peer={serving.peer_address} "
            f"{more}engine={config.storage.engine} sync={config.storage.sync} "
            f"data={config.data_directory}",
            config.log,
        )
        notify("READY=1")
        if on_ready is not None:
            on_ready(serving)
        await stop.wait()
        notify("STOPPING=1")
        log.info("stopping")
    log.info("stopped")
    return 4 if node.members.fault and not node.members.has_left else 0


def _certificates(config: NodeConfig) -> Certificates | None:
    """The TLS certificates, which are reloaded regularly from now on; None without TLS."""
    tls = config.tls
    if not (tls.cert and tls.ca):
        listeners = config.listeners.values()
        if reachable := [str(address) for address in listeners if not address.is_loopback]:
            log.warning(
                "TLS is off, and other machines can reach %s; set --tls-cert to encrypt traffic",
                ", ".join(reachable),
            )
        return None
    certificates = Certificates(tls.cert, tls.key, tls.ca, tls.clients)
    loop = asyncio.get_running_loop()

    def refresh() -> None:
        certificates.refresh()
        loop.call_later(_CERTIFICATES_S, refresh)

    refresh()
    return certificates


async def _unless_stopped[Result](work: Coroutine[Any, Any, Result], stop: asyncio.Event) -> Result | None:
    """The result of ``work``; None when the node is told to stop first."""
    task = asyncio.get_running_loop().create_task(work)
    stopped = asyncio.get_running_loop().create_task(stop.wait())
    try:
        await asyncio.wait((task, stopped), return_when=asyncio.FIRST_COMPLETED)
        return task.result() if task.done() else None
    finally:
        for future in (task, stopped):
            future.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await future


def advertised_at(bound: Address, peer: Address) -> str:
    """The address at which clients reach a listener. A wildcard host is replaced by the host of ``peer``.

    Empty if that host is unknown, because a loopback address would lead a client to its own machine.
    """
    if bound.is_everywhere and peer.is_loopback:
        return ""
    return str(Address(peer.host if bound.is_everywhere else bound.host, bound.port))
