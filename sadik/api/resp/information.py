"""The sections of INFO, and the settings of CONFIG GET."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import sadik
from sadik.api.full_node import FullNode
from sadik.api.resp.commands.settings import DEFAULTS, bucket_settings
from sadik.commands.core.arguments import VALUE_BYTES_MAX_SETTING
from sadik.commands.core.command import REDIS_VERSION
from sadik.commands.handlers.keyspace.keys import NUMBERED_BUCKETS
from sadik.commands.monitoring.instruments import RespInstruments
from sadik.config import NodeConfig
from sadik.env.clock import Clock
from sadik.env.platforms import machine_bytes, peak_resident_bytes, resident_bytes
from sadik.node.buckets.registry import ELEMENTS

_CLUSTER: Final = (
    *("cluster_id", "members", "live_members", "layout_version"),
    *("in_layout", "hints", "in_flight"),
)
"""Fields of a node's status for the section Cluster."""


@dataclass(slots=True)
class ServerInfo:
    """Constants of a running server; ``resp_port`` is known once it listens."""

    node_id: str
    cluster: str
    started_ms: int
    run_id: str
    data_directory: str
    resp_port: int = 0


def settings(config: NodeConfig) -> dict[str, str]:
    """CONFIG names and values: those that can be set, and those that show the node's options."""
    return DEFAULTS | {
        "appendfsync": {"always": "always", "interval": "everysec", "never": "no"}[config.storage.sync],
        "appendonly": "no" if config.storage.engine == "memory" else "yes",
        "bind": config.resp.listen.host,
        "databases": str(NUMBERED_BUCKETS),
        "dir": os.path.abspath(config.data_directory),
        "maxclients": str(config.resp.connections_max),
        "port": str(config.resp.listen.port),
        "proto-max-bulk-len": str(config.resp.bulk_bytes_max),
        "timeout": str(config.resp.idle_timeout_ms // 1000),
        VALUE_BYTES_MAX_SETTING: str(config.limits.value_bytes_max),
    }


def sections(
    server_info: ServerInfo,
    instruments: RespInstruments,
    node: FullNode,
    clients: int,
    clients_max: int,
    changed: Sequence[str],
    clock: Clock,
    *,
    blocked: int = 0,
    loading: bool,
) -> dict[str, dict[str, str | int]]:
    """INFO's sections in order.

    Args:
        changed: Settings that CONFIG SET has changed without effect.
        loading: Data commands are still refused; clients that check it wait and ask again.
    """
    status = node.about.status()
    since_reset = instruments.since_reset
    uptime_s = max(0, (clock.wall_ms() - server_info.started_ms) // 1000)
    used = resident_bytes()
    keyspace: dict[str, str | int] = {}
    for database in range(NUMBERED_BUCKETS):
        bucket = str(database).encode()
        keys = node.keyspace.keys_here(bucket)
        if keys:
            # Keys of this node alone: INFO must answer when other nodes do not. DBSIZE counts the cluster's.
            expires = min(keys, node.about.expiring(bucket))
            keyspace[f"db{database}"] = f"keys={keys},expires={expires},avg_ttl=0"
    # INFO overrides this field on the Redis Cluster port.
    cluster: dict[str, str | int] = {"cluster_enabled": 0}
    cluster |= {name: _info_value(status[name]) for name in _CLUSTER if name in status}
    memory, memory_max = machine_bytes(), status.get("memory_max_bytes", 0)
    peak = max(used, peak_resident_bytes())
    times = os.times()
    return {
        "Server": {
            "redis_version": REDIS_VERSION,
            "server_name": "sadik",
            "sadik_version": sadik.__version__,
            "redis_mode": "standalone",
            "os": f"{os.uname().sysname} {os.uname().release} {os.uname().machine}",
            "arch_bits": 64,
            "process_id": os.getpid(),
            "run_id": server_info.run_id,
            "tcp_port": server_info.resp_port,
            "server_time_usec": clock.wall_ms() * 1000,
            "uptime_in_seconds": uptime_s,
            "uptime_in_days": uptime_s // 86400,
        },
        "Clients": {"connected_clients": clients, "maxclients": clients_max, "blocked_clients": blocked},
        "Memory": {
            "used_memory": used,
            "used_memory_human": _human_size(used),
            "used_memory_rss": used,
            "used_memory_rss_human": _human_size(used),
            "used_memory_peak": peak,
            "used_memory_peak_human": _human_size(peak),
            "total_system_memory": memory,
            "total_system_memory_human": _human_size(memory),
            "maxmemory": memory_max,
            "maxmemory_human": _human_size(memory_max),
            "maxmemory_policy": "noeviction",
            "mem_fragmentation_ratio": "1.00",
        },
        "Persistence": {
            "loading": int(loading),
            "aof_enabled": 0 if status["engine"] == "memory" else 1,
            "aof_rewrite_in_progress": 0,
            "aof_last_write_status": "ok" if status["writable"] else "err",
            "rdb_bgsave_in_progress": 0,
        },
        "Stats": {
            "total_connections_received": since_reset(instruments.accepted),
            "total_commands_processed": instruments.commands_processed,
            "instantaneous_ops_per_sec": round(instruments.operations_s),
            "total_net_input_bytes": since_reset(instruments.bytes_in),
            "total_net_output_bytes": since_reset(instruments.bytes_out),
            "instantaneous_input_kbps": f"{instruments.input_s / 1024:.2f}",
            "instantaneous_output_kbps": f"{instruments.output_s / 1024:.2f}",
            "rejected_connections": since_reset(instruments.refused),
            "expired_keys": node.about.expired() - instruments.expired_at_reset,
            "evicted_keys": since_reset(node.instruments.evicted),
            "evicted_clients": node.limit_hits.counts["client_buffers"],
            "keyspace_hits": since_reset(instruments.hits),
            "keyspace_misses": since_reset(instruments.misses),
            "total_error_replies": sum(instruments.errors().values()),
        },
        "Replication": {"role": "master", "connected_slaves": 0},
        "CPU": {
            "used_cpu_sys": f"{times.system:.6f}",
            "used_cpu_user": f"{times.user:.6f}",
            "used_cpu_sys_children": f"{times.children_system:.6f}",
            "used_cpu_user_children": f"{times.children_user:.6f}",
        },
        "Commandstats": {
            f"cmdstat_{name}": (
                f"calls={stats.calls},usec={stats.microseconds},"
                f"usec_per_call={stats.microseconds / max(stats.calls, 1):.2f},"
                f"rejected_calls={stats.rejected},failed_calls={stats.failed}"
            )
            for name, stats in instruments.command_stats.items()
        },
        "Errorstats": error_counts(instruments, with_invented=False),
        "Latencystats": {
            f"latency_percentiles_usec_{name}": ",".join(
                f"p{share:g}={stats.percentile(share / 100):.3f}" for share in (50, 99, 99.9)
            )
            for name, stats in instruments.command_stats.items()
            if stats.calls
        },
        "Cluster": cluster,
        "Keyspace": keyspace,
        "Sadik": {f"sadik_{name}": _info_value(value) for name, value in status.items()}
        | {"sadik_settings_without_effect": ",".join(changed)},
    }


def error_counts(instruments: RespInstruments, *, with_invented: bool) -> dict[str, str | int]:
    """The section Errorstats. ``RespInstruments.errors`` explains ``with_invented``."""
    counts = instruments.errors(with_invented=with_invented)
    return {f"errorstat_{code}": f"count={count}" for code, count in counts.items()}


def memory_of(node: FullNode, name: bytes) -> dict[str, str | int]:
    """The fields of the section Memory that depend on the connection's bucket."""
    bucket, count_bytes = node.buckets.get(name), node.engine.count_bytes
    spaces = (bucket.space, bucket.space | ELEMENTS) if bucket.stored else ()
    fields: dict[str, str | int] = {
        "used_memory_dataset": sum(map(count_bytes, spaces)),
        "maxmemory_policy": bucket_settings(bucket.properties)["maxmemory-policy"],
    }
    if limit := bucket.properties.bytes_max:
        # Alert rules divide ``used_memory`` by ``maxmemory``, so both must describe the whole bucket.
        view, properties = node.batches.view, bucket.properties
        part = (
            1 if properties.together else (view.targets(properties.n).primaries == view.me).any(axis=1).mean()
        )
        used = int(int(fields["used_memory_dataset"]) / (part or 1))
        fields |= {"used_memory": used, "used_memory_human": _human_size(used)}
        fields |= {"maxmemory": limit, "maxmemory_human": _human_size(limit)}
    return fields


def _human_size(size: int) -> str:
    """A size as Redis writes it for people."""
    for power, unit in ((40, "T"), (30, "G"), (20, "M"), (10, "K")):
        if size >= 1 << power:
            return f"{size / (1 << power):.2f}{unit}"
    return f"{size}B"


def _info_value(value: object) -> str | int:
    if isinstance(value, bool):
        return int(value)
    return value if isinstance(value, int) else str(value)
