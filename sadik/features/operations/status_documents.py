"""Builds the JSON documents of a node's status and of the cluster layout.

Operators get ``status`` and ``layout``. ``client_layout`` is for clients that route each request directly to
a replica of its key.
"""

from __future__ import annotations

from typing import Any

from sadik.features.processes import whole_nodes
from sadik.kernels import digest
from sadik.members.placements import tokens
from sadik.node.buckets.properties import DEFAULTS, BucketProperties
from sadik.node.node import Node
from sadik.node.quorums.sizes import quorum_sizes_of


class StatusDocuments:
    """Builds the JSON documents of this node's status and of the layout."""

    def __init__(self, node: Node) -> None:
        self._node = node

    def status(self) -> dict[str, Any]:
        """State of this node: identity, membership, engine."""
        node = self._node
        statistics = node.store.engine.statistics()
        gossip = node.members.statistics()
        return {
            "node": node.identity.node_id,
            "cluster": node.identity.cluster,
            "cluster_id": node.identity.cluster_id,
            "actor": f"{node.store.actor:016x}",
            "zone": node.config.zone,
            "host": node.config.host_label or node.identity.node_id,
            "peer": str(node.config.advertise or node.config.peer),
            "partitions": node.identity.partitions,
            "hash": node.identity.hash,
            "members": gossip.members,
            "live_members": gossip.live,
            "layout_version": node.members.view.layout.version,
            # A node outside the layout has a negative node number.
            "in_layout": node.members.view.me >= 0,
            "hints": node.hints.statistics().present,
            "in_flight": len(node.batches),
            "engine": statistics.engine,
            "sync": node.config.storage.sync,
            "writable": statistics.writable,
            "memory_max_bytes": node.store.memory.bytes_max,
            "value_bytes_max": node.config.limits.value_bytes_max,
            "keys": statistics.keys,
            "stored_bytes": statistics.stored_bytes,
            "live_bytes": statistics.live_bytes,
            "index_bytes": statistics.index_bytes,
            "segments": statistics.segments,
            "corrupt_records": statistics.corrupt_records,
            "quarantined_segments": statistics.quarantined_segments,
            "buckets": len(node.buckets.summary),
            "write_quorum_min": self._least_write_quorum(),
            "stale_reads": node.instruments.stale_reads.value,
            "ready": node.readiness.ready(),
            "trouble": node.health.reason,
            "passed_over": node.takeover.reasons(),
        }

    def _least_write_quorum(self) -> int:
        """Return the lowest W of any bucket: the fewest copies of a write that uses its bucket's W."""
        view, kinds = self._node.members.view, {DEFAULTS, *self._node.buckets.distinct_properties()}
        return min(
            quorum_sizes_of(properties, None, view.effective_n(properties.n)).acknowledged_min
            for properties in kinds
        )

    def layout(self) -> dict[str, Any]:
        """Return the layout: the replicas of each partition, their addresses, and the staged changes."""
        document, layout = self._node.members.state.as_document(), self._node.members.state.layout.by_node
        if layout.placement.name == tokens.NAME:
            counts = tokens.token_counts(layout.nodes, layout.placement.vnodes)
            for node, count in zip(document["nodes"], counts, strict=True):
                node["tokens"] = count
        return self._with_member_states(document, whole_nodes.members(self._node.members.members()))

    def _with_member_states(self, document: dict[str, Any], members: list[dict[str, Any]]) -> dict[str, Any]:
        """Add each node's state and addresses to the document of a layout."""
        known = {member["node"]: member for member in members}
        for node in document["nodes"]:
            member = known.get(node["node"], {})
            node["up"] = member.get("state") == "alive"
            for name in ("peer", "resp", "http"):
                node[name] = member.get(name, "")
        return document

    def client_layout_tag(self, bucket: bytes) -> str:
        """Return the tag by which clients poll for a changed ``client_layout``.

        It covers what decides a client's choice of node, and is equal on the nodes of a site that agree on
        that. Addresses are left out: a client whose connection fails fetches the layout without a tag.
        """
        bucket_state, routes = self._node.buckets.get(bucket), self._node.batches.routes
        view = routes.view
        down = {node for node, is_up in zip(view.nodes, view.up, strict=True) if not is_up}
        demoted_or_stale = routes.lagging(bucket_state)
        # The mark identifies the layout's version and step, and the first site of a view is this node's own.
        cluster_id = self._node.identity.cluster_id
        inputs = cluster_id, view.layout.mark, view.site_names[:1], bucket_state.properties
        hashed = digest.digest(repr((inputs, sorted(down), sorted(demoted_or_stale))).encode())
        return hashed[:8].hex()

    def client_layout(self, bucket: bytes) -> dict[str, Any]:
        """Return the layout that clients route by. During rebalancing it is the layout for reads."""
        bucket_state, routes = self._node.buckets.get(bucket), self._node.batches.routes
        properties, view = bucket_state.properties, routes.view
        document = self._with_member_states(view.layout.reading.as_document(), self._node.members.members())
        nodes = [{name: node[name] for name in ("node", "resp", "up")} for node in document["nodes"]]
        numbers = {node["node"]: number for number, node in enumerate(nodes)}
        has_sites = len(view.site_names) > 1
        for name, site in zip(view.nodes, view.sites, strict=True):
            if name in numbers and has_sites:
                nodes[numbers[name]]["site"] = view.site_names[site]
            if name in numbers and name in routes.for_bucket(bucket_state).avoided:
                nodes[numbers[name]]["demoted"] = True
        is_local = "local" in (properties.r, properties.w) and not (properties.home or bucket_state.is_strong)
        return {
            "cluster_id": self._node.identity.cluster_id,
            "version": document["version"],
            "tag": self.client_layout_tag(bucket),
            "partitions": document["partitions"],
            "replicas": document["replicas"],
            "width": document["width"],
            "nodes": nodes,
            "assignment": document["assignment"],
            "preferred": routes.client_replicas(bucket_state),
            **({"site": view.site_names[0], "local": is_local} if has_sites else {}),
            "placement": _key_placement(properties),
            **({"partition": properties.partition} if properties.together else {}),
            **({} if self._node.buckets.hasher is None else {"hash": self._node.identity.hash_label}),
            **({"consistent": True} if properties.consistent else {}),
            **({"resolver": properties.resolver} if properties.resolver else {}),
            **({} if properties.ttl_ms is None else {"ttl_ms": properties.ttl_ms}),
        }

    def expiring(self, bucket: bytes) -> int:
        """Return the number of a bucket's keys with a TTL, as of the last full scan."""
        return self._node.collector.expiring.get(bucket, 0)

    def expired(self) -> int:
        """Return the number of keys that this node has removed because their TTL had elapsed."""
        return self._node.collector.expired


def _key_placement(properties: BucketProperties) -> str:
    if properties.slots:
        return "slots"
    return "tags" if properties.tags else "digests"
