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
        _moves,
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
            "1 while the node can be reached on this lane: data (for requests) or bulk (for repair).",
        ),
        "sadik_link_queued_bytes": (by_link("queued_bytes"), "Bytes that wait to be sent."),
        "sadik_link_round_trip_seconds": (
            Labelled(
                labels, {at: link.round_trip_ns / 1e9 for at, link in links.items() if link.round_trip_ns}
            ),
            "Smoothed round trip of handshakes and heartbeats. On the bulk lane it is measured only while "
            "the lane is used.",
        ),
        "sadik_link_reconnects_total": (by_link("reconnects"), "Times the link was connected again."),
        "sadik_link_refused_full_total": (
            by_link("refused_full"),
            "Frames not sent because the queue was full.",
        ),
        "sadik_link_frames_total": (by_direction("frames"), "Frames sent and received."),
        "sadik_link_bytes_total": (by_direction("bytes"), "Bytes of frames sent and received."),
        "sadik_site_round_trip_seconds": (
            by_label("site", {site: time_ns / 1e9 for site, time_ns in sorted(times_ns.items())}),
            "Median round trip to the nodes of a site.",
        ),
        "sadik_site_backlog_writes": (
            by_label("site", {site: backlog.writes for site, backlog in site_backlogs}),
            "Writes in flight to another site and hints for it, counted once per replica there.",
        ),
        "sadik_site_lag_seconds": (
            by_label("site", {site: backlog.lag_ms / 1000 for site, backlog in site_backlogs}),
            "Age of the oldest of these writes. A hint may be younger, never older.",
        ),
        "sadik_port_connections_total": (
            by_label("fate", {fate: getattr(port, fate) for fate in _FATES}),
            "Connections to the port for nodes, by fate: accepted (all of them), welcomed (became links), "
            "refused (with a reason), broken (did not speak the protocol), timed_out, displaced (had to make"
            " room for newer ones).",
        ),
    }


def _calls(node: FullNode) -> MetricTable:
    calls = node.peers.statistics()
    return {
        "sadik_calls_total": (calls.calls, "Control requests sent to other nodes."),
        "sadik_calls_failed_total": (calls.failed, "Control requests to other nodes that failed."),
        "sadik_calls_waiting": (calls.waiting, "Control requests that wait for the reply of another node."),
        "sadik_calls_served_total": (calls.served, "Control requests answered for other nodes."),
        "sadik_calls_serving": (calls.serving, "Control requests of other nodes that are being answered."),
        "sadik_calls_overloaded_total": (
            calls.overloaded,
            "Control requests of other nodes refused because too many were being answered.",
        ),
        "sadik_frames_unasked_total": (
            calls.unasked,
            "Replies that came too late, and frames of unknown kinds.",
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
        "sadik_processes": (1 + len(processes), "Processes of this node that are members."),
        "sadik_processes_live": (live, "Processes of this node that are up."),
        "sadik_members": (gossip.members, "Nodes that are members of the cluster."),
        "sadik_members_live": (gossip.live, "Members that this node can reach, and the node itself."),
        "sadik_gossip_age_seconds": (
            gossip.gossip_age_ms / 1000,
            "Time since the last exchange of gossip with another node; 0 if there is no other node.",
        ),
        "sadik_gossip_rounds_total": (gossip.rounds, "Exchanges of gossip that began here."),
        "sadik_gossip_failures_total": (gossip.failed, "Exchanges of gossip that got no answer."),
        "sadik_gossip_changes_total": (gossip.changes, "Gossip messages with something new."),
        "sadik_gossip_rejected_total": (
            gossip.rejected,
            "Parts of gossip messages that could not be merged.",
        ),
        "sadik_gossip_bytes_total": (
            by_label("direction", {"out": gossip.bytes_out, "in": gossip.bytes_in}),
            "Bytes of gossip sent and received.",
        ),
        "sadik_member_rivals_total": (gossip.rivals, "Times another process had written this node's record."),
        "sadik_layout_version": (view.layout.version, "Version of the layout in use."),
        "sadik_layout_nodes": (len(nodes), "Nodes in the layout in use."),
        "sadik_layout_live_nodes": (
            len(nodes - down),
            "Nodes in the layout in use that this node can reach.",
        ),
        "sadik_view": (
            view.number,
            "Number that rises whenever the layout changes, or a node goes down or comes back.",
        ),
    }


def _moves(node: FullNode) -> MetricTable:
    moves = node.moves.statistics()
    return {
        "sadik_layout_step": (
            by_label("step", {step: int(step == moves.step) for step in _STEPS}),
            "1 for the current step: copying (new replicas get the data), switching (reads change over to "
            "them), settled.",
        ),
        "sadik_move_partitions": (
            moves.partitions_total - moves.partitions_done,
            "Partitions that this node gets by the layout, and does not have completely yet.",
        ),
        "sadik_move_surplus_partitions": (
            moves.surplus,
            "Partitions that this node still has, and no longer holds by the layout.",
        ),
        "sadik_move_bytes_per_second_max": (
            moves.bytes_per_second_max,
            "Limit on copying to this node; 0: no limit.",
        ),
        "sadik_move_keys_total": (moves.keys_received_total, "Keys received by copying."),
        "sadik_move_bytes_total": (moves.bytes_received_total, "Bytes received by copying."),
        "sadik_move_given_back_bytes_total": (
            moves.bytes_given_back_total,
            "Bytes deleted of partitions that this node no longer holds.",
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
            "Hints stored, with those found at the start: delivered + expired + dropped + waiting.",
        ),
        "sadik_hints_delivered_total": (hints.delivered, "Hints delivered, or purged with their records."),
        "sadik_hints_expired_total": (hints.expired, "Hints dropped because they were too old."),
        "sadik_hints_dropped_total": (hints.dropped, "Hints dropped because they could not be read."),
        "sadik_hints": (hints.present, "Hints that wait now."),
        "sadik_hints_with_set": (hints.sets, "Waiting hints that hold the whole version set."),
        "sadik_hints_bytes": (hints.bytes, "Size of the waiting hints, about."),
        "sadik_hints_bytes_max": (hints.bytes_max, "Limit of that size: beyond it no hints are taken."),
        "sadik_hints_waiting": (
            by_label("owner", {owner: share.hints for owner, share in owners}),
            "Waiting hints, by owner: the node that has missed the writes.",
        ),
        "sadik_hints_age_seconds": (
            by_label("owner", {owner: max(0, now_ms - share.oldest_ms) / 1000 for owner, share in owners}),
            "Age of the oldest waiting hint, by owner. The hint may be younger, never older.",
        ),
        "sadik_hints_stored_bytes": (engine.stored_bytes, "Size of the files of hints."),
    }


def _replay(node: FullNode) -> MetricTable:
    replay = node.replay.statistics()
    return {
        "sadik_hint_replay_owners": (len(replay.delivering), "Nodes to which hints are being delivered."),
        "sadik_hint_replay_rounds_total": (replay.rounds, "Passes over all hints of one owner."),
        "sadik_hint_replay_items_total": (replay.items, "Version sets sent to deliver hints."),
        "sadik_hint_replay_bytes_total": (replay.bytes, "Bytes of version sets sent to deliver hints."),
        "sadik_hint_replay_failures_total": (replay.failures, "Packets of hints that got no answer."),
        "sadik_hint_replay_refused_total": (
            replay.refused,
            "Version sets of hints that their owner refused. They are sent again.",
        ),
        "sadik_hint_replay_unreadable_total": (
            replay.unreadable,
            "Times a hint was not delivered because its version set could not be read.",
        ),
    }


def _trees(node: FullNode) -> MetricTable:
    trees = node.trees.statistics()
    return {
        "sadik_trees_partitions": (trees.partitions, "Partitions of the cluster."),
        "sadik_trees_built": (trees.built, "Partitions whose Merkle trees are ready to be compared."),
        "sadik_trees_rebuilds_total": (trees.rebuilds, "Times that all Merkle trees were built anew."),
        "sadik_trees_corrected_total": (
            trees.corrected,
            "Leaves corrected because they did not match the data.",
        ),
        "sadik_trees_unreadable_total": (trees.unreadable, "Unreadable records found while building trees."),
    }


def _exchange(node: FullNode) -> MetricTable:
    exchange = node.exchange.statistics()
    total = exchange.total
    return {
        "sadik_exchange_running": (int(exchange.running), "1 while this node compares replicas."),
        "sadik_exchange_rounds_total": (
            exchange.rounds,
            "Rounds of comparisons. A round covers all nodes that share partitions.",
        ),
        "sadik_exchange_peers_total": (exchange.exchanges, "Comparisons with single nodes."),
        "sadik_exchange_failures_total": (exchange.failures, "Comparisons that broke off."),
        "sadik_exchange_partitions_total": (
            total.partitions_done,
            "Partitions compared, and those skipped because a tree was not built.",
        ),
        "sadik_exchange_partitions_unbuilt_total": (
            total.unbuilt,
            "Partitions skipped because a tree was not built.",
        ),
        "sadik_exchange_keys_compared_total": (
            total.keys_compared,
            "Keys in leaves of the trees that differed.",
        ),
        "sadik_exchange_keys_moving_total": (
            total.keys_moving,
            "Keys that differed only because they were being written.",
        ),
        "sadik_exchange_keys_repaired_total": (
            total.keys_repaired,
            "Keys changed here or at the other node by a comparison that began here.",
        ),
        "sadik_exchange_keys_unreadable_total": (total.keys_unreadable, "Keys that neither node could read."),
        "sadik_exchange_keys_given_up_total": (
            total.keys_given_up,
            "Unreadable records given up because no other replica has their keys.",
        ),
        "sadik_exchange_keys_refused_total": (total.keys_refused, "Keys that a node refused to merge."),
        "sadik_exchange_bytes_total": (
            by_label("direction", {"out": total.bytes_sent, "in": total.bytes_received}),
            "Bytes of comparisons that began here, with the version sets sent for repair.",
        ),
    }


def _pending_batches(node: FullNode) -> MetricTable:
    return {
        "sadik_flights": (
            len(node.batches),
            "Batches that still wait for the answer of a replica.",
        ),
        "sadik_flights_bytes": (
            node.batches.bytes_held,
            "Memory that these batches take, about.",
        ),
        "sadik_flights_bytes_max": (
            node.config.peers.in_flight_bytes_max,
            "Limit of that memory: beyond it new requests are refused.",
        ),
    }


def _strong(node: FullNode) -> MetricTable:
    strong = node.exact
    role_summaries = [summarize_roles(bucket) for bucket in strong.buckets.values()]
    return {
        "sadik_exact_partitions_owned": (
            sum(summary.owned for summary in role_summaries),
            "Partitions of exact buckets whose requests run here.",
        ),
        "sadik_exact_partitions_without_majority": (
            sum(summary.ownerless for summary in role_summaries),
            "Partitions of exact buckets that this node should hold, and that have no owner with a majority. "
            "Each replica that is up counts them.",
        ),
        "sadik_exact_takeovers_total": (
            strong.counts.takeovers,
            "Partitions of exact buckets that this node has begun to own, also those of a new bucket.",
        ),
        "sadik_exact_salvaged_partitions_total": (
            strong.counts.salvaged,
            "Partitions taken over after most or all replicas had lost data. They may lack acknowledged "
            "writes.",
        ),
        "sadik_exact_failed_elections_total": (
            strong.counts.failed_elections,
            "Elections in which this node took a ballot, and did not get all of their partitions.",
        ),
    }


def _garbage_collection(node: FullNode) -> MetricTable:
    collector = node.collector
    return {
        "sadik_sibling_keys": (
            collector.sibling_keys,
            "Keys with siblings at this node, in the last complete round of collection.",
        ),
        "sadik_siblings_max": (
            collector.siblings_max,
            "Most siblings of one of these keys; 0 if there are none.",
        ),
        "sadik_collected_keys_total": (collector.collected, "Keys removed because nothing of them was left."),
        "sadik_reduced_sets_total": (collector.reduced, "Version sets that collection made smaller."),
        "sadik_deletes_forgotten_timestamp_seconds": (
            stamp_ms(node.members.proofs.forgotten.stamp) // 1000,
            "Unix time up to which deletes are forgotten by proof; 0 before the first. Later tombstones "
            "stay.",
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
            "Share of all reads since the start that missed a write that had begun before.",
        ),
        "sadik_staleness_predicted": (
            Labelled(
                ("r", "w"),
                {
                    (str(prediction.r), str(prediction.w)): 1 - prediction.fresh[0]
                    for prediction in predictions
                },
            ),
            "Share of reads right after a write that would miss it with this R and W, predicted from the "
            "response times of other replicas since the start. Absent until there are any.",
        ),
    }


def _last_hour(node: FullNode) -> MetricTable:
    reads, stale, *times = node.instruments.last_hour.growth()
    ranges = [(operation, str(bound)) for operation in OPERATIONS for bound in (*REPLICA_SECONDS, "+Inf")]
    return {
        "sadik_last_hour_reads": (reads, "Reads coordinated here in the last hour."),
        "sadik_last_hour_stale_reads": (stale, "Growth of sadik_stale_reads_total in the last hour."),
        "sadik_last_hour_replica_answers": (
            Labelled(
                ("operation", "seconds"),
                {at: count for at, count in zip(ranges, times, strict=True) if count},
            ),
            "Growth of each range of sadik_replica_seconds in the last hour, by the range's upper bound. "
            "Empty ranges are absent.",
        ),
    }
