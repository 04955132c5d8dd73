"""Changes of the layout. They are staged on any node, shown as a plan, and committed as the next version.

Gossip brings staged changes together, ``plan`` shows their effects, and a commit makes a layout of them:

    state = LayoutState(Layout.founded(LayoutNode("amber"), partitions=1024))
    state.stage(LayoutChange("join", "birch", host="rack-2"))
    state.committed(state.plan())                # version 2, with both nodes; nothing is staged any more

The state is a join-semilattice, so all nodes agree on one layout, in whatever order they hear of changes. Of
two layouts the one with the greater ``(version, step, digest)`` wins, together with the changes staged on it.
Changes staged on the same version are joined, and the last change of each node wins. The assignment follows
from the old layout and the changes alone, so two commits of the same changes make the same layout.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

import msgspec

from sadik.decoding import DECODE_ERRORS
from sadik.errors import InvalidRequest, LimitReached, ProtocolError, Unavailable
from sadik.ids import NodeId
from sadik.members.assignment import renumbered
from sadik.members.layout import COPYING, NODES_MAX, REPLICAS_DEFAULT, Layout, ResizedBucket
from sadik.members.layout_change import (
    NO_NODE,
    LayoutChange,
    changed_nodes,
    changed_placement,
    joining_processes,
)
from sadik.members.layout_node import LayoutNode
from sadik.members.placements import BALANCED, Placement, Task
from sadik.members.placements.placing import PlacementFailed, assignment_of
from sadik.members.plan import LayoutPlan, compare
from sadik.members.summary import TableSummary
from sadik.members.view import orders_of
from sadik.parts import PLACEMENTS, PartGroup

STAGED_MAX: Final = 2 * NODES_MAX
"""The most changes that may be staged until the next commit. Reverted changes count, too."""

_TIMESTAMP_MAX: Final = 1 << 63


class _StagingGossip(msgspec.Struct, frozen=True, array_like=True):
    """The layout and its staged changes, as gossip carries them.

    Attributes:
        base: For changes that are sent without a layout, the digest of the layout on which they were staged.
    """

    layout: bytes
    staged: tuple[LayoutChange, ...]
    base: bytes = b""


LAYOUT_KEY: Final = b"layout"
STAGED_KEY: Final = b"staged"
"""The keys of the layout and of the staged changes in the summary."""


def first_layout(
    nodes: Iterable[LayoutNode],
    partitions: int,
    replicas: int = REPLICAS_DEFAULT,
    placement: Placement = BALANCED,
) -> Layout:
    """Make the first layout of a cluster. Raises InvalidRequest if ``next_layout`` refuses the nodes."""
    joins = [LayoutChange("join", node.node, node.capacity, node.host, node.zone) for node in nodes]
    return next_layout(replace(Layout.empty(partitions, replicas), placement=placement), joins)


def next_layout(
    layout: Layout, changes: Collection[LayoutChange], placements: PartGroup = PLACEMENTS
) -> Layout:
    """The next version of the layout, with ``changes`` made by its placement.

    Its data is still to be copied, unless no node can have data.

    A node that replaces another takes over exactly its partitions, as far as labels and capacities allow it.

    Raises:
        InvalidRequest: As ``changed_nodes``.
        PlacementFailed: The placement is not installed here, or is faulty.
    Cost: as ``assignment.place``.
    """
    nodes = changed_nodes(layout, changes)
    heirs = {change.node: change.other for change in changes if change.action == "replace"}
    whole, placement = layout.by_node, changed_placement(layout, changes)
    kept = renumbered([heirs.get(name, name) for name in whole.names], whole.assignment, nodes)
    seeds = {} if placement == BALANCED else _seeds(whole, heirs, nodes)
    task = Task(
        nodes=nodes,
        seeds=tuple(seeds.get(node.node, node.node) for node in nodes),
        partitions=layout.partitions,
        replicas=min(layout.replicas, len(nodes)),
        vnodes=placement.vnodes,
        before=kept,
    )
    rows = assignment_of(placement.name, task, placements)
    counts = layout.processes | {
        node: count for change in changes for node, count in joining_processes(change).items()
    }
    fields = (layout.version + 1, layout.partitions, layout.replicas, nodes, rows)
    after = Layout(*fields, placement=placement, seeds=tuple(seeds.items())).with_processes(counts)
    return replace(after, before=layout, step=COPYING) if layout.nodes else after


def _seeds(layout: Layout, heirs: Mapping[NodeId, NodeId], nodes: Sequence[LayoutNode]) -> dict[NodeId, str]:
    """The placement seeds of those nodes whose seed is not their name, sorted by node."""
    old = zip(layout.names, layout.seeds_of(layout.nodes), strict=True)
    seeds = {heirs.get(name, name): seed for name, seed in old}
    taken = set(seeds.values())
    for node in nodes:
        if node.node not in seeds:
            # A node may come back after its replacement has inherited its seed.
            seeds[node.node] = f"{node.node}+{layout.version}" if node.node in taken else node.node
    return {node.node: seeds[node.node] for node in nodes if seeds[node.node] != node.node}


def plan_of(
    layout: Layout, staged: tuple[LayoutChange, ...], placements: PartGroup = PLACEMENTS
) -> LayoutPlan:
    """Plan that makes staged changes of a layout; it carries a refusal where they cannot be committed."""
    after, refusal = layout, ""
    if not staged:
        refusal = "nothing is planned"
    elif not layout.is_settled:
        refusal = f"layout {layout.version} is still rebalancing: commit when that has finished"
    else:
        try:
            after = next_layout(layout, staged, placements)
        except PlacementFailed as error:
            refusal = str(error)
        except InvalidRequest as error:
            # Each change was checked when it was staged. But changes that were staged on two nodes at once
            # may contradict each other.
            refusal = f"the planned changes contradict each other: {error}"
    return compare(layout, after, staged, refusal)


class LayoutState:
    """Current layout and staged changes, as one node knows them. Shared by gossip."""

    name: Final = "layout"

    def __init__(self, layout: Layout, placements: PartGroup = PLACEMENTS) -> None:
        self._placements = placements
        self.summary = TableSummary()
        self._plan: LayoutPlan | None = None
        self._export = b""
        self._set(layout, {})

    @property
    def staged(self) -> tuple[LayoutChange, ...]:
        """Changes that the next commit makes, by node."""
        return tuple(self._staged[node] for node in sorted(self._staged) if not _reverted(self._staged[node]))

    def digest(self) -> bytes:
        """A digest of 16 bytes of the layout and the staged changes."""
        return self.summary.digest()

    def export(self, keys: Iterable[bytes] | None = None) -> bytes:
        """Layout and staged changes, for ``merge`` on another node, or on this one after a restart.

        If ``keys`` names only the changes, the export has no layout.
        """
        if keys is not None and LAYOUT_KEY not in keys:
            return msgspec.msgpack.encode((b"", self._all_staged(), self.layout.digest))
        if not self._export:
            self._export = msgspec.msgpack.encode((self.layout.encoded, self._all_staged()))
        return self._export

    def _all_staged(self) -> tuple[tuple[object, ...], ...]:
        """All staged changes, packed, including the reverted ones."""
        return tuple(self._staged[node].packed for node in sorted(self._staged))

    def merge(self, data: bytes) -> bool:
        """Merge another node's export; returns True if that was anything new.

        Raises:
            ProtocolError: Malformed data, another number of partitions, or changes beyond the limits; nothing
                is changed.
        """
        try:
            shared = msgspec.msgpack.decode(data, type=_StagingGossip)
        except DECODE_ERRORS as error:
            raise ProtocolError(f"invalid layout gossip: {error}") from None
        if any(not 0 <= change.stamp < _TIMESTAMP_MAX for change in shared.staged):
            raise ProtocolError("a staged layout change has an invalid timestamp")
        known = self.layout
        if shared.base and shared.base != known.digest:
            # The changes were staged on another layout. They are merged once gossip has aligned the layouts.
            return False
        is_known = shared.base or shared.layout == known.encoded
        received = known if is_known else Layout.decode(shared.layout)
        if received.partitions != known.partitions:
            raise ProtocolError(
                f"received a layout with {received.partitions} partitions, expected {known.partitions}"
            )
        if (received.mark, received.digest) < (known.mark, known.digest):
            return False
        changed = received is not known and received != known
        # Changes stay staged while their layout takes its steps, and while a bucket gets another N.
        is_same = received.target == known.target or (received.resized and received.nodes == known.nodes)
        staged = dict(self._staged) if is_same else {}
        for change in shared.staged:
            existing = staged.get(change.node)
            if existing is None or _rank(change) > _rank(existing):
                staged[change.node] = change
        # Two nodes that stage at the same time may exceed the limit together, although each respects it.
        if len(staged) > 2 * STAGED_MAX:
            raise ProtocolError(f"gossip contains more than {2 * STAGED_MAX} staged changes")
        if not changed and staged == self._staged:
            return False
        self._set(received if changed else known, staged)
        return True

    def stage(self, change: LayoutChange) -> None:
        """Stage a change, which replaces an earlier one for the same node. This sets its timestamp.

        A change to the current placement reverts the staged change of the placement.

        Raises:
            InvalidRequest: The change does not fit the layout, or the other staged changes.
            Unavailable: This node has not heard of its cluster's layout yet.
        """
        if self.layout.version == 0:
            # Otherwise this node's first version would compete with the founder's.
            raise Unavailable("this node has not received the cluster's layout yet")
        if change.action == "revert":
            raise InvalidRequest(
                "invalid layout change 'revert': expected join, leave, weight, replace or placement"
            )
        if change.placement == self.layout.placement:
            if all(staged.placement is None for staged in self.staged):
                raise InvalidRequest(f"the placement strategy is already {change.placement}")
            self._put([LayoutChange("revert", NO_NODE)])
            return
        others = [staged for staged in self.staged if staged.node != change.node]
        changed_nodes(self.layout, [*others, change])
        self._put([change])

    def revert(self) -> None:
        """Discard all staged changes."""
        self._put([LayoutChange("revert", change.node) for change in self.staged])

    def plan(self, partition_bytes: int = 0) -> LayoutPlan:
        """Plan of a commit that would be made now. The state stays as it is.

        Args:
            partition_bytes: Size of one replica of a partition, on average.
        Cost: the first time after a change as ``assignment.place``.
        """
        if self._plan is None:
            self._plan = plan_of(self.layout, self.staged, self._placements)
        return replace(self._plan, partition_bytes=partition_bytes)

    def plan_ahead(self) -> Callable[[], None]:
        """Return work for another thread that precomputes the next ``plan``.

        The result is dropped if another change is staged meanwhile.
        """
        layout, staged = self.layout, self.staged

        def work() -> None:
            plan = plan_of(layout, staged, self._placements)
            orders_of(plan.after)
            if self.layout is layout and self.staged == staged:
                self._plan = plan

        return work if self._plan is None else lambda: None

    def committed(self, plan: LayoutPlan) -> Layout:
        """Make the plan's layout the current one; only changes staged after the plan remain.

        Raises:
            InvalidRequest: The plan carries a refusal, or was made on another layout than the current one.
        """
        if plan.refusal:
            raise InvalidRequest(plan.refusal)
        if reason := vote(self, plan.version, plan.before.digest):
            raise InvalidRequest(reason)
        committed = set(plan.changes)
        self._set(plan.after, {node: later for node, later in self._staged.items() if later not in committed})
        return self.layout

    def advance(self) -> None:
        """Take the next step of the current layout, which is not settled."""
        self._set(self.layout.advanced(), self._staged)

    def resize(self, bucket: ResizedBucket) -> None:
        """Begin to change the N of a bucket, on a layout that is settled."""
        before = self.layout
        after = replace(before, version=before.version + 1, before=before, step=COPYING, resized=(bucket,))
        self._set(after, self._staged)

    def divide(self, after: Layout) -> None:
        """Begin to move data to ``after``: the settled layout with another number of processes."""
        before = self.layout
        self._set(replace(after, version=before.version + 1, before=before, step=COPYING), self._staged)

    def take_back(self) -> None:
        """Return to the layout before the current one, which is not settled."""
        self._set(self.layout.reverted(), {})

    def as_document(self) -> dict[str, Any]:
        """JSON document of the layout of whole nodes, and of the staged changes."""
        staged = [change.as_document() for change in self.staged]
        return {**self.layout.by_node.as_document(), "staged": staged}

    def _put(self, changes: Iterable[LayoutChange]) -> None:
        timestamp = 1 + max((change.stamp for change in self._staged.values()), default=0)
        if timestamp >= _TIMESTAMP_MAX:
            raise LimitReached("no more changes can be planned before the next commit")
        timestamped = {change.node: msgspec.structs.replace(change, stamp=timestamp) for change in changes}
        staged = {**self._staged, **timestamped}
        if len(staged) > STAGED_MAX:
            raise LimitReached(f"too many staged changes (limit {STAGED_MAX}): commit them first")
        self._set(self.layout, staged)

    def _set(self, layout: Layout, staged: dict[NodeId, LayoutChange]) -> None:
        self.layout = layout
        self._staged = staged
        self._plan = None
        self._export = b""
        self.summary.put(LAYOUT_KEY, layout.digest)
        self.summary.put(STAGED_KEY, msgspec.msgpack.encode(self._all_staged()))


def vote(state: LayoutState, version: int, base: bytes) -> str:
    """The reason to vote against ``version`` on top of the layout with digest ``base``, or ``""``."""
    known = state.layout
    if version != known.version + 1:
        return f"the layout is at version {known.version}, so the next is {known.version + 1}, not {version}"
    if base != known.digest:
        return f"this node has a different layout of version {known.version}"
    return ""


def _reverted(change: LayoutChange) -> bool:
    return change.action == "revert"


def _rank(change: LayoutChange) -> tuple[int, bytes]:
    return change.stamp, msgspec.msgpack.encode(change.packed)
