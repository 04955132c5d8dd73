"""Every operator action of the product is drawn by the campaign, or is listed with a reason."""

from __future__ import annotations

import re
from typing import get_args

import pytest

from sadik.api.http.application import Application
from sadik.api.http.endpoints import DATA_ROUTES, Route
from sadik.members.layout_change import Action
from sadik.sim.campaign.nemesis import ACTS
from sadik.sim.campaign.plan import Act, BucketPlan, Episode, TrialPlan
from sadik.sim.campaign.simulated import simulate

DRAWN = {
    Act("join"): ["join", "POST /v1/layout/stage", "POST /v1/layout/commit"],
    Act("leave"): ["leave", "POST /v1/hints/wait", "POST /v1/leave", "POST /v1/members/remove"],
    Act("replace"): ["replace"],
    Act("weight", seed=0): ["weight", "DELETE /v1/layout/stage"],
    Act("placement"): ["placement"],
    Act("throttle"): ["POST /v1/moves"],
    Act("repair"): ["POST /v1/repair"],
    Act("checkpoint"): ["POST /v1/checkpoints", "DELETE /v1/checkpoints"],
    Act("restore"): ["POST /v1/restore"],
    Act("properties"): ["PATCH /v1/buckets/{bucket}"],
    Act("remove_bucket"): ["PUT /v1/buckets/{bucket}", "DELETE /v1/buckets/{bucket}"],
    Act("convert", seed=49): ["DELETE /v1/conversions/{bucket}"],
}
"""The layout actions and routes that each act performs. The seeds choose the rare branches."""
NO_ACT = {
    "revert": "operators cannot stage it; DELETE /v1/layout/stage does",
    "POST /v1/users": "the workload `administration` sends each of its actions",
    "POST /v1/restore/config": "it only adds records that the cluster has never had, and trials keep theirs",
    "POST /v1/links": "only `sadik demo` serves it; the act `isolate` cuts sites off in the network",
    "POST /v1/trace": "a trace only observes requests",
    "DELETE /v1/trace": "a trace only observes requests",
}
NOT_READ = {
    "/": "it serves a static page",
    "/dashboard/{file}": "it serves static files",
    "/metrics": "it has the memory use of the real process, so a seed would not replay",
    "/openapi.json": "the document does not depend on the cluster",
    "/v1/checkpoints": "it downloads files; the act `restore` copies them from the simulated disks",
    "/v1/trace": "a trace only observes requests",
}


def test_each_report_is_read_by_a_trial_or_has_a_reason(monkeypatch):
    answered, answer = set(), Application._answer

    async def observe(self, request, target, *rest):
        response = await answer(self, request, target, *rest)
        if request.method == "GET" and response.status == 200:
            answered.add(target.route.template)
        return response

    monkeypatch.setattr(Application, "_answer", observe)
    bucket, episode = BucketPlan("app", ("administration",)), Episode((Act("rolling_restart"),))
    assert simulate(TrialPlan(1, 3, (bucket,), (episode,), False)).violations == []
    reports = [route.template for route in Route if route not in DATA_ROUTES and "GET" in route.methods]
    assert sorted([*answered, *NOT_READ]) == sorted(reports)


def test_each_operator_action_is_drawn_or_has_a_reason():
    routes = [
        f"{method} {route.template}"
        for route in Route
        for method in route.methods
        if route not in DATA_ROUTES and method not in ("GET", "HEAD")
    ]
    drawn = [action for act, actions in DRAWN.items() if ACTS[act.kind] for action in actions]
    assert sorted([*drawn, *NO_ACT]) == sorted([*routes, *get_args(Action)])


@pytest.mark.deep
@pytest.mark.parametrize("act", DRAWN, ids=str)
def test_a_node_accepts_the_actions_of_an_act(act):
    bucket, log_lines = BucketPlan("app", ("counters",), ("slots", "together")), []
    verdict = simulate(TrialPlan(1, 4, (bucket,), (Episode((act,)),), False, link_ms=100), log_lines.append)
    assert verdict.violations == []
    for action in DRAWN[act]:
        request = action.format(bucket=r"\w+") if " " in action else f"'action': '{action}'"
        assert re.search(rf"{request}.* at n\d: 20\d", "\n".join(log_lines)), action
