"""Runs core nodes in the caller's event loop (``docs/study/embedding.md``)."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any, Final

from sadik.arguments import as_bytes, several
from sadik.comms.transports import Transport, transport_for
from sadik.config import SETTINGS, NodeConfig, build
from sadik.env import platforms
from sadik.env.certificates import Certificates
from sadik.env.worker import ThreadWorker
from sadik.errors import InvalidRequest
from sadik.members.bootstrap import chosen_placement
from sadik.members.placements import Task
from sadik.metrics.registry import Registry
from sadik.node.coordinator.embedded.coordinator import Siblings
from sadik.node.embedded_node import TIMEOUT_MS, EmbeddedNode, Member, run_node, wait_until_serving
from sadik.node.environment import Environment
from sadik.node.policies import KINDS, FailureDetector, Policies, ReadRepair, ReplicaSelection
from sadik.parts import TRANSPORTS, name_parts
from sadik.settings import UNITS, Address
from sadik.storage.engine import Engine
from sadik.storage.installed import opener_of

__all__ = ["EmbeddedNode", "Member", "Siblings", "form_cluster", "open_node"]

_SERVER_COMPONENTS: Final = ("resp", "http", "log", "metrics")
_SERVER_OPTIONS: Final = ("processes", "process_ports", "slow_links", "node_id", "seed_node", "secret_file")


@asynccontextmanager
async def open_node(
    name: str,
    *,
    seeds: Iterable[str | EmbeddedNode] = (),
    peer: str = "127.0.0.1:0",
    data: str | os.PathLike[str] | None = None,
    secret: bytes | str | None = None,
    engine: str | type[Engine] | None = None,
    hash: str | Callable[[bytes], bytes] | None = None,
    placement: str | Callable[[Task], Iterable[Iterable[int]]] | None = None,
    transport: type[Transport] | None = None,
    registry: Registry | None = None,
    policies: Policies | ReplicaSelection | FailureDetector | ReadRepair | None = None,
    join_timeout_ms: int = TIMEOUT_MS,
    **options: Any,
) -> AsyncIterator[EmbeddedNode]:
    """Run a node without features for the duration of an ``async with`` block.

    Args:
        seeds: Addresses of nodes whose cluster a new node joins. Without any, it founds a cluster, unless
            its former cluster dials its fixed ``peer`` address within ``rejoin_wait_ms``.
        peer: The listen address. ``transport`` serves the addresses of its scheme.
        data: The data directory. Without one, the data is kept in memory.
        secret: The secret that all nodes of the cluster share.
        engine, hash, placement: A plug-in, or the name of an installed one (``docs/study/extending.md``).
        registry: Receives the node's metrics. Each node needs its own.
        policies: Replacements for built-in decisions (``docs/study/policies.md``).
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
        raise InvalidRequest("the 'data' argument (a directory) is required unless engine='memory'")
    if options.get("advertise") is not None:
        options["advertise"] = _address("advertise", options["advertise"])
    if not isinstance(registry, Registry | None):
        raise InvalidRequest(f"registry must be a sadik.metrics.Registry, not {type(registry).__name__}")
    if registry is not None and registry.has("sadik_quorum_operations_total"):
        raise InvalidRequest("the metrics registry was already used by a node; pass a new Registry")
    if not (isinstance(join_timeout_ms, int | float) and join_timeout_ms >= 0):
        raise InvalidRequest(f"join_timeout_ms must be a number of milliseconds, not {join_timeout_ms!r}")
    config = _configure(
        transport,
        node_id=name,
        peer=_address("peer", peer),
        seed_node=tuple(_address("a seed", seed) for seed in several(seeds, "seeds")),
        # The command line reads this option's file, so its value here is the content.
        secret_file=None if secret is None else as_bytes(secret, "secret"),
        engine=engine or ("memory" if data is None else "log"),
        hash=hash,
        placement=placement,
        **{option: _with_unit(option, value) for option, value in options.items()},
    )
    # The simulator's event loop runs the node on a simulated machine.
    run = getattr(asyncio.get_running_loop(), "run_node", _run_on_this_machine)
    async with run(config, registry or Registry(process=False), _policies(policies), join_timeout_ms) as node:
        yield node


def _run_on_this_machine(
    config: NodeConfig, registry: Registry, policies: Policies, join_timeout_ms: int
) -> AbstractAsyncContextManager[EmbeddedNode]:
    tls = config.tls
    certificates = Certificates(tls.cert, tls.key, tls.ca, tls.clients) if tls.cert and tls.ca else None
    worker = ThreadWorker(asyncio.get_running_loop().call_soon_threadsafe)
    environment = Environment(worker=worker, registry=registry, policies=policies, certificates=certificates)
    return run_node(config, environment, join_timeout_ms)


async def form_cluster(
    first: EmbeddedNode | Iterable[EmbeddedNode], *others: EmbeddedNode, timeout_ms: int = TIMEOUT_MS
) -> None:
    """Add nodes to the layout, and wait until each sees the others, serves, and has been refilled.

    Raises:
        InvalidRequest: The nodes belong to different clusters.
        Unavailable: As ``add_nodes``.
    """
    nodes = [*(first if isinstance(first, Iterable) else [first]), *others]
    if not nodes or not all(hasattr(node, "add_nodes") for node in nodes):
        raise InvalidRequest(
            "form_cluster expects nodes opened with open_node; to add nodes by name, use add_nodes"
        )
    for node in nodes:
        if node.identity.cluster_id != nodes[0].identity.cluster_id:
            raise InvalidRequest(
                f"nodes {nodes[0].id} and {node.id} are in different clusters: start new nodes with seeds to "
                "join an existing cluster"
            )
    names = [node.id for node in nodes]
    await nodes[0].add_nodes(names, timeout_ms=timeout_ms)
    for node in nodes:
        await wait_until_serving(node, names, timeout_ms)


def _configure(transport: type[Transport] | None, **options: Any) -> NodeConfig:
    """Name the plug-ins that were passed as objects, and check all options before anything is written."""
    options, parts = name_parts(options)
    transports = TRANSPORTS.with_part(options["peer"].scheme, transport) if transport else TRANSPORTS
    config = build(options, parts._replace(transports=transports))
    # These lookups are made only for their errors, which name a missing plug-in.
    opener_of(config.storage.engine, config.parts.engines)
    chosen_placement(config)
    for address in (config.peer, *config.seed_nodes):
        transport_for(address, transports)
    if config.limits.memory_max and platforms.private_bytes() is None:
        raise InvalidRequest("memory_max is only supported on Linux with /proc mounted")
    return config


def _address(what: str, given: object) -> Address:
    try:
        return Address.parse_peer(str(getattr(given, "address", given)))
    except InvalidRequest as error:
        raise InvalidRequest(f"{what} {error}") from None


def _with_unit(option: str, value: object) -> object:
    """Parse a number that is given as text, such as ``"1h"`` or ``"64MiB"``."""
    setting = SETTINGS.get(option)
    if (
        not (setting and setting.kind in (*UNITS, "count") and isinstance(value, str))
        or value in setting.choices
    ):
        return value
    try:
        return setting.number(value)
    except InvalidRequest as error:
        raise InvalidRequest(f"{option} {error}") from None


def _policies(given: object) -> Policies:
    """Accept ``Policies``, a single policy, or a list of policies."""
    if isinstance(given, Policies | None):
        return given or Policies()
    policies = Policies()
    for policy in given if isinstance(given, list | tuple) else [given]:
        if not (kinds := [kind for kind, base in KINDS.items() if isinstance(policy, base)]):
            bases = ", ".join(base.__name__ for base in KINDS.values())
            raise InvalidRequest(
                f"invalid policy {policy!r}: expected an instance of one of Policies, {bases}"
            )
        policies = policies.adding(**dict.fromkeys(kinds, policy))
    return policies
