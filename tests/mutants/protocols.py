"""The source files of each protocol, and the tests that run against their mutants.

A file belongs to the first protocol that matches all of it, and earlier ones may list some of its functions.
Every file of ``node/`` must have a protocol.
"""

from __future__ import annotations

from typing import NamedTuple


class Protocol(NamedTuple):
    """Space-separated glob patterns.

    Attributes:
        sources: Relative to ``sadik/``. ``FILE::NAME,NAME`` selects some functions or classes.
        tests: Relative to ``tests/``, the fastest first.
        integration: Slower tests, which run only if a mutant survives ``tests``.
    """

    sources: str
    tests: str
    integration: str


PROTOCOLS = {
    "witness": Protocol(
        "node/quorums/site_quorums.py::LocalQuorums,local_quorums,_witnesses,nearest_quorums,"
        "sites_with_quorum,read_quorum,comparison_quorum "
        "node/coordinator/routing.py::_serving_by,_sites_of,_write_quorums,"
        "_relayed_partitions,_read_quorums "
        "node/coordinator/routing_inputs.py::site_ranks "
        "node/takeover/scopes.py::SiteScope",
        "node/quorums/test_witnesses.py node/quorums/test_selection_rules.py node/coordinator/test_routes.py",
        "slow_links/test_witness_choice.py slow_links/test_failback.py",
    ),
    "failback": Protocol(
        "node/keyspace/failback.py node/takeover/site_failover.py "
        "node/takeover/service.py::enable_site_failover,_on_failover_write,ready_to_return,"
        "finish_failback,_step_scopes,_apply_marks "
        "node/keyspace/pauses.py::pause_and_replicate,_hold_and_drain,_serve_hold "
        "node/coordinator/routing_inputs.py::primaries_to_mark_stale "
        "node/quorums/site_quorums.py::failback_quorums node/quorums/selection.py::serving_primaries",
        "node/takeover/test_stale_marks.py node/quorums/test_selection_rules.py "
        "node/coordinator/test_routes.py",
        "node/keyspace/test_pauses.py slow_links/test_failback*.py",
    ),
    "stand-in": Protocol(
        "node/keyspace/fallback_site_repair.py node/takeover/site_failover.py::note_routes,_find_to_mark "
        "node/takeover/service.py::needs_anti_entropy,note_anti_entropy node/takeover/publishing.py "
        "node/quorums/site_quorums.py::is_fallback_quorum,all_voters",
        "node/takeover/test_stale_marks.py node/quorums/test_witnesses.py "
        "slow_links/test_fallback_catch_up.py",
        "slow_links/test_failback*.py node/takeover/test_decisions.py",
    ),
    "contexts": Protocol(
        "node/coordinator/context*.py node/coordinator/embedded/request_batcher.py "
        "commands/execution/context_batches.py",
        "node/coordinator/test_context*.py node/coordinator/embedded/test_request_batcher.py "
        "node/coordinator/test_get_and_put.py commands/handlers/test_sadik_commands.py",
        "node/test_contexts_and_ttls.py node/test_cold_reads.py api/http/test_application.py",
    ),
    "cold-reads": Protocol(
        "storage/cold_reads.py node/coordinator/reads/prefetch.py",
        "storage/test_cold_read_queue.py node/coordinator/reads/test_prefetch.py node/test_cold_reads.py",
        "node/data/test_trees.py",
    ),
    "takeover": Protocol(
        "node/takeover/*.py node/data/fence.py node/coordinator/resume_guard.py",
        "node/takeover/test_*.py",
        "node/test_degraded_node.py",
    ),
    "conversion": Protocol(
        "features/conversions/*.py",
        "features/conversions/test_*.py",
        "features/keyspace/test_*conversion*.py api/test_spare_buckets.py",
    ),
    "full-scan": Protocol(
        "storage/full_scan.py node/full_scans.py",
        "storage/test_full_scan.py node/data/test_trees.py node/test_cold_reads.py",
        "node/garbage_collection/test_full_scan.py node/test_wiring.py",
    ),
    "barrier": Protocol("node/barrier.py", "node/test_barrier.py", "node/purging/test_proofs.py"),
    "eviction": Protocol(
        "features/caches/*.py", "features/caches/test_*.py", "commands/monitoring/test_events.py"
    ),
    "expiry": Protocol(
        "node/garbage_collection/*.py features/consistent/expiry.py features/collections/collector.py "
        "features/collections/hidden_elements.py features/collections/revival.py "
        "features/collections/expiry_confirmation.py features/consistent/entries.py",
        "node/garbage_collection/test_*.py features/consistent/test_expiry*.py "
        "features/collections/test_expiry_confirmation.py features/collections/test_hidden_elements.py "
        "features/collections/test_endings.py",
        "features/consistent/test_endings.py node/test_bucket_expiry.py node/test_time_passes.py",
    ),
    "events": Protocol(
        "features/events/removals.py features/events/expiry_checks.py",
        "features/events/test_*.py",
        "commands/test_expiry_and_eviction_events.py commands/monitoring/test_events.py",
    ),
    "refill": Protocol(
        "node/rebalancing/refills.py node/rebalancing/copy_*.py",
        "node/rebalancing/test_refill*.py node/rebalancing/test_copy_*.py",
        "node/rebalancing/test_copying.py",
    ),
    "tombstone-proof": Protocol(
        "node/purging/*.py members/proof_record.py node/data/purges.py",
        "node/purging/test_*.py node/coordinator/test_contexts.py",
        "node/test_old_copies.py slow_links/test_purged_keys.py",
    ),
    "admission": Protocol(
        "commands/execution/admission.py commands/execution/admission_control.py "
        "commands/execution/request_queue.py node/load.py node/throttle.py",
        "commands/execution/test_admission.py commands/execution/test_admission_control.py "
        "commands/execution/test_request_queue.py "
        "node/test_workers.py node/test_load.py commands/test_connection_state.py",
        "api/test_overload.py api/test_permissions.py api/resp/batching/test_metering.py",
    ),
    "commit-order": Protocol(
        "commands/execution/commit_order.py commands/execution/ordering.py "
        "commands/execution/loop.py::_commit_or_note_refusal,_leave_order",
        "commands/test_message_order.py features/consistent/test_order.py",
        "node/test_refused_commits.py commands/execution/test_memory_limit.py "
        "api/resp/sentinel/test_service.py",
    ),
    "sites": Protocol(
        "node/coordinator/routing_inputs.py "
        "node/coordinator/routing.py node/coordinator/key_routing.py node/coordinator/relays.py "
        "node/quorums/selection.py "
        "node/quorums/site_quorums.py features/transactions/write_back.py node/keyspace/pauses.py",
        "node/quorums/test_*.py node/coordinator/test_routes.py node/replica/test_*.py members/test_view.py "
        "node/coordinator/test_policy_selector.py node/takeover/test_decisions.py",
        "commands/test_routing.py node/takeover/test_broken_links.py "
        "features/keyspace/test_flushing.py features/operations/test_bucket_changes.py "
        "features/operations/test_node_down.py slow_links/test_failback.py "
        "slow_links/test_repeated_updates.py",
    ),
    "quorum": Protocol(
        "node/coordinator/**/*.py node/quorums/*.py node/replica/*.py",
        "node/quorums/test_*.py node/replica/test_*.py node/coordinator/**/test_*.py",
        "node/test_wiring.py node/test_replica_turns.py node/test_refused_commits.py "
        "node/test_cluster_rea*.py node/test_atomic_replies.py node/test_contexts_and_ttls.py "
        "node/test_degraded_node.py node/test_*_behind.py node/test_cluster_limits.py "
        "commands/test_concurrent_writes.py node/takeover/test_failed_updates.py "
        "slow_links/test_repeated_updates.py "
        "node/takeover/test_paused_node.py features/consistent/test_batches.py "
        "commands/handlers/test_sadik_commands.py api/http/test_application.py slow_links/test_interfaces.py",
    ),
    "client": Protocol(
        "client/cluster.py client/pool.py client/routes.py client/contexts.py client/session.py",
        "client/test_*.py",
        "slow_links/test_interfaces.py slow_links/test_purged_keys.py",
    ),
    "store": Protocol(
        "node/data/*.py",
        "node/data/test_*.py features/collections/test_field_expiry.py "
        "node/repair/anti_entropy/test_local_replica.py "
        "node/repair/test_unreadable_records.py node/garbage_collection/test_pruning_rules.py "
        "node/garbage_collection/test_collector.py features/transactions/test_transaction.py "
        "commands/handlers/datatypes/test_counters.py",
        "commands/test_expiry_and_eviction_events.py commands/handlers/datatypes/test_hash_expiry.py "
        "commands/execution/test_memory_limit.py "
        "node/buckets/test_resolving.py node/test_*_behind.py node/test_cluster_limits.py "
        "commands/test_concurrent_writes.py features/collections/test_endings.py types/test_model.py",
    ),
    "metadata": Protocol(
        "members/metadata.py members/membership.py::changing node/buckets/merging.py "
        "node/keyspace/property_changes.py::change,set_properties features/access/users.py "
        "features/cluster_settings.py",
        "node/buckets/test_merging.py node/buckets/test_bucket_lifecycle.py features/access/test_users.py",
        "features/operations/test_metadata_changes.py",
    ),
    "buckets": Protocol(
        "node/buckets/*.py",
        "node/rebalancing/test_spaces.py node/buckets/test_*.py features/conversions/test_participant.py",
        "node/test_tags.py features/keyspace/test_flushing.py features/operations/test_bucket_changes.py",
    ),
    "repair": Protocol(
        "node/repair/**/*.py",
        "node/repair/**/test_*.py node/rebalancing/test_refill*.py",
        "node/test_rebalancing_hints.py node/coordinator/test_fallback.py node/rebalancing/test_c*.py "
        "node/test_cluster_hints.py node/purging/test_partial.py node/test_crashed_commits.py",
    ),
    "rebalancing": Protocol(
        "node/rebalancing/*.py",
        "node/rebalancing/test_*.py",
        "node/test_rebalancing_hints.py features/operations/test_rebalancing.py node/test_layout_*.py",
    ),
    "keyspace": Protocol(
        "node/keyspace/*.py",
        "features/keyspace/test_listing.py features/operations/test_bucket_changes.py",
        "sim/programs/test_operations.py features/operations/test_node_down.py",
    ),
    "embedding": Protocol(
        "node/embedded*.py node/joining.py members/node_changes.py members/commits.py::_win_vote "
        "node/rebalancing/service.py::obstacle api/overview/refusals.py",
        "sim/programs/test_operations.py node/test_embedded.py node/test_node.py sim/test_doctor.py",
        "sim/programs/test_world.py sim/programs/test_cart.py sim/programs/test_embedded_run.py",
    ),
    "lifecycle": Protocol(
        "node/*.py",
        "node/test_cluster_state.py node/test_workers.py node/test_identity.py node/test_node.py "
        "node/test_wiring.py node/test_embedded.py",
        "node/test_old_copies.py node/test_degraded_node.py node/test_cluster_ready.py "
        "node/test_refused_members.py node/test_policies.py node/rebalancing/test_refills.py",
    ),
}
