"""The alert rules and the Grafana dashboard query metrics that exist, and the rules fire when they should."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path
from typing import Any, Final

import pytest

from docs import monitoring
from tests.system.conftest import needs
from tests.system.pinned_metrics import pinned_metrics

DOCS: Final = Path(__file__).resolve().parent.parent / "docs"
STANDARD_METRICS: Final = ("process_resident_memory_bytes", "process_cpu_seconds_total")
"""Metrics that prometheus_client adds to those of Sadik."""
SCRAPE_LABELS: Final = {"job", "instance", "cluster", "namespace", "le"}

EXPRESSIONS: Final = [
    *(alert.expression for alert in monitoring.ALERTS),
    *(query for row in monitoring.ROWS.values() for panel in row for query in panel.queries.values()),
]

FAILED: Final = 'sadik_client_errors_total{cause="cluster", code="UNAVAILABLE"}'
REFUSED: Final = 'sadik_client_errors_total{cause="request", code="CROSSSLOT"}'
# Samples a minute apart, in the notation of promtool: start, step, how many more.
HEALTHY: Final = {
    "up": "1x180",
    "sadik_ready": "1x180",
    FAILED: "0+1x100 100x80",
    REFUSED: "0x170 0+1x10",
    'sadik_client_errors_total{cause="protocol", code="MOVED"}': "0+60x180",
    "sadik_storage_writable": "1x180",
    "sadik_disk_free_bytes": "60000000000x180",
    "sadik_disk_size_bytes": "100000000000x180",
    "sadik_storage_stored_bytes": "10000000000x180",
    "sadik_memory_bytes": "500x180",
    "sadik_memory_max_bytes": "1000x180",
    "sadik_memory_full": "0x180",
    "sadik_members": "3x180",
    "sadik_members_live": "3x180",
    'sadik_hints_age_seconds{owner="n3"}': "60x180",
    'sadik_site_lag_seconds{site="nyc"}': "1x180",
    "sadik_hints_bytes": "1000x180",
    "sadik_hints_bytes_max": "1000000x180",
    "sadik_gossip_age_seconds": "1x180",
    "sadik_move_partitions": "0x180",
    "sadik_clock_ahead_milliseconds": "2x180",
    "sadik_certificate_end_timestamp_seconds": "31536000x180",
    "sadik_storage_corrupt_records_total": "5x180",
    "sadik_exchange_keys_unreadable_total": "0x180",
    "sadik_exchange_keys_given_up_total": "0x180",
    "sadik_flights_bytes": "1000x180",
    "sadik_flights_bytes_max": "1000000x180",
    "sadik_sibling_keys": "10x180",
    "sadik_exact_partitions_without_majority": "0x179 5",
    "sadik_exact_salvaged_partitions_total": "3x180",
    'sadik_quota_refusals_total{of="user", limit="requests"}': "5x180",
}
FAULTS: Final = {
    "SadikCannotServe": {"sadik_ready": "0x180"},
    "SadikRequestsFail": {FAILED: "0+1x180"},
    "SadikRequestsHaveFailed": {FAILED: "0x175 1x5"},
    "SadikRequestsAreRefused": {REFUSED: "0+1x180"},
    "SadikExactWithoutMajority": {"sadik_exact_partitions_without_majority": "5x180"},
    "SadikExactSalvaged": {"sadik_exact_salvaged_partitions_total": "_x170 4x10"},
    "SadikRefusesWrites": {"sadik_storage_writable": "0x180"},
    "SadikMemoryFull": {"sadik_memory_full": "1x180"},
    "SadikMemoryNearlyFull": {"sadik_memory_bytes": "900x180"},
    "SadikMemberDown": {"sadik_members_live": "2x180"},
    "SadikHintsExpire": {'sadik_hints_age_seconds{owner="n3"}': "0+60x180"},
    "SadikSiteLags": {'sadik_site_lag_seconds{site="nyc"}': "0+60x180"},
    "SadikHintsFull": {"sadik_hints_bytes": "900000x180"},
    "SadikProcessDown": {"sadik_processes": "4x180", "sadik_processes_live": "3x180"},
    "SadikHearsNobody": {"sadik_gossip_age_seconds": "0+60x180"},
    "SadikDataDoesNotMove": {"sadik_move_partitions": "7x180"},
    "SadikClockAhead": {"sadik_clock_ahead_milliseconds": "400x180"},
    "SadikCertificateEnds": {"sadik_certificate_end_timestamp_seconds": "864000x180"},
    "SadikLosesRecords": {"sadik_exchange_keys_unreadable_total": "0x170 1x10"},
    "SadikDiskFull": {"sadik_disk_free_bytes": "9000000000x180"},
    "SadikDiskFills": {"sadik_disk_free_bytes": "49000000000-60000000x180"},
    "SadikOverloaded": {"sadik_flights_bytes": "900000x180"},
    "SadikLimitsReached": {
        'sadik_quota_refusals_total{of="user", limit="requests"}': "5+60x180",
        'sadik_client_errors_total{cause="request", code="THROTTLED"}': "5+60x180",
    },
    "SadikSiblingsGrow": {"sadik_sibling_keys": "10+100x180"},
}

# The samples of a target's ``up``, and of its own metrics with {0} for their value.
RUNS: Final = ("1x30", "{0}x30")
STOPS: Final = ("1x9 0x20", "{0}x9 stale")
VANISHES: Final = ("1x9 stale", "{0}x9 stale")
APPEARS: Final = ("_x10 1x20", "_x10 {0}x20")
NEVER_ANSWERS: Final = ("0x30", "_x30")


def labelled(name: str, labels: str, values: str) -> dict[str, str]:
    """An input series of promtool, with the labels of its target."""
    series = name.replace("{", f"{{{labels}, ") if "{" in name else f"{name}{{{labels}}}"
    return {"series": series, "values": values}


def targets(labels: str, *lifecycles: tuple[str, str], members: int = 3) -> list[dict[str, str]]:
    """The series of nodes with two processes each."""
    series = []
    for number, (up, own) in enumerate(lifecycles, 1):
        target = f'{labels}, instance="db{number}"'
        series.append(labelled("up", target, up))
        for process in (f'{target}, process="1"', f'{target}, process="2"'):
            series.append(labelled("sadik_ready", process, own.format(1)))
            series.append(labelled("sadik_members", process, own.format(members)))
    return series


JOB: Final = re.findall(r"job_name: (\S+)", (DOCS / "metrics.md").read_text())[0]
SADIK, EU, PODS = f'job="{JOB}"', f'job="{JOB}", cluster="eu"', 'job="pods", namespace="shop"'
NEIGHBOURS: Final = [
    *targets(f'job="{JOB}", cluster="us"', RUNS, RUNS, RUNS),
    labelled("up", f'{PODS}, instance="web"', "1x30"),
    labelled("up", f'{PODS}, instance="mail"', "0x30"),
]
"""A healthy cluster, and targets of other programs."""
OUTAGES: Final = {
    "healthy": (NEIGHBOURS + targets(PODS, RUNS, RUNS, RUNS), []),
    "all nodes stop": (targets(SADIK, STOPS, STOPS, STOPS), [("SadikClusterDown", SADIK)]),
    "the token was never right": (targets(SADIK, *[NEVER_ANSWERS] * 3), [("SadikClusterDown", SADIK)]),
    "all targets vanish": (targets(SADIK, *[VANISHES] * 3), [("SadikClusterAbsent", SADIK)]),
    "there never were targets": (NEIGHBOURS[-2:], [("SadikClusterAbsent", "")]),
    "one of two clusters stops": (NEIGHBOURS + targets(EU, STOPS, STOPS), [("SadikClusterDown", EU)]),
    "one of two clusters vanishes": (NEIGHBOURS + targets(EU, VANISHES), [("SadikClusterAbsent", EU)]),
    "pods of a shared job stop": (NEIGHBOURS + targets(PODS, STOPS, STOPS), [("SadikClusterDown", PODS)]),
    "pods of a shared job vanish": (NEIGHBOURS + targets(PODS, VANISHES), [("SadikClusterAbsent", PODS)]),
    "one node stops": (targets(SADIK, RUNS, RUNS, STOPS), [("SadikNodeDown", f'{SADIK}, instance="db3"')]),
    "one target vanishes": (targets(SADIK, RUNS, RUNS, VANISHES), [("SadikNodeAbsent", SADIK)]),
    "a pod gets a new address": (targets(SADIK, RUNS, RUNS, VANISHES, APPEARS), []),
    "a node is decommissioned": (targets(SADIK, RUNS, RUNS, VANISHES, members=2), []),
    "a job covers one site": (targets(SADIK, RUNS, RUNS, members=6), []),
}
"""Input series, and the alerts that they must fire, each with its labels."""


@pytest.mark.parametrize("expression", EXPRESSIONS)
def test_metrics_and_labels_exist(expression: str) -> None:
    """A misspelt name gives no data, and an alert that never fires."""
    known = {name: metric.labels for name, metric in pinned_metrics().items()}
    found = re.findall(r"(\w+_\w+)(?:\{([^}]*)\})?(?=[\[\s)]|$)", expression)
    names = [name for name, _ in found if name.startswith(("sadik_", "process_"))]
    assert names
    labels: set[str] = set()
    for name in names:
        plain = name if name in known else name.removesuffix("_bucket")
        assert plain in known or plain in STANDARD_METRICS, name
        labels |= known.get(plain, set())
    asked = {label for _, selector in found for label in re.findall(r"(\w+)\s*[=!]", selector)}
    asked |= {label for group in re.findall(r"by \(([^)]*)\)", expression) for label in group.split(", ")}
    assert asked <= labels | SCRAPE_LABELS


def test_metrics_in_the_manual_exist() -> None:
    pages = ("metrics.md", "operations.md", "security.md", "sites.md", "troubleshooting.md")
    named = {name for page in pages for name in re.findall(r"`(sadik_\w+)", (DOCS / page).read_text())}
    assert named
    assert named <= pinned_metrics().keys()


def test_dashboard_panels_fit_the_grid_without_overlap() -> None:
    board = json.loads(monitoring.board())
    cells = [
        (x, y)
        for at in (panel["gridPos"] for panel in board["panels"])
        for x in range(at["x"], at["x"] + at["w"])
        for y in range(at["y"], at["y"] + at["h"])
    ]
    assert len(cells) == len(set(cells))
    assert max(x for x, _ in cells) == 23


def promtool(*arguments: str) -> None:
    result = subprocess.run(["promtool", *arguments], capture_output=True, text=True, timeout=60)
    assert result.returncode == 0, result.stdout + result.stderr


def run_rule_tests(tests: list[dict[str, Any]], directory: Path, every: str = "1m") -> None:
    rules = str(DOCS / "deploy" / "alerts.yml")
    (directory / "tests.yml").write_text(
        json.dumps({"rule_files": [rules], "evaluation_interval": every, "tests": tests})
    )
    promtool("test", "rules", str(directory / "tests.yml"))


@needs("promtool")
def test_prometheus_accepts_all_expressions(tmp_path: Path) -> None:
    promtool("check", "rules", str(DOCS / "deploy" / "alerts.yml"))
    queries = [query.replace("$__rate_interval", "5m") for query in EXPRESSIONS]
    rules = [{"record": f"query:{number}", "expr": query} for number, query in enumerate(queries)]
    (tmp_path / "board.yml").write_text(json.dumps({"groups": [{"name": "board", "rules": rules}]}))
    promtool("check", "rules", str(tmp_path / "board.yml"))


@needs("promtool")
def test_each_alert_fires_for_its_fault_alone(tmp_path: Path) -> None:
    """The rules see three hours of samples. No alert fires for a healthy node."""
    absences = {alert for _, alerts in OUTAGES.values() for alert, _ in alerts}
    assert FAULTS.keys() | absences == {alert.name for alert in monitoring.ALERTS}
    tests: list[dict[str, Any]] = []
    for fault, samples in {"": {}, **FAULTS}.items():
        series = [labelled(name, 'job="sadik"', values) for name, values in {**HEALTHY, **samples}.items()]
        tests.append(
            {
                "name": fault or "all is well",
                "interval": "1m",
                "input_series": series,
                "promql_expr_test": [
                    {
                        "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
                        "eval_time": "3h",
                        "exp_samples": [{"labels": f'{{alertname="{fault}"}}', "value": 1}] if fault else [],
                    }
                ],
            }
        )
    run_rule_tests(tests, tmp_path, every="30m")


@needs("promtool")
def test_absent_nodes_and_clusters_are_reported(tmp_path: Path) -> None:
    tests = [
        {
            "name": name,
            "interval": "1m",
            "input_series": series,
            "promql_expr_test": [
                {
                    "expr": "group without (alertstate, severity) (ALERTS{alertstate='firing'})",
                    "eval_time": "30m",
                    "exp_samples": [
                        {"labels": f'{{alertname="{alert}", {labels}}}', "value": 1}
                        for alert, labels in alerts
                    ],
                }
            ],
        }
        for name, (series, alerts) in OUTAGES.items()
    ]
    run_rule_tests(tests, tmp_path, every="5m")


@needs("promtool")
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_rolling_restart_fires_nothing_critical(nodes: int, tmp_path: Path) -> None:
    """Each node is down for two minutes. It then rejects clients for a minute, and its counters reset."""
    series = []
    for number in range(nodes):
        target, before = f'{SADIK}, instance="db{number}"', f"x{5 + 4 * number}"
        samples = {
            "up": f"1{before} 0 0 1x30",
            "sadik_ready": f"1{before} stale _ 0 1x29",
            "sadik_storage_writable": f"1{before} stale _ 1x30",
            "sadik_exact_partitions_without_majority": f"0{before} stale _ 64 0x29",
            "sadik_exact_salvaged_partitions_total": f"0{before} stale _ 0x30",
            'sadik_client_errors_total{cause="cluster", code="LOADING"}': f"9{before} stale _ 0 5x29",
        }
        series += [labelled(name, target, values) for name, values in samples.items()]
    fired = 'count_over_time(ALERTS{alertstate="firing", severity="critical"}[30m])'
    check = {"expr": fired, "eval_time": "30m", "exp_samples": []}
    run_rule_tests([{"interval": "1m", "input_series": series, "promql_expr_test": [check]}], tmp_path)
