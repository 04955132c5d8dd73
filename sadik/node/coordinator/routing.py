"""The choice of a coordinator for updates: operations whose answer depends on the old value.

Clients act on such answers. A client that gets 1 from INCR sets the expiry, and one that gets 0 from SETNX
does not hold the lock. So each node sends the updates of a key to its first primary that is not demoted,
which does them one after the other. In a bucket with ``updates=one`` one node gets the updates of all keys,
as long as each node holds all keys. ``node/takeover`` keeps that order while the coordinator changes.

In a cluster with several sites, two properties tie all commands on a key to one site:

| bucket | site that serves a key | one order among |
|---|---|---|
| ``w=local`` | the client's, or else the nearest with a running primary | the clients of one site |
| ``home=SITE`` | that site, or else the next by name | all clients |
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final, Literal, NamedTuple

import numpy as np

from sadik.errors import InvalidRequest
from sadik.ids import NodeId, node_of
from sadik.kernels import digest, quorum
from sadik.members.view import NOBODY, Targets, View
from sadik.node.buckets.properties import are_updates_anywhere
from sadik.node.buckets.registry import Bucket, BucketRegistry
from sadik.node.data.items import HashedKey
from sadik.node.quorums import selection
from sadik.node.quorums.options import RequestOptions
from sadik.node.quorums.selection import Integers, LocalQuorums, Mask, Numbers, mask_of
from sadik.node.quorums.sizes import QuorumSizes, quorum_sizes_of

_TABLES_MAX: Final = 128
"""Limits the cached tables, because a policy may give a new ranking every millisecond."""


class Mode(NamedTuple):
    """The properties by which a bucket chooses its coordinators. ``is_local`` stands for ``w=local``."""

    updates: Literal["one", "anywhere", "spread"] = "spread"
    is_local: bool = False
    home: str = ""


def mode_of(bucket: Bucket) -> Mode | None:
    """The mode of a bucket; None if no property asks for a special one."""
    properties = bucket.properties
    is_local, home, updates = properties.w == "local", properties.home or "", properties.updates
    if bucket.is_exact or not (is_local or home or updates in ("one", "anywhere")):
        return None
    if are_updates_anywhere(properties):
        return Mode("anywhere", is_local, home)
    return Mode("one" if updates == "one" else "spread", is_local, home)


class Lag(NamedTuple):
    """The state of a ``w=local`` bucket while a site catches up (``node/takeover/stand_ins.py``).

    Attributes:
        stale: The primaries that may lack writes which another site has acknowledged in their place.
        bypassed: Those of them that leave their keys to the next site.
        voters: The nodes that respond and take writes.
        is_contested: A bypassed node may still coordinate, so updates wait.
    """

    stale: frozenset[NodeId] = frozenset()
    bypassed: frozenset[NodeId] = frozenset()
    voters: frozenset[NodeId] = frozenset()
    is_contested: bool = False


class Rule(NamedTuple):
    """A bucket's mode, applied to one view.

    Attributes:
        leader: The number of the one coordinator of all keys, if there is one.
        is_anywhere: Any replica may coordinate an update.
        ranks: The rank of each node's site, if one site serves each key; else empty.
        is_local: A site keeps serving even if all of its primaries are demoted.
        has_home: All sites have the same ``ranks``.
    """

    targets: Targets
    leader: int | None = None
    is_anywhere: bool = False
    ranks: tuple[int, ...] = ()
    is_local: bool = False
    has_home: bool = False
    lag: Lag = Lag()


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
        nearest: The sites by distance, as the nodes of this site have agreed.
        unfit: The nodes that take no writes, or are catching up. Another site serves if a site has no others.
        lags: The buckets with stale replicas.
    """

    view: View
    passed_over: frozenset[NodeId] = frozenset()
    missing: frozenset[NodeId] = frozenset()
    modes: Mapping[bytes, Mode] = {}
    topology: Topology = Topology()
    nearest: tuple[str, ...] = ()
    unfit: frozenset[NodeId] = frozenset()
    lags: Mapping[bytes, Lag] = {}

    def rule(self, bucket: Bucket) -> Rule:
        """A bucket's name decides which node is its one coordinator, so buckets load different nodes."""
        view, mode = self.view, self.modes.get(bucket.name)
        targets, count = view.targets(bucket.properties.n, bucket.name), len(view.nodes)
        if mode is None:
            return Rule(targets)
        rule = Rule(targets, is_anywhere=mode.updates == "anywhere")
        if len(view.site_names) > 1 and (mode.is_local or mode.home):
            ranks, lag = self.ranks(mode.home), self.lags.get(bucket.name, rule.lag)
            rule = Rule(targets, None, rule.is_anywhere, ranks, mode.is_local, bool(mode.home), lag)
        if mode.updates != "one" or not targets.everywhere:
            return rule
        first = int.from_bytes(digest.digest(bucket.name)[:8], "big")
        order = np.array([[(first + step) % count for step in range(count)]], dtype=np.uint16)
        leader = int(self._best(order, rule, np.array([NOBODY], dtype=np.uint16))[0])
        return rule._replace(leader=None if leader == NOBODY else leader)

    def ranks(self, home: str = "") -> tuple[int, ...]:
        """The rank of each node's site: by distance, or else the home and then the others by name."""
        names = self.view.site_names
        order = [home, *sorted(names)] if home else [names[0], *self.nearest, *sorted(names)]
        return tuple([order.index(names[site]) for site in self.view.sites])

    def coordinators(self, rule: Rule) -> Numbers:
        """The coordinator of each partition's updates. That is a fallback if no primary is left."""
        nearest = selection.coordinators(rule.targets)
        if rule.leader is not None:
            return np.full_like(nearest, rule.leader)
        return self._best(rule.targets.primaries, rule, nearest)

    def skipped(self, rule: Rule) -> frozenset[NodeId]:
        """Return the primaries that are down or unfit, and for which a later site serves some partition."""
        if not rule.is_local:
            return frozenset()
        nodes, primaries, ranks = self.view.nodes, rule.targets.primaries, np.array([*rule.ranks, -1])
        serving = ranks[np.minimum(self.coordinators(rule), len(nodes))]
        is_running = self._running()
        # A fallback that coordinates without any primary keeps only hints.
        is_skipped = (ranks[primaries] < serving[:, None]) & is_running[primaries].any(axis=1, keepdims=True)
        is_skipped &= (~is_running | mask_of(nodes, self.unfit))[primaries]
        return frozenset(nodes[number] for number in np.unique(primaries[is_skipped]).tolist())

    def _running(self) -> Mask:
        unlinked = self.missing | self.topology.indirect
        return np.array(self.view.up, dtype=np.bool_) | mask_of(self.view.nodes, unlinked)

    def linked(self) -> Choice:
        """The choice among the nodes that this node has links to."""
        return self._replace(missing=frozenset(), topology=Topology())

    def _best(self, candidates: Numbers, rule: Rule, otherwise: Numbers) -> Numbers:
        if not candidates.size:
            return otherwise
        nodes, topology, ranks = self.view.nodes, self.topology, np.array(rule.ranks, dtype=np.int64)
        is_running = self._running()
        is_demoted = mask_of(nodes, self.passed_over | topology.demoted)
        is_eligible = np.ones(candidates.shape, dtype=np.bool_)
        if rule.is_local:
            handicaps = np.where(mask_of(nodes, self.unfit), 2, mask_of(nodes, rule.lag.bypassed))
            is_eligible = selection.serving_primaries(candidates, ranks, is_running, handicaps)
        elif rule.ranks:
            candidates = np.take_along_axis(candidates, ranks[candidates].argsort(kind="stable"), axis=1)
        links = topology.links(self.view) if topology.broken else None
        return selection.update_coordinators(
            candidates, is_eligible, is_running, is_demoted, links, otherwise
        )


class Serving(NamedTuple):
    """The sites that serve one bucket in a cluster with several sites, by partition.

    Attributes:
        sites: The site that runs all commands; None if any site does.
        quorums: The ``local`` quorums of the replicas, and during a move also of the next replicas.
        is_relayed: Broken links keep this node from a quorum of primaries, so commands go as updates do.
        reads: The ``local`` quorums of reads. They include all sites if the usual quorum may lack writes.
        needs_anti_entropy: This node is a stand-in for one of its own partitions, and reads that from all
            sites until it has run anti-entropy.
    """

    sites: Integers | None
    quorums: list[LocalQuorums]
    is_relayed: Mask
    reads: LocalQuorums
    needs_anti_entropy: bool = False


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
        holds_updates: This node begins no updates, for example because it is about to be demoted.
        disagreeing: The nodes that know another layout or other buckets. An update could circle among them.
        epochs: The epoch of each node (``node/takeover/messages.py``).
        tag: A number that is equal at two nodes if they have the same view.
        refilling: The nodes that answer, and have lost their data.
        unreached: While there are such nodes, the number of nodes that do not answer.
        site: The routes of buckets with ``w=local``, on which only the nodes of one site agree. None in a
            cluster with one site.
        responsive: In ``site``, while some node is down or unfit: the nodes that answer reads.
        has_run_anti_entropy: This node has run anti-entropy with all live replicas since the available nodes
            last changed.
    """

    choice: Choice
    earlier: tuple[Choice, ...] = ()
    avoided: frozenset[NodeId] = frozenset()
    holds_updates: bool = False
    disagreeing: frozenset[NodeId] = frozenset()
    epochs: Mapping[NodeId, int] = field(default_factory=dict)
    tag: int = 0
    refilling: frozenset[NodeId] = frozenset()
    unreached: int = 0
    site: Routes | None = None
    responsive: frozenset[NodeId] = frozenset()
    has_run_anti_entropy: bool = False
    _serving: dict[object, Serving] = field(default_factory=dict, compare=False)
    _updaters: dict[object, Updaters] = field(default_factory=dict, compare=False)
    _tables: dict[object, quorum.Table] = field(default_factory=dict, compare=False)
    _for_clients: dict[Rule, list[list[int]]] = field(default_factory=dict, init=False, compare=False)
    _direct: dict[tuple[object, ...], bytes] = field(
        default_factory=dict, init=False, compare=False, repr=False
    )

    @property
    def view(self) -> View:
        return self.choice.view

    @property
    def indirect(self) -> frozenset[NodeId]:
        return self.choice.topology.indirect

    @property
    def has_earlier(self) -> bool:
        """Whether some keys may be changing their coordinator."""
        return bool(self.earlier or (self.site and (self.site.earlier or self.site.choice.lags)))

    def of(self, bucket: Bucket) -> Routes:
        """The routes that hold for a bucket: ``site``, or these."""
        if self.site is None or (mode := self.choice.modes.get(bucket.name)) is None:
            return self
        return self.site if mode.is_local else self

    def lagging(self, bucket: Bucket) -> frozenset[NodeId]:
        """Return the demoted or stale nodes, which answer for a whole partition only if no other can."""
        routes = self.of(bucket)
        return routes.avoided | routes.choice.lags.get(bucket.name, Lag()).bypassed

    def relay_sites(self) -> list[int]:
        """Return the sites for ``selection.by_relay``. A node that is demoted in any scope relays nothing."""
        avoided, view = self.avoided | (self.site or self).avoided, self.view
        return [0 if node in avoided else site for node, site in zip(view.nodes, view.sites, strict=True)]

    def widened(self, sizes: QuorumSizes, n: int) -> QuorumSizes:
        """Let a read wait for one more replica for each that is being refilled, as far as replicas answer."""
        if not self.refilling or (sizes.r < 0 and len(self.view.site_names) > 1):
            return sizes
        r = sizes.r if sizes.r >= 0 else n // 2 + 1
        return sizes._replace(r=max(r, min(r + len({*map(node_of, self.refilling)}), n - self.unreached)))

    def _rules(self, bucket: Bucket) -> tuple[Rule, ...]:
        return tuple([one.rule(bucket) for one in (self.choice, *self.earlier)])

    def serving(self, bucket: Bucket) -> Serving | None:
        """The sites that serve a bucket; None in a cluster with one site."""
        if len(self.view.site_names) < 2:
            return None
        if (routes := self.of(bucket)) is not self:
            return routes.serving(bucket)
        key = self.choice.rule(bucket), bucket.properties.r is None
        if key not in self._serving:
            self._serving[key] = self._serving_by(*key)
        return self._serving[key]

    def _serving_by(self, rule: Rule, reads_majority: bool) -> Serving:
        choice, targets, quorums, sites = self.choice, rule.targets, [], []
        ranks = (self.site or self).choice.ranks()
        is_relayed = self._lacks_majority(targets) & (reads_majority and not rule.is_local)
        for side in filter(None, (targets, targets.also)):
            if rule.ranks:
                chosen = choice.coordinators(rule._replace(targets=side))
            else:
                chosen = selection.coordinators(side, self.avoided)
            sites.append(selection.sites_of(side, chosen))
            local = selection.local_quorums(side, sites[-1], ranks, self.refilling)
            if rule.lag.stale and side.n:
                local = selection.joint_quorums(side, local, rule.ranks, rule.lag.stale, rule.lag.voters)
            quorums.append(local)
            if rule.is_local:
                # A sloppy quorum would miss the writes that such a primary takes for other nodes.
                is_indirect = mask_of(side.nodes, self.indirect)[side.primaries]
                is_relayed |= local.is_sloppy & (local.group & is_indirect).any(axis=1)
        if not rule.ranks:
            return Serving(None, quorums, is_relayed, quorums[0])
        is_relayed |= selection.sites_of(targets, selection.coordinators(targets, sites=sites[0])) != sites[0]
        if not (rule.is_local and self.responsive and targets.n):
            return Serving(sites[0], quorums, is_relayed, quorums[0])
        # Anti-entropy vouches only for this node's own replicas, which all of its reads include.
        is_own = (targets.primaries == targets.me).any(axis=1) & (sites[0] == 0)
        is_current = is_own & self.has_run_anti_entropy
        rows = selection.is_stand_in(targets, quorums[0], sites[0], rule.ranks) & ~is_current
        reads = selection.all_voters(targets, quorums[0], self.responsive, rows)
        return Serving(sites[0], quorums, is_relayed, reads, bool((rows & is_own).any()))

    def local_quorums(self, bucket: Bucket) -> LocalQuorums | None:
        """The ``local`` quorums of a bucket's reads; None in a cluster with one site."""
        return None if (serving := self.serving(bucket)) is None else serving.reads

    def coordinators(
        self, bucket: Bucket, refusers: Collection[NodeId] = (), ranking: tuple[NodeId, ...] = ()
    ) -> Numbers:
        """The coordinators of a bucket's reads and blind writes; NOBODY where they are relayed."""
        targets, serving = self.view.targets(bucket.properties.n, bucket.name), self.serving(bucket)
        avoided = self.of(bucket).avoided.union(refusers)
        if serving is None:
            return selection.coordinators(targets, avoided, ranking)
        chosen = selection.coordinators(targets, avoided, ranking, serving.sites)
        return np.where(serving.is_relayed, np.uint16(NOBODY), chosen)

    def client_replicas(self, bucket: Bucket) -> list[list[int]]:
        """Return the nodes that this site's clients should contact, numbered as in the layout for reads."""
        view, routes = self.view, self.of(bucket)
        if (rule := routes.choice.rule(bucket)) not in routes._for_clients:
            first, serving = self.updaters(bucket).chosen, self.serving(bucket)
            rows = selection.client_replicas(
                rule.targets, first, self.lagging(bucket), serving.sites if serving else None
            )
            numbers = {node: number for number, node in enumerate(view.layout.reading.names)}
            routes._for_clients[rule] = [[numbers[view.nodes[at]] for at in row] for row in rows]
        return routes._for_clients[rule]

    def updaters(self, bucket: Bucket) -> Updaters:
        """The coordinators of a bucket. One with updates anywhere needs them only to take elements."""
        if (routes := self.of(bucket)) is not self:
            return routes.updaters(bucket)
        rules = self._rules(bucket)
        if rules not in self._updaters:
            view, rule = self.view, rules[0]
            chosen = self.choice.coordinators(rule)
            is_kept = np.full(len(chosen), not (self.holds_updates or rule.lag.is_contested))
            for one, then in zip(self.earlier, rules[1:], strict=True):
                is_alike = then.is_anywhere <= rule.is_anywhere and then.is_local == rule.is_local
                is_kept &= (one.coordinators(then) == one.view.me) & is_alike
            waits = (chosen == view.me) & ~is_kept
            relays, missing, indirect = np.full_like(chosen, NOBODY), self.choice.missing, self.indirect
            if missing or indirect:
                serving = self.serving(bucket) if rule.is_local else None
                waits |= (chosen == view.me) & (
                    serving.is_relayed if serving else self._lacks_majority(rule.targets)
                )
                # A node of another site would choose its own coordinator.
                within_site = rule.is_local and not rule.has_home
                for number in np.flatnonzero(mask_of(view.nodes, indirect - missing)).tolist():
                    links = self.choice.topology.links(view)
                    relays[chosen == number] = selection.update_relay(
                        rule.targets, links, number, self.avoided, within_site=within_site
                    )
                is_unlinked = np.isin(chosen, np.flatnonzero(mask_of(view.nodes, missing | indirect)))
                waits |= is_unlinked
                linked = self.choice.linked()
                chosen = np.where(is_unlinked, linked.coordinators(linked.rule(bucket)), chosen)
            self._updaters[rules] = Updaters(chosen, waits, relays)
        return self._updaters[rules]

    def _lacks_majority(self, targets: Targets) -> Mask:
        """The partitions whose quorum would miss the writes that an unlinked primary takes for others."""
        is_indirect = mask_of(self.view.nodes, self.indirect)
        sides = filter(None, (targets, targets.also))
        needs = [is_indirect[one.primaries].any(axis=1) & (one.live_primaries <= one.n // 2) for one in sides]
        return needs[0] | needs[-1]

    def asked(self, bucket: Bucket, targets: Targets) -> Numbers:
        """The nodes in the places of a bucket's primaries, as in ``selection.reachable``.

        With ``w=each``, a primary that is only unlinked has no fallback, because it still serves local reads.
        """
        asked = selection.reachable(targets)
        if bucket.properties.w != "each" or len(self.view.site_names) < 2:
            return asked
        return np.where(mask_of(targets.nodes, self.indirect)[targets.primaries], np.uint16(NOBODY), asked)

    def direct_partitions(self, bucket: Bucket) -> bytes:
        """A flag for each partition whose reads need no coordinator among its replicas; empty for none."""
        view, properties = self.view, bucket.properties
        # The coordinator of a cache's read records the use of the key.
        if bucket.evicts or not view.layout.is_settled or self.refilling:
            return b""
        key = self._rules(bucket), properties.r, properties.w, properties.pr
        if key not in self._direct:
            targets = view.targets(properties.n, bucket.name)
            r, w, pr, _ = quorum_sizes_of(properties, None, targets.n)
            # With smaller quorums, only the coordinator is sure to have this node's earlier writes.
            intersects = (r > 1 and r + w > targets.n) or max(r, w) < 0
            live = (self.asked(bucket, targets) == targets.primaries).sum(axis=1)
            is_direct = (targets.primaries != view.me).all(axis=1) & (
                live >= (max(r, pr) if r > 0 else targets.n)
            )
            self._direct[key] = is_direct.tobytes() if intersects else b""
        return self._direct[key]

    def table(self, bucket: Bucket, *, ranking: tuple[NodeId, ...] = ()) -> quorum.Table:
        """The kernel's routing table for a bucket.

        Args:
            ranking: Preferred nodes. The table is then only for requests that need no order.
        """
        if (routes := self.of(bucket)) is not self:
            return routes.table(bucket, ranking=ranking)
        rules = self._rules(bucket)
        key = rules, bucket.properties.r, bucket.properties.w, ranking
        if key not in self._tables:
            if ranking and len(self._tables) >= _TABLES_MAX:
                self._tables.clear()
            view, targets, updaters = self.view, rules[0].targets, None
            also, serving = targets.also, self.serving(bucket)
            writes_back = quorum_sizes_of(bucket.properties, None, targets.n).needs_write_back(targets.n)
            if writes_back or (serving is not None and serving.needs_anti_entropy):
                # Only handlers write back, and only they give every update a read quorum of its own.
                updaters = np.full(len(targets.primaries), NOBODY, dtype=np.uint16).tobytes()
            elif not (rules[0].is_anywhere or view.alone):
                chosen, waits, _ = self.updaters(bucket)
                updaters = np.where(waits, np.uint16(NOBODY), chosen).tobytes()
            self._tables[key] = quorum.Table(
                targets.n,
                view.me,
                len(view.nodes),
                view.partition_bits,
                targets.primaries.tobytes(),
                self.asked(bucket, targets).tobytes(),
                self.coordinators(bucket, ranking=ranking).tobytes(),
                also.n if also else 0,
                also.primaries.tobytes() if also else None,
                self.asked(bucket, also).tobytes() if also else None,
                bytes([min(site, quorum.SITES_MAX - 1) for site in view.sites]),
                updaters,
                serving.quorums[0].packed() if serving else None,
                serving.quorums[1].packed() if serving and also else None,
                serving.reads.packed() if serving else None,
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
        if (rule := choice.rule(found)).leader is None:
            return None
        return _node_in(choice.view, choice.coordinators(rule._replace(leader=None)), found, key)

    def holder(self, bucket: bytes, key: bytes, refusers: Collection[NodeId] = ()) -> NodeId | None:
        """A node that holds a key, for reads and for writes that need no old value.

        None stands for this node, and is also given if no node can be reached.

        Args:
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
        serving = routes.serving(found)
        number = selection.command_replica(
            targets,
            partition,
            refusers,
            routes.of(found).avoided,
            None if serving is None or serving.sites is None else int(serving.sites[partition]),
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


@lru_cache(maxsize=1024)
def node_hint(node: NodeId) -> int:
    """The number by which a context names a node."""
    return int.from_bytes(digest.digest(node.encode())[:8], "big")
