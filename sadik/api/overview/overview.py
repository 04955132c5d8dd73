"""Builds the cluster overview: each node's report, the totals, and the nodes that did not respond.

The node that is asked (``/v1/overview``) sends OVERVIEW to every member, and each replies with its
``NodeReport``. The overview and the node's own report are cached for a second, because many people may watch
the cluster at once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from types import NoneType
from typing import Any, Final

import msgspec

from sadik.api.disk import Disk
from sadik.api.full_node import FullNode
from sadik.api.logs import LogEvent
from sadik.api.overview.buckets import (
    conflict_findings,
    conversion_findings,
    findings,
    oversized_findings,
    together_of,
)
from sadik.api.overview.events import events_of
from sadik.api.overview.file_access import FileAccessCheck, file_access_findings, probe_findings
from sadik.api.overview.history import RecentHistory
from sadik.api.overview.keys import keys_of
from sadik.api.overview.links import broken_links
from sadik.api.overview.problems import HealthLimits, find_problems
from sadik.api.overview.recent import CounterSampler
from sadik.api.overview.refusals import cluster_refusals, node_refusals
from sadik.api.overview.report import NodeReport, report
from sadik.api.overview.sites import site_findings, sites_of
from sadik.api.overview.summary import Predictions, report_document, strong_buckets, total
from sadik.api.overview.usage import bucket_documents, queue_documents
from sadik.api.overview.whole_reports import whole_entries
from sadik.api.resp.cluster.port import ClusterPort
from sadik.comms.endpoint import Endpoint
from sadik.comms.messages import Kind
from sadik.env.clock import Clock
from sadik.env.slow_links import read_plan
from sadik.errors import ProtocolError, SadikError
from sadik.features.access.quotas import Quota
from sadik.ids import NodeId, node_of
from sadik.members.layout import STEP_NAMES
from sadik.metrics.instruments import HistogramChild

SHARED_NS: Final = 1_000_000_000
TIMEOUT_MS: Final = 1000
"""On a fast link a node that takes longer counts as not answering, so it cannot stall the dashboard."""
_TERMINATING_NS: Final = 15_000_000_000
"""An announced stop expires after this time, unless the waiting hook renews it."""


class OverviewReply(msgspec.Struct, frozen=True, array_like=True):
    """The reply to OVERVIEW: the node's current time, and its report, which may be a second old."""

    wall_ms: int
    report: NodeReport


class _MissingReport(msgspec.Struct, frozen=True):
    """The reason why a node's report is missing."""

    reason: str


class OverviewService:
    """Serves this node's report to its peers, and gathers their reports into the overview.

    Attributes:
        history: The last hour of the cluster.

    Args:
        requests, errors: The latency histograms and the error counts that ``CounterSampler`` reads.
        disk: Looks at the disk of the data directory; None without one.
        events: This node's log events, the oldest first.
        certificate_ends_ms: Tells when the node's certificate ends; None without TLS.
        full_quotas: Gives the storage quotas that are reached.
        file_access: Checks the permissions of the node's files; None on a simulated disk.
    """

    def __init__(
        self,
        node: FullNode,
        *,
        clock: Clock,
        requests: Callable[[], Sequence[HistogramChild]],
        disk: Callable[[], Disk | None],
        errors: Callable[[], Mapping[str, int]] = dict,
        events: Sequence[LogEvent] = (),
        certificate_ends_ms: Callable[[], int | None] = lambda: None,
        cluster_port: ClusterPort | None = None,
        full_quotas: Callable[[], Sequence[Quota]] = tuple,
        file_access: FileAccessCheck | None = None,
    ) -> None:
        self._node = node
        self._clock = clock
        self._disk = disk
        self._events = events
        self._cluster_port = cluster_port
        self._full_quotas = full_quotas
        self._file_access = file_access
        self._certificate_ends_ms = certificate_ends_ms
        self._sampler = CounterSampler(clock, node.instruments, requests, errors)
        self.history = RecentHistory(node, clock, self._sampler)
        self._sampler.on_sample = self.history.sample
        self._started_ms = clock.wall_ms()
        self._terminating_until_ns: int | None = None
        self._own_report: tuple[int, NodeReport] | None = None
        self._cached: tuple[int, dict[str, Any]] = (-SHARED_NS, {})
        self._refresh_task: asyncio.Task[dict[str, Any]] | None = None
        self._predictions = Predictions(clock)
        self._endpoint = Endpoint(
            node.peers, Kind.OVERVIEW, NoneType, OverviewReply, self._answer, timeout_ms=TIMEOUT_MS
        )

    def start(self) -> None:
        self._sampler.start()

    def stop(self) -> None:
        self._sampler.stop()
        self.history.stop()

    def note_terminating(self) -> None:
        """Report that this node is about to be stopped, so that the stop hooks of other nodes can see it."""
        self._terminating_until_ns = self._clock.monotonic_ns() + _TERMINATING_NS

    async def shared(self) -> dict[str, Any]:
        """The overview, at most a second old. Concurrent callers share it."""
        if self._clock.monotonic_ns() - self._cached[0] < SHARED_NS:
            return self._cached[1]
        if self._refresh_task is None:
            self._refresh_task = asyncio.get_running_loop().create_task(self.document(), name="overview")
            self._refresh_task.add_done_callback(self._end)
        # A caller that is cancelled must not cancel the task for the others.
        return await asyncio.shield(self._refresh_task)

    def _end(self, task: asyncio.Task[dict[str, Any]]) -> None:
        self._refresh_task = None
        if not task.cancelled() and task.exception() is None:
            self._cached = (self._clock.monotonic_ns(), task.result())

    async def document(self) -> dict[str, Any]:
        """Make a new overview from the current reports of all members."""
        members = [
            member for member in self._node.administration.member_entries() if member["state"] != "left"
        ]
        names = [NodeId(member["node"]) for member in members]
        answers = dict(zip(names, await asyncio.gather(*map(self._ask, names)), strict=True))
        received = {
            name: answer for name, answer in answers.items() if not isinstance(answer, _MissingReport)
        }
        reports = [node_report for _, node_report in received.values()]
        state, view, limits = self._node.members.state, self._node.members.view, self._node.config.limits
        layout, copies = state.layout, max(1, view.layout.width)
        stored = {
            name: node_report.keys
            for name, (_, node_report) in received.items()
            if node_report.keys is not None
        }
        keys = keys_of(view.layout, stored)
        rebalancing = self._node.administration.moves_of(
            {name: received[name][1].moves if name in received else None for name in names}
        )
        processes = [
            {
                **member,
                "missing": answer.reason if isinstance(answer, _MissingReport) else "",
                "report": None if isinstance(answer, _MissingReport) else report_document(*answer),
            }
            for member, answer in zip(members, answers.values(), strict=True)
        ]
        nodes = whole_entries(processes, {name: node_report for name, (_, node_report) in received.items()})
        events = events_of(
            {name: (ahead_ms, node_report.events) for name, (ahead_ms, node_report) in received.items()}
        )
        strong = strong_buckets(reports, layout.partitions)
        by_name = {name: node_report for name, (_, node_report) in received.items()}
        together, links = together_of(by_name), self._node.config.slow_links
        zones = view.layout.zones
        sites = sites_of(
            {member["node"]: zones.get(member["node"], member["zone"]) for member in members}, by_name
        )
        return {
            "time_ms": self._clock.wall_ms(),
            "node": node_of(self._node.identity.node_id),
            "cluster": self._node.identity.cluster,
            "troubles": find_problems(
                nodes,
                rebalancing,
                HealthLimits(
                    limits.clock_offset_max_ms, self._node.config.peers.hint_age_ms, limits.horizon_ms
                ),
                self._clock.wall_ms(),
                copies,
                strong,
                [
                    *cluster_refusals(self._node, self._full_quotas()),
                    *node_refusals(by_name, limits.clock_offset_max_ms),
                    *file_access_findings(
                        {name: node_report.inaccessible_files for name, node_report in by_name.items()}
                    ),
                    *probe_findings({name: report.probe_problem for name, report in by_name.items()}),
                    *findings(self._node, together),
                    *conversion_findings(self._node, by_name),
                    *conflict_findings(self._node),
                    *oversized_findings(by_name),
                    *site_findings(sites, nodes, zones),
                ],
                broken_links(self._node.batches.routes.inputs.topology, by_name),
                layout.before.names if layout.before else (),
            ),
            "layout": {
                "version": layout.version,
                "step": STEP_NAMES[layout.step],
                "partitions": layout.partitions,
                "replicas": layout.replicas,
                "staged": len(state.staged),
            },
            "total": {**total(reports, keys), "staleness": self._predictions.staleness(reports, copies)},
            "moves": rebalancing,
            "nodes": nodes,
            "sites": sites,
            "events": [
                {**event, "nodes": [*dict.fromkeys(map(node_of, event["nodes"]))]} for event in events
            ],
            "buckets": bucket_documents(
                self._node, {name: node_report.buckets for name, node_report in by_name.items()}
            ),
            "queues": queue_documents(node_report.queues for node_report in reports),
            **({"links": msgspec.structs.asdict(read_plan(links))} if links else {}),
            **({"exact": strong} if strong else {}),
            **({"together": [usage.document() for usage in together]} if together else {}),
        }

    async def _answer(self, sender: NodeId, request: None) -> OverviewReply:
        now_ns = self._clock.monotonic_ns()
        if self._own_report is None or now_ns - self._own_report[0] >= SHARED_NS:
            inaccessible = await self._file_access.paths() if self._file_access else []
            own_report = report(
                self._node,
                self._sampler,
                started_ms=self._started_ms,
                disk=self._disk(),
                events=self._events,
                cluster_port=self._cluster_port,
                certificate_ends_ms=self._certificate_ends_ms(),
                is_terminating=now_ns < (self._terminating_until_ns or now_ns),
                inaccessible_files=inaccessible,
            )
            self._own_report = (now_ns, own_report)
        return OverviewReply(self._clock.wall_ms(), self._own_report[1])

    async def _ask(self, node: NodeId) -> tuple[int, NodeReport] | _MissingReport:
        """Fetch a node's report, and estimate how many milliseconds its clock is ahead of the local one."""
        asked_ms = self._clock.wall_ms()
        try:
            answer = await self._endpoint.call(node, None)
        except ProtocolError as error:
            return _MissingReport(f"node {node} sent a malformed status report: {error}")
        except SadikError as error:
            return _MissingReport(str(error))
        return answer.wall_ms - (asked_ms + self._clock.wall_ms()) // 2, answer.report
