"""Findings about one node's resources: memory, disk space, file descriptors, limits and bottlenecks.

``problems.py`` collects the findings. Each check takes the nodes' reports by node name.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from sadik.api.disk import Disk
from sadik.api.overview.buckets import Findings
from sadik.node.data.memory import FULL
from sadik.plurals import counted

OPEN_FILES_MIN: Final = 4096
"""A lower limit on open files causes a warning, because connections would run out first."""
OPEN_FILES_SHARE: Final = 0.8
MEMORY_SHARE: Final = 0.8
"""A node that uses more than this share of its memory limit is nearly full."""
_LIMITS: Final = {
    "client_buffers": (
        "disconnected clients whose output buffers used too much memory",
        "The log names the clients. Make them read replies faster, or raise maxmemory-clients",
    ),
    "connections": (
        "rejected clients because it had too many connections",
        "Close or pool connections, or raise --resp-connections-max",
    ),
    "script_memory": (
        "aborted a script that exceeded its memory limit",
        "Process fewer elements per script call, or raise --resp-script-bytes-max",
    ),
    "script_time": (
        "aborted a script that timed out",
        "Process fewer elements per script call, or raise --resp-script-max-ms",
    ),
    "tracked_keys": (
        "invalidated unchanged keys in client-side caches because its tracking table was full",
        "Shrink the client-side caches, or raise tracking-table-max-keys and --memory-max",
    ),
}
_BOTTLENECKS: Final = {
    "overload": (
        "was overloaded: requests were queued for a long time, or were shed",
        "Reduce the load, or add nodes or processes. Clients should back off before they retry",
    ),
    "hot_key": (
        "had a backlog of commands on the hot {}",
        "One node runs all updates of a key, so more nodes do not help. Spread the load over several keys",
    ),
    "large_command": (
        "was blocked for {}",
        "Process fewer elements per command. SLOWLOG on that node lists such commands",
    ),
    "rewrite": (
        "rewrote {} to change only part of the value or its TTL",
        "Each change stores and replicates the whole value. Split it into keys of a few kilobytes, or set "
        "the TTL together with the value",
    ),
    "cold_disk": (
        "often waited for disk reads, because its page cache lacked the data",
        "This is normal just after a reboot. Otherwise leave more memory to the page cache, or add nodes",
    ),
    "slow_node": (
        "was demoted because it ran much slower than its peers",
        "Check its CPU quota, its swap and disk, and other load on its machine",
    ),
}
_TOMBSTONE_BYTES: Final = 50
"""The approximate memory of one tombstone in the index."""


def memory_findings(reports: Mapping[str, Any]) -> Findings:
    for name, report in reports.items():
        advice = "Delete keys, raise --memory-max, or add nodes with `sadik join`"
        if (count := report.get("tombstones")) and count * _TOMBSTONE_BYTES > report["memory_bytes"] / 10:
            advice = (
                f"It holds {counted(count, 'tombstone')}, which cannot all be purged while a member is "
                "down. Restart or remove any such member, or raise --memory-max"
            )
        problem, bytes_max = report["status"].get("trouble") or "", report["status"].get("memory_max_bytes")
        if problem.startswith(FULL):
            text = f"Node {name} is rejecting writes that add data because {problem.partition('; ')[0]}"
            yield "error", text, advice
        elif bytes_max and report["memory_bytes"] > MEMORY_SHARE * bytes_max:
            used = f"{report['memory_bytes'] >> 20} of {bytes_max >> 20} MiB"
            yield "warning", f"Node {name} is low on memory: {used} used", advice


def limit_findings(reports: Mapping[str, Any]) -> Findings:
    for name, report in reports.items():
        for limit, (what, advice) in _LIMITS.items():
            if limit in report.get("limits_hit", ()):
                yield "warning", f"In the last 10 minutes, node {name} {what}", advice
        for kind, (what, advice) in _BOTTLENECKS.items():
            if (detail := report.get("bottlenecks", {}).get(kind)) is not None:
                yield "warning", f"In the last minute, node {name} {what.format(detail)}", advice


def disk_findings(reports: Mapping[str, Any]) -> Findings:
    for name, report in reports.items():
        free, size = report["disk_free_bytes"], report["disk_size_bytes"]
        if size and Disk(free, size).is_nearly_full(report["status"]["stored_bytes"]):
            yield (
                "warning",
                f"Node {name} is low on disk space: {free / 1000000000.0:.1f} GB free",
                "Enlarge the disk, or add nodes with `sadik join`",
            )
        if damaged := report["status"]["corrupt_records"]:
            records = counted(damaged, "corrupt record")
            yield (
                "warning",
                f"Node {name} has found {records}: its disk may be failing",
                "They are repaired from other replicas. Check the disk, and replace it if the count grows. A "
                "restart resets the count",
            )


def open_file_findings(reports: Mapping[str, Any]) -> Findings:
    for name, report in reports.items():
        used, files_max = report.get("open_files", 0), report.get("open_files_max", 0)
        if files_max and (files_max < OPEN_FILES_MIN or used > OPEN_FILES_SHARE * files_max):
            yield (
                "warning",
                f"Node {name} is using {used} of its {files_max} file descriptors",
                "Raise the limit (LimitNOFILE= in systemd, or ulimit -n) and restart the node",
            )
