"""Client-side routing and retries: chooses the node for each request, and handles its failure.

Sessions and handles pass their requests to ``Cluster``. The layout, which the nodes compute, lists the
preferred nodes of each partition for this bucket and the client's site (client-driven coordination, Dynamo
6.4). Among these, a read goes to the fastest, a write to the node that answered the preceding read (Dynamo
5), and any other request to the first.

The client fetches the layout from a random node of its site every ``refresh_interval_ms``, and immediately
after a failure. In between, it polls for changes every ``attempt_timeout_ms``, because a write sent to a hung
node cannot be retried. Otherwise an outdated layout costs only an extra hop: any node of the site accepts any
request.

Reads are retried until the call's deadline. So are writes that certainly were not applied, because nothing
was sent or the node rejected them. A write that was sent and not answered is never sent twice. It is reported
as having an unknown outcome, by the deadline at the latest.

This module is compiled (``cluster.pxd``).
"""

from __future__ import annotations

import asyncio
import logging
from asyncio import _get_running_loop, get_running_loop
from collections.abc import Awaitable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from typing import Final

from sadik.client.answers import MAYBE_APPLIED, failure_of, is_refused
from sadik.client.connection import Handshake, Lost
from sadik.client.limits import Limits
from sadik.client.pool import Pool
from sadik.client.replies import ErrorReply, encode
from sadik.client.routes import NodeAddress, Routes
from sadik.client.shared_loop import enter_task
from sadik.env.backoff import Backoff, jittered_ns
from sadik.env.entropy import Entropy, random_uint64
from sadik.env.names import HostNames
from sadik.env.tracebacks import drop_traceback
from sadik.errors import (
    InvalidRequest,
    Overloaded,
    ProtocolError,
    SadikError,
    StorageError,
    TooManyRequests,
    Unavailable,
)
from sadik.settings import Address

log = logging.getLogger("sadik.client")

_PAUSES: Final = Backoff(10, 500)
_INSTANT_TRIES: Final = 3
"""The number of nodes that are tried without a pause. Each further attempt waits first."""
_REFRESH_PAUSE_S: Final = 0.1
"""The least time between two refreshes of the layout."""


class Operation:
    """A request for one key, with the state of its attempts.

    Attributes:
        digest: The digest of bucket and key.
        request: The encoded command.
        hint: For a write, the ``node_hint`` in its context: the node that answered the preceding read.
        reply: The node's reply, once there is one.
        failure: The error of the latest attempt, if it has failed.
        tried: The nodes tried so far. Cleared after as many attempts as there are nodes.
        key: The key, which determines the partition in a bucket with tags or slots.
        may_be_stale: A read with R=1. In a strongly consistent bucket any replica serves it, without the
            leader.
        was_stale: A reply was older than what the session has seen. The newer version may be in another site,
            so even a ``local`` read goes there once it has tried the nodes of its own.
        options: The option arguments of a get or put; None for other commands.
    """

    def __init__(self, digest: bytes, request: bytes, writes: bool, key: bytes = b"") -> None:
        self.digest, self.request, self.writes, self.key = digest, request, writes, key
        self.hint: int | None = None
        self.options: Sequence[bytes] | None = None
        self.may_be_stale = self.was_stale = False
        self.reply: object = None
        self.failure: SadikError | None = None
        self.tried: list[Address] = []


@dataclass(frozen=True, slots=True)
class Statistics:
    """A snapshot of the client's state, and of its counts since it was opened.

    Attributes:
        layout_version: 0 while none is known.
        nodes: The nodes that can be asked, including seeds.
        connections, in_flight: Now, over all nodes.
        requests: The requests sent, including retries.
        retries: The attempts after a request's first one.
        unknown: The writes with an unknown outcome.
        stale: The reads that were older than what their session had seen, and were retried or reported.
        refreshes, refreshes_failed: The requests for the layout that have succeeded, and failed.
    """

    layout_version: int
    nodes: int
    connections: int
    in_flight: int
    requests: int
    retries: int
    unknown: int
    stale: int
    refreshes: int
    refreshes_failed: int


class Cluster:
    """Routes and retries operations. All sessions of one client share it.

    Attributes:
        stale: The number of stale reads, which the sessions count.
        is_strong: The bucket is strongly consistent, according to the latest layout.
        ttl_ms_min: The shortest default TTL that the bucket has had in any layout; 0 if it has had none.
        has_resolver: A node has said that the bucket has a resolver. Reads ask for its result from then on.
    Args:
        seeds: At least one address. Seeds are asked first, and again if no other node is reachable.
    """

    def __init__(
        self, seeds: Sequence[Address], greeting: Handshake, limits: Limits, entropy: Entropy
    ) -> None:
        self.limits = limits
        self._greeting = greeting
        self._entropy = entropy
        self._seeds = list(dict.fromkeys(seeds))
        self._site = ""
        self._clones: list[Cluster] = []
        self._original: Cluster | None = None
        self._refresher: asyncio.Task[None] | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        """The event loop in which the client was opened. Its connections work in no other loop."""
        self._reset()

    def _reset(self) -> None:
        """Reset all state, so nothing of an earlier event loop is left."""
        self._names = HostNames()
        self._pools = {seed: self._pool(seed) for seed in self._seeds}
        self._retired: list[Pool] = []
        self._routes: Routes | None = None
        # The pool of each node of the layout, unless it is down or demoted.
        self._usable: list[Pool | None] = []
        self.is_strong = self.has_resolver = False
        self.ttl_ms_min = 0
        self._refresh_requested = asyncio.Event()
        self._requests = self._retries = self._unknown = self.stale = 0
        self._refreshes = self._refreshes_failed = 0

    def _pool(self, address: Address) -> Pool:
        return Pool(address, self._greeting, self.limits, self._names)

    @property
    def is_single_node(self) -> bool:
        """Whether at most one node is known. A single node cannot give a stale read."""
        return self._routes is None or self._routes.node_count <= 1

    @property
    def is_open(self) -> bool:
        return self._refresher is not None and self._is_own_loop()

    def _is_own_loop(self) -> bool:
        """Whether the connections belong to the running event loop. False if their loop has ended.

        Raises:
            InvalidRequest: They belong to another loop that is still open.
        """
        if self._loop is None:
            return False
        if self._loop is _get_running_loop():
            return True
        if self._loop.is_closed():
            return False
        raise InvalidRequest(
            "the client is open in another event loop; create one client per loop, or use "
            "`SyncClient`, which accepts calls from any thread"
        )

    def statistics(self) -> Statistics:
        pools = self._pools.values()
        return Statistics(
            layout_version=0 if self._routes is None else self._routes.version,
            nodes=len(pools),
            connections=sum(pool.connections for pool in pools),
            in_flight=sum(pool.in_flight for pool in pools),
            requests=self._requests,
            retries=self._retries,
            unknown=self._unknown,
            stale=self.stale,
            refreshes=self._refreshes,
            refreshes_failed=self._refreshes_failed,
        )

    def refresh_soon(self) -> None:
        """Refresh the layout in the background."""
        self._refresh_requested.set()

    def clone(self) -> Cluster:
        """An unopened copy with its own connections.

        This ``Cluster`` counts the copy's writes with an unknown outcome. Closing it closes the copy too.
        """
        seeds = sorted(self._pools, key=lambda address: self._pools[address].site != self._site)
        clone = Cluster(seeds, self._greeting, self.limits, self._entropy)
        clone._original = self
        self._clones = [other for other in self._clones if other._loop is not None] + [clone]
        return clone

    # Opening and closing.

    async def open(self) -> None:
        """Ask the seeds for the layout, and keep it fresh from now on.

        Raises:
            Unavailable: None of them answers within ``timeout_ms``.
            InvalidRequest: The secret or the bucket is refused, or it is open already.
        """
        if self._is_own_loop():
            raise InvalidRequest("the client is already open")
        self._reset()
        loop = self._loop = get_running_loop()
        until = loop.time() + self.limits.timeout_ms / 1000
        failures = 0
        best_reason = ""
        try:
            while (reason := await self._refresh(until)) is not None:
                # The deadline may have cut the last round short. The earlier reason then says more.
                best_reason = reason if not best_reason or loop.time() < until else best_reason
                failures += 1
                pause_s = self.pause_s(failures)
                if loop.time() + pause_s >= until:
                    raise Unavailable(f"no node is reachable: {best_reason}")
                await asyncio.sleep(pause_s)
            if self._loop is None:
                raise Unavailable("the client was closed while it was connecting")
        except BaseException:
            await self._close_pools()
            self._loop = None
            raise
        self._refresher = loop.create_task(self._keep_fresh())
        self._refresher.add_done_callback(_log_refresh_failure)

    async def close(self) -> None:
        """Close all connections. Calls in flight fail with ``Unavailable``."""
        if not self._is_own_loop():
            return
        refresher, self._refresher = self._refresher, None
        if refresher is not None:
            refresher.cancel()
            await asyncio.wait([refresher])
        for clone in self._clones:
            await clone.close()
        # The task closes the pools too, but not if it was cancelled before its first step.
        await self._close_pools()
        self._loop = None

    async def _close_pools(self) -> None:
        for pool in [*self._pools.values(), *self._retired]:
            await pool.close()

    # Operations.

    def deadline(self, timeout_ms: int | None, now: float | None = None) -> float:
        """The deadline of a call that begins now, in loop time. None takes the default timeout."""
        length_ms = self.limits.timeout_ms if timeout_ms is None else timeout_ms
        if not (isinstance(length_ms, (int, float)) and length_ms >= 1):
            raise InvalidRequest(f"timeout_ms must be a positive number of milliseconds, not {length_ms!r}")
        return (get_running_loop().time() if now is None else now) + length_ms / 1000

    async def run_one(self, operation: Operation, until: float) -> None:
        """Run an operation, with retries, until it has a reply or a failure.

        Args:
            until: Deadline by the event loop's clock.
        Raises:
            InvalidRequest: The client is not open.
        """
        self._check_open()
        await self._ask(self._choose(operation), [operation], until)
        if operation.failure is not None:
            await self._retry([operation], until)

    async def run(self, operations: Sequence[Operation], until: float) -> None:
        """``run_one`` for many operations at once."""
        self._check_open()
        await self._attempt(operations, until)
        await self._retry(operations, until)

    def _check_open(self) -> None:
        if not self.is_open:
            ended = " any more: the event loop that it was opened in has ended" if self._loop else ""
            raise InvalidRequest(f"the client is not open{ended}; use `async with` or call open()")

    async def _retry(self, operations: Sequence[Operation], until: float) -> None:
        """Repeat the failed operations that may be repeated, until they succeed or the deadline comes."""
        loop, pauses = get_running_loop(), 0
        while (operations := [*filter(self._should_retry, operations)]) and self.is_open:
            pause_s = 0.0
            if any(map(self._needs_pause, operations)):
                pauses += 1
                pause_s = self.pause_s(pauses)
            if loop.time() + pause_s >= until:
                return
            if pause_s:
                await asyncio.sleep(pause_s)
            if self.is_open:
                self._retries += len(operations)
                await self._attempt(operations, until)

    def _needs_pause(self, operation: Operation) -> bool:
        enough = min(_INSTANT_TRIES, len(self._pools))
        return len(operation.tried) >= enough or isinstance(operation.failure, Overloaded)

    async def _attempt(self, operations: Sequence[Operation], until: float) -> None:
        """Send each operation to one node."""
        await enter_task()
        groups: dict[Pool, list[Operation]] = {}
        for operation in operations:
            groups.setdefault(self._choose(operation), []).append(operation)
        if len(groups) == 1:
            await self._ask(*groups.popitem(), until)
            return
        async with asyncio.TaskGroup() as tasks:
            for pool, group in groups.items():
                tasks.create_task(self._ask(pool, group, until))

    async def _ask(self, pool: Pool, group: Sequence[Operation], until: float) -> None:
        try:
            self._record_replies(group, await self._send(pool, group, until), until)
        except InvalidRequest as refused:
            for operation in group:
                operation.reply, operation.failure = None, drop_traceback(refused)

    def _send(self, pool: Pool, group: Sequence[Operation], until: float) -> Awaitable[list[object]]:
        # Reads and writes never come in one call.
        first = group[0]
        writes, options = first.writes, first.options
        # A strongly consistent bucket runs the writes of a connection one after another.
        pipelined = options is not None and not options and not (writes and self.is_strong)
        self._requests += len(group)
        requests = []
        for operation in group:
            operation.tried.append(pool.address)
            requests.append(operation.request)
        return pool.exchange(requests, until=until, writes=writes, pipelined=pipelined)

    def _record_replies(self, group: Sequence[Operation], replies: list[object], until: float) -> None:
        for number, operation in enumerate(group):
            self._record_reply(operation, replies[number], until)

    def _record_reply(self, operation: Operation, reply: object, until: float) -> None:
        if not isinstance(reply, (Lost, ErrorReply)):
            operation.reply, operation.failure = reply, None
            return
        late = get_running_loop().time() >= until
        if late and isinstance(reply, Lost) and not reply.sent and operation.failure is not None:
            # This attempt had no time, so the error of the previous one is kept.
            return
        operation.reply = reply
        if isinstance(reply, ErrorReply):
            operation.failure = failure_of(reply)
        else:
            maybe_applied = operation.writes and reply.sent
            text = f"{reply.reason}; the write {MAYBE_APPLIED}" if maybe_applied else reply.reason
            operation.failure = Unavailable(text, maybe_applied=maybe_applied)
        if isinstance(operation.failure, Unavailable) and not isinstance(operation.failure, TooManyRequests):
            self._refresh_requested.set()
        if operation.writes and getattr(operation.failure, "maybe_applied", False):
            owner = self if self._original is None else self._original
            owner._unknown += 1

    def _should_retry(self, operation: Operation) -> bool:
        """Whether an operation that failed is to be tried again."""
        failure, reply = operation.failure, operation.reply
        if failure is None:
            return False
        if isinstance(reply, Lost):
            return not (operation.writes and reply.sent)
        if not isinstance(reply, ErrorReply) or isinstance(failure, TooManyRequests):
            # A rate limit applies on all nodes, and only the caller knows whether to wait.
            return False
        if operation.writes:
            return is_refused(reply)
        # A disk error concerns only one node, so each other node is tried once.
        return isinstance(failure, Unavailable) or (
            isinstance(failure, StorageError) and len(operation.tried) < len(self._pools)
        )

    # The choice of a node.

    def _choose(self, operation: Operation) -> Pool:
        """The best healthy and untried preferred node, or else any node that can forward the request."""
        now = get_running_loop().time()
        if len(operation.tried) >= len(self._pools):
            operation.tried.clear()
        is_local = self._routes is not None and (
            self._routes.is_local or b"local" in (operation.options or ())
        )
        return self._best_preferred(operation, is_local, now) or self._best_of_all(operation, is_local, now)

    def _best_preferred(self, operation: Operation, is_local: bool, now: float) -> Pool | None:
        if (routes := self._routes) is None:
            return None
        is_for_leader = self.is_strong and not operation.may_be_stale
        best, least = None, inf
        for number in routes.preferred_for(self._greeting.bucket, operation.key, operation.digest):
            pool = self._usable[number]
            if (
                pool is None
                or pool.address in operation.tried
                or pool.should_avoid(now)
                or (is_local and pool.site != self._site)
            ):
                continue
            if is_for_leader or (operation.writes and operation.hint in (None, routes.nodes[number].hint)):
                return pool
            cost = 0.0 if operation.writes else pool.read_cost()
            if cost < least:
                best, least = pool, cost
        return best

    def _best_of_all(self, operation: Operation, is_local: bool, now: float) -> Pool:
        # A local request leaves its site only if neither the cluster nor this client reaches a node there.
        is_site_down = not any(pool and pool.site == self._site for pool in self._usable)
        must_stay = is_local and not operation.was_stale

        def rank(pool: Pool) -> tuple[int | str, ...]:
            is_avoided, is_remote = pool.should_avoid(now), pool.site != self._site
            leaves = must_stay and (is_remote or (is_avoided and is_site_down))
            return (
                leaves,
                operation.tried.count(pool.address),
                is_avoided,
                pool not in self._usable,
                is_remote,
                # All clients of a failed site must pick the same site, or a key gets two coordinators.
                pool.site if is_local else "",
                pool.in_flight,
            )

        return min(self._pools.values(), key=rank)

    def _primaries(self, operation: Operation) -> list[NodeAddress]:
        if self._routes is None:
            return []
        numbers = self._routes.primaries_of(self._greeting.bucket, operation.key, operation.digest)
        return [self._routes.nodes[number] for number in numbers]

    # The layout.

    async def _keep_fresh(self) -> None:
        try:
            await self._refresh_for_ever()
        except asyncio.CancelledError:
            # The task is cancelled by close(), or by the end of an event loop without a close().
            await self._close_pools()
            raise

    async def _refresh_for_ever(self) -> None:
        fresh = True
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(self.limits.refresh_interval_ms / 1000):
                    await self._follow_changes()
            self._refresh_requested.clear()
            until = get_running_loop().time() + self.limits.timeout_ms / 1000
            try:
                reason = await self._refresh(until)
            except InvalidRequest as refused:
                reason = str(refused)
            # A series of failures is logged only once.
            if reason is not None and fresh:
                log.warning("cannot refresh the layout: %s", reason)
            fresh = reason is None
            for pool in [*self._pools.values(), *self._retired]:
                pool.close_unused()
                pool.decay_latency()
            self._retired = [pool for pool in self._retired if pool.connections]
            await asyncio.sleep(_REFRESH_PAUSE_S)

    async def _follow_changes(self) -> None:
        """Poll for a changed layout, until a failed request calls for a full refresh."""
        while not self._refresh_requested.is_set():
            try:
                async with asyncio.timeout(self.limits.attempt_timeout_ms / 1000):
                    await self._refresh_requested.wait()
            except TimeoutError:
                if self._routes is not None and self._routes.tag:
                    # The next full refresh reports what fails here.
                    with suppress(InvalidRequest):
                        await self._refresh(self.deadline(None), self._routes.tag)

    async def _refresh(self, until: float, tag: str = "") -> str | None:
        """Ask for the layout, first at the seeds. Returns None, or the reason why no node has answered.

        Args:
            tag: Nothing is fetched if the layout still has this tag.
        Raises:
            InvalidRequest: A node refuses the log-in or the bucket.
        """
        reason: str | None = None
        now = get_running_loop().time()
        pools = list(self._pools.values()) if self._routes is None else self._shuffled(self._pools.values())
        request = encode([b"SADIK.LAYOUT", tag.encode()] if tag else [b"SADIK.LAYOUT"])
        unusable = {*pools} - {*self._usable}
        for pool in sorted(
            pools,
            key=lambda candidate: (
                candidate.should_avoid(now),
                candidate.site != self._site,
                candidate in unusable,
            ),
        ):
            (reply,) = await pool.exchange([request], until=until, writes=False)
            if tag and reply is None:
                return None
            if isinstance(reply, Lost):
                reason = reply.reason
            elif isinstance(reply, ErrorReply) and reply.text.startswith("ERR unknown command"):
                # The node's version has no clusters, so it holds all keys.
                self._refreshes += 1
                return None
            elif isinstance(reply, ErrorReply):
                reason = f"{pool.address} answers: {reply.text}"
            else:
                try:
                    self._adopt(Routes.decode(reply), pool)
                except ProtocolError as error:
                    reason = f"{pool.address}: {error}"
                else:
                    self._refreshes += 1
                    return None
        self._refreshes_failed += 1
        return reason or "no node is available to fetch the layout from"

    def _adopt(self, routes: Routes, source: Pool) -> None:
        """Install a layout, unless it is older than the current one because its sender lags behind.

        Raises:
            ProtocolError: The layout is from another cluster, whose node has taken over a known address.
        """
        if self._routes is not None and self._routes.cluster != routes.cluster:
            raise ProtocolError("cluster id mismatch: the node belongs to another cluster")
        self.has_resolver |= routes.has_resolver
        self.ttl_ms_min = min(filter(None, (self.ttl_ms_min, routes.ttl_ms)), default=0)
        if self._routes is not None and routes.version < self._routes.version:
            return
        # A conversion keeps the layout's version, so the last answer with the newest version decides.
        self._routes, self.is_strong = routes, routes.is_strong
        addresses = {node.address for node in routes.nodes if node.address is not None}
        for address in sorted(addresses - self._pools.keys()):
            self._pools[address] = self._pool(address)
        for address in [
            known for known in self._pools if known not in addresses and known not in self._seeds
        ]:
            pool = self._pools.pop(address)
            pool.retire()
            self._retired.append(pool)
        source.site, self._usable = routes.site, []
        for node in routes.nodes:
            if node.address is not None:
                self._pools[node.address].site = node.site
            self._usable.append(self._pools[node.address] if node.up and node.address else None)
        self._site = next(
            filter(None, (self._pools[seed].site for seed in self._seeds)), self._site or routes.site
        )

    def _shuffled(self, pools: Iterable[Pool]) -> list[Pool]:
        drawn = [(random_uint64(self._entropy), number, pool) for number, pool in enumerate(pools)]
        return [pool for _, _, pool in sorted(drawn, key=lambda item: item[:2])]

    def pause_s(self, failures: int, pauses: Backoff = _PAUSES) -> float:
        """The jittered backoff in seconds after ``failures`` consecutive failures."""
        return jittered_ns(pauses.after(failures), self._entropy) / 1e9


def _log_refresh_failure(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and (bug := task.exception()) is not None:
        log.error("background layout refresh failed: %s", bug, exc_info=bug)
