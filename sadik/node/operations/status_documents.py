"""Status of a node and layout of its cluster, as documents of plain values."""

from __future__ import annotations

from collections.abc import Sized
from typing import Any

from sadik.config import NodeConfig
from sadik.members.membership import Membership
from sadik.members.placements import tokens
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.data.store import Store
from sadik.node.garbage_collection.collector import Collector
from sadik.node.identity import IdentityRecord
from sadik.node.processes import whole_nodes
from sadik.node.repair.hints import HintStore


class StatusDocuments:
    """Builds the JSON documents of this node's status and of the layout."""

    def __init__(
        self,
        *,
        identity: IdentityRecord,
        config: NodeConfig,
        store: Store,
        buckets: BucketRegistry,
        members: Membership,
        hints: HintStore,
        batches: Sized,
        collector: Collector,
    ) -> None:
        self._identity = identity
        self._config = config
        self._store = store
        self._buckets = buckets
        self._members = members
        self._hints = hints
        self._batches = batches
        self._collector = collector

    def status(self) -> dict[str, Any]:
        """State of this node: identity, membership, engine."""
        statistics = self._store.engine.statistics()
        gossip = self._members.statistics()
        return {
            "node": self._identity.node_id,
            "cluster": self._identity.cluster,
            "cluster_id": self._identity.cluster_id,
            "actor": f"{self._store.actor:016x}",
            "zone": self._config.zone,
            "host": self._config.host_label or self._identity.node_id,
            "peer": str(self._config.advertise or self._config.peer),
            "partitions": self._identity.partitions,
            "hash": self._identity.hash,
            "members": gossip.members,
            "live_members": gossip.live,
            "layout_version": self._members.view.layout.version,
            "in_layout": self._members.view.me >= 0,
            "hints": self._hints.statistics().present,
            "in_flight": len(self._batches),
            "engine": statistics.engine,
            "sync": self._config.storage.sync,
            "writable": statistics.writable,
            "memory_max_bytes": self._store.memory.bytes_max,
            "value_bytes_max": self._config.limits.value_bytes_max,
            "keys": statistics.keys,
            "stored_bytes": statistics.stored_bytes,
            "live_bytes": statistics.live_bytes,
            "index_bytes": statistics.index_bytes,
            "segments": statistics.segments,
            "corrupt_records": statistics.corrupt_records,
            "quarantined_segments": statistics.quarantined_segments,
            "buckets": len(self._buckets.summary),
        }

    def layout(self) -> dict[str, Any]:
        """The layout: owners of each partition, their addresses, staged changes."""
        document, layout = self._members.state.as_document(), self._members.state.layout.by_node
        if layout.placement.name == tokens.NAME:
            counts = tokens.token_counts(layout.nodes, layout.placement.vnodes)
            for node, count in zip(document["nodes"], counts, strict=True):
                node["tokens"] = count
        return self._described(document, whole_nodes.members(self._members.members()))

    def _described(self, document: dict[str, Any], members: list[dict[str, Any]]) -> dict[str, Any]:
        """Add each node's state and addresses to the document of a layout."""
        known = {member["node"]: member for member in members}
        for node in document["nodes"]:
            member = known.get(node["node"], {})
            node["up"] = member.get("state") == "alive"
            for name in ("peer", "resp", "http"):
                node[name] = member.get(name, "")
        return document

    def client_layout(self, bucket: bytes) -> dict[str, Any]:
        """The layout by which clients find a key's primaries. During a move it is the one for reads."""
        properties = self._buckets.get(bucket).properties
        document = self._described(self._members.state.layout.reading.as_document(), self._members.members())
        return {
            "cluster_id": self._identity.cluster_id,
            "version": document["version"],
            "partitions": document["partitions"],
            "replicas": document["replicas"],
            "width": document["width"],
            "nodes": [{name: node[name] for name in ("node", "resp", "up")} for node in document["nodes"]],
            "assignment": document["assignment"],
            "placement": "slots" if properties.slots else "tags" if properties.tags else "digests",
            **({"partition": properties.partition} if properties.together else {}),
            **({} if self._buckets.hasher is None else {"hash": self._identity.hash_label}),
            **({"consistent": True} if properties.consistent else {}),
            **({"resolver": properties.resolver} if properties.resolver else {}),
        }

    def expiring(self, bucket: bytes) -> int:
        """The number of a bucket's keys with a time to live, as of the last round of garbage collection."""
        return self._collector.expiring.get(bucket, 0)

    def expired(self) -> int:
        """Keys that were removed here because their time to live had passed."""
        return self._collector.expired
