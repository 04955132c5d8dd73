"""The coordinator as the APIs call it: requests of clients over a key's replicas (Dynamo 4.5, 5).

Plain reads and writes come as the batch of a turn (``submit``). Other commands read and commit records
(``read_records``, ``commit``). Both go the way of every batch (``turn.py``).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple, TypeVar, cast

import numpy as np

from sadik.causality.context import decode_context, decode_floor, encode_context
from sadik.comms.messages import Kind, decoded, encode
from sadik.comms.peers import Peers
from sadik.config import NodeConfig
from sadik.env.awaiting import result_of
from sadik.env.entropy import Entropy
from sadik.errors import InvalidRequest, LimitReached, Misrouted, SadikError, Unavailable
from sadik.ids import NodeId
from sadik.kernels import members as kernel
from sadik.kernels import typed, versions
from sadik.members.membership import Members
from sadik.members.view import NOBODY, View
from sadik.node.about import About
from sadik.node.buckets import BucketProperties
from sadik.node.coordinator.batches import Batches
from sadik.node.coordinator.calls import TICK_MS, Calls, WriteReply, WriteRequest
from sadik.node.coordinator.forwards import Forwards
from sadik.node.coordinator.routing import Routing, node_hint
from sadik.node.coordinator.standing_in import StandIn
from sadik.node.coordinator.updates import Read
from sadik.node.elements.loans import Loans
from sadik.node.elements.reading import MemberRequests
from sadik.node.elements.watches import Watches
from sadik.node.exact.conditions import Condition, version_of
from sadik.node.exact.records import ExactRecords
from sadik.node.exact.service import Exact
from sadik.node.fitness import is_refusal
from sadik.node.instruments import CoordinatorInstruments
from sadik.node.options import Options
from sadik.node.records import Record, require_values
from sadik.node.repair.hints import HintStore
from sadik.node.vnode import Address, Vnodes
from sadik.node.whole_buckets.changes import LEVEL, BucketChanges
from sadik.node.whole_buckets.requests import BucketRequests
from sadik.storage.service import SyncService

T = TypeVar("T")


class ReadOutcome(NamedTuple):
    """Live siblings, newest first, and the context a following write hands back.

    ``context`` is text-safe bytes, and is ``b""`` only if nothing is known of the key. A deleted or flushed
    key has a context, but no siblings. Counters and values of exact buckets have a ``version``.
    """

    siblings: list[versions.Value]
    context: bytes
    version: bytes = b""


class WriteOutcome(NamedTuple):
    """The result of a write. It has no context if siblings remain that the client has not seen.

    A value that was written to an exact bucket has a ``version`` (``conditions.version_of``).
    """

    context: bytes | None
    version: bytes = b""


class Coordinator(Calls):
    """Requests of clients, and those that other nodes forward.

    Attributes:
        about: Documents on this node and its cluster.
        has_others: Batches go to other nodes, too.
        batches: All batches under way.
        fitness: Knows which nodes should not coordinate.
        stand_in: Coordinates in the place of primaries that are down.
        submit, deadline_ns, on_link_down: Of ``Batches``.
        route, commit_group: Of ``Routing``.
        exact: The exact buckets.
        exact_records: Their records. Whoever uses them must have the result confirmed.
        loans, watches: For clients that wait for elements.
        scan, count, random_key, explain, keys_here: Of ``BucketRequests``.
        flush, set_properties: Of ``BucketChanges``.
        takes_calls: All members take commands in groups.
    """

    def __init__(
        self,
        *,
        node: NodeId,
        config: NodeConfig,
        vnodes: Vnodes,
        sync: SyncService,
        peers: Peers,
        view: View,
        hints: HintStore,
        hint_sync: SyncService,
        entropy: Entropy,
        instruments: CoordinatorInstruments,
        context_key: bytes,
    ) -> None:
        self.about: About = cast(About, None)
        self.vnodes = vnodes
        self.sync = sync
        self.hints = hints
        self.entropy = entropy
        self.node_id = node
        self.has_others = not view.alone
        self._check_level: Callable[[int, str], None] = lambda level, what: None
        self._check_told_level = self._check_level
        self._buckets = vnodes.buckets
        self._limits = config.limits
        self._context_key = context_key
        self._ticker: asyncio.TimerHandle | None = None
        self._open = False
        self._was_ready = False
        self.stand_in = StandIn(vnodes, hints, hint_sync, entropy)
        self.exact = Exact(
            node,
            vnodes=vnodes,
            sync=sync,
            peers=peers,
            view=view,
            entropy=entropy,
            timeout_ms=config.limits.request_timeout_ms,
            has_lost=config.storage.accept_loss,
        )
        batches = Batches(
            node=node,
            config=config,
            vnodes=vnodes,
            sync=sync,
            peers=peers,
            view=view,
            hints=hints,
            stand_in=self.stand_in,
            exact=self.exact,
            instruments=instruments,
        )
        self._collections = MemberRequests(batches, vnodes, hints, peers, self._ask_holder)
        self.exact_records = ExactRecords(
            self.exact, vnodes, peers, self._collections.indexed, batches.deadline_ns, instruments
        )
        routing = Routing(lambda: batches.view, vnodes.buckets, batches.fitness, self.exact_records.owner)
        super().__init__(batches, peers, routing, config.limits.request_timeout_ms)
        # The bound methods save a call for each batch.
        self.submit = self.batches.submit
        self.deadline_ns = self.batches.deadline_ns
        self.fitness = self.batches.fitness
        self.route = routing.route
        self.commit_group = routing.commit_group
        self.on_link_down = self.batches.on_link_down
        self._forwards = Forwards(self.batches, peers, instruments)
        self._stale_reads = instruments.stale_reads
        self.loans = Loans(self.batches.now_ns, 2 * config.limits.request_timeout_ms)
        self.watches = Watches(self.batches, routing, vnodes, peers, self.loans)
        self._whole = BucketRequests(
            self.batches, vnodes, sync, peers, hints, self.exact, entropy, config.limits.request_timeout_ms
        )
        self.scan = self._whole.scan
        self.count = self._whole.count
        self.random_key = self._whole.random_key
        self.explain = self._whole.explain
        self.keys_here = self._whole.keys_here
        self._changes = BucketChanges(lambda: batches.view, vnodes, sync, self._whole, self.exact_records)
        self.flush, self.set_properties = self._changes.flush, self._changes.set_properties
        self.takes_calls = False
        peers.serve(Kind.WRITE, self._serve_write)

    @property
    def view(self) -> View:
        """The layout and who is up, as requests take it."""
        return self.batches.view

    @property
    def has_sites(self) -> bool:
        """The cluster spans several sites."""
        return len(self.view.site_names) > 1

    # Life.

    def join(self, members: Members) -> None:
        """Tell the members of nodes with an old layout, and learn from them which nodes are unfit."""
        self._changes.resize = members.commits.resize
        self.exact.members = members.present
        members.level_needed = self._changes.level_needed
        self._check_level = self._changes.check_level = members.check_level
        self._check_told_level = partial(members.check_level, told_only=True)
        self.batches.on_behind = members.catch_up
        self.fitness.health, self.fitness.tell = members.health, members.tell_fitness

    def start(self) -> None:
        """Accept requests, and start the timer of their deadlines on the running event loop."""
        self._open = True
        self._was_ready = self._has_quorums()
        self._tick()

    def stop(self) -> None:
        self._open = False
        self._collections.stop()
        self.exact_records.stop()
        if self._ticker is not None:
            self._ticker.cancel()
            self._ticker = None

    def ready(self) -> bool:
        """Whether this node serves clients as well as any other node.

        The default quorums must be reachable for every key. An unfit node is not ready while a fit one is up.
        """
        unfit, view = self.fitness.unfit, self.view
        is_worse = self.fitness.trouble is not None and any(
            is_up and node not in unfit for node, is_up in zip(view.nodes, view.up, strict=True)
        )
        return not is_worse and self._has_quorums()

    def _has_quorums(self) -> bool:
        if not self._open:
            return False
        targets = self.view.targets(BucketProperties().n)
        return targets.n > 0 and all(
            int(np.min((one.reachable != NOBODY).sum(axis=1))) >= one.n // 2 + 1
            for one in (targets, targets.also)
            if one
        )

    def was_ready(self) -> bool:
        """Whether the default quorums were ever reachable. After that, a missed quorum is an error."""
        self._was_ready = self._was_ready or self._has_quorums()
        return self._was_ready

    def status(self) -> dict[str, Any]:
        """This node's state for people and programs."""
        return {
            **self.about.status(),
            "stale_reads": self._stale_reads.value,
            "ready": self.ready(),
            "trouble": self.trouble,
        }

    @property
    def trouble(self) -> str:
        """Why other nodes should coordinate in the place of this one; empty if there is no reason."""
        return "" if self.fitness.trouble is None else str(self.fitness.trouble)

    def on_view(self, view: View) -> None:
        """The layout, or who is up, has changed."""
        self.batches.on_view(view)
        self.exact.on_view(view)
        self.has_others = not view.alone
        self._peers.compress_for({node for node, site in zip(view.nodes, view.sites, strict=True) if site})
        self.was_ready()

    def _tick(self) -> None:
        self._ticker = asyncio.get_running_loop().call_later(TICK_MS / 1000, self._tick)
        self.fitness.look()
        self.takes_calls = self._have_all_level()
        self.batches.on_level(self.takes_calls)
        self.exact.on_tick(self.batches.now_ns(), self.fitness.unfit)
        self.batches.on_tick(self.batches.now_ns())
        self._forwards.on_tick()
        self.watches.on_tick(self.batches.now_ns())

    def _have_all_level(self) -> bool:
        try:
            self._check_level(LEVEL, "groups of commands")
        except Unavailable:
            return False
        return True

    def check_lists(self) -> None:
        """Raise ``Unavailable`` if a member has told of a version without lists.

        A member that has been down since this node's start does not count, because queues must stay up.
        """
        if not self.takes_calls:
            self._check_told_level(LEVEL, "lists, streams and blocking pops")

    def note_refusal(self, node: NodeId | None) -> None:
        """Note that a node has refused to coordinate a write, and has done nothing. None is this node."""
        self.fitness.note_refusal(node or self.node_id)

    # Single requests (HTTP).

    async def read(self, bucket: bytes, key: bytes, options: Options) -> ReadOutcome:
        """Live siblings and context of a key.

        Raises:
            CorruptRecord: The key has a record, but no replica can read it.
            InvalidRequest: A bad address, or a quorum beyond the effective N.
            QuorumMissed: Fewer than R replicas answered.
        """
        self.check_options(bucket, options)

        async def read() -> ReadOutcome:
            record = (await result_of(partial(self.read_records, [(bucket, key)], options)))[bucket, key]
            has_version = self.is_exact(bucket) or record.view.total is not None
            version = version_of(record) if has_version else b""
            return ReadOutcome(record.siblings(), self.encode_context(record), version)

        return await self.confirmed(bucket, key, options, read(), writes=False)

    async def confirmed(
        self, bucket: bytes, key: bytes | None, options: Options, work: Awaitable[T], *, writes: bool
    ) -> T:
        """The result or the error of some work. In an exact bucket a majority confirms it first.

        Args:
            key: The one key that the work uses; None if it may use any.
        """
        if not self.is_exact(bucket) or (options.r == 1 and not writes):
            return await work
        keys = [] if key is None else [key]
        confirm = partial(self.exact_records.confirmed, bucket, keys, self.batches.now_ns(), options)
        try:
            result = await work
        except InvalidRequest:
            # The refusal may depend on the value, so it is a read.
            await confirm(writes=False)
            raise
        await confirm(writes=writes)
        return result

    async def write(
        self,
        bucket: bytes,
        key: bytes,
        payload: bytes,
        *,
        context: bytes | None,
        metadata: bytes,
        options: Options,
        condition: Condition | None = None,
    ) -> WriteOutcome:
        """Store a value that replaces the siblings of ``context``, or is a new sibling without one.

        Raises:
            ConditionFailed: The condition does not hold. Only an exact bucket takes one.
            InvalidContext, LimitReached, ClockError, StorageError: ``maybe_applied`` tells whether the write
                may have happened.
            Unavailable: Too few replicas have stored the write in time, as durably as their mode promises.
        """
        self.check_options(bucket, options)
        limit = self._limits.value_bytes_max
        if len(payload) > limit:
            raise LimitReached(f"the value has {len(payload)} bytes; at most {limit} are taken")
        return await self._write(bucket, key, payload, context, metadata, options, condition)

    async def delete(
        self,
        bucket: bytes,
        key: bytes,
        *,
        context: bytes | None,
        options: Options,
        condition: Condition | None = None,
    ) -> WriteOutcome:
        """Record a delete of what ``context`` has seen. Raises as ``write``."""
        self.check_options(bucket, options)
        return await self._write(bucket, key, None, context, b"", options, condition)

    async def _write(
        self,
        bucket: bytes,
        key: bytes,
        payload: bytes | None,
        context: bytes | None,
        metadata: bytes,
        options: Options,
        condition: Condition | None,
    ) -> WriteOutcome:
        timeout_ms = self._limits.request_timeout_ms if options.timeout_ms is None else options.timeout_ms
        written = (bucket, key, payload, context, metadata, options.w, options.pw)

        async def write(left_ms: int) -> WriteReply:
            request = WriteRequest(*written, left_ms, options.ttl_ms, self.view.layout.mark, condition)
            node = self.holder(bucket, key, context)
            try:
                if node is None:
                    return await self._write_here(request)
                reply = await self._peers.call(node, Kind.WRITE, encode(request), timeout_ms=left_ms)
            except SadikError as failure:
                if is_refusal(failure) and not self.is_exact(bucket):
                    self.note_refusal(node)
                    if self.holder(bucket, key, context) != node:
                        raise Misrouted(str(failure)) from None
                raise
            return decoded(reply, WriteReply)

        done = await self._until_routed(write, timeout_ms)
        return WriteOutcome(done.context, done.version)

    async def _serve_write(self, peer: NodeId, payload: bytes) -> bytes:
        request = decoded(payload, WriteRequest)
        self.batches.check_layout(peer, request.layout)
        if self.is_exact(request.bucket) and (
            owner := self.exact_records.owner(request.bucket, request.key, is_passed=True)
        ):
            return await self._peers.call(owner, Kind.WRITE, payload, timeout_ms=request.timeout_ms)
        return encode(await self._write_here(request))

    async def _write_here(self, request: WriteRequest) -> WriteReply:
        is_exact = self.is_exact(request.bucket)
        if request.condition is not None and not is_exact:
            raise Misrouted("the node does not know of the exact bucket yet; nothing was done")
        options = Options(w=request.w, pw=request.pw, timeout_ms=request.timeout_ms, ttl_ms=request.ttl_ms)
        address = request.bucket, request.key
        write = self.change(
            [address], options, lambda found: self._put(request, found[address]), quorum=False
        )
        record = await self.confirmed(*address, options, write, writes=True)
        own = 0 if request.payload is None else 1
        if len(record.siblings()) > own:
            return WriteReply(None)
        return WriteReply(self.encode_context(record), version_of(record) if is_exact else b"")

    def _put(self, request: WriteRequest, record: Record) -> Record:
        if request.condition is not None:
            request.condition.check(record)
        covers: versions.Entries | None = ()
        if request.context:
            covers = self.decode_context(request.context, record)
        elif record.readable and typed.is_typed(record.stored):
            # A counter or a collection has no siblings. A later write ends it.
            covers = None
        if request.payload is None:
            record.delete(covers=covers)
        else:
            require_values(record)
            ttl_ms = self.properties(request.bucket).ttl_ms if request.ttl_ms is None else request.ttl_ms
            expires_at_ms = -1 if ttl_ms is None else self.vnodes.clock.wall_ms() + ttl_ms
            record.put(request.payload, expires_at_ms, metadata=request.metadata, covers=covers)
        return record

    # Records and contexts. The records of one call are all in plain buckets, or all in exact ones.

    def read_records(
        self,
        addresses: Sequence[Address],
        options: Options,
        done: Read,
        *,
        quorum: bool = True,
        kinds: Mapping[Address, int] | None = None,
    ) -> None:
        """``MemberRequests.read_records``, or ``ExactRecords.read``."""
        if addresses and self.is_exact(addresses[0][0]):
            self.exact_records.read(addresses, options, done, quorum=quorum)
        else:
            self._collections.read_records(addresses, options, done, quorum=quorum, kinds=kinds)

    def commit(
        self,
        records: Iterable[Record],
        options: Options,
        done: Callable[[SadikError | None], None],
        *,
        deadline_ns: int | None = None,
    ) -> None:
        """``Updates.commit``, or ``ExactRecords.commit``."""
        changed = [record for record in records if record.changed]
        if any(self.is_exact(record.bucket) for record in changed):
            self.exact_records.commit(changed, done, deadline_ns or self.deadline_ns(options))
        else:
            self.batches.updates.commit(changed, options, done, deadline_ns=deadline_ns)

    async def members(self, bucket: bytes, key: bytes, kind: int, options: Options) -> kernel.Members | None:
        """``MemberRequests.members``, or ``ExactRecords.members``."""
        collections = self.exact_records if self.is_exact(bucket) else self._collections
        return await collections.members(bucket, key, kind, options)

    async def usual_members(
        self, bucket: bytes, key: bytes, kind: int, options: Options
    ) -> kernel.Members | None:
        """``MemberRequests.usual``. An exact bucket has no such short cut."""
        return None if self.is_exact(bucket) else await self._collections.usual(bucket, key, kind, options)

    async def change(
        self,
        addresses: Sequence[Address],
        options: Options,
        apply: Callable[[dict[Address, Record]], T],
        *,
        quorum: bool = True,
    ) -> T:
        """Read records, let ``apply`` change them, and commit the changes; returns the result of ``apply``.

        No other write comes between ``apply`` and the commit. If ``apply`` raises, nothing is done. This node
        must coordinate the keys (``route``).

        Args:
            quorum: False reads only the own replica. That is enough for elements that ``members`` has shown
                since the last await.
        """
        deadline_ns = self.deadline_ns(options)

        def start(done: Callable[[Any], None]) -> None:
            def ready(found: dict[Address, Record] | SadikError) -> None:
                if isinstance(found, SadikError):
                    done(found)
                    return
                try:
                    result = apply(found)
                    for record in found.values():
                        if record.changed:
                            self.check_limits(record)
                except Exception as failure:  # noqa: BLE001  The waiting task raises it.
                    done(failure)
                    return
                self.commit(
                    found.values(),
                    options,
                    lambda failure: done(result if failure is None else failure),
                    deadline_ns=deadline_ns,
                )

            self.read_records(addresses, options, ready, quorum=quorum)

        return cast(T, await result_of(start))

    def check_limits(self, record: Record) -> None:
        """Raise ``LimitReached`` for a record with too many bytes or siblings, or in a bucket too many.

        Call this before a group commits, so that only the record's own command fails.
        """
        self._buckets.check_room(record.bucket)
        if len(record.stored) > self._limits.set_bytes_max:
            raise LimitReached(
                f"the values of this key would take more than {self._limits.set_bytes_max} bytes"
            )
        limit = min(
            self._buckets.get(record.bucket).properties.siblings_max,
            self._limits.siblings_max,
        )
        if limit < versions.SIBLINGS_MAX and len(versions.decode(record.stored)[1]) > limit:
            raise LimitReached(
                f"more than {limit} siblings would remain; read the key and write with its context"
            )

    def encode_context(self, record: Record, entries: versions.Entries | None = None) -> bytes:
        """The opaque context of all that ``record`` knows, or of other entries; ``b""`` for nothing."""
        entries = record.context() if entries is None else entries
        if not (entries or record.floor):
            return b""
        has_choice = not (self.view.alone or self.is_exact(record.bucket))
        hint = node_hint(record.fastest or self.node_id) if has_choice else None
        return encode_context(entries, record.digest, self._context_key, hint=hint, floor=record.floor)

    def decode_context(self, context: bytes, record: Record) -> Sequence[tuple[int, int]]:
        """The entries of a context that was made for the same address. Raises InvalidContext.

        The client may know of a flush that this node has not heard of yet. The record takes the floor of that
        flush, so the client's write is not hidden.
        """
        entries = decode_context(context, record.digest, self._context_key)
        record.floor = max(record.floor, decode_floor(context))
        return entries

    # Buckets and options.

    def buckets(self) -> list[bytes]:
        """Names of the buckets written to so far, sorted."""
        return self._buckets.names()

    def is_exact(self, bucket: bytes) -> bool:
        return bucket in self.exact.buckets

    def properties(self, bucket: bytes) -> BucketProperties:
        return self._buckets.get(bucket).properties

    def check_options(self, bucket: bytes, options: Options) -> None:
        """Raise ``InvalidRequest`` if a quorum exceeds the effective N."""
        effective = self.effective_n(bucket)
        for name in ("r", "w", "pr", "pw"):
            asked = getattr(options, name)
            if isinstance(asked, int) and asked > effective:
                raise InvalidRequest(f"{name}={asked} is more than the {effective} replica(s) of this bucket")

    def effective_n(self, bucket: bytes) -> int:
        """Replicas a key of the bucket has: min(N, nodes in the layout)."""
        return self.view.targets(self.properties(bucket).n, bucket).n
