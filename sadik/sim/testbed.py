"""Measures simulated clusters under load, in virtual time.

    async def story(bed: Testbed) -> float:
        load = await bed.load(Mixed(reads=0.9), per_s=500, seconds=60)
        return load.reads.quantile_ms(0.999)

    measure(story, steady(nodes=5), link=Exponential(1), sync=Exponential(5), seed=7)

Nodes run the shipped code, from RESP down to the log. Their work takes no time, unless ``measure`` gets
``costs``. The zones of the shape are the sites. Each client is at a site, too.
"""

from __future__ import annotations

import asyncio
import gc
import random
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from copy import deepcopy
from dataclasses import replace
from functools import partial
from itertools import count, product
from typing import Any, Final, Literal

import msgspec
import numpy as np
import numpy.typing as npt

from sadik.api.full_node import FullNode
from sadik.errors import InvalidRequest
from sadik.kernels import versions
from sadik.node.buckets.registry import BucketProperties
from sadik.node.policies import Policies
from sadik.settings import Address
from sadik.sim.clients.routed_client import RoutedClient
from sadik.sim.history import Fault, History, Setup
from sadik.sim.latency import Draws, Exponential, Latency
from sadik.sim.load import Act, Client, Journal, Ledger, Pool, Rate
from sadik.sim.measurements import Load
from sadik.sim.nodes.balancer import balance
from sadik.sim.nodes.cluster import FORMED_S, SimCluster, formed_disks, without_logs
from sadik.sim.nodes.node import RESP_PORT, SimNode
from sadik.sim.nodes.witness import BUCKET
from sadik.sim.policy import Policy, node_policies, raising_policy_errors
from sadik.sim.records.recording import FaultLog, Recorder, record_recovery
from sadik.sim.records.trace import EventLog
from sadik.sim.runtime.bottlenecks import Bottleneck, BottleneckLatency
from sadik.sim.runtime.loop import Process, VirtualLoop, run
from sadik.sim.runtime.outside import SeededEntropy, true_ms
from sadik.sim.runtime.path import LinkConditions
from sadik.sim.runtime.stream import SimulatedStream
from sadik.sim.shape import Shape, shipped
from sadik.sim.work import Costs, Processor

Links = Latency | Sequence[Sequence[Latency]]
"""One-way latencies: one distribution for all links, or a matrix by the sites of sender and receiver."""

LINK: Final = Exponential(0.5)
"""The default one-way latency between two machines."""
SYNC: Final = Exponential(2)
"""The default time of a disk's sync."""
Through = Literal["node", "balancer", "layout"]
"""The route of requests: to the client's own node, through a load balancer, or to a replica of the key."""

_READY_S: Final = 60.0
_COMMIT_S: Final = 600.0
_CLIENTS_HOST: Final = "127.9.%d.1"
_BALANCERS_HOST: Final = "127.9.%d.2"
_LINK_CONDITIONS: Final = LinkConditions(torn=0.0, bytes_per_s=1.25e9)


_recordings: list[list[History]] = []


@contextmanager
def recording() -> Iterator[list[History]]:
    """Record each cluster that ``measure`` runs meanwhile. The list gets their histories."""
    _recordings.append([])
    try:
        yield _recordings[-1]
    finally:
        _recordings.pop()


def steady(**fields: Any) -> Shape:
    """A shape with the defaults of real nodes, except for 64 partitions and ``sync="always"``.

    Args:
        fields: Fields of ``Shape`` to change. A zone is a site.
    """
    return replace(shipped(), **{"partitions": 64, "slots": True, "small_limits": False, **fields})


def measure[T](
    story: Callable[[Testbed], Coroutine[Any, Any, T]],
    shape: Shape,
    *,
    link: Links = LINK,
    client_link: Latency | None = None,
    sync: Latency = SYNC,
    settings: Callable[[int], Mapping[str, Any]] = lambda number: {},
    seed: int | str = 1,
    policy: Policy | None = None,
    policies: Policies | None = None,
    costs: Costs | None = None,
) -> T:
    """Run the coroutine function ``story`` on a new cluster, and return its result.

    Args:
        client_link: The latency between clients and the nodes of their site; None for ``link``.
        sync: The time of a disk's sync.
        settings: Fields of ``StorageConfig`` that differ at one node, by its number from 0.
        policy: Overrides decisions of nodes and clients.
        policies: Each node gets a copy. A policy's first error is raised when the run ends.
        costs: The time that the work of nodes takes; None for no time at all.
    Raises:
        InvalidRequest: A matrix of links that does not have a row and a column for each site.
    """
    sites = max(1, shape.zones)
    if isinstance(link, Sequence) and [len(row) for row in link] != [sites] * sites:
        raise InvalidRequest(f"the links of {sites} sites must be given as {sites} rows of {sites} latencies")
    policies = policies or Policies()
    node_policies(policies, policy)  # Raises if both make the same decision.
    disks = formed_disks(shape)
    loop = VirtualLoop(random.Random(f"{seed}/turns"))
    loop.now_s += FORMED_S
    history = History() if _recordings else None
    trace = EventLog(loop.time) if history is None else FaultLog(loop.time, history, lambda: true_ms(loop))
    trace.stop()
    syncs = Draws(sync, random.Random(f"{seed}/syncs"))
    cluster = SimCluster(
        shape, loop, trace, str(seed), conditions=_LINK_CONDITIONS, disks=disks, sync_s=syncs, watched=False
    )
    for number, node in enumerate(cluster.nodes.values()):
        node.policies, node.policy = policies, policy
        if changed := settings(number):
            node.config = replace(node.config, storage=replace(node.config.storage, **changed))
    bed = Testbed(cluster, link, client_link, seed, history, policy, costs)
    recorder = None if history is None else Recorder(cluster, history)

    async def whole() -> T:
        cluster.start()
        await cluster.wait_until(cluster.is_ready, "all nodes serve", _READY_S)
        return await loop.spawn(Process("story", _CLIENTS_HOST % 0), story(bed))

    # The collector would run finalizers at times that differ from run to run.
    gc.disable()
    try:
        with without_logs(), raising_policy_errors():
            return run(whole(), lambda: loop)
    finally:
        gc.enable()
        if recorder is not None and history is not None:
            recorder.finish()
            _recordings[-1].append(history)


async def _repair(node: FullNode) -> None:
    status = node.administration.repair(None)
    while status["running"]:
        await asyncio.sleep(0.1)
        status = node.administration.repair_status()


class Testbed:
    """A running simulated cluster, with methods to load it and to inject faults.

    Attributes:
        cluster: The nodes and their network.
        sites: The number of sites, at least 1.
        processors: The processor of each node, by name; empty if work takes no time.
    """

    __test__ = False
    """Keeps pytest from collecting this class because of its name."""

    def __init__(
        self,
        cluster: SimCluster,
        link: Links,
        client_link: Latency | None,
        seed: int | str,
        history: History | None = None,
        policy: Policy | None = None,
        costs: Costs | None = None,
    ) -> None:
        self.cluster = cluster
        self.sites = max(1, cluster.shape.zones)
        self._loop = cluster.loop
        self._seed = seed
        self._link = link
        self._client_link = client_link
        self._ledgers: dict[bytes, Ledger] = {}
        self._clients = 0
        self._client_numbers = count()
        self._background_tasks: list[asyncio.Future[object]] = []
        self._site_of = {node.host: number % self.sites for number, node in enumerate(self.nodes)}
        for site in range(self.sites):
            self._site_of[_CLIENTS_HOST % site] = site
        self._base_latencies: dict[tuple[str, str], Callable[[], float]] = {}
        self._limit = Bottleneck()
        self._bottlenecks: dict[object, Bottleneck] = {}
        cluster.network.draws_of = self._draws_of
        self._history = history
        if history is not None:
            shape = cluster.shape
            r, w = shape.quorums
            history.add(Setup(0, f"seed {seed}", tuple(shape.names), shape.replicas, r, w, shape.sync))
        self._policy = policy
        self._extra_delays_s: dict[str, tuple[float, float]] = {}
        for node in self.nodes:
            node.on_start = self._on_start
            node.sync_s = partial(self._sync_s, node.host, node.sync_s)
        self.processors: dict[str, Processor] = {}
        if costs is not None:
            self.processors = {node.name: Processor(self._loop, node, costs) for node in self.nodes}
            cluster.network.on_end = self._watch

    def _watch(self, stream: SimulatedStream) -> None:
        names = self.cluster.network.names
        if stream.local[0] in names:
            self.processors[names[stream.local[0]]].watch(stream, is_peer=stream.remote[0] in names)

    def _sync_s(self, host: str, usual_s: Callable[[], float]) -> float:
        return usual_s() + self._extra_delays_s.get(host, (0, 0))[1]

    def _on_start(self, node: SimNode) -> None:
        if self._history is not None:
            record_recovery(self._history, self.cluster, node)

    def _note_fault(self, fault: Fault, *, ends: bool) -> None:
        """Record the start of a fault. With ``ends``, record the end of the matching open fault."""
        if self._history is None:
            return
        if not ends:
            self._history.add(fault)
            return
        for open_fault in self._history.faults:
            if open_fault.end_ms < 0 and (open_fault.kind, open_fault.nodes, open_fault.others) == (
                fault.kind,
                fault.nodes,
                fault.others,
            ):
                open_fault.end_ms = fault.start_ms
                break

    def _draws_of(self, sender: str, receiver: str) -> Callable[[], float]:
        sender_site, receiver_site = self._site_of[sender], self._site_of[receiver]
        names = self.cluster.network.names
        if (
            self._client_link is not None
            and sender_site == receiver_site
            and not (sender in names and receiver in names)
        ):
            latency = self._client_link
        else:
            latency = (
                self._link[sender_site][receiver_site] if isinstance(self._link, Sequence) else self._link
            )
        draws, slow_s = (
            Draws(latency, random.Random(f"{self._seed}/{sender}/{receiver}")),
            self._extra_delays_s,
        )

        def draw_s() -> float:
            if not slow_s:
                return draws()
            return draws() + sum(slow_s[host][0] for host in (sender, receiver) if host in slow_s)

        self._base_latencies[sender, receiver] = draw_s
        return self._latency_with_bottleneck(sender, receiver)

    def _latency_with_bottleneck(self, sender: str, receiver: str) -> Callable[[], float]:
        """Return the function that draws a path's latencies, including its bottleneck."""
        network, usual_s = self.cluster.network, self._base_latencies[sender, receiver]
        sites = self._site_of[sender], self._site_of[receiver]
        is_limited = sites[0] != sites[1] if self.sites > 1 else {sender, receiver} <= network.names.keys()
        if not is_limited or self._limit == Bottleneck():
            return usual_s
        link = self._bottlenecks.setdefault(sites if self.sites > 1 else sender, replace(self._limit))
        rng = random.Random(f"{self._seed}/{sender}/{receiver}/{self.now_s}/loss")
        return BottleneckLatency(network.path(sender, receiver), link, usual_s, self._loop.time, rng)

    @property
    def nodes(self) -> list[SimNode]:
        return list(self.cluster.nodes.values())

    @property
    def now_s(self) -> float:
        """The virtual time in seconds."""
        return self._loop.now_s

    async def sleep(self, seconds: float) -> None:
        """Let virtual time pass."""
        await asyncio.sleep(seconds)

    async def together[T](self, *works: Awaitable[T]) -> list[T]:
        """Await several things concurrently, and return their results."""
        return list(await asyncio.gather(*works))

    def meanwhile(self, work: Coroutine[Any, Any, object]) -> None:
        """Run a coroutine in the background, such as a fault that comes and goes."""
        self._background_tasks.append(asyncio.ensure_future(work))

    async def set_properties(self, bucket: bytes = BUCKET, /, **properties: Any) -> None:
        """Give a bucket its quorums (``n``, ``r``, ``w``, ...), and wait until all nodes know them."""
        wanted = msgspec.structs.replace(BucketProperties(n=self.cluster.shape.n), **properties)
        await self.cluster.act(self.nodes[0], lambda node: node.bucket_changes.set_properties(bucket, wanted))
        stored = self.nodes[0].node.buckets.get(bucket).properties
        await self.cluster.wait_until(
            lambda: all(
                machine.node.buckets.get(bucket).properties == stored for machine in self.cluster.up()
            ),
            "all nodes know the bucket",
            _READY_S,
        )
        if self._history is not None and bucket == BUCKET:
            # A history has numbers only, and 0 for quorums by site.
            setup = self._history.setup
            setup.n = wanted.n if isinstance(wanted.n, int) else 0
            majority = setup.n // 2 + 1 if setup.n else 0
            setup.r, setup.w = (
                0 if isinstance(quorum, str) else quorum or majority for quorum in (wanted.r, wanted.w)
            )

    def name_sites(self, names: Sequence[str]) -> None:
        """Give the sites names for the run file, one for each."""
        if self._history is not None:
            self._history.setup.sites = tuple(names[self._site_of[node.host]] for node in self.nodes)

    # Clients.

    def client(
        self,
        measured: Load | None = None,
        *,
        bucket: bytes = BUCKET,
        node: int | None = None,
        site: int | None = None,
        through: Through = "node",
        nodes: Sequence[SimNode] = (),
    ) -> Client:
        """Make a client of the node with the number ``node``.

        By default, new clients take the nodes in turn. ``site`` restricts them to the nodes of one site.

        Args:
            nodes: The only nodes that the client knows; empty for all.
        """
        number, self._clients = self._clients, self._clients + 1
        near = [machine for machine in nodes or self.nodes if site in (None, self._site_of[machine.host])]
        first = number % len(near) if node is None else node
        addresses = [machine.address for machine in near[first:] + near[:first]]
        if through == "balancer":
            addresses = [self._balancer(site or 0, addresses)]
        ledger = self._ledgers.setdefault(bucket, Ledger())
        history, free = self._history, self._client_numbers
        journal = None if history is None else Journal(history, next(free), free)
        policy, names, routed = deepcopy(self._policy), self.cluster.network.names, None
        if through == "layout":
            routed = RoutedClient(
                addresses, bucket, SeededEntropy(f"{self._seed}/client {number}"), names, policy
            )
        return Client(
            self._loop,
            addresses,
            bucket,
            ledger,
            measured or Load(),
            routed=routed,
            nodes=names,
            policy=policy,
            journal=journal,
        )

    def at_site[T](self, site: int, work: Coroutine[Any, Any, T]) -> Awaitable[T]:
        """Begin work on the machine of a site's clients. Its connections have the latencies of that site."""
        return self._loop.spawn(Process(f"clients of site {site}", _CLIENTS_HOST % site), work)

    def _balancer(self, site: int, nodes: Sequence[Address]) -> Address:
        """The load balancer of a site, started when it is first asked for."""
        address = Address(_BALANCERS_HOST % site, RESP_PORT)
        if address.host not in self._site_of:
            self._site_of[address.host] = site
            self._loop.spawn(Process(f"balancer {site}", address.host), balance(address, nodes), "balancer")
        return address

    async def load(
        self,
        act: Act,
        *,
        per_s: float,
        seconds: float,
        clients: int = 100,
        bucket: bytes = BUCKET,
        site: int | None = None,
        through: Through = "node",
        rate: Rate | None = None,
        name: str = "",
        nodes: Sequence[SimNode] = (),
    ) -> Load:
        """Let clients call ``act`` for ``seconds``, and return their measurements.

        All clients together call ``act`` ``per_s`` times per second, on connections that are opened first.
        Each call begins when it is due, even if earlier ones still wait (an open loop).

        Args:
            site: The site of the clients and their nodes. With None they are at site 0, and ask all nodes.
            through: See ``Through``.
            rate: Lowers the rate at some times.
            name: Loads with the same seed and name have the same requests, whenever they begin.
            nodes: The only nodes that the clients know; empty for all.
        """
        measured = Load()
        crowd = [
            self.client(measured, bucket=bucket, site=site, through=through, nodes=nodes)
            for _ in range(clients)
        ]
        processes = [Process(f"client {number}", _CLIENTS_HOST % (site or 0)) for number in range(clients)]
        # Clients of one node share a pool. A routed client has its own connections to every node.
        groups = [client if through == "layout" else client.address for client in crowd]
        members: dict[object, list[Client]] = {}
        for group, client in zip(groups, crowd, strict=True):
            members.setdefault(group, []).append(client)
        pools = {group: Pool(alike) for group, alike in members.items()}
        await self.together(
            *(self.at_site(site or 0, pool.open(per_s / len(pools))) for pool in pools.values())
        )
        until_s = self.now_s + seconds
        works = []
        for number, (process, client) in enumerate(zip(processes, crowd, strict=True)):
            rng = random.Random(f"{self._seed}/{site}/{bucket!r}/{name or self.now_s}/{number}")
            acts = client.run(act, per_s / clients, until_s, rng, rate, pools[groups[number]])
            works.append(self._loop.spawn(process, acts))
        await self.together(*works)
        for work in self._background_tasks:
            if work.done() and not work.cancelled():
                # A fault that has raised an error was not injected, so the measurements would be wrong.
                work.result()
        return measured

    # Faults and traffic.

    async def lose_power(self) -> None:
        """Cut the power of all machines, drop all unsynced data, and start them again."""
        for node in self.nodes:
            node.power_cut(random.Random(0), "none")
        for node in self.nodes:
            node.start()
        await self.cluster.wait_until(self.cluster.is_ready, "all nodes serve again", _READY_S)

    def cut(self, sites: Sequence[int], *, heal: bool = False) -> None:
        """Cut these sites and their clients off from all other sites. ``heal`` ends the cut."""
        network = self.cluster.network
        change = network.open_path if heal else network.close_path
        for host, site in self._site_of.items():
            for other, other_site in self._site_of.items():
                if (site in sites) != (other_site in sites):
                    change(host, other)
        inside = tuple(node.name for node in self.nodes if self._site_of[node.host] in sites)
        outside = tuple(node.name for node in self.nodes if node.name not in inside)
        for senders, receivers in ((inside, outside), (outside, inside)):
            self._note_fault(Fault("split", true_ms(self._loop), nodes=senders, others=receivers), ends=heal)

    split = cut

    def cut_one_way(
        self, senders: Sequence[SimNode], receivers: Sequence[SimNode], *, heal: bool = False
    ) -> None:
        """Drop the messages from some nodes to others. ``heal`` ends that. Clients still reach all nodes."""
        network = self.cluster.network
        for sender, receiver in product(senders, receivers):
            if sender is not receiver:
                (network.open_path if heal else network.close_path)(sender.host, receiver.host)
        nodes, others = (tuple(node.name for node in side) for side in (senders, receivers))
        self._note_fault(Fault("split", true_ms(self._loop), nodes=nodes, others=others), ends=heal)

    def slow(self, node: SimNode, *, link_ms: float = 0, disk_ms: float = 0, work: float = 1) -> None:
        """Delay a node's messages and syncs. A call with only the node ends the delay.

        Args:
            work: A factor on the time of the node's work.
        Raises:
            InvalidRequest: Such a factor is not above 0, or the cluster has no ``costs``.
        """
        if not work > 0 or (work != 1 and not self.processors):
            raise InvalidRequest(f"work={work} must be above 0, and requires a cluster with CPU costs")
        if self.processors:
            self.processors[node.name].slowness = work
        detail = f"link +{link_ms:g} ms, disk +{disk_ms:g} ms" + f", work x {work:g}" * (work != 1)
        fault = Fault("slow", true_ms(self._loop), nodes=(node.name,), detail=detail)
        if self._extra_delays_s.pop(node.host, None):
            self._note_fault(fault, ends=True)
        if link_ms or disk_ms or work != 1:
            self._extra_delays_s[node.host] = (link_ms / 1000, disk_ms / 1000)
            self._note_fault(fault, ends=False)

    def limit_links(self, *, mbit_per_s: float | None = None, loss: float = 0) -> None:
        """Give links a bandwidth and a share of lost packets. A call without arguments ends the limits.

        All that goes from one site to another shares one link, and links within a site have no limit. If
        there is only one site, each node has one link for all that it sends to other nodes.

        Raises:
            InvalidRequest: As ``Bottleneck``.
        """
        self._limit, self._bottlenecks = Bottleneck(mbit_per_s, loss), {}
        for hosts, path in self.cluster.network.paths().items():
            path.draw_s = self._latency_with_bottleneck(*hosts)

    async def change_layout(self, *, join: Sequence[SimNode] = (), leave: Sequence[SimNode] = ()) -> None:
        """Commit one plan in which spares of the shape join, and nodes leave. The data moves afterwards.

        Raises:
            SadikError: The plan does not fit, or too few nodes agree.
        """

        async def operate(node: FullNode) -> None:
            changes = [("join", machine) for machine in join] + [("leave", machine) for machine in leave]
            plans = [
                await node.administration.stage({"action": how, "node": machine.name})
                for how, machine in changes
            ]
            if plans:
                await node.administration.commit(plans[-1]["version"], force=False)

        await self.cluster.act(self.cluster.up()[0], operate, _COMMIT_S)

    async def start(self, node: SimNode) -> None:
        """Start a node that is down, and wait until it serves."""
        node.start()
        await self.cluster.wait_until(lambda: node.up, f"{node.name} serves", _READY_S)

    async def settle(self) -> None:
        """Wait until all nodes serve and all hints are delivered. Then let each node repair its data."""

        def is_settled() -> bool:
            return self.cluster.is_ready() and not any(
                machine.node.hints.statistics().present for machine in self.nodes
            )

        await self.cluster.wait_until(is_settled, "all hints are delivered", _COMMIT_S)
        for machine in self.nodes:
            await self.cluster.act(machine, _repair, _COMMIT_S)

    def demoted(self) -> set[str]:
        """Return the names of the nodes that any running node knows to be demoted."""
        running = [machine for machine in self.cluster.up() if not machine.is_paused]
        return {name for machine in running for name in machine.node.takeover.reasons()}

    def differing(self, keys: Iterable[bytes]) -> dict[bytes, int]:
        """Find the given keys of bucket 0 whose replicas differ. Returns the missing bytes of each."""
        view = self.cluster.up()[0].node.members.view
        replicas = view.effective_n(self.cluster.shape.n)
        asked: dict[str, list[bytes]] = {node.name: [] for node in self.nodes}
        keys_by_digest = {self.cluster.shape.digest(key): key for key in keys}
        for key_digest in keys_by_digest:
            for name in view.preference(view.partition_of(key_digest), replicas):
                asked[str(name)].append(key_digest)
        sets: dict[bytes, list[bytes]] = {key_digest: [] for key_digest in keys_by_digest}
        for node in self.cluster.up():
            for key_digest, held in zip(
                asked[node.name], node.node.store.sets(asked[node.name]), strict=True
            ):
                sets[key_digest].append(held or b"")
        differing = {}
        for key_digest, copies in sets.items():
            newest = max(copies, key=versions.timestamp_max)
            if lacking := sum(copy != newest for copy in copies):
                differing[keys_by_digest[key_digest]] = lacking * len(newest)
        return differing

    def traffic_bytes(self) -> npt.NDArray[np.int64]:
        """The bytes that nodes have sent to nodes, as a matrix by the sites of sender and receiver."""
        matrix = np.zeros((self.sites, self.sites), np.int64)
        names = self.cluster.network.names
        for (sender, receiver), path in self.cluster.network.paths().items():
            if sender in names and receiver in names:
                matrix[self._site_of[sender], self._site_of[receiver]] += path.sent_bytes
        return matrix
