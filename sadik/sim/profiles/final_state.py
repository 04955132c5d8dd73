"""Reads the state of nodes for the checkers, and counts the rare states that a run has reached.

``world.py`` calls these functions when a node stops or restarts, and at the end of a run. They only read the
cluster. A rare state is a situation that some seed must reach (``records/sometimes.py``).
"""

from __future__ import annotations

from sadik.client.contexts import seen_by
from sadik.members.view import View
from sadik.sim.clients.changes import PREFIX
from sadik.sim.history import (
    End,
    History,
    NodeEnd,
    Owners,
    StoredSet,
)
from sadik.sim.history import Hints as HintsAccount
from sadik.sim.nodes.cluster import SimCluster
from sadik.sim.nodes.node import SimNode
from sadik.sim.nodes.roots import merkle_roots
from sadik.sim.records.sometimes import RareStateCounts


def stored_sets(cluster: SimCluster, node: SimNode) -> list[StoredSet]:
    """Decode the version sets that a node stores, ordered by key."""
    return [
        StoredSet.decode(key, encoded)
        for key, encoded in sorted(cluster.stored_sets(node.node).items())
        # The values of counters and collections name no writer, so their checkers use only replies.
        if not key.startswith(PREFIX)
    ]


def node_end(cluster: SimCluster, node: SimNode) -> NodeEnd:
    """Capture a running node's data, layout, Merkle roots and hint counters."""
    hints = node.node.hints.statistics()
    layout = node.node.members.state.layout
    return NodeEnd(
        node.name,
        stored_sets(cluster, node),
        str(layout.digest),
        layout.version,
        tuple(map(str, node.node.members.view.nodes)),
        layout.is_settled,
        roots=merkle_roots(node.node),
        hints=HintsAccount(hints.stored, hints.delivered, hints.expired, hints.dropped, hints.present),
    )


def partition_owners(view: View, n: int) -> list[Owners]:
    """List the first ``n`` nodes of each partition's preference list."""
    return [
        Owners(b"%d" % partition, tuple(map(str, view.preference(partition, n))))
        for partition in range(view.layout.partitions)
    ]


def count_purged_keys(sometimes: RareStateCounts, history: History, end: End) -> None:
    """Count the deleted keys whose tombstones every node has purged."""
    kept = {stored.key for node in end.nodes for stored in node.sets}
    deleted = {
        operation.key for operation in history.operations if operation.deletes and operation.outcome == "done"
    }
    sometimes.see("delete forgotten", len(deleted - kept))


def count_node_states(sometimes: RareStateCounts, history: History, node: SimNode) -> None:
    """Count the rare states that a node's metrics show."""
    see, metrics = sometimes.see, node.node.instruments
    hints = node.node.hints.statistics()
    see("sloppy quorum", int(metrics.sloppy.value))
    see("read repaired", sum(int(counter.value) for counter in metrics.repaired.values()))
    see("hint kept", hints.stored)
    see("hint delivered", hints.delivered)
    see("exchange repaired", int(metrics.received[3].value))
    if any(fault.kind == "split" for fault in history.faults):
        see("forwarded write after a split", int(metrics.forwarded_out.value))
    see("torn tail", int(bool(node.node.engine.statistics().details.get("torn_bytes"))))
    see("clock behind", int(node.node.hybrid.ahead_ms() > 0))
    if len(node.actors) > 1:
        see("new actor after a loss")


def count_client_states(sometimes: RareStateCounts, history: History) -> None:
    """Count the rare states that clients have seen."""
    see = sometimes.see
    mortal = {operation.key for operation in history.operations if operation.ttl_ms >= 0}
    deleted = {operation.key for operation in history.operations if operation.deletes}
    for operation in history.operations:
        # The context of a key that never existed has no entries.
        read_none = operation.kind == "read" and not operation.values
        emptied = read_none and bool(seen_by(operation.context).entries)
        if emptied:
            see("expired", int(operation.key in mortal - deleted))
        if len(operation.values) > 2:
            see("three siblings")
        if operation.outcome == "unknown":
            see("unknown outcome")
            if operation.reason.startswith(("was lost", "closed")):
                see("connection broken in flight")
        elif operation.outcome == "refused":
            see("refused")
        elif emptied:
            see("tombstone read")
