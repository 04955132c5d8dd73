"""Prometheus metrics about the cluster: links, membership, rebalancing, hints, repair and pending batches.

Each private function returns one table of metrics. All values are read at scrape time from statistics that
the node's services keep anyway. The only labels that grow with the cluster are node ids; their number is
bounded here or by the service that keeps the statistics.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from sadik.api.full_node import FullNode
from sadik.api.metric_tables import Labelled, MetricTable, by_label, export_table
from sadik.comms.messages import BULK, DATA
from sadik.features.consistent.report import summarize_roles
from sadik.features.operations.backlog import backlogs
from sadik.ids import node_of, stamp_ms
from sadik.members.distances import round_trips
from sadik.metrics.registry import Registry
from sadik.node.instruments import REPLICA_SECONDS
from sadik.node.quorums.staleness import OPERATIONS, TimeHistogram, predict

LINKS_MAX: Final = 1024
"""The most links that are exported, in the order of node ids. Each lane counts as a link."""

_STEPS: Final = ("copying", "switching", "settled")
_FATES: Final = ("accepted", "welcomed", "refused", "broken", "timed_out", "displaced")
_LANES: Final = {DATA: "data", BULK: "bulk"}


def export_cluster(registry: Registry, node: FullNode) -> None:
    """Register the cluster and repair metrics. The coordinator registers its own metrics."""
    for table in (
        _links,
        _calls,
        _members,
        _rebalancing,
        _hints,
        _replay,
        _trees,
        _exchange,
        _pending_batches,
        _strong,
        _garbage_collection,
        _staleness,
        _last_hour,
    ):
        export_table(registry, partial(table, node))


def _links(node: FullNode) -> MetricTable:
    labels = ("peer", "lane")
    times_ns = round_trips(node.transport.statistics(), node.members.view.layout.zones)
    site_backlogs = backlogs(node.batches, node.hints, node.clock.wall_ms()).items()
    port = node.transport.port_statistics()
    links = {(link.node, _LANES[link.lane]): link for link in node.transport.statistics()[:LINKS_MAX]}

    def by_link(field: str) -> Labelled:
        return Labelled(labels, {at: getattr(link, field) for at, link in links.items()})

    def by_direction(field: str) -> Labelled:
        return Labelled(
            (*labels, "direction"),
            {(*at, way): getattr(links[at], f"{field}_{way}") for at in links for way in ("out", "in")},
        )

    return {
        "sadik_link_up": (
            by_link("up"),
            "1 while the peer is reachable on this lane (connection): data for requests, or bulk for repair.",
        ),
        "sadik_link_queued_bytes": (by_link("queued_bytes"), "Bytes queued for sending to the peer."),
        "sadik_link_round_trip_seconds": (
            Labelled(
                labels, {at: link.round_trip_ns / 1e9 for at, link in links.items() if link.round_trip_ns}
            ),
            "Smoothed round-trip time of handshakes and heartbeats. The bulk lane is measured only while in "
            "use.",
        ),
        "sadik_link_reconnects_total": (by_link("reconnects"), "Reconnections to the peer."),
        "sadik_link_refused_full_total": (
            by_link("refused_full"),
            "Frames not sent because the send queue was full.",
        ),
        "sadik_link_frames_total": (by_direction("frames"), "Frames sent and received."),
        "sadik_link_bytes_total": (by_direction("bytes"), "Bytes of frames sent and received."),
        "sadik_site_round_trip_seconds": (
            by_label("site", {site: time_ns / 1e9 for site, time_ns in sorted(times_ns.items())}),
            "Median round-trip time to the nodes of a site.",
        ),
        "sadik_site_backlog_writes": (
            by_label("site", {site: backlog.writes for site, backlog in site_backlogs}),
            "In-flight writes and pending hints for another site, counted once per replica at that site.",
        ),
        "sadik_site_lag_seconds": (
            by_label("site", {site: backlog.lag_ms / 1000 for site, backlog in site_backlogs}),
            "Age of the oldest write not yet replicated to a site. For hints, this is an upper bound.",
        ),
        "sadik_port_connections_total": (
            by_label("fate", {fate: getattr(port, fate) for fate in _FATES}),
            "Inbound internode connections, by outcome: accepted (all), welcomed (handshake completed), "
            "refused (handshake rejected), broken (protocol error), timed_out, displaced (closed to admit "
            "newer connections).",
        ),
    }


def _calls(node: FullNode) -> MetricTable:
    calls = node.peers.statistics()
    return {
        "sadik_calls_total": (calls.calls, "Control requests sent to other nodes."),
        "sadik_calls_failed_total": (calls.failed, "Control requests to other nodes that failed."),
        "sadik_calls_waiting": (calls.waiting, "Control requests awaiting a reply from another node."),
        "sadik_calls_served_total": (calls.served, "Control requests served for other nodes."),
        "sadik_calls_serving": (calls.serving, "Control requests from other nodes that are in progress."),
        "sadik_calls_overloaded_total": (
            calls.overloaded,
            "Control requests from other nodes rejected because too many were in progress.",
        ),
        "sadik_frames_unasked_total": (
            calls.unasked,
            "Frames discarded because they were late replies or of an unknown type.",
        ),
    }


def _members(node: FullNode) -> MetricTable:
    gossip = node.members.statistics()
    view = node.members.view
    nodes = {*map(node_of, view.nodes)}
    down = {*map(node_of, view.down)}
    processes = node.administration.processes.names()
    live = 1 + sum(map(node.peers.is_up, processes))
    return {
        "sadik_processes": (1 + len(processes), "Processes of this node that are cluster members."),
        "sadik_processes_live": (live, "Processes of this node that are up."),
        "sadik_members": (gossip.members, "Nodes that are members of the cluster."),
        "sadik_members_live": (gossip.live, "Members reachable from this node, including itself."),
        "sadik_gossip_age_seconds": (
            gossip.gossip_age_ms / 1000,
            "Time since the last gossip exchange with another node; 0 if there is no other node.",
        ),
        "sadik_gossip_rounds_total": (gossip.rounds, "Gossip exchanges started by this node."),
        "sadik_gossip_failures_total": (gossip.failed, "Gossip exchanges that got no response."),
        "sadik_gossip_changes_total": (gossip.changes, "Gossip messages that contained new state."),
        "sadik_gossip_rejected_total": (
            gossip.rejected,
            "Gossip entries rejected because they could not be merged.",
        ),
        "sadik_gossip_bytes_total": (
            by_label("direction", {"out": gossip.bytes_out, "in": gossip.bytes_in}),
            "Bytes of gossip sent and received.",
        ),
        "sadik_member_rivals_total": (
            gossip.rivals,
            "Times that gossip showed another process writing this node's membership record.",
        ),
        "sadik_layout_version": (view.layout.version, "Version of the current layout."),
        "sadik_layout_nodes": (len(nodes), "Nodes in the current layout."),
        "sadik_layout_live_nodes": (
            len(nodes - down),
            "Nodes in the current layout that this node can reach.",
        ),
        "sadik_view": (
            view.number,
            "Cluster view number, which increases when the layout changes or a node goes down or comes up.",
        ),
    }


def _rebalancing(node: FullNode) -> MetricTable:
    rebalancing = node.rebalancing.statistics()
    return {
        "sadik_layout_step": (
            by_label("step", {step: int(step == rebalancing.step) for step in _STEPS}),
            "1 for the current rebalancing step: copying (new replicas receive data), switching (reads move "
            "to the new replicas) or settled.",
        ),
        "sadik_move_partitions": (
            rebalancing.partitions_total - rebalancing.partitions_done,
            "Partitions assigned to this node that it has not finished copying.",
        ),
        "sadik_move_surplus_partitions": (
            rebalancing.surplus,
            "Partitions still stored on this node that are no longer assigned to it.",
        ),
        "sadik_move_bytes_per_second_max": (
            rebalancing.bytes_per_second_max,
            "Rebalancing rate limit of this node; 0 if unlimited.",
        ),
        "sadik_move_keys_total": (rebalancing.keys_received_total, "Keys received through rebalancing."),
        "sadik_move_bytes_total": (rebalancing.bytes_received_total, "Bytes received through rebalancing."),
        "sadik_move_given_back_bytes_total": (
            rebalancing.bytes_given_back_total,
            "Bytes deleted from partitions that are no longer assigned to this node.",
        ),
    }


def _hints(node: FullNode) -> MetricTable:
    hints = node.hints.statistics()
    now_ms = node.clock.wall_ms()
    engine = node.hint_engine.statistics()
    owners = node.hints.owners().items()
    return {
        "sadik_hints_stored_total": (
            hints.stored,
            "Hints stored, including those found at startup. Equals delivered + expired + dropped + pending.",
        ),
        "sadik_hints_delivered_total": (hints.delivered, "Hints delivered, or purged with their records."),
        "sadik_hints_expired_total": (hints.expired, "Hints dropped because they were too old."),
        "sadik_hints_dropped_total": (hints.dropped, "Hints dropped because they could not be read."),
        "sadik_hints": (hints.present, "Hints pending delivery."),
        "sadik_hints_with_set": (hints.sets, "Pending hints that contain the key's whole version set."),
        "sadik_hints_bytes": (hints.bytes, "Approximate size of the pending hints."),
        "sadik_hints_bytes_max": (
            hints.bytes_max,
            "Size limit for pending hints, above which new hints are rejected.",
        ),
        "sadik_hints_waiting": (
            by_label("owner", {owner: share.hints for owner, share in owners}),
            "Pending hints, by owner: the node that missed the writes.",
        ),
        "sadik_hints_age_seconds": (
            by_label("owner", {owner: max(0, now_ms - share.oldest_ms) / 1000 for owner, share in owners}),
            "Upper bound on the age of the oldest pending hint, by owner.",
        ),
        "sadik_hints_stored_bytes": (engine.stored_bytes, "Size of the hint files on disk."),
    }


def _replay(node: FullNode) -> MetricTable:
    replay = node.handoff.statistics()
    return {
        "sadik_hint_replay_owners": (len(replay.delivering), "Nodes to which hints are being delivered."),
        "sadik_hint_replay_rounds_total": (
            replay.rounds,
            "Hint delivery passes. Each pass covers all hints for one node.",
        ),
        "sadik_hint_replay_items_total": (replay.items, "Version sets sent to deliver hints."),
        "sadik_hint_replay_bytes_total": (replay.bytes, "Bytes of version sets sent to deliver hints."),
        "sadik_hint_replay_failures_total": (replay.failures, "Hint delivery packets that got no response."),
        "sadik_hint_replay_refused_total": (
            replay.refused,
            "Hinted version sets that the target node rejected. They are retried.",
        ),
        "sadik_hint_replay_unreadable_total": (
            replay.unreadable,
            "Times a hint was not delivered because its version set could not be read.",
        ),
    }


def _trees(node: FullNode) -> MetricTable:
    trees = node.trees.statistics()
    return {
        "sadik_trees_partitions": (trees.partitions, "Partitions in the cluster."),
        "sadik_trees_built": (trees.built, "Partitions whose Merkle trees are ready to be compared."),
        "sadik_trees_rebuilds_total": (trees.rebuilds, "Full rebuilds of the Merkle trees."),
        "sadik_trees_corrected_total": (
            trees.corrected,
            "Merkle tree leaves corrected because they did not match the data.",
        ),
        "sadik_trees_unreadable_total": (
            trees.unreadable,
            "Unreadable records found while building Merkle trees.",
        ),
    }


def _exchange(node: FullNode) -> MetricTable:
    exchange = node.anti_entropy.statistics()
    total = exchange.total
    return {
        "sadik_exchange_running": (int(exchange.running), "1 while this node is running anti-entropy."),
        "sadik_exchange_rounds_total": (
            exchange.rounds,
            "Anti-entropy rounds. A round covers all nodes that share partitions with this node.",
        ),
        "sadik_exchange_peers_total": (exchange.exchanges, "Anti-entropy exchanges, each with one peer."),
        "sadik_exchange_failures_total": (exchange.failures, "Anti-entropy exchanges that failed."),
        "sadik_exchange_partitions_total": (
            total.partitions_done,
            "Partitions processed by anti-entropy, including those skipped because a Merkle tree was not "
            "built.",
        ),
        "sadik_exchange_partitions_unbuilt_total": (
            total.unbuilt,
            "Partitions skipped by anti-entropy because a Merkle tree was not built.",
        ),
        "sadik_exchange_keys_compared_total": (
            total.keys_compared,
            "Keys compared because their Merkle tree leaves differed.",
        ),
        "sadik_exchange_keys_moving_total": (
            total.keys_moving,
            "Keys that differed during anti-entropy only because of in-flight writes.",
        ),
        "sadik_exchange_keys_repaired_total": (
            total.keys_repaired,
            "Keys repaired on either node by anti-entropy exchanges that this node started.",
        ),
        "sadik_exchange_keys_unreadable_total": (
            total.keys_unreadable,
            "Keys that neither node of an anti-entropy exchange could read.",
        ),
        "sadik_exchange_keys_given_up_total": (
            total.keys_given_up,
            "Unreadable records discarded because no other replica has their keys.",
        ),
        "sadik_exchange_keys_refused_total": (
            total.keys_refused,
            "Keys that a node refused to merge during anti-entropy.",
        ),
        "sadik_exchange_bytes_total": (
            by_label("direction", {"out": total.bytes_sent, "in": total.bytes_received}),
            "Bytes transferred in anti-entropy exchanges that this node started, including repair data.",
        ),
    }


def _pending_batches(node: FullNode) -> MetricTable:
    return {
        "sadik_flights": (
            len(node.batches),
            "Request batches awaiting a response from a replica.",
        ),
        "sadik_flights_bytes": (
            node.batches.bytes_held,
            "Approximate memory used by batches that await a response from a replica.",
        ),
        "sadik_flights_bytes_max": (
            node.config.peers.in_flight_bytes_max,
            "Memory limit for in-flight batches, above which new requests are rejected.",
        ),
    }


def _strong(node: FullNode) -> MetricTable:
    strong = node.strong
    role_summaries = [summarize_roles(bucket) for bucket in strong.buckets.values()]
    return {
        "sadik_exact_partitions_owned": (
            sum(summary.owned for summary in role_summaries),
            "Strongly consistent partitions that this node leads.",
        ),
        "sadik_exact_partitions_without_majority": (
            sum(summary.ownerless for summary in role_summaries),
            "Strongly consistent partitions assigned to this node that have no leader with a majority. "
            "Every live replica counts them.",
        ),
        "sadik_exact_takeovers_total": (
            strong.counts.won_partitions,
            "Times that this node became the leader of a strongly consistent partition, including in a new "
            "bucket.",
        ),
        "sadik_exact_salvaged_partitions_total": (
            strong.counts.salvaged,
            "Strongly consistent partitions recovered after most or all replicas lost data. They may lack "
            "acknowledged writes.",
        ),
        "sadik_exact_failed_elections_total": (
            strong.counts.failed_elections,
            "Leader elections started by this node in which it did not win every partition.",
        ),
    }


def _garbage_collection(node: FullNode) -> MetricTable:
    collector = node.collector
    return {
        "sadik_sibling_keys": (
            collector.sibling_keys,
            "Keys with siblings on this node, as of the last complete garbage collection round.",
        ),
        "sadik_siblings_max": (
            collector.siblings_max,
            "Largest number of siblings of any key on this node; 0 if no key has siblings.",
        ),
        "sadik_collected_keys_total": (collector.collected, "Keys removed entirely by garbage collection."),
        "sadik_reduced_sets_total": (collector.reduced, "Version sets shrunk by garbage collection."),
        "sadik_deletes_forgotten_timestamp_seconds": (
            stamp_ms(node.members.proofs.forgotten.stamp) // 1000,
            "Unix time up to which tombstones are proven safe to purge; 0 before the first proof. Newer "
            "tombstones are kept.",
        ),
    }


def _staleness(node: FullNode) -> MetricTable:
    instruments = node.instruments
    reads = sum(instruments.read_seconds.counts)
    latencies = {
        operation: TimeHistogram(REPLICA_SECONDS, instruments.replicas.labels(operation).counts)
        for operation in OPERATIONS
    }
    has_times = sum(latencies["read"].counts) and sum(latencies["write"].counts)
    predictions = predict(latencies, node.members.view.layout.width) if has_times else []
    return {
        "sadik_staleness_observed": (
            instruments.stale_reads.value / max(1, reads),
            "Fraction of reads since startup that were stale: they missed a write that had started earlier.",
        ),
        "sadik_staleness_predicted": (
            Labelled(
                ("r", "w"),
                {
                    (str(prediction.r), str(prediction.w)): 1 - prediction.fresh[0]
                    for prediction in predictions
                },
            ),
            "Predicted probability that a read immediately after a write is stale, by R and W. Based on "
            "replica latencies since startup, and absent until some are measured.",
        ),
    }


def _last_hour(node: FullNode) -> MetricTable:
    reads, stale, *times = node.instruments.last_hour.growth()
    ranges = [(operation, str(bound)) for operation in OPERATIONS for bound in (*REPLICA_SECONDS, "+Inf")]
    return {
        "sadik_last_hour_reads": (reads, "Reads coordinated by this node in the last hour."),
        "sadik_last_hour_stale_reads": (stale, "Increase of sadik_stale_reads_total in the last hour."),
        "sadik_last_hour_replica_answers": (
            Labelled(
                ("operation", "seconds"),
                {at: count for at, count in zip(ranges, times, strict=True) if count},
            ),
            "Increase of each histogram bucket of sadik_replica_seconds in the last hour, by upper bound. "
            "Empty buckets are omitted.",
        ),
    }
