"""The choice of a coordinator for updates: operations whose answer depends on the old value.

Clients act on such answers. A client that gets 1 from INCR sets the expiry, and one that gets 0 from SETNX
does not hold the lock. So each node sends the updates of a key to its first primary that is not demoted,
which does them one after the other. In a bucket with ``updates=one`` one node gets the updates of all keys,
as long as each node holds all keys. ``node/takeover`` keeps that order while the coordinator changes.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple

import numpy as np

from sadik.causality.context import decode_hint
from sadik.errors import InvalidRequest
from sadik.ids import NodeId
from sadik.kernels import digest, quorum
from sadik.members.view import NOBODY, Targets, View
from sadik.node.buckets.properties import are_updates_anywhere
from sadik.node.buckets.registry import Bucket, BucketRegistry
from sadik.node.data.items import HashedKey
from sadik.node.quorums import selection
from sadik.node.quorums.options import RequestOptions
from sadik.node.quorums.selection import Mask, Numbers, mask_of
from sadik.node.quorums.sizes import QuorumSizes

Mode = Literal["one", "anywhere", "spread"]

_TABLES_MAX: Final = 128
"""Limits the cached tables, because a policy may give a new ranking every millisecond."""


def mode_of(bucket: Bucket) -> Mode | None:
    """The way in which a bucket chooses its coordinators; None if no property asks for a special one."""
    if bucket.is_exact:
        return None
    if are_updates_anywhere(bucket.properties):
        return "anywhere"
    if bucket.properties.updates == "anywhere":
        return "spread"
    return "one" if bucket.properties.updates == "one" else None


class Topology(NamedTuple):
    """The broken links between running nodes, as far as this node knows them.

    Attributes:
        indirect: The nodes that are down for this node, but that other nodes connect it to.
        demoted: Those of them that are demoted.
        broken: The two ends of each broken link.
    """

    indirect: frozenset[NodeId] = frozenset()
    demoted: frozenset[NodeId] = frozenset()
    broken: frozenset[frozenset[NodeId]] = frozenset()

    def links(self, view: View) -> Mask:
        """Whether two running nodes are linked, by their numbers. A link without a report counts as up."""
        is_live = np.array(view.up, dtype=np.bool_) | mask_of(view.nodes, self.indirect)
        links = is_live[:, None] & is_live
        numbers = {node: number for number, node in enumerate(view.nodes)}
        for first, second in self.broken:
            if first in numbers and second in numbers:
                links[numbers[first], numbers[second]] = links[numbers[second], numbers[first]] = False
        return links


class Choice(NamedTuple):
    """All that decides on the coordinator of each key.

    Attributes:
        passed_over: The nodes that are up, and coordinate only the keys that have no other primary left.
        missing: The nodes that are down, and not demoted yet. Their keys wait.
        modes: The ``mode_of`` each bucket that has one.
    """

    view: View
    passed_over: frozenset[NodeId] = frozenset()
    missing: frozenset[NodeId] = frozenset()
    modes: Mapping[bytes, Mode] = {}
    topology: Topology = Topology()

    def rule(self, bucket: Bucket) -> tuple[Targets, int | None, bool]:
        """A bucket's replicas, the number of its one coordinator or None, and whether any replica will do.

        The bucket's name decides which node comes first, so different buckets load different nodes.
        """
        view, mode = self.view, self.modes.get(bucket.name)
        targets, count = view.targets(bucket.properties.n, bucket.name), len(view.nodes)
        if mode != "one" or not targets.everywhere:
            return targets, None, mode == "anywhere"
        first = int.from_bytes(digest.digest(bucket.name)[:8], "big")
        order = np.array([[(first + step) % count for step in range(count)]], dtype=np.uint16)
        leader = int(self._best(order, np.array([NOBODY], dtype=np.uint16))[0])
        return targets, None if leader == NOBODY else leader, False

    def coordinators(self, targets: Targets, leader: int | None = None) -> Numbers:
        """The coordinator of each partition's updates. That is a fallback if no primary is left."""
        if leader is not None:
            return np.full_like(selection.coordinators(targets), leader)
        return self._best(targets.primaries, selection.coordinators(targets))

    def linked(self) -> Choice:
        """The choice among the nodes that this node has links to."""
        return self._replace(missing=frozenset(), topology=Topology())

    def _best(self, primaries: Numbers, otherwise: Numbers) -> Numbers:
        nodes, topology = self.view.nodes, self.topology
        is_running = np.array(self.view.up, dtype=np.bool_) | mask_of(nodes, self.missing | topology.indirect)
        is_demoted = mask_of(nodes, self.passed_over | topology.demoted)
        links = topology.links(self.view) if topology.broken else None
        return selection.update_coordinators(primaries, is_running, is_demoted, links, otherwise)


class Updaters(NamedTuple):
    """The coordinators of one bucket's updates, by partition.

    Attributes:
        chosen: The coordinator, or the best linked node if it has no link to this one; NOBODY without any.
        waits: The updates must wait, because the coordinator is changing or out of reach.
        relays: For updates that would wait, a peer that has a link to their coordinator; else NOBODY.
    """

    chosen: Numbers
    waits: Mask
    relays: Numbers


@dataclass(frozen=True, slots=True)
class Routes:
    """The coordinators as this node sees them now. Each change makes a new object.

    Attributes:
        earlier: The choices since the last one that all nodes have confirmed. This node begins updates of a
            key only if it coordinates the key in all of them.
        avoided: The nodes that get reads and blind writes only if no other replica can.
        is_leaving: This node begins no updates, because it is about to be demoted.
        is_checked: This node runs a forwarded update only if it is the coordinator. An earlier version would
            not learn of a better choice.
        disagreeing: The nodes that know another layout or other buckets. An update could circle among them.
        epochs: The epoch of each node (``node/takeover/messages.py``).
        tag: A number that is equal at two nodes if they have the same view.
        refilling: The number of nodes that answer, and have lost their data.
        unreached: While there are such nodes, the number of nodes that do not answer.
    """

    choice: Choice
    earlier: tuple[Choice, ...] = ()
    avoided: frozenset[NodeId] = frozenset()
    is_leaving: bool = False
    is_checked: bool = False
    disagreeing: frozenset[NodeId] = frozenset()
    epochs: Mapping[NodeId, int] = field(default_factory=dict)
    tag: int = 0
    refilling: int = 0
    unreached: int = 0
    _updaters: dict[object, Updaters] = field(default_factory=dict, compare=False)
    _tables: dict[object, quorum.Table] = field(default_factory=dict, compare=False)

    @property
    def view(self) -> View:
        return self.choice.view

    @property
    def indirect(self) -> frozenset[NodeId]:
        return self.choice.topology.indirect

    def widened(self, sizes: QuorumSizes, n: int) -> QuorumSizes:
        """Let a read wait for one more replica for each that is being refilled, as far as replicas answer."""
        if not self.refilling or sizes.r < 0:
            return sizes
        return sizes._replace(r=max(sizes.r, min(sizes.r + self.refilling, n - self.unreached)))

    def _rules(self, bucket: Bucket) -> tuple[tuple[Targets, int | None, bool], ...]:
        return tuple([one.rule(bucket) for one in (self.choice, *self.earlier)])

    def updaters(self, bucket: Bucket) -> Updaters:
        """The coordinators of a bucket. One with updates anywhere needs them only to take elements."""
        rules = self._rules(bucket)
        if rules not in self._updaters:
            view, (targets, leader, is_anywhere) = self.view, rules[0]
            chosen = self.choice.coordinators(targets, leader)
            is_kept = np.full(len(chosen), not self.is_leaving)
            for one, (then, leading, was_anywhere) in zip(self.earlier, rules[1:], strict=True):
                is_kept &= (one.coordinators(then, leading) == one.view.me) & (was_anywhere <= is_anywhere)
            waits = (chosen == view.me) & ~is_kept
            relays, missing, indirect = np.full_like(chosen, NOBODY), self.choice.missing, self.indirect
            if missing or indirect:
                for side in (targets, targets.also or targets):
                    # A quorum with fallbacks would miss the updates that such a primary runs for other nodes.
                    has_indirect = mask_of(view.nodes, indirect)[side.primaries].any(axis=1)
                    waits |= (chosen == view.me) & has_indirect & (side.live_primaries <= side.n // 2)
                for number in np.flatnonzero(mask_of(view.nodes, indirect - missing)):
                    links = self.choice.topology.links(view)
                    relays[chosen == number] = selection.update_relay(targets, links, int(number))
                is_unlinked = np.isin(chosen, np.flatnonzero(mask_of(view.nodes, missing | indirect)))
                waits |= is_unlinked
                linked = self.choice.linked()
                chosen = np.where(is_unlinked, linked.coordinators(targets, linked.rule(bucket)[1]), chosen)
            self._updaters[rules] = Updaters(chosen, waits, relays)
        return self._updaters[rules]

    def table(
        self, bucket: Bucket, *, forwards_updates: bool, ranking: tuple[NodeId, ...] = ()
    ) -> quorum.Table:
        """The kernel's routing table for a bucket.

        Args:
            forwards_updates: All nodes take updates in a batch.
            ranking: A policy's order of nodes. The table is then for reads only.
        """
        rules = self._rules(bucket)
        key = rules, forwards_updates, ranking
        if key not in self._tables:
            if ranking and len(self._tables) >= _TABLES_MAX:
                self._tables.clear()
            view, (targets, _, is_anywhere), updaters = self.view, rules[0], None
            if not (is_anywhere or view.alone):
                chosen, waits, _ = self.updaters(bucket)
                updaters = np.where(waits, np.uint16(NOBODY), chosen).tobytes()
            also = targets.also
            self._tables[key] = quorum.Table(
                targets.n,
                view.me,
                len(view.nodes),
                view.partition_bits,
                targets.primaries.tobytes(),
                selection.reachable(targets).tobytes(),
                selection.coordinators(targets, self.avoided, ranking).tobytes(),
                also.n if also else 0,
                also.primaries.tobytes() if also else None,
                selection.reachable(also).tobytes() if also else None,
                bytes([min(site, quorum.SITES_MAX - 1) for site in view.sites]),
                updaters,
                forwards_updates,
                self.is_checked,
            )
        return self._tables[key]


class Routing:
    """Chooses the node for a key by the present routes.

    Args:
        owner: ``BucketProtocol.leader``.
    """

    def __init__(
        self,
        routes: Callable[[], Routes],
        buckets: BucketRegistry,
        owner: Callable[[bytes, bytes], NodeId | None],
    ) -> None:
        self._routes = routes
        self._owner = owner
        self._buckets = buckets

    def route(self, bucket: bytes, key: bytes, *, single: bool = False) -> NodeId | None:
        """The coordinator of a key's updates; None for this node, and if no node can be reached.

        Args:
            single: Take one node for all, even if the bucket has its updates done anywhere.
        """
        routes, found = self._routes(), self._buckets.get(bucket)
        if found.is_exact or routes.view.alone or (not single and are_updates_anywhere(found.properties)):
            return self.holder(bucket, key)
        return _node_in(routes.view, routes.updaters(found).chosen, found, key)

    def earlier_coordinator(self, bucket: bytes, key: bytes) -> NodeId | None:
        """A key's coordinator without ``updates=one``; None for this node, and in other buckets."""
        choice, found = self._routes().choice, self._buckets.get(bucket)
        targets, leader, _ = choice.rule(found)
        return None if leader is None else _node_in(choice.view, choice.coordinators(targets), found, key)

    def holder(
        self, bucket: bytes, key: bytes, context: bytes | None = None, refusers: Collection[NodeId] = ()
    ) -> NodeId | None:
        """A node that holds a key, for reads and for writes that need no old value.

        None stands for this node, and is also given if no node can be reached.

        Args:
            context: The context of a write. It names the replica that answered the read fastest, and that
                replica is preferred (Dynamo 5).
            refusers: Nodes that have refused the write. They are avoided.
        """
        routes, found = self._routes(), self._buckets.get(bucket)
        view = routes.view
        if found.is_exact:
            return self._owner(bucket, key)
        if view.alone:
            return None
        partition = view.partition_of(HashedKey.of(found, key).digest)
        targets = view.targets(found.properties.n, bucket)
        hint = decode_hint(context) if context else None
        number = selection.command_replica(
            targets,
            partition,
            refusers,
            routes.avoided,
            lambda node: hint is not None and node_hint(node) == hint,
        )
        return None if number in (view.me, NOBODY) else view.nodes[number]

    def check_options(self, bucket: bytes, options: RequestOptions) -> None:
        """Raise ``InvalidRequest`` if a quorum exceeds the effective N."""
        effective = self.effective_n(bucket)
        for name in ("r", "w", "pr", "pw"):
            asked = getattr(options, name)
            if isinstance(asked, int) and asked > effective:
                raise InvalidRequest(f"{name}={asked} is more than the {effective} replica(s) of this bucket")

    def effective_n(self, bucket: bytes) -> int:
        """Replicas a key of the bucket has: min(N, nodes in the layout)."""
        return self._routes().view.targets(self._buckets.properties(bucket).n, bucket).n


def _node_in(view: View, chosen: Numbers, bucket: Bucket, key: bytes) -> NodeId | None:
    number = int(chosen[view.partition_of(HashedKey.of(bucket, key).digest)])
    return None if number in (view.me, NOBODY) else view.nodes[number]


def node_hint(node: NodeId) -> int:
    """The number by which a context names a node."""
    return int.from_bytes(digest.digest(node.encode())[:8], "big")
