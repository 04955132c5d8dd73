"""Runs core nodes in the caller's event loop (``docs/study/embedding.md``)."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any, Final

from sadik.arguments import several
from sadik.comms.transports import Transport, transport_for
from sadik.config import SETTINGS, NodeConfig, build
from sadik.env import platforms
from sadik.env.awaiting import end, until
from sadik.env.certificates import Certificates
from sadik.env.worker import ThreadWorker
from sadik.errors import InvalidRequest, Unavailable
from sadik.ids import NodeId
from sadik.members.bootstrap import chosen_placement
from sadik.members.layout_change import LayoutChange
from sadik.members.placements import Task
from sadik.metrics.registry import Registry
from sadik.node.coordinator.coordinator import Siblings
from sadik.node.environment import Environment
from sadik.node.joining import join_cluster
from sadik.node.node import Node
from sadik.node.policies import Policies
from sadik.parts import ENGINES, HASHES, PLACEMENTS, TRANSPORTS, Parts
from sadik.settings import Address
from sadik.storage.engine import Engine
from sadik.storage.installed import opener_of

__all__ = ["EmbeddedNode", "Siblings", "form_cluster", "open_node"]

_TIMEOUT_MS: Final = 30_000
_WATCH_INTERVAL_S: Final = 0.1
_CUSTOM: Final = "custom"
"""The stored name of a hash or placement that was passed as a function."""
_SERVER_COMPONENTS: Final = ("resp", "http", "log", "metrics")
_SERVER_OPTIONS: Final = ("processes", "process_ports", "slow_links", "node_id", "seed_node", "secret_file")


class EmbeddedNode(Node):
    """A node of ``open_node``. Other nodes can use its ``address`` as a seed."""

    address = ""
    _stopping: asyncio.Task[None] | None = None

    async def add_nodes(self, *names: str, timeout_ms: int = _TIMEOUT_MS) -> None:
        """Add members to the layout, and wait until they have their data. Those already in it are skipped.

        Raises:
            InvalidRequest: The placement has failed.
            Unavailable: The commit has no majority, or a wait has timed out. A committed change continues.
        """
        members, state = self.members, self.members.state
        await _wait(lambda: state.layout.is_settled, timeout_ms, "an earlier rebalancing has not finished")
        new = {NodeId(name) for name in names} - {*state.layout.names}
        if not new:
            return
        if not await until(lambda: new <= members.present(), timeout_ms):
            missing = ", ".join(sorted(new - members.present()))
            raise Unavailable(f"not in the cluster of node {self.id}: {missing}; open new nodes with seeds")
        try:
            for name in sorted(new):
                members.stage(LayoutChange("join", name))
            await members.plan_ahead()
            await members.commit(members.plan())
        except (InvalidRequest, Unavailable):
            members.revert()
            raise
        await self.cluster_state.sync_layout()
        await _wait(lambda: state.layout.is_settled, timeout_ms, "rebalancing has not finished")

    async def stop(self) -> None:
        """Finish the requests in flight, tell the other nodes, and close. Further calls only wait."""
        self._stopping = self._stopping or asyncio.create_task(self._stop())
        await asyncio.shield(self._stopping)

    async def _stop(self) -> None:
        self.readiness.is_open = False
        try:
            await self.hand_over.begin()
            await self.barrier.requests_ended(self.config.drain_timeout_ms)
            await self.hand_over.finish()
        finally:
            await self.close()
            # Closing the links can start further calls, whose timer must not stay in the caller's loop.
            await self.peers.stop()

    async def _watch(self) -> None:
        """Enforce ``memory_max``, and stop if the cluster rejects this node. Membership logs the reason."""
        while self._stopping is None and not self.members.fault:
            if (limit := self.config.limits.memory_max) and (used := platforms.private_bytes()):
                self.store.memory.note(used, limit)
            await asyncio.sleep(_WATCH_INTERVAL_S)
        await self.stop()


@asynccontextmanager
async def open_node(
    name: str,
    *,
    seeds: Iterable[str] = (),
    peer: str = "127.0.0.1:0",
    data: str | os.PathLike[str] | None = None,
    secret: bytes | None = None,
    engine: str | type[Engine] | None = None,
    hash: str | Callable[[bytes], bytes] | None = None,
    placement: str | Callable[[Task], Iterable[Iterable[int]]] | None = None,
    transport: type[Transport] | None = None,
    registry: Registry | None = None,
    policies: Policies | None = None,
    join_timeout_ms: int = _TIMEOUT_MS,
    **options: Any,
) -> AsyncIterator[EmbeddedNode]:
    """Run a node without features for the duration of an ``async with`` block.

    Args:
        seeds: Addresses of nodes whose cluster a new node joins. Without any, it founds a cluster.
        peer: The listen address. ``transport`` serves the addresses of its scheme.
        data: The data directory. Without one, the data is kept in memory.
        options: Options of ``sadik-node``, such as ``partitions=64``.
    Raises:
        InvalidRequest: An argument is invalid.
        WrongFormat: The directory or the cluster does not match the arguments, or needs features.
        Unavailable: No seed has responded within ``join_timeout_ms``.
        StorageError, OSError: The directory or the address cannot be used.
    """
    for option in sorted(options.keys() & SETTINGS.keys()):
        if option in _SERVER_OPTIONS or SETTINGS[option].component in _SERVER_COMPONENTS:
            raise InvalidRequest(f"the option {option} applies only to sadik-node")
    if data is not None:
        options["data"] = os.fspath(data)
    elif engine not in (None, "memory"):
        raise InvalidRequest("this storage engine needs a directory: pass data")
    if options.get("advertise") is not None:
        options["advertise"] = _address("advertise", options["advertise"])
    config = _configure(
        transport,
        node_id=name,
        peer=_address("peer", peer),
        seed_node=tuple(_address("a seed", seed) for seed in several(seeds, "seeds")),
        secret_file=secret,
        engine=engine or ("memory" if data is None else "log"),
        hash=hash,
        placement=placement,
        **options,
    )
    async with AsyncExitStack() as cleanup:
        worker, tls = ThreadWorker(asyncio.get_running_loop().call_soon_threadsafe), config.tls
        cleanup.callback(worker.close)
        environment = Environment(
            worker=worker,
            registry=registry or Registry(process=False),
            policies=policies or Policies(),
            certificates=Certificates(tls.cert, tls.key, tls.ca, tls.clients)
            if tls.cert and tls.ca
            else None,
        )
        try:
            async with asyncio.timeout(join_timeout_ms / 1000):
                joined = await join_cluster(config, environment, EmbeddedNode.FEATURES)
        except TimeoutError:
            asked = ", ".join(map(str, config.seed_nodes))
            raise Unavailable(
                f"no seed has admitted node {name} within {join_timeout_ms} ms: {asked}"
            ) from None
        node = EmbeddedNode.open(config, environment, joined)
        cleanup.push_async_callback(node.stop)
        bound = await node.listen()
        node.address = str(config.advertise or bound)
        node.start(peer=node.address)
        cleanup.push_async_callback(end, asyncio.create_task(node._watch()))
        yield node


async def form_cluster(first: EmbeddedNode, *others: EmbeddedNode, timeout_ms: int = _TIMEOUT_MS) -> None:
    """Call ``first.add_nodes`` for all the nodes, and wait until each sees the others in the layout."""
    nodes = first, *others
    await first.add_nodes(*(node.id for node in nodes), timeout_ms=timeout_ms)

    def sees_all(node: EmbeddedNode) -> bool:
        view = node.batches.view
        is_up = dict(zip(view.nodes, view.up, strict=True))
        return view.layout.is_settled and all(is_up.get(other.id) for other in nodes)

    await _wait(lambda: all(map(sees_all, nodes)), timeout_ms, "the nodes have not all connected")


def _configure(transport: type[Transport] | None, **options: Any) -> NodeConfig:
    """Name the parts that were passed as objects, and check all options before anything is written."""
    groups = {"engine": ENGINES, "hash": HASHES, "placement": PLACEMENTS}
    for option, group in groups.items():
        if callable(part := options[option]):
            # The class name keeps another engine from opening the directory. A hash has a check value.
            name = getattr(part, "__name__", _CUSTOM).lower().strip("_") if group is ENGINES else _CUSTOM
            options[option], groups[option] = name, group.with_part(name, part)
    transports = TRANSPORTS.with_part(options["peer"].scheme, transport) if transport else TRANSPORTS
    config = build(options, Parts(groups["engine"], groups["hash"], groups["placement"], transports))
    opener_of(config.storage.engine, config.parts.engines)
    chosen_placement(config)
    for address in (config.peer, *config.seed_nodes):
        transport_for(address, transports)
    if config.limits.memory_max and platforms.private_bytes() is None:
        raise InvalidRequest("memory_max needs Linux with /proc")
    return config


def _address(what: str, text: str) -> Address:
    try:
        return Address.parse_peer(str(text))
    except InvalidRequest as error:
        raise InvalidRequest(f"{what} {error}") from None


async def _wait(condition: Callable[[], bool], timeout_ms: int, failure: str) -> None:
    if not await until(condition, timeout_ms):
        raise Unavailable(f"{failure} after {timeout_ms} ms")
