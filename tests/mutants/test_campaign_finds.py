"""The campaign finds known bugs by itself."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from sadik.sim.campaign.drawing import decode_trial, draw_trial
from sadik.sim.campaign.simulated import simulate
from sadik.sim.campaign.verdict import Law
from sadik.sources import needs_sources
from tests.mutants import endings, lone_decisions, members, metadata, python_client

SEEDS = range(1, 301)
REGRESSIONS = Path(__file__).parents[1] / "sim" / "campaign" / "regressions"


@pytest.mark.torture
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("bug", "law", "workload", "act"),
    [
        (endings.an_outdated_expiry_removes_elements, Law.KEPT, "sessions", "rolling_restart"),
        (endings.an_expiry_ends_only_older_timestamps, Law.ENDS, "limiters", ""),
        (endings.a_hidden_element_waits_for_its_key, Law.KEPT, "carts", ""),
        (endings.a_series_is_not_backdated, Law.ORDER, "counters", ""),
        (endings.the_dot_of_an_increment_is_not_backdated, Law.ORDER, "counters", ""),
        (lone_decisions.any_replica_evicts_volatile_keys, Law.KEPT, "drafts", ""),
        (lone_decisions.a_flush_needs_no_quorum, Law.GONE, "flushes", "isolate"),
        (lone_decisions.a_takeover_raises_no_fence, Law.KEPT, "journals", ""),
        (lone_decisions.a_node_behind_a_broken_link_counts_as_down, Law.ORDER, "counters", "break_links"),
        (lone_decisions.a_paused_node_runs_old_input, Law.GONE, "orders", "pause"),
        (lone_decisions.a_fallback_site_reads_only_its_own_replicas, Law.KEPT, "tickets", "lose_home"),
        (members.a_founder_ignores_its_former_peers.planted, Law.NO_TRAP, "archive", "wipe_founder"),
        (members.a_forced_revert_needs_a_majority.planted, Law.NO_TRAP, "archive", "lose_newcomer"),
        (
            members.a_grown_cluster_forgets_the_purges_of_its_first_node.planted,
            Law.GONE,
            "archive",
            "back_up",
        ),
        (metadata.the_newest_whole_bucket_record_wins.planted, Law.KEPT, "administration", ""),
        (metadata.the_newest_whole_user_record_wins.planted, Law.RIGHTS, "administration", ""),
        (metadata.a_change_spreads_only_by_gossip.planted, Law.KEPT, "administration", ""),
        (metadata.a_restore_takes_a_default_for_never_set.planted, Law.KEPT, "administration", ""),
        (python_client.an_expired_key_is_a_stale_read, Law.ENDS, "logins", ""),
        (python_client.a_key_with_a_ttl_is_never_stale, Law.KEPT, "logins", ""),
        (python_client.a_context_has_no_cutoff, Law.ENDS, "logins", ""),
        (python_client.an_unanswered_write_is_sent_again, Law.HONEST, "python counters", ""),
    ],
)
def test_a_bug_is_found_within_300_seeds(bug, law, workload, act, request):
    """Seeds without the workload or the act are skipped, which only saves time."""
    if bug.__module__ == python_client.__name__ and not needs_sources():
        # The compiled client calls its own functions in C, so they can be replaced only in its source.
        command = [sys.executable, "-m", "pytest", "-m", "torture", request.node.nodeid]
        environment = os.environ | {"SADIK_KERNELS": "mixed"}
        subprocess.run(command, cwd=request.config.rootpath, env=environment, check=True)
        return
    for plan in map(draw_trial, SEEDS):
        acts = {"", *(act.kind for episode in plan.episodes for act in episode.acts)}
        if act in acts and any(workload in bucket.workloads for bucket in plan.buckets):
            with bug():
                found = [text for broken, text in simulate(plan).violations if broken is law]
            if found:
                print(f"seed {plan.seed}: {found[0]}")
                assert simulate(plan).clean
                return
    pytest.fail("no seed breaks the law")


@pytest.mark.torture
@pytest.mark.parametrize(
    ("bug", "law", "name"),
    [
        (
            endings.a_settle_limits_backdating_at_once,
            Law.ORDER,
            "an-increment-races-with-a-set-during-an-eviction",
        ),
        (lone_decisions.a_fallback_does_not_backdate, Law.KEPT, "an-update-at-a-fallback-races-with-a-set"),
    ],
)
def test_a_rare_race_is_found_within_30_draws_of_its_plan(bug, law, name):
    plan = decode_trial((REGRESSIONS / f"{name}.json").read_text())
    with bug():
        verdicts = (simulate(replace(plan, seed=seed)) for seed in range(plan.seed, plan.seed + 30))
        assert any(broken is law for verdict in verdicts for broken, _ in verdict.violations)
