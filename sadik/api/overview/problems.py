"""Finds a cluster's health problems in the reports of its nodes, and gives advice for each.

``overview.py`` calls ``find_problems``. Each check yields *findings*: tuples of level, text and advice.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, Final, NamedTuple

from sadik.api.overview.buckets import Findings
from sadik.api.overview.links import BrokenLinks, link_findings
from sadik.api.overview.resources import disk_findings, limit_findings, memory_findings, open_file_findings
from sadik.api.resp.cluster.port import machine_of
from sadik.commands.monitoring.client_errors import CLUSTER
from sadik.node.data.memory import FULL
from sadik.node.health import STOPPING_REASON
from sadik.plurals import counted, plural
from sadik.settings import Address

MIXED_VERSIONS_MS: Final = 3_600_000
"""Mixed versions cause a warning after this time. A rolling upgrade takes less."""
UNDELIVERED_MS: Final = 600_000
"""Hints for a node that is up cause a warning after this time."""
CERTIFICATE_S: Final = 14 * 86_400
"""A certificate that expires within this time causes a warning."""
_BACKLOG_HINTS: Final = 10_000
_PARTITIONS_SHOWN: Final = 8
_MINUTE_MS: Final = 60_000
_DAY_MS: Final = 86_400_000


class HealthLimits(NamedTuple):
    """The node's options that findings are measured against."""

    clock_offset_max_ms: int
    hint_age_ms: int
    horizon_ms: int


def find_problems(
    nodes: Sequence[Mapping[str, Any]],
    rebalancing: Mapping[str, Any],
    limits: HealthLimits,
    now_ms: int,
    replicas: int = 1,
    strong_buckets: Sequence[Mapping[str, Any]] = (),
    bucket_findings: Iterable[tuple[str, str, str]] = (),
    links: BrokenLinks = MappingProxyType({}),
    leaving: Collection[str] = (),
) -> list[dict[str, str]]:
    """The findings as ``{"level", "text", "advice"}``, the worst first.

    An ``error`` means that requests fail. A ``warning`` means that they may fail later.

    Args:
        nodes: The nodes, as the overview lists them.
        rebalancing: The answer of ``/v1/moves``.
        replicas: The number of replicas of each key.
        strong_buckets: The strongly consistent buckets, as the overview lists them.
        bucket_findings: The result of ``buckets.findings``.
        leaving: The nodes of the previous layout, while their data is being rebalanced.
    """
    reports = {node["node"]: node["report"] for node in nodes if node["report"] is not None}
    findings = [
        *_missing_majorities(strong_buckets),
        *_losses(strong_buckets),
        *_missing_quorums(nodes, reports),
        *memory_findings(reports),
        *_failures(reports),
        *_down_nodes(nodes, links, leaving, limits.horizon_ms, now_ms),
        *_processes(nodes, reports),
        *_refills(reports),
        *bucket_findings,
        *_shared_hosts(nodes, replicas),
        *link_findings(nodes, links),
        *_cluster_ports(nodes, reports),
        *_clocks(reports, limits.clock_offset_max_ms),
        *disk_findings(reports),
        *_hints(reports, limits.hint_age_ms, now_ms),
        *_versions(reports, now_ms),
        *open_file_findings(reports),
        *limit_findings(reports),
        *_missing_secrets(reports),
        *_certificates(reports, now_ms),
    ]
    if rebalancing["waits_for"]:
        text = f"Rebalancing is blocked: {rebalancing['waits_for']}"
        findings.append(
            (
                "warning",
                text,
                "Rebalancing resumes automatically once this is resolved. Monitor it with `sadik moves`. If "
                "the nodes that it needs are lost, run `sadik plan --revert`, with --force if necessary",
            )
        )
    findings.sort(key=lambda finding: finding[0])
    return [{"level": level, "text": text, "advice": advice} for level, text, advice in findings]


def _missing_majorities(strong_buckets: Sequence[Mapping[str, Any]]) -> Findings:
    """Report strongly consistent buckets without a majority, grouped by the affected partitions."""
    names: dict[tuple[int, ...], list[str]] = {}
    for bucket in strong_buckets:
        if bucket["without_majority"]:
            names.setdefault(tuple(bucket["without_majority"]), []).append(bucket["bucket"])
    for partitions, buckets in names.items():
        yield (
            "error",
            f"Strongly consistent {plural(len(buckets), 'bucket', 'buckets')} {_listed(buckets)} "
            f"{plural(len(buckets), 'has', 'have')} no majority in {_partitions(partitions)}",
            "Start the nodes that are down, or restore network connectivity. A partition that is new, or "
            "whose replicas have mostly lost their data, needs all nodes to be up. `sadik explain` shows a "
            "key's voters",
        )


def _losses(strong_buckets: Sequence[Mapping[str, Any]]) -> Findings:
    for bucket in strong_buckets:
        for kind, what in (
            ("emptied", "has lost all keys in {} because no replica had a copy"),
            ("salvaged", "may have lost acknowledged writes in {} because a majority of replicas lost data"),
        ):
            if kind in bucket:
                yield (
                    "warning",
                    f"Strongly consistent bucket {bucket['bucket']} {what.format(_partitions(bucket[kind]))}",
                    "Locks may have been granted twice, and counters may repeat values. Advance those "
                    "counters, and recover other keys with `sadik restore`. This warning clears after a day",
                )


def _partitions(numbers: Sequence[int]) -> str:
    labels = [str(number) for number in numbers[:_PARTITIONS_SHOWN]]
    if more := len(numbers) - len(labels):
        labels.append(f"{more} more")
    return f"{plural(len(labels), 'partition', 'partitions')} {_listed(labels)}"


def _missing_quorums(nodes: Sequence[Mapping[str, Any]], reports: Mapping[str, Any]) -> Findings:
    in_layout = {node["node"] for node in nodes if node["in_layout"]}
    if not in_layout:
        # ``cluster_refusals`` reports a missing layout.
        counted_nodes = set()
    elif in_layout.isdisjoint(reports):
        # No node of the layout responds, so use the reports of the other nodes.
        counted_nodes = set(reports)
    else:
        counted_nodes = in_layout
    refused = {name: _refused_shares(report) for name, report in reports.items() if name in counted_nodes}
    short = [name for name, shares in refused.items() if any(shares)]
    if short:
        reads, writes = (max(shares) for shares in zip(*refused.values(), strict=True))
        through = "" if len(short) == len(refused) else f" through {_listed(short)}"
        yield (
            "error",
            f"{_refusal_sentence(reads, writes)}{through}: too few replicas are up",
            "Start the nodes that are down, or restore network connectivity. See `sadik members`",
        )
    failed = [name for name, report in reports.items() if not report["status"]["writable"]]
    if failed:
        yield (
            "error",
            f"{_nodes(failed)} {plural(len(failed), 'is', 'are')} rejecting writes after a disk failure",
            "Check the disk and the node's log, then restart the node",
        )
    for name, report in reports.items():
        if (problem := report["status"].get("trouble")) == STOPPING_REASON:
            yield "warning", f"Node {name} is shutting down", "It exits after in-flight requests complete"
        elif problem and name not in failed and not problem.startswith(FULL):
            yield (
                "warning",
                f"Node {name} is forwarding writes to other coordinators: {problem.partition('; ')[0]}",
                "Free disk space, or synchronize its clock with NTP. It resumes coordinating automatically",
            )


def _refills(reports: Mapping[str, Any]) -> Findings:
    for name, report in reports.items():
        repair = report.get("repair", {})
        if not repair.get("complete", True) and repair["running"] and repair["keys_repaired"]:
            yield (
                "warning",
                f"Node {name} lost data and is rebuilding from its peers: {repair['partitions_done']} of "
                f"{repair['partitions_total']} partitions and {counted(repair['keys_repaired'], 'key')}",
                "The rebuild is automatic. Check `sadik can-stop` before stopping another node",
            )


def _failures(reports: Mapping[str, Any]) -> Findings:
    """The requests that the cluster could not serve. Nodes of earlier versions report only missed quorums."""
    codes: Counter[str] = Counter()
    through: dict[str, None] = {}
    for name, report in reports.items():
        for error in report["errors"]:
            # Clients wait for a node that starts. ``_missing_quorums`` names a node that still cannot serve.
            if error["cause"] == CLUSTER and error["code"] != "LOADING":
                codes[error["code"]] += error["count"]
                through[name] = None
    advice = "Clients received errors. Check for nodes that are down or slow, and read their logs"
    if set(codes) == {"BUSY"}:
        advice = (
            "The nodes rejected these requests because of overload. Clients should back off before they retry"
        )
    missed = sum(report["quorums"]["missed"] + report["quorums"]["refused"] for report in reports.values())
    if failed := codes.total():
        text = f"{counted(failed, 'request')} failed in the last minute on {_listed([*through])}"
        yield "error", f"{text}, with {_listed([code for code, _ in codes.most_common()])}", advice
    elif missed:
        yield "error", f"{counted(missed, 'request')} failed to reach a quorum in the last minute", advice


def _refused_shares(report: Mapping[str, Any]) -> tuple[float, float]:
    """The shares of all keys that cannot be read, and that cannot be written, through a node."""
    if health := report.get("health"):
        return health["reads_refused"], health["writes_refused"]
    # Earlier versions tell whether default quorums are met for every key.
    return (0.0, 0.0) if report["status"]["ready"] else (0.5, 0.5)


def _refusal_sentence(reads: float, writes: float) -> str:
    """A sentence that says whether some keys or all keys cannot be read or written."""
    if (reads < 1) == (writes < 1) and reads and writes:
        return "Some keys cannot be read or written" if reads < 1 else "No key can be read or written"
    parts = [(share, word) for share, word in ((reads, "read"), (writes, "written")) if share]
    parts.sort(reverse=True)
    clauses = [
        f"no key can be {word}" if share == 1 else f"some keys cannot be {word}" for share, word in parts
    ]
    text = ", and ".join(clauses)
    return text[0].upper() + text[1:]


def _down_nodes(
    nodes: Sequence[Mapping[str, Any]],
    links: BrokenLinks,
    leaving: Collection[str],
    horizon_ms: int,
    now_ms: int,
) -> Findings:
    down = [node["node"] for node in nodes if node["state"] != "alive" and not _down_processes(node)]
    in_layout = {node["node"] for node in nodes if node["in_layout"]}
    # Other nodes reach these, so a restart would not help.
    running = {name for ends, refusal in links.items() if not refusal for name in ends}
    # These have left the layout or never joined it. They store no writes, so their absence is no outage.
    spares = [name for name in down if name not in in_layout and name not in leaving]
    nodes = [node for node in nodes if node["node"] not in spares]
    if stopped := [name for name in spares if name not in running]:
        count = len(stopped)
        yield (
            "warning",
            f"{_nodes(stopped)} {plural(count, 'is', 'are')} down and not in the layout, but still "
            f"{plural(count, 'a member', 'members')}, which blocks bucket conversions",
            f"Run `sadik remove {' '.join(stopped)}`, or restart {plural(count, 'it', 'them')} to join later",
        )
    down = [name for name in down if name not in spares]
    sites: dict[str, list[str]] = {}
    for node in nodes:
        sites.setdefault(node["zone"], []).append(node["node"])
    for site, names in sites.items():
        if {*names} <= {*down}:
            down = [name for name in down if name not in names]
            steps = f"`sadik remove {' '.join(names)}`"
            if planned := [name for name in names if name in in_layout]:
                steps = f"`sadik leave {' '.join(planned)}`, commit, and run {steps}"
            yield (
                "warning",
                f"Site {site} is unreachable: {_listed(names)} {plural(len(names), 'is', 'are')} down or cut "
                "off",
                "Check the network to the site first. Its nodes may still be taking writes that no other "
                f"site has. Only if it is permanently lost, run {steps}",
            )
    if down := [name for name in down if name not in running]:
        command = "replace" if in_layout.intersection(down) else f"remove {' '.join(down)}"
        yield (
            "warning",
            f"{_nodes(down)} {plural(len(down), 'is', 'are')} down",
            f"Restart {plural(len(down), 'it', 'them')}. If a node is permanently lost, use "
            f"`sadik {command}`",
        )
    for node in nodes:
        if node["state"] == "alive" and node["missing"]:
            yield (
                "warning",
                f"Node {node['node']} is not reporting its status: {node['missing']}",
                "Check its log. It may be overloaded or running a different version",
            )
        away_ms = now_ms - node["since_ms"]
        if node["state"] == "dead" and away_ms > horizon_ms / 2:
            yield (
                "warning",
                f"Node {node['node']} has been down for {counted(away_ms // _DAY_MS, 'day')}. After "
                f"{counted(horizon_ms // _DAY_MS, 'day')} it cannot rejoin with its data",
                "Restart it now. After that deadline it must start with an empty data directory",
            )


def _down_processes(node: Mapping[str, Any]) -> list[str]:
    """The processes that are down on a node whose other processes are up."""
    processes = node.get("processes", ())
    down = [process["node"] for process in processes if process["state"] != "alive"]
    return down if len(down) < len(processes) else []


def _processes(nodes: Sequence[Mapping[str, Any]], reports: Mapping[str, Any]) -> Findings:
    for node in nodes:
        if down := _down_processes(node):
            count = len(node["processes"])
            yield (
                "warning",
                f"Node {node['node']} is missing {len(down)} of its {count} processes: {_listed(down)}",
                "The node restarts its processes automatically and logs why they exited. A node with a new "
                f"data directory needs --processes {count}",
            )
    for name, report in reports.items():
        if reason := report.get("processes_wait"):
            yield (
                "warning",
                f"Node {name} is waiting to change its process count: {reason}",
                "The node keeps serving with its current processes and continues once this is resolved",
            )


def _shared_hosts(nodes: Sequence[Mapping[str, Any]], replicas: int) -> Findings:
    """Warn if replicas share a host, and would be lost together."""
    by_host: dict[str, list[str]] = {}
    for node in nodes:
        if node["in_layout"]:
            by_host.setdefault(node["host"], []).append(node["node"])
    count = sum(map(len, by_host.values()))
    shared = [f"{_listed(names)} on {host}" for host, names in by_host.items() if len(names) > 1]
    if shared and len(by_host) < min(replicas, count):
        yield (
            "warning",
            f"Replicas of the same keys share a host: {'; '.join(shared)}",
            "Add nodes on other machines. If these nodes are already on separate machines, set --host-label",
        )


def _cluster_ports(nodes: Sequence[Mapping[str, Any]], reports: Mapping[str, Any]) -> Findings:
    """Nodes that other nodes leave out of their maps of Redis Cluster."""
    machines = {machine_of(Address.parse_peer(node["peer"])) for node in nodes if node.get("peer")} - {""}
    local = [name for name, report in reports.items() if report.get("resp_cluster_is_local")]
    if local and len(machines) > 1:
        yield (
            "warning",
            f"The Redis Cluster port of {_listed(local)} is bound to loopback, so other machines cannot "
            "reach it",
            "Set --resp-cluster to an address that clients can reach. Setting only --resp disables this port",
        )
    by_address: dict[str, list[str]] = {}
    for name, report in reports.items():
        if report.get("resp_cluster") and name not in local:
            by_address.setdefault(report["resp_cluster"], []).append(name)
    for address, names in by_address.items():
        if len(names) > 1:
            yield (
                "warning",
                f"{_nodes(names)} advertise the same address to Redis Cluster clients: {address}",
                "Give each node a unique address with --resp-cluster or --resp-cluster-advertise",
            )


def _clocks(reports: Mapping[str, Any], offset_max_ms: int) -> Findings:
    offsets = sorted((report["clock_offset_ms"], name) for name, report in reports.items())
    if offsets and (apart_ms := offsets[-1][0] - offsets[0][0]) > offset_max_ms / 2:
        level = "error" if apart_ms > offset_max_ms else "warning"
        yield (
            level,
            f"Clock skew: {offsets[-1][1]} is {apart_ms} ms ahead of {offsets[0][1]}. Above {offset_max_ms} "
            "ms, nodes reject each other's writes",
            "Run NTP on all machines",
        )


def _hints(reports: Mapping[str, Any], age_max_ms: int, now_ms: int) -> Findings:
    since: dict[str, int] = {}
    counts: Counter[str] = Counter()
    for report in reports.values():
        for share in report["hints"]["owners"]:
            since[share["owner"]] = min(since.get(share["owner"], now_ms), share["oldest_ms"])
            counts[share["owner"]] += share.get("hints", 0)
    for owner, oldest_ms in since.items():
        if now_ms - oldest_ms > age_max_ms / 2:
            waited, most = ((now_ms - oldest_ms) // _MINUTE_MS, age_max_ms // _MINUTE_MS)
            yield (
                "warning",
                f"Hints for node {owner} have been pending for {waited} min and expire after {most} min",
                f"Start {owner}. If hints have expired, run `sadik repair --all` to sync the missed writes",
            )
        elif owner in reports and now_ms - max(oldest_ms, reports[owner]["started_ms"]) > UNDELIVERED_MS:
            yield (
                "warning",
                f"Node {owner} is up but is not accepting its hints",
                "Check its log for the cause, such as a full disk or clock skew",
            )
        elif owner in reports and counts[owner] > _BACKLOG_HINTS:
            yield (
                "warning",
                f"Node {owner} is catching up on a backlog of {counted(counts[owner], 'hint')}",
                "Delivery is automatic. Check `sadik can-stop` before stopping another node",
            )


def _versions(reports: Mapping[str, Any], now_ms: int) -> Findings:
    builds = sorted({(report["version"], report["build"]) for report in reports.values()})
    counts = Counter(version for version, _ in builds)
    versions = [f"{version} (build {build})" if counts[version] > 1 else version for version, build in builds]
    if (
        len(versions) > 1
        and now_ms - max(report["started_ms"] for report in reports.values()) > MIXED_VERSIONS_MS
    ):
        yield (
            "warning",
            f"Nodes run different versions: {_listed(versions)}",
            "Finish the rolling upgrade. Check `sadik can-stop` before stopping each node",
        )


def _missing_secrets(reports: Mapping[str, Any]) -> Findings:
    names = [name for name, report in reports.items() if report.get("is_open")]
    if names:
        yield (
            "warning",
            f"Authentication is disabled on {_listed(names)}: anyone who can connect can read and write",
            "Start all nodes with the same --secret-file and without --insecure, and give clients the secret",
        )


def _certificates(reports: Mapping[str, Any], now_ms: int) -> Findings:
    left_ms = {
        name: report["certificate_ends_ms"] - now_ms
        for name, report in reports.items()
        if report.get("certificate_ends_ms") is not None
    }
    advice = "Replace the certificate files. Nodes reload them without a restart"
    if ended := [name for name, left in left_ms.items() if left <= 0]:
        yield "error", f"The certificate of {_listed(ended)} has expired: clients and peers reject it", advice
    if ending := [name for name, left in left_ms.items() if 0 < left < CERTIFICATE_S * 1000]:
        days = min(left_ms[name] for name in ending) // _DAY_MS
        when = f"in {counted(days, 'day')}" if days else "within a day"
        yield "warning", f"The certificate of {_listed(ending)} expires {when}", advice


def _nodes(names: Sequence[str]) -> str:
    return f"{plural(len(names), 'Node')} {_listed(names)}"


def _listed(names: Sequence[str]) -> str:
    return " and ".join(filter(None, (", ".join(names[:-1]), names[-1])))
