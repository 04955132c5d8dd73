"""Alert rules for Prometheus and a board for Grafana, by the metrics of a node; ``make docs`` writes them.

Thresholds that follow from an option are those of its default.
"""

from __future__ import annotations

import json
from typing import Any, Final, NamedTuple

from sadik.api import disk
from sadik.api.overview import problems, resources, sites
from sadik.config import SETTINGS


class Alert(NamedTuple):
    """One alert rule for Prometheus.

    Attributes:
        lasts: How long the expression must hold.
        summary: One line for people, in which ``$labels`` are those of the metric.
        advice: What the operator should do.
    """

    name: str
    severity: str
    expression: str
    lasts: str
    summary: str
    advice: str


def _half(option: str, unit: int) -> int:
    """Half of an option's default, in some unit."""
    return int(SETTINGS[option].default // 2 // unit)


_NODE: Final = "{{ $labels.instance }}"
_CODE: Final = "{{ $labels.code }}"
_FAILURES: Final = 'sadik_client_errors_total{cause="cluster"}'

_CLUSTER: Final = "(job, cluster, namespace)"
"""The target labels that tell clusters apart. Missing labels count as empty."""
_JOB: Final = (
    "job {{ $labels.job }}{{ with $labels.cluster }}, cluster {{ . }}{{ end }}"
    "{{ with $labels.namespace }}, namespace {{ . }}{{ end }}"
)
_SEEN: Final = "last_over_time(sadik_ready[1d])"
_TARGETS: Final = f'(up{{job=~"sadik.*"}} or up and on (job, instance) {_SEEN})'
"""The ``up`` series of all nodes. The job name also finds those that Prometheus has never scraped."""
_TARGET_COUNT: Final = f"count by {_CLUSTER} {_TARGETS}"

ALERTS: Final = (
    Alert(
        "SadikClusterDown",
        "critical",
        f"max by {_CLUSTER} {_TARGETS} == 0",
        "3m",
        f"Prometheus cannot scrape any node of {_JOB}",
        "Start the nodes. If they are running, the Targets page of Prometheus shows the error, such as a "
        "rejected token or certificate",
    ),
    Alert(
        "SadikClusterAbsent",
        "critical",
        f"(group by {_CLUSTER} ({_SEEN}) unless on {_CLUSTER} {_TARGETS}) or on () absent{_TARGETS}",
        "3m",
        f"Prometheus has no Sadik targets{{{{ if $labels.job }}}} in {_JOB}{{{{ end }}}}",
        "Check service discovery and the scrape configuration. If you retired the cluster, silence this "
        "alert for a day",
    ),
    Alert(
        "SadikNodeDown",
        "warning",
        f"{_TARGETS} == 0 and on {_CLUSTER} {_TARGETS} == 1",
        "10m",
        f"Prometheus cannot scrape {_NODE}",
        "Restart or replace the node. If it is running, the Targets page of Prometheus shows the error",
    ),
    Alert(
        "SadikNodeAbsent",
        "warning",
        # Members alone would fire for a job that covers one site, and history alone after a decommission.
        f"{_TARGET_COUNT} < max by {_CLUSTER} (sadik_members) and {_TARGET_COUNT}"
        f" < max_over_time(count by {_CLUSTER} (group without (process) (sadik_ready))[1d:5m])",
        "10m",
        f"A member of the cluster has disappeared from the targets of {_JOB}",
        "Compare sadik members with the Targets page of Prometheus, and check service discovery",
    ),
    Alert(
        "SadikCannotServe",
        "critical",
        "sadik_ready == 0",
        "2m",
        f"{_NODE} cannot serve some keys: too few replicas are up, or the node is degraded",
        "Run sadik doctor",
    ),
    Alert(
        "SadikRequestsFail",
        "critical",
        f"sum by (instance, code) (rate({_FAILURES}[2m])) > 0",
        "5m",
        f"Requests to {_NODE} keep failing with {_CODE}",
        "Run sadik doctor to find nodes that are down or slow",
    ),
    Alert(
        "SadikRequestsHaveFailed",
        "warning",
        f"sum by (instance, code) (increase({_FAILURES}[10m])) > 0"
        ' unless on (instance, code) ALERTS{alertname="SadikRequestsFail", alertstate="firing"}',
        "0m",
        f"Some requests to {_NODE} failed with {_CODE}",
        "The dashboard shows when, and which nodes were down. A failed write may have been applied",
    ),
    Alert(
        "SadikRequestsAreRefused",
        "warning",
        # SadikLimitsReached is about the other two codes.
        "sum by (instance, code)"
        ' (rate(sadik_client_errors_total{cause="request", code!~"QUOTA|THROTTLED"}[10m])) > 0',
        "30m",
        f"{_NODE} has been rejecting requests with {_CODE} for 30 minutes",
        "An application is sending invalid or unauthorized requests. Check its log for the error",
    ),
    Alert(
        "SadikExactWithoutMajority",
        "critical",
        "sum by (instance) (sadik_exact_partitions_without_majority) > 0",
        "2m",
        f"{{{{ $value }}}} strongly consistent partitions on {_NODE} have no majority and are unavailable",
        "Start the nodes that are down, or fix the network. sadik doctor lists the partitions",
    ),
    Alert(
        "SadikExactSalvaged",
        "critical",
        # A node may salvage before its first scrape, and increase() would not see that.
        "increase(sadik_exact_salvaged_partitions_total[1h]) > 0"
        " or (sadik_exact_salvaged_partitions_total > 0"
        " unless sadik_exact_salvaged_partitions_total offset 1h)",
        "0m",
        f"{_NODE} salvaged strongly consistent partitions, which may have lost acknowledged writes",
        "A majority of their replicas lost data. Find the bucket in the node's log and check its keys",
    ),
    Alert(
        "SadikRefusesWrites",
        "critical",
        "sadik_storage_writable == 0",
        "0m",
        f"{_NODE} is rejecting writes after a disk failure",
        "Check the disk and the node's log, then restart the node",
    ),
    Alert(
        "SadikMemoryFull",
        "critical",
        "max by (instance) (sadik_memory_full) == 1",
        "1m",
        f"{_NODE} has reached its memory limit and is rejecting writes that add data",
        "Delete keys, raise --memory-max, or add nodes",
    ),
    Alert(
        "SadikMemoryNearlyFull",
        "warning",
        f"sum by (instance) (sadik_memory_bytes) > {resources.MEMORY_SHARE}"
        " * min by (instance) (sadik_memory_max_bytes > 0)",
        "10m",
        f"{_NODE} is close to its memory limit",
        "Delete keys, raise --memory-max, or add nodes",
    ),
    Alert(
        "SadikMemberDown",
        "warning",
        "sadik_members - sadik_members_live > 0",
        "10m",
        f"{_NODE} cannot reach {{{{ $value }}}} of the cluster's members",
        "Find them with sadik members, and restart, replace or remove them. If only some nodes report this, "
        "check for a network partition",
    ),
    Alert(
        "SadikProcessDown",
        "warning",
        "max by (instance) (sadik_processes - sadik_processes_live) > 0",
        "5m",
        f"{_NODE} is missing {{{{ $value }}}} of its processes",
        "Find them with sadik members --wide. The node's log says why they exited",
    ),
    Alert(
        "SadikHintsExpire",
        "warning",
        f"max by (owner) (sadik_hints_age_seconds) > {_half('hint_age_ms', 1000)}",
        "5m",
        "{{ $labels.owner }} has been down for so long that its hints will soon expire",
        "Restart or replace the node",
    ),
    Alert(
        "SadikSiteLags",
        "warning",
        f"sadik_site_lag_seconds > {sites.LAG_MS // 1000}",
        "5m",
        f"Replication from {_NODE} to site {{{{ $labels.site }}}} is lagging",
        "Check that site's nodes and the bandwidth of the link. sadik doctor shows the backlog",
    ),
    Alert(
        "SadikHintsFull",
        "warning",
        "sadik_hints_bytes > 0.8 * sadik_hints_bytes_max",
        "5m",
        f"Hint storage on {_NODE} is nearly full",
        "Start the nodes that sadik hints lists, or raise --hint-bytes-max",
    ),
    Alert(
        "SadikHearsNobody",
        "warning",
        "sadik_gossip_age_seconds > 60",
        "5m",
        f"{_NODE} is receiving no gossip",
        "Check that the node can reach the --peer addresses of the other nodes",
    ),
    Alert(
        "SadikDataDoesNotMove",
        "warning",
        "sadik_move_partitions > 0 and changes(sadik_move_partitions[1h]) == 0",
        "1h",
        f"Rebalancing to {_NODE} has stalled",
        "Run sadik moves to see which node it is waiting for",
    ),
    Alert(
        "SadikClockAhead",
        "warning",
        f"sadik_clock_ahead_milliseconds > {_half('clock_offset_max_ms', 1)}",
        "5m",
        f"{_NODE} has seen a clock that is {{{{ $value }}}} ms ahead of its own",
        "Run NTP on all machines",
    ),
    Alert(
        "SadikCertificateEnds",
        "warning",
        f"sadik_certificate_end_timestamp_seconds - time() < {problems.CERTIFICATE_S}",
        "5m",
        f"The certificate of {_NODE} or of its CA expires in {{{{ $value | humanizeDuration }}}}",
        "Replace the certificate files. The node reloads them without a restart",
    ),
    Alert(
        "SadikLosesRecords",
        "warning",
        "increase(sadik_storage_corrupt_records_total[1h])"
        " + increase(sadik_exchange_keys_unreadable_total[1h])"
        " + increase(sadik_exchange_keys_given_up_total[1h]) > 0",
        "0m",
        f"{_NODE} has unreadable records",
        "Other replicas will repair them. Check the disk, and replace it if the errors continue",
    ),
    Alert(
        "SadikDiskFull",
        "warning",
        f"sadik_disk_free_bytes < {disk.SHARE_MIN} * sadik_disk_size_bytes"
        f" and sadik_disk_free_bytes < {disk.HEADROOM_BYTES} + sadik_storage_stored_bytes",
        "5m",
        f"The disk of {_NODE} is nearly full: {{{{ $value | humanize1024 }}}}B free",
        "Enlarge the disk, or add nodes with sadik join",
    ),
    Alert(
        "SadikDiskFills",
        "warning",
        "predict_linear(sadik_disk_free_bytes[6h], 2 * 86400) < 0"
        " and sadik_disk_free_bytes < 0.5 * sadik_disk_size_bytes",
        "1h",
        f"The disk of {_NODE} will be full within two days at the current rate",
        "Check what is growing. If it is Sadik's data, add nodes with sadik join",
    ),
    Alert(
        "SadikOverloaded",
        "warning",
        "sadik_flights_bytes > 0.8 * sadik_flights_bytes_max",
        "5m",
        f"{_NODE} is sending requests faster than other replicas can process them",
        "Use sadik doctor and sadik top to find a slow node or disk",
    ),
    Alert(
        "SadikLimitsReached",
        "warning",
        "sum by (of, limit) (rate(sadik_quota_refusals_total[5m])) > 0",
        "30m",
        "A {{ $labels.of }} has been at its {{ $labels.limit }} quota for 30 minutes",
        "Find it with sadik user list or sadik bucket show. Raise the quota, or reduce the load",
    ),
    Alert(
        "SadikSiblingsGrow",
        "warning",
        "delta(sadik_sibling_keys[1d]) > 1000",
        "1h",
        f"The number of keys with siblings on {_NODE} keeps growing",
        "An application is writing without the causal context returned by its read",
    ),
)


def alerts() -> str:
    """The rules, as Prometheus reads them. Texts are JSON, which is YAML, too."""
    lines = [
        "# Generated by `make docs`. In prometheus.yml: rule_files: [alerts.yml]",
        "groups:",
        "  - name: sadik",
    ]
    lines.append("    rules:")
    for one in ALERTS:
        lines += [
            f"      - alert: {one.name}",
            f"        expr: {json.dumps(one.expression)}",
            f"        for: {one.lasts}",
            f"        labels: {{severity: {one.severity}}}",
            "        annotations:",
            f"          summary: {json.dumps(one.summary)}",
            f"          description: {json.dumps(one.advice)}",
        ]
    return "\n".join([*lines, ""])


class Panel(NamedTuple):
    """One panel of the Grafana board.

    Attributes:
        unit: The unit by Grafana's name for it.
        queries: Expressions, by the legend of their lines.
    """

    title: str
    unit: str
    queries: dict[str, str]


def _p99(metric: str, *by: str) -> str:
    labels = ", ".join(["le", *by])
    return f"histogram_quantile(0.99, sum by ({labels}) (rate({metric}_bucket{_OURS}[$__rate_interval])))"


_OURS: Final = '{job=~"$job", instance=~"$instance"}'


def _where(condition: str) -> str:
    return _OURS.replace("}", f", {condition}}}")


_DATA: Final = _where('lane="data"')


def _of_node(function: str, metric: str) -> str:
    """One line for each node, however many processes it has."""
    return f"{function} by (instance) ({metric}{_OURS})"


def _rate(metric: str, *by: str, where: str = "") -> str:
    chosen = _where(where) if where else _OURS
    return f"sum by ({', '.join(by) or 'instance'}) (rate({metric}{chosen}[$__rate_interval]))"


ROWS: Final[dict[str, tuple[Panel, ...]]] = {
    "Clients": (
        Panel("Redis commands", "ops", {"{{instance}}": _rate("sadik_resp_commands_total")}),
        Panel("HTTP requests", "reqps", {"{{instance}}": _rate("sadik_http_requests_total")}),
        Panel(
            "p99 latency",
            "s",
            {
                "{{instance}} Redis": _p99("sadik_resp_request_seconds", "instance"),
                "{{instance}} HTTP": _p99("sadik_http_request_seconds", "instance"),
            },
        ),
        *(
            Panel(
                title,
                "ops",
                {
                    "{{instance}} {{code}}": _rate(
                        "sadik_client_errors_total", "instance", "code", where=where
                    )
                },
            )
            for title, where in (("Failed requests", 'cause="cluster"'), ("Other errors", 'cause!="cluster"'))
        ),
        Panel(
            "Operations without a quorum",
            "ops",
            {
                "{{instance}} {{outcome}}": _rate(
                    "sadik_quorum_operations_total", "instance", "outcome", where='outcome!="done"'
                )
            },
        ),
    ),
    "Caches and queues": (
        Panel("Hits and misses", "ops", {"{{outcome}}": _rate("sadik_resp_lookups_total", "outcome")}),
        Panel("Evicted keys", "ops", {"{{instance}}": _rate("sadik_evicted_keys_total")}),
        Panel("Longest queue", "none", {"{{instance}}": _of_node("max", "sadik_longest_queue_elements")}),
        Panel(
            "Maximum consumer group lag",
            "none",
            {"{{instance}}": _of_node("max", "sadik_greatest_group_lag_entries")},
        ),
        Panel("Limits reached", "ops", {"{{limit}}": _rate("sadik_limit_hits_total", "limit")}),
    ),
    "Cluster": (
        Panel("Reachable members", "none", {"{{instance}}": _of_node("min", "sadik_members_live")}),
        Panel("Pending hints", "none", {"for {{owner}}": f"sum by (owner) (sadik_hints_waiting{_OURS})"}),
        Panel(
            "Partitions left to rebalance", "none", {"{{instance}}": _of_node("sum", "sadik_move_partitions")}
        ),
        Panel(
            "Repairs",
            "ops",
            {
                "read repair": _rate("sadik_read_repairs_total", "job"),
                "anti-entropy": _rate("sadik_exchange_keys_repaired_total", "job"),
            },
        ),
        Panel(
            "Strongly consistent partitions",
            "none",
            {
                "{{instance}} leads": _of_node("sum", "sadik_exact_partitions_owned"),
                "{{instance}} without majority": _of_node("sum", "sadik_exact_partitions_without_majority"),
            },
        ),
        Panel("Leader changes", "ops", {"{{instance}}": _rate("sadik_exact_takeovers_total")}),
        Panel("Keys with siblings", "none", {"{{instance}}": _of_node("sum", "sadik_sibling_keys")}),
        Panel(
            "RTT between nodes",
            "s",
            {"{{instance}} to {{peer}}": f"max by (instance, peer) (sadik_link_round_trip_seconds{_DATA})"},
        ),
    ),
    "Nodes": (
        Panel("Records", "none", {"{{instance}}": _of_node("sum", "sadik_storage_keys")}),
        Panel("Data on disk", "bytes", {"{{instance}}": _of_node("sum", "sadik_storage_stored_bytes")}),
        Panel(
            "Free disk space",
            "percentunit",
            {
                "{{instance}}": " / ".join(
                    _of_node("min", f"sadik_disk_{it}_bytes") for it in ("free", "size")
                )
            },
        ),
        Panel("Memory", "bytes", {"{{instance}}": _of_node("sum", "sadik_memory_bytes")}),
        Panel("CPU", "percentunit", {"{{instance}}": _rate("process_cpu_seconds_total")}),
        Panel(
            "CPU of the busiest process",
            "percentunit",
            {"{{instance}}": f"max by (instance) (rate(process_cpu_seconds_total{_OURS}[$__rate_interval]))"},
        ),
        Panel("p99 fsync latency", "s", {"{{instance}}": _p99("sadik_storage_sync_seconds", "instance")}),
        Panel(
            "Time available for background work",
            "percentunit",
            {"{{instance}}": _of_node("min", "sadik_background_share")},
        ),
    ),
}

_SOURCE: Final = {"type": "prometheus", "uid": "${source}"}
_WIDTH, _HEIGHT = 8, 7


def board() -> str:
    """The board, as Grafana imports it."""
    panels: list[dict[str, Any]] = []
    top = 0
    for row, members in ROWS.items():
        at = {"x": 0, "y": top, "w": 24, "h": 1}
        panels.append({"id": len(panels) + 1, "type": "row", "title": row, "collapsed": False, "gridPos": at})
        top += 1
        for number, one in enumerate(members):
            place = {"x": number % 3 * _WIDTH, "y": top + number // 3 * _HEIGHT, "w": _WIDTH, "h": _HEIGHT}
            panels.append({"id": len(panels) + 1, **_panel(one), "gridPos": place})
        top += -(-len(members) // 3) * _HEIGHT
    document = {
        "title": "Sadik",
        "uid": "sadik",
        "schemaVersion": 39,
        "refresh": "10s",
        "time": {"from": "now-1h", "to": "now"},
        "templating": {
            "list": [
                {"name": "source", "label": "Prometheus", "type": "datasource", "query": "prometheus"},
                _variable("job", "label_values(sadik_ready, job)"),
                _variable("instance", 'label_values(sadik_ready{job=~"$job"}, instance)'),
            ]
        },
        "panels": panels,
    }
    return json.dumps(document, indent=1) + "\n"


def _panel(one: Panel) -> dict[str, Any]:
    return {
        "type": "timeseries",
        "title": one.title,
        "datasource": _SOURCE,
        "fieldConfig": {"defaults": {"unit": one.unit, "min": 0}, "overrides": []},
        "targets": [
            {"refId": chr(ord("A") + number), "datasource": _SOURCE, "expr": query, "legendFormat": legend}
            for number, (legend, query) in enumerate(one.queries.items())
        ],
    }


def _variable(name: str, query: str) -> dict[str, Any]:
    return {
        "name": name,
        "type": "query",
        "datasource": _SOURCE,
        "query": {"query": query, "refId": name},
        "definition": query,
        "refresh": 2,
        "includeAll": True,
        "multi": True,
        "allValue": ".*",
        "current": {"text": "All", "value": "$__all"},
    }
