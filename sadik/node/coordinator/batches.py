"""The steps of a batch that are not ordinary. ``turn.py`` has the ordinary way, and calls them.

- An update needs the old value, so its key is read first.
- A primary is down, so another node stands in, or gets a hint.
- A bucket is exact, so the owner of each partition runs the operations (``node/exact/batches.py``).
- Replicas differ. A read shows the merge of their answers, and repairs them once all have answered.
- An answer is a refusal, comes too late, or never comes.

Nothing here knows the event loop. The callers bring replies, lost links, finished syncs and ticks.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from itertools import takewhile

import numpy as np
import numpy.typing as npt

from sadik.comms.messages import BULK, REPLY, Kind
from sadik.comms.peers import Peers
from sadik.config import NodeConfig
from sadik.errors import Misrouted, Overloaded, StorageError, StorageFailed, Unavailable
from sadik.ids import NodeId, stamp_at
from sadik.kernels import batch as columns
from sadik.kernels import packets, quorum, replica, versions
from sadik.members.view import Targets, View
from sadik.node.bucket_properties import are_updates_anywhere
from sadik.node.buckets import Bucket
from sadik.node.coordinator import refusals
from sadik.node.coordinator.flight import Flight, Request, Share, Spared
from sadik.node.coordinator.merged_reads import find_unmade, show_merged
from sadik.node.coordinator.read_repair import find_stale, learn_differences, repair_own
from sadik.node.coordinator.refusals import encode_failures
from sadik.node.coordinator.routing import table_of
from sadik.node.coordinator.standing_in import MissedWrites, StandIn
from sadik.node.coordinator.turn import NEVER_NS, Replies, Rules, Turn
from sadik.node.coordinator.updates import Updates
from sadik.node.exact.batches import ExactBatches
from sadik.node.exact.service import Exact
from sadik.node.fitness import Fitness
from sadik.node.instruments import CoordinatorInstruments
from sadik.node.items import READ_REPAIR, encode_items
from sadik.node.needs import needs_of
from sadik.node.options import Options
from sadik.node.repair.hints import HintStore
from sadik.node.store import Span
from sadik.node.vnode import Vnodes
from sadik.storage.service import SyncService

log = logging.getLogger("sadik.coordinator")


class Batches(Turn):
    """Runs batches, whatever goes wrong.

    Attributes:
        updates: Reads keys from R replicas, and writes them then.
        forwards_updates: All members take updates in a batch.
        on_behind: Called with a node whose request shows that it knows another layout than this node.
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
        stand_in: StandIn,
        exact: Exact,
        instruments: CoordinatorInstruments,
    ) -> None:
        fitness = Fitness(node, vnodes, config.limits.clock_offset_max_ms)
        super().__init__(node, config, vnodes, sync, stand_in.sync, peers, hints, fitness, instruments)
        self._vnodes = vnodes
        self._stand_in = stand_in
        self._exact = ExactBatches(exact, vnodes, instruments, self._take_own, config.limits.value_bytes_max)
        self.updates = Updates(self, vnodes, stand_in, instruments.refused)
        self._missed = MissedWrites(hints, instruments.hints_lost)
        # Operations that their coordinator has refused because the layout changes, with their batches.
        self._misrouted: list[tuple[Flight, bytes]] = []
        self.on_behind: Callable[[NodeId], None] = lambda node: None
        self.forwards_updates = False
        self.on_view(view)
        peers.on_batch(Kind.SPREAD | REPLY, self._on_unpassed)

    def __len__(self) -> int:
        return len(self._flying)

    # Layouts.

    def on_view(self, view: View) -> None:
        super().on_view(view)
        self._tables: dict[tuple[Targets, bool], quorum.Table] = {}

    def on_level(self, forwards_updates: bool) -> None:
        """Note whether all members take updates in a batch."""
        if forwards_updates != self.forwards_updates:
            self.forwards_updates = forwards_updates
            self.on_view(self.view)

    def oldest_view(self) -> int:
        """The number of the oldest view by which a batch under way was routed, or of the current view."""
        return next(iter(self._flying.values()), self.view.number)

    def check_layout(self, node: NodeId, mark: int) -> None:
        """Compare layouts with a node that has forwarded something.

        Args:
            mark: ``Layout.mark`` of the layout by which that node has chosen this one.
        Raises:
            Misrouted: This node does not know the layout yet. By an older one W may be fewer or other nodes.
        """
        known = self.view.layout.mark
        if mark != known:
            self.on_behind(node)
        if mark > known:
            raise Misrouted(f"node {self.node} does not know the newest layout yet; nothing was done")

    def _rules_of(self, bucket: Bucket, options: Options | None) -> Rules:
        """Find the replicas and quorums of a bucket, and remember them for the next batch."""
        properties = bucket.properties
        targets = self.view.targets(properties.n, bucket.name)
        place = targets, are_updates_anywhere(properties)
        if place not in self._tables:
            self._tables[place] = table_of(
                self.view, targets, self._unfit, anywhere=place[1], forwards_updates=self.forwards_updates
            )
        now = needs_of(properties, options, targets.n)
        then = needs_of(properties, options, (targets.also or targets).n)
        rules = (self._tables[place], *now, then.w, then.pw)
        # Of two buckets with the same properties one may be changing its N.
        if options is None and not self.view.layout.resized:
            self._ruled = properties, rules
        return rules

    # Operations that leave their batch.

    def _run_updates(self, flight: Flight) -> None:
        """Run the operations on keys with an update, after a read of these keys."""
        index = _with_place(flight.batch, columns.ASKING)
        question = flight.batch.pick(index, reading=True)
        flight.is_far |= self.updates.run(self._part_of(flight, index), question)

    def _route_exact(self, flight: Flight, span: Span, source: int) -> None:
        """Give each operation to the owner of its partition, or to ``_run_exact``."""
        table = self._exact.table(span.bucket.name, self.view, is_passed=source == quorum.PEER)
        if not span.first:
            # The first call tells the tally where the batch comes from.
            flight.tally.route(0, 0, table, 1, 1, 0, 0, source, False)
        flight.tally.route(span.first, span.stop, table, 1, 1, 0, 0, quorum.CLIENT, False)
        flight.is_far |= self._has_sites

    def _run_exact(self, flight: Flight, index: bytes) -> None:
        # An answer that comes at once must not end the batch.
        flight.open += 1
        self._exact.run(flight, index, self.view)
        flight.open -= 1

    def _take_own(self, flight: Flight, index: bytes, answers: bytes) -> None:
        """Take the answers of operations that have run apart on this node."""
        self._take_answers(flight, self.node, index, answers)

    def _run_aside(self, flight: Flight) -> None:
        """Run the operations none of whose primaries can be reached, on the hints that this node keeps."""
        part = self._part_of(flight, _with_place(flight.batch, columns.STAND_IN))
        self._vnodes.lay_out(part.batch)
        part.stands_in = True
        self.route(part, quorum.SUBSTITUTE)
        self.ask(part, self._stand_in.apply(part, self.view))

    def _part_of(self, flight: Flight, index: bytes) -> Flight:
        """Some operations as a batch of their own, whose answers go back into ``flight``."""
        batch = flight.batch.pick(index)
        batch.link()

        def done(answered: columns.Batch, runs: Sequence[int]) -> None:
            failures = encode_failures(answered.errors, 0, answered.count)
            self._take_own(flight, index, packets.encode_answers(answered, 0, answered.count, failures))

        part = Flight(batch, [batch.count], done, self.now_ns(), flight.deadline_ns, flight.options)
        part.is_part = True
        flight.open += 1
        return part

    # Nodes that are down, and disks that fail.

    def _keep_hints(self, flight: Flight, owner: NodeId, index: bytes) -> None:
        """Keep hints for the node ``owner``, which has missed the writes of the operations ``index``."""
        self._missed.keep(flight, owner, index)

    def _fail_writes(self, flight: Flight, source: int, error: StorageError) -> None:
        """The own engine has refused a batch. Another replica may coordinate the writes of clients."""
        failed = refusals.fail_writes(flight.batch, error)
        self.fitness.look()
        if source != quorum.PEER:
            refusals.leave_to_others(flight.batch, failed, self.view, self.fitness, self.node)

    def _on_disk(self, number: int, error: StorageFailed | None) -> None:
        """The sync of an own write has ended."""
        if (request := self._answered(self.node, number)) is None:
            return
        good = None
        if error is not None:
            request.flight.reasons.append(("this node", str(error)))
            good = bytes(len(request.index) // 4)
            if self.view.alone:
                # A node that is alone has no quorum to miss, so the client is told of the disk.
                failed = np.frombuffer(request.index, np.int32).tolist()
                request.flight.batch.errors.update(dict.fromkeys(failed, error))
        self._settle(request, good)

    def _taken_sets(self, request: Request, payload: bytes) -> bytes:
        """A byte for each set that a node was sent, 1 if the node took it. The other sets become hints."""
        flight, node, count = request.flight, request.node, len(request.index) // 4
        if len(payload) != count:
            log.warning("node %s answered %d sets with %d statuses", node, count, len(payload))
            payload = bytes((replica.INVALID,)) * count
        good = np.frombuffer(payload, np.uint8) <= replica.KNOWN
        if not good.all():
            flight.reasons.append(refusals.why_untaken(node, max(payload), self.fitness))
            untaken = np.frombuffer(request.index, np.int32)[~good].tobytes()
            self._keep_hints(flight, request.owner or node, untaken)
        return good.tobytes()

    # Reads that need other sites after all.

    def _spare(self, flight: Flight, nodes: Sequence[NodeId], shares: list[Share]) -> None:
        """Keep the reads for far replicas for as long as the near replicas usually take."""
        near = [nodes[number] for what, number, *_ in shares if what == quorum.READ]
        patience_ns = max(map(self._near_hedge.patience_ns, near), default=0)
        spared = [(quorum.READ, *share[1:]) for share in shares if share[0] == quorum.SPARE]
        flight.spared = Spared(flight.started_ns + patience_ns, nodes, spared)

    def _ask_spared(self, flight: Flight) -> bool:
        """Send undecided reads to the far replicas, too; returns whether more answers will come from that."""
        spared, flight.spared = flight.spared, None
        if spared is None or not flight.tally.waiting:
            return False
        self._instruments.far_reads.value += sum(len(share[4]) // 4 for share in spared.shares)
        # A share that cannot be sent is settled at once, and must not end the batch.
        flight.open += 1
        self._send(flight, spared.nodes, spared.shares, 0)
        flight.open -= 1
        return flight.open > 0

    # Replicas that differ.

    def _learn(self, request: Request, payload: bytes) -> bytes:
        """Take the sets by which a replica differs; a byte for each read, 1 if the answer counts."""
        # They may be much larger than the own sets, and stay until the last replica has answered.
        request.flight.size += len(payload)
        self.bytes_held += len(payload)
        flight, underway = request.flight, self._underway_before(request.flight)
        return learn_differences(
            flight, request.node, request.index, payload, self._vnodes, self._instruments, underway
        )

    def _underway_before(self, flight: Flight) -> int:
        """A stamp below the writes of earlier batches that are under way; 0 if there are no such writes."""
        earlier = takewhile(lambda other: other is not flight, self._flying)
        oldest = next((other for other in earlier if other.batch.writes), None)
        if oldest is None:
            return 0
        return stamp_at(self._vnodes.clock.wall_ms() - (self.now_ns() - oldest.begun_ns) // 1_000_000 - 1)

    def _show_merged(self, flight: Flight, runs: list[int]) -> bool:
        """Answer reads with the merge of all replicas that have answered; False if the runs must wait."""
        now_ms = self._vnodes.clock.wall_ms()
        if unmade := find_unmade(flight, runs, now_ms):
            self._make_again(flight, runs, unmade)
        else:
            show_merged(flight, runs, now_ms)
        return not unmade

    def _make_again(self, flight: Flight, runs: list[int], keys: list[int]) -> None:
        """Repeat the KEY and MAKE of collections that others know are deleted, then answer the runs."""
        batch, vnodes = flight.batch, self._vnodes
        items = {batch.digest(i): (batch.digest(i), batch.name(i), flight.merged[i]) for i in keys}

        def end(*, is_made: bool) -> None:
            made = dict(zip(items, vnodes.sets(list(items)), strict=True))
            for i, merged in flight.merged.items():
                if batch.kinds[i] == columns.KEY:
                    flight.merged[i] = versions.merge(merged, made.get(batch.digest(i)) or b"")
            for i in keys:
                batch.status[i + 1] = columns.OK
                if not is_made:
                    text = "the collection was deleted, and could not be made again; may have been applied"
                    refusals.end(batch, i + 1, Unavailable(text, maybe_applied=True))
            flight.open -= 1
            self._decide(flight, runs)

        def done(answered: columns.Batch, _: Sequence[int]) -> None:
            end(is_made=not answered.errors)

        flight.open += 1
        if not repair_own(vnodes, list(items.values())):
            end(is_made=False)
            return
        pairs = batch.pick(np.array([(i, i + 1) for i in keys], np.int32).tobytes())
        pairs.link()
        again = Flight(pairs, [pairs.count], done, self.now_ns(), flight.deadline_ns, flight.options)
        again.is_internal = True
        self.run(again, quorum.PEER)

    def _repair(self, flight: Flight) -> None:
        """Bring the replicas up to date that the reads of a batch have found behind."""
        own, stale = find_stale(flight, self.view, self._instruments.repaired, self._vnodes.clock.wall_ms())
        if own:
            repair_own(self._vnodes, own)
        for node, items in stale.items():
            # If the message is lost with its link, the next read or exchange finds the difference again.
            self._peers.send(
                node, Kind.SETS, self._peers.next_request(), (encode_items(items, READ_REPAIR),), BULK
            )

    # Answers that do not come, or come too late.

    def on_link_down(self, node: NodeId, reason: str) -> None:
        """Give up the requests to a node. They may have arrived."""
        for number, request in list(self._asked.items()):
            if node in (request.node, request.relay) and request.what != quorum.DISK:
                if request.what == quorum.FORWARD:
                    self._read_here(request)
                self._lose(number, f"its link broke: {reason}")

    def on_tick(self, now_ns: int) -> None:
        """Repeat misrouted operations, ask others for slow reads, and give up overdue requests."""
        self._repeat(now_ns)
        for request in [request for request in self._asked.values() if request.what == quorum.FORWARD]:
            if now_ns - request.sent_ns > self._hedge.patience_ns(request.node):
                self._read_here(request)
        for flight in [flight for flight in self._flying if flight.spared and flight.spared.due_ns <= now_ns]:
            self._ask_spared(flight)
        if now_ns < self._due_ns:
            return
        for number, request in list(self._asked.items()):
            if request.flight.deadline_ns <= now_ns and number in self._asked:
                self._lose(number, "it did not answer in time")
        self._due_ns = min((flight.deadline_ns for flight in self._flying), default=NEVER_NS)

    def _on_unpassed(self, replies: Replies) -> None:
        """Give up the requests that a node could not pass on."""
        for node, frame in replies:
            if frame.request in self._asked and self._asked[frame.request].relay == node:
                self._lose(frame.request, f"node {node} does not reach it")

    def _lose_unsent(self, numbers: list[int]) -> None:
        """Give up requests that a link did not take."""
        for number in numbers:
            self._lose(number, "its queue is full, or its link is down", sent=False)

    def _lose(self, number: int, reason: str, *, sent: bool = True) -> None:
        request = self._asked.pop(number)
        if request.what == quorum.FORWARD:
            self._give_up(request, reason, sent=sent)
            return
        request.flight.reasons.append(("this node" if request.what == quorum.DISK else request.node, reason))
        if request.what in (quorum.WRITE, quorum.HINT):
            self._keep_hints(request.flight, request.owner or request.node, request.index)
        self._settle(request, bytes(len(request.index) // 4))

    # Operations that another node coordinates.

    def _read_here(self, request: Request) -> None:
        """Have forwarded reads done from here, whatever their coordinator may still answer."""
        flight, index = request.flight, request.index
        chosen = np.frombuffer(index, np.int32)
        chosen = _without_writes(flight, chosen[np.frombuffer(flight.tally.undecided(index), np.bool_)])
        if len(chosen):
            self._instruments.hedged.value += len(chosen)
            for i in chosen.tolist():
                flight.batch.status[i] = columns.AGAIN
            self._decide(flight, flight.tally.finish(chosen.tobytes()))

    def _give_up(self, request: Request, reason: str, *, sent: bool = True) -> None:
        """Fail forwarded operations that get no answer."""
        flight, node, index = request.flight, request.node, request.index
        flight.open -= 1
        text = f"node {node}: {reason}"
        # A second coordinator might do a write twice, so its outcome stays unknown.
        unknown = Unavailable(f"{text}; may have been applied", maybe_applied=True)
        unread = Unavailable(f"{text}; nothing was read")
        if not sent:
            unknown = unread = Overloaded(f"{text}; nothing was done")
        undecided = np.frombuffer(flight.tally.undecided(index), np.bool_)
        for i in np.frombuffer(index, np.int32)[undecided].tolist():
            flight.batch.status[i] = columns.FAILED
            flight.batch.errors[i] = unknown if flight.batch.kinds[i] & columns.WRITES else unread
        refusals.leave_to_others(flight.batch, index, self.view, self.fitness, node)
        self._decide(flight, flight.tally.finish(index))

    def _take_failures(
        self, flight: Flight, node: NodeId, index: bytes, wanted: bytes, failures: bytes
    ) -> bytes:
        """Give operations the errors of their coordinator, and return those that are decided now.

        Operations that were refused because the layout changes are repeated at the next tick.
        """
        misrouted = refusals.name_failures(flight.batch, index, wanted, failures, node)
        if node != self.node:
            refusals.leave_to_others(flight.batch, index, self.view, self.fitness, node)
        if not misrouted or flight.is_part:
            return index
        again = np.array(misrouted, np.int32)
        self._misrouted.append((flight, again.tobytes()))
        flight.open += 1
        return np.setdiff1d(np.frombuffer(index, np.int32), again).tobytes()

    def _repeat(self, now_ns: int) -> None:
        """Route the misrouted operations again. They form a batch, so those on one key keep their order."""
        misrouted, self._misrouted = self._misrouted, []
        for flight, index in misrouted:
            flight.open -= 1
            if now_ns >= flight.deadline_ns:
                self._decide(flight, flight.tally.finish(index))
                continue
            for i in np.frombuffer(index, np.int32).tolist():
                del flight.batch.errors[i]
            self.run(self._part_of(flight, index), quorum.CLIENT)


def _with_place(batch: columns.Batch, place: int) -> bytes:
    """The operations that have a place, int32 each."""
    places = np.frombuffer(batch.places, np.uint8, batch.count)
    return np.flatnonzero(places == place).astype(np.int32).tobytes()


def _without_writes(flight: Flight, index: npt.NDArray[np.int32]) -> npt.NDArray[np.int32]:
    """Those of the operations ``index`` whose run only reads.

    In other runs a second read would see the writes that follow the first read.
    """
    batch = flight.batch
    kinds = np.frombuffer(batch.kinds, np.uint8, batch.count)
    writes = np.concatenate(([0], np.cumsum(kinds & columns.WRITES > 0)))
    stops = np.asarray(flight.stops)
    written = writes[stops] > writes[np.concatenate(([0], stops[:-1]))]
    chosen: npt.NDArray[np.int32] = index[~written[np.searchsorted(stops, index, side="right")]]
    return chosen
