"""The inputs of a takeover step in three sites of unequal size. A node's name begins with its site."""

from __future__ import annotations

from sadik.members.layout_node import LayoutNode
from sadik.members.view import View
from sadik.node.takeover.messages import ReportedView, RoutingState
from sadik.node.takeover.situation import NodeSituation
from tests.members.layouts import layout_of

NAMES = ("a1", "a2", "a3", "b1", "b2", "c1")
LAYOUT = layout_of(tuple(LayoutNode(name, "", name[0]) for name in NAMES), 8)
LINKING_NS = 1000


def situation(me, down=(), overdue=(), nearest=(), layout=LAYOUT, **fields):
    """A healthy node that has been running for a long time, except as given."""
    up = [name for name in layout.names if name not in (me, *down)]
    return NodeSituation(
        view=View(1, layout, me, up, nearest),
        now_ns=10 * LINKING_NS,
        up=up,
        down=[*down],
        reached=[name for name in up if name not in overdue],
        is_silent=overdue.__contains__,
        is_last_primary=lambda demoted: False,
        modes={},
        modes_digest=0,
        linking_ns=LINKING_NS,
        grace_ns=0,
        is_linking=False,
        was_paused=False,
        self_demotion_reason="",
        is_behind=False,
        is_refilling=False,
        degraded=frozenset(),
    )._replace(**fields)


def view_reported_by(peer, without=(), **fields):
    """The report of a healthy peer that reaches all nodes except those in ``without``."""
    reached = tuple(name for name in NAMES if name not in (peer, *without))
    fields = {"is_drained": True, "site_epochs": {}, "marks": {}} | fields
    return ReportedView(
        RoutingState({}, LAYOUT.mark, 0), reached=reached, hinted=(), is_degraded=False, reason="", **fields
    )
