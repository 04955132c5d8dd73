"""Builds what ``service.py`` publishes: parts of this node's report, its ``Routes``, and text for operators.

The routes of the cluster's scope contain those of the site's scope, if there are several sites.
``situation.py`` defines down, reached and unfit.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace

from sadik.ids import NodeId, node_of
from sadik.members.view import View
from sadik.node.coordinator.routing import Routes
from sadik.node.takeover.messages import ReportedView, RoutingState
from sadik.node.takeover.scopes import Scope
from sadik.node.takeover.situation import NodeSituation

log = logging.getLogger("sadik.members")


def hinted_of(
    hint_targets: Iterable[NodeId], scopes: Iterable[Scope], stale: Collection[NodeId]
) -> tuple[NodeId, ...]:
    """Return the demoted or stale nodes for which this node has hints. They must not return yet."""
    states = [scope.agreement.state for scope in scopes]
    return tuple(
        node
        for node in sorted(hint_targets)
        if node in stale or any(state.is_demoted(node) for state in states)
    )


def reason_of(cluster: Scope, situation: NodeSituation, last: ReportedView | None) -> str:
    """Return the reason for this node's demotion, or ``""``. A degraded node repeats its last one."""
    if last is not None and last.is_degraded and last.reason and situation.self_demotion_reason:
        # Keep the text, because a number in it may change at each check and cause needless reports.
        return last.reason
    if not cluster.is_demoted:
        return ""
    return situation.self_demotion_reason or cluster.backoff.reason


def reasons_of(
    view: View,
    state: RoutingState,
    reports: Mapping[NodeId, ReportedView | None],
    overdue: Collection[NodeId],
) -> dict[NodeId, str]:
    """Return the demoted nodes of the layout, each with the reason."""
    reasons = {}
    for node, is_up in zip(view.nodes, view.up, strict=True):
        if state.is_demoted(node):
            report = reports.get(node)
            reason = report.reason if report is not None and node not in overdue else ""
            reasons[node] = (reason or "it is not responding") if is_up else "it is down"
    return reasons


def log_demotions(before: RoutingState, state: RoutingState, *, in_site: bool) -> None:
    """Log the nodes that were demoted, or have returned, between two routing states of one scope."""
    where = " in its site" if in_site else ""
    for node in state.epochs:
        if state.is_demoted(node) != before.is_demoted(node):
            text = "is demoted" if state.is_demoted(node) else "coordinates its keys again"
            log.info("node %s %s%s", node, text, where, extra={"subject": f"role of {node}{where}"})


def routes_of(
    me: NodeId,
    cluster: Scope,
    site: Scope | None,
    situation: NodeSituation,
    *,
    degraded: frozenset[NodeId],
    lacks_data: bool,
    has_run_anti_entropy: bool,
) -> Routes:
    """Return this node's routes.

    Args:
        site: None in a cluster with one site.
        degraded: The nodes that accept no writes, or are stopping.
        lacks_data: This node has lost data, and is copying it back.
        has_run_anti_entropy: ``SiteFailover.has_run_anti_entropy``.
    """
    reports = cluster.agreement.reports
    refilling = {node for node in situation.reached if node in reports and reports[node].lacks_data}
    if lacks_data:
        refilling.add(me)
    # The routes get these sets only while they need them, so that a slow reply does not otherwise change the
    # routes and discard their cached tables.
    responsive = frozenset([me, *situation.reached])
    unreached = {*situation.view.nodes} - responsive if refilling else ()

    def routes_in(scope: Scope) -> Routes:
        agreement = scope.agreement
        return Routes(
            agreement.inputs,
            agreement.earlier_inputs,
            avoided=(agreement.inputs.demoted - {me}) | degraded,
            holds_updates=scope.is_leaving or agreement.holds_updates,
            disagreeing=agreement.disagreeing(),
            epochs=agreement.state.epochs,
            tag=agreement.tag,
            refilling=frozenset(refilling),
            unreached=len({*map(node_of, unreached)}),
        )

    if site is None:
        return routes_in(cluster)
    has_outage = situation.down or site.agreement.inputs.unfit
    site_routes = replace(
        routes_in(site),
        # During an outage, a read whose quorum may lack writes asks all responsive primaries.
        responsive=responsive if has_outage else frozenset(),
        has_run_anti_entropy=has_run_anti_entropy,
    )
    # The tag is a digest of both routing states. The shift keeps equal tags from cancelling out.
    return replace(
        routes_in(cluster), tag=cluster.agreement.tag ^ (site.agreement.tag >> 1), site_routes=site_routes
    )
