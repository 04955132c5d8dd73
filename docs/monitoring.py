"""Alert rules for Prometheus and a board for Grafana, by the metrics of a node; ``make docs`` writes them.

Thresholds that follow from an option are those of its default.
"""

from __future__ import annotations

import json
from typing import Any, Final, NamedTuple

from sadik.api import disk
from sadik.api.overview import troubles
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

ALERTS: Final = (
    Alert(
        "SadikCannotServe",
        "critical",
        "sadik_ready == 0",
        "2m",
        f"{_NODE} cannot read or write some keys: too few replicas are up, or the node is in trouble",
        "sadik doctor",
    ),
    Alert(
        "SadikRequestsFail",
        "critical",
        f"sum by (instance, code) (rate({_FAILURES}[2m])) > 0",
        "5m",
        f"Requests through {_NODE} keep failing with {_CODE}",
        "Look for nodes that are down or slow: sadik doctor",
    ),
    Alert(
        "SadikRequestsHaveFailed",
        "warning",
        f"sum by (instance, code) (increase({_FAILURES}[10m])) > 0"
        ' unless on (instance, code) ALERTS{alertname="SadikRequestsFail", alertstate="firing"}',
        "0m",
        f"Some requests through {_NODE} have failed with {_CODE}",
        "The dashboard shows when, and which nodes went down. A write that failed may have been applied",
    ),
    Alert(
        "SadikRequestsAreRefused",
        "warning",
        # SadikLimitsReached is about the other two codes.
        "sum by (instance, code)"
        ' (rate(sadik_client_errors_total{cause="request", code!~"QUOTA|THROTTLED"}[10m])) > 0',
        "30m",
        f"Clients of {_NODE} have got {_CODE} for half an hour",
        "Some program sends requests that are wrong or forbidden. Its log has the text of the error",
    ),
    Alert(
        "SadikExactWithoutMajority",
        "critical",
        "sum by (instance) (sadik_exact_partitions_without_majority) > 0",
        "2m",
        f"{{{{ $value }}}} exact partitions of {_NODE} have no majority, and refuse requests",
        "Start the nodes that are down, or repair the network: sadik doctor names the partitions",
    ),
    Alert(
        "SadikExactSalvaged",
        "critical",
        # A node may salvage before its first scrape, and increase() would not see that.
        "increase(sadik_exact_salvaged_partitions_total[1h]) > 0"
        " or (sadik_exact_salvaged_partitions_total > 0"
        " unless sadik_exact_salvaged_partitions_total offset 1h)",
        "0m",
        f"{_NODE} has salvaged exact partitions, which may lack acknowledged writes",
        "Most of their replicas have lost data. The node's log names the bucket. Check its keys",
    ),
    Alert(
        "SadikRefusesWrites",
        "critical",
        "sadik_storage_writable == 0",
        "0m",
        f"{_NODE} refuses writes because its disk has failed",
        "Look at the disk and the node's log, then start the node again",
    ),
    Alert(
        "SadikMemoryFull",
        "critical",
        "max by (instance) (sadik_memory_full) == 1",
        "1m",
        f"{_NODE} refuses writes that add data, because its memory is full",
        "Delete keys, raise --memory-max, or add nodes",
    ),
    Alert(
        "SadikMemoryNearlyFull",
        "warning",
        f"sum by (instance) (sadik_memory_bytes) > {troubles.MEMORY_SHARE}"
        " * min by (instance) (sadik_memory_max_bytes > 0)",
        "10m",
        f"{_NODE} has little memory left",
        "Delete keys, raise --memory-max, or add nodes",
    ),
    Alert(
        "SadikMemberDown",
        "warning",
        "sadik_members - sadik_members_live > 0",
        "10m",
        f"{_NODE} does not reach {{{{ $value }}}} of the members",
        "Start them again, or replace them: sadik members. If only some nodes say so, the network is cut",
    ),
    Alert(
        "SadikProcessDown",
        "warning",
        "max by (instance) (sadik_processes - sadik_processes_live) > 0",
        "5m",
        f"{_NODE} lacks {{{{ $value }}}} of its processes",
        "The node's log says why they end: sadik members --wide",
    ),
    Alert(
        "SadikHintsExpire",
        "warning",
        f"max by (owner) (sadik_hints_age_seconds) > {_half('hint_age_ms', 1000)}",
        "5m",
        "{{ $labels.owner }} has been down for so long that its hints expire soon",
        "Start it again, or replace it",
    ),
    Alert(
        "SadikHintsFull",
        "warning",
        "sadik_hints_bytes > 0.8 * sadik_hints_bytes_max",
        "5m",
        f"{_NODE} has little room left for hints",
        "Start the nodes that they wait for (sadik hints), or raise --hint-bytes-max",
    ),
    Alert(
        "SadikHearsNobody",
        "warning",
        "sadik_gossip_age_seconds > 60",
        "5m",
        f"{_NODE} hears nothing from other nodes",
        "Look at the network: the node must reach the --peer addresses of the others",
    ),
    Alert(
        "SadikDataDoesNotMove",
        "warning",
        "sadik_move_partitions > 0 and changes(sadik_move_partitions[1h]) == 0",
        "1h",
        f"{_NODE} does not get the data that the layout gives it",
        "sadik moves says which node it waits for",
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
        f"sadik_certificate_end_timestamp_seconds - time() < {troubles.CERTIFICATE_S}",
        "5m",
        f"The certificate of {_NODE} or of its CA ends in {{{{ $value | humanizeDuration }}}}",
        "Replace the files. The node takes them without a restart",
    ),
    Alert(
        "SadikLosesRecords",
        "warning",
        "increase(sadik_storage_corrupt_records_total[1h])"
        " + increase(sadik_exchange_keys_unreadable_total[1h])"
        " + increase(sadik_exchange_keys_given_up_total[1h]) > 0",
        "0m",
        f"{_NODE} has records that it cannot read",
        "Other replicas repair them. Check the disk, and replace it if there are more",
    ),
    Alert(
        "SadikDiskFull",
        "warning",
        f"sadik_disk_free_bytes < {disk.SHARE_MIN} * sadik_disk_size_bytes"
        f" and sadik_disk_free_bytes < {disk.ROOM_BYTES} + sadik_storage_stored_bytes",
        "5m",
        f"The disk of {_NODE} is nearly full: {{{{ $value | humanize1024 }}}}B are left",
        "Give it a larger disk, or add nodes: sadik join moves data to them",
    ),
    Alert(
        "SadikDiskFills",
        "warning",
        "predict_linear(sadik_disk_free_bytes[6h], 2 * 86400) < 0"
        " and sadik_disk_free_bytes < 0.5 * sadik_disk_size_bytes",
        "1h",
        f"The disk of {_NODE} will be full within two days, if it fills as in the last hours",
        "Look at what grows there. If it is Sadik's data, add nodes: sadik join",
    ),
    Alert(
        "SadikOverloaded",
        "warning",
        "sadik_flights_bytes > 0.8 * sadik_flights_bytes_max",
        "5m",
        f"{_NODE} sends more to other replicas than they take",
        "Look for a slow node or disk: sadik doctor, sadik top",
    ),
    Alert(
        "SadikLimitsReached",
        "warning",
        "sum by (of, limit) (rate(sadik_quota_refusals_total[5m])) > 0",
        "30m",
        "A {{ $labels.of }} has been at its limit of {{ $labels.limit }} for half an hour",
        "Find it by sadik user list or sadik bucket show. Raise the limit, or let the clients wait",
    ),
    Alert(
        "SadikSiblingsGrow",
        "warning",
        "delta(sadik_sibling_keys[1d]) > 1000",
        "1h",
        f"{_NODE} has more and more keys with siblings",
        "Some program writes without the context that its read returned",
    ),
)


def alerts() -> str:
    """The rules, as Prometheus reads them. Texts are JSON, which is YAML, too."""
    lines = [
        "# Made by `make docs`. In prometheus.yml: rule_files: [alerts.yml]",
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
            "p99",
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
            "Greatest lag of a group",
            "none",
            {"{{instance}}": _of_node("max", "sadik_greatest_group_lag_entries")},
        ),
        Panel("Limits that were hit", "ops", {"{{limit}}": _rate("sadik_limit_hits_total", "limit")}),
    ),
    "Cluster": (
        Panel(
            "Members that each node reaches", "none", {"{{instance}}": _of_node("min", "sadik_members_live")}
        ),
        Panel("Hints that wait", "none", {"for {{owner}}": f"sum by (owner) (sadik_hints_waiting{_OURS})"}),
        Panel(
            "Partitions yet to be copied", "none", {"{{instance}}": _of_node("sum", "sadik_move_partitions")}
        ),
        Panel(
            "Repaired",
            "ops",
            {
                "by reads": _rate("sadik_read_repairs_total", "job"),
                "by exchange": _rate("sadik_exchange_keys_repaired_total", "job"),
            },
        ),
        Panel(
            "Exact partitions",
            "none",
            {
                "{{instance}} owns": _of_node("sum", "sadik_exact_partitions_owned"),
                "{{instance}} without majority": _of_node("sum", "sadik_exact_partitions_without_majority"),
            },
        ),
        Panel("Takeovers of exact partitions", "ops", {"{{instance}}": _rate("sadik_exact_takeovers_total")}),
        Panel("Keys with siblings", "none", {"{{instance}}": _of_node("sum", "sadik_sibling_keys")}),
        Panel(
            "Round trip between nodes",
            "s",
            {"{{instance}} to {{peer}}": f"max by (instance, peer) (sadik_link_round_trip_seconds{_DATA})"},
        ),
    ),
    "Nodes": (
        Panel("Records", "none", {"{{instance}}": _of_node("sum", "sadik_storage_keys")}),
        Panel("Files", "bytes", {"{{instance}}": _of_node("sum", "sadik_storage_stored_bytes")}),
        Panel(
            "Disk left",
            "percentunit",
            {
                "{{instance}}": " / ".join(
                    _of_node("min", f"sadik_disk_{it}_bytes") for it in ("free", "size")
                )
            },
        ),
        Panel("Memory", "bytes", {"{{instance}}": _of_node("sum", "sadik_memory_bytes")}),
        Panel("Processor", "percentunit", {"{{instance}}": _rate("process_cpu_seconds_total")}),
        Panel(
            "Busiest process",
            "percentunit",
            {"{{instance}}": f"max by (instance) (rate(process_cpu_seconds_total{_OURS}[$__rate_interval]))"},
        ),
        Panel("p99 of syncs to disk", "s", {"{{instance}}": _p99("sadik_storage_sync_seconds", "instance")}),
        Panel(
            "Time left to background work",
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
