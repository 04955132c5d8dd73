"""Detects comparisons that would show no difference because the varied value has no effect.

``Experiment`` applies these rules to the fields that it varies. A fixed value without effect does no harm,
because the other comparisons stay valid. A rule accepts a value unless it is certain that the value has no
effect.
"""

from __future__ import annotations

from typing import Final

from sadik.node.policies import ReadRepair, ReplicaSelection
from sadik.sim.clients.applications import APPLICATIONS
from sadik.sim.policy import Policy
from sadik.study.setting import Setting

_SAFE_LINK_SHARE: Final = 0.1
"""A mean link latency up to this share of ``takeover_ms`` is taken never to demote a node."""


def why_not_comparable(setting: Setting, name: str) -> str:
    """The reason why a field's value gives the default's results, with a remedy; empty if it may not."""
    is_undisturbed, workload = _is_undisturbed(setting), setting.workload
    match name:
        case "replica_selection":
            return _why_idle(setting, setting.policies().replica_selection, ReplicaSelection)
        case "read_repair":
            return _why_idle(setting, setting.policies().read_repair, ReadRepair)
        case "policy":
            return _why_idle(setting, setting.policy, Policy)
        case "engine" if (
            is_undisturbed and isinstance(workload, str) and workload.lower() not in APPLICATIONS
        ):
            return (
                "on the results, because engines take no simulated time; measure their speed on real nodes, "
                "or set workload=counters or a fault to check their correctness"
            )
        case "disk" if is_undisturbed and setting.sync != "always" and setting.bucket != "exact":
            return f"with sync={setting.sync}, where no request waits for the disk; set sync=always"
        # The placement still chooses the coordinators of updates, and the nodes that routed clients ask.
        case "hash" | "placement" | "vnodes" if (
            is_undisturbed
            and setting.bucket == "plain"
            and setting.through != "layout"
            and len(str(workload)) == 1
        ):
            return _why_replicas_are_equal(setting)
    return ""


def _is_undisturbed(setting: Setting) -> bool:
    """Return True if the layout stays the same, and nothing can stop or demote a node."""
    link = setting.link
    return not (
        setting.faults
        or setting.planned_faults()
        or setting.joins
        or setting.leaves
        or setting.loss
        or setting.bandwidth
        or setting.work
        or setting.shape
        or setting.policies().failure_detector
        or not (isinstance(link, int | float) and link <= _SAFE_LINK_SHARE * setting.takeover_ms)
    )


def _why_replicas_are_equal(setting: Setting) -> str:
    if setting.nodes > setting.n:
        return ""
    return (
        f"when every node holds every key; set more nodes than n={setting.n}, such as nodes={2 * setting.n}"
    )


def _why_idle(setting: Setting, policy: object, base: type) -> str:
    """The reason why none of the decisions that a policy overrides is ever made; empty if one may be."""
    reasons = [
        _why_never_decided(setting, method)
        for method in ("rank", "hedge_ms", "select", "repairs", "resolves", "choose", "gathers")
        if policy is not None
        and hasattr(base, method)
        and getattr(getattr(policy, method), "__func__", None) is not getattr(base, method)
    ]
    return reasons[0] if reasons and all(reasons) else ""


def _why_never_decided(setting: Setting, method: str) -> str:
    is_undisturbed, is_strong = _is_undisturbed(setting), setting.bucket == "exact"
    match method:
        case "rank" | "select" | "repairs" if is_strong:
            return "with bucket=exact, whose leaders answer all reads; set bucket=plain"
        case "select" | "repairs" if setting.n == 1:
            return "with n=1, because no other replica needs repair; set n=3"
        case "resolves" if isinstance(setting.workload, str):
            return "because only client.read resolves siblings; call it in a workload that is a function"
        # With several sites, a node that holds the key still hedges its reads of remote replicas.
        case "hedge_ms" if is_strong or setting.site_count > 1:
            return ""
        case "rank" | "hedge_ms" if is_undisturbed and setting.bucket != "home":
            if setting.through == "layout" and setting.site_count == 1:
                return "with through=layout, because no node forwards a read; set through=node"
            return _why_replicas_are_equal(setting)
    return ""
