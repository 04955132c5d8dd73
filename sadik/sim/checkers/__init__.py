"""Invariant checkers for recorded histories, as in Jepsen: one function per invariant.

A checker sees only the history (``sim/history.py``), never a node. It takes an ``Oracle``, which holds the
history and the causal order of its writes, and returns violations. ``judge`` runs all checkers.

``CHECKERS`` maps each invariant's id to its function. The letter is the topic: D data versioning, C
convergence, Q quorums, G session guarantees, H hints, M membership, S storage, T tombstones and TTLs, E CRDTs
and queues, A linearizability, L resource limits.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sadik.sim.checkers.bounds import limits_hold
from sadik.sim.checkers.convergence import (
    merkle_trees_match_the_data,
    replicas_converge,
    surviving_nodes_serve,
)
from sadik.sim.checkers.deletion import (
    deleted_values_stay_deleted,
    flushed_writes_stay_hidden,
    hidden_siblings_stay_hidden,
    values_expire_on_time,
)
from sadik.sim.checkers.disks import (
    a_full_disk_refuses,
    corrupt_data_is_not_served,
    errors_are_not_absence,
    no_acknowledgement_after_a_failed_sync,
)
from sadik.sim.checkers.dots import dots_are_unique, merge_is_a_join
from sadik.sim.checkers.durability import (
    acknowledged_is_durable,
    derived_files_are_not_trusted,
    recovery_is_legal,
)
from sadik.sim.checkers.hints import hints_are_accounted_for
from sadik.sim.checkers.linearizability import requests_are_linearizable
from sadik.sim.checkers.loss import (
    nothing_is_lost,
    old_deletes_spare_later_writes,
    refused_writes_are_invisible,
)
from sadik.sim.checkers.membership import (
    actors_and_members_are_unique,
    failure_detector_is_accurate,
    layout_changes_complete,
    membership_never_regresses,
    nodes_hold_only_assigned_keys,
    the_layout_is_agreed,
)
from sadik.sim.checkers.oracle import Oracle, Violation
from sadik.sim.checkers.queues import jobs_are_in_the_order_of_time, no_job_comes_twice, no_job_is_lost
from sadik.sim.checkers.quorum import (
    StaleReadCounts,
    acknowledgements_are_of_different_nodes,
    fallbacks_do_not_count_as_primaries,
    staleness,
    strict_quorums_show_the_last_write,
)
from sadik.sim.checkers.sessions import sessions_keep_their_promises
from sadik.sim.checkers.siblings import siblings_are_concurrent, values_come_from_clients
from sadik.sim.checkers.types import (
    add_replies_are_serializable,
    counters_add_up,
    refused_adds_are_not_shown,
    removes_cancel_observed_adds,
    scores_are_in_order,
)
from sadik.sim.history import History

__all__ = ["CHECKERS", "Oracle", "StaleReadCounts", "Violation", "examine", "judge", "staleness"]

Checker = Callable[[Oracle], list[Violation]]

CHECKERS: Final[dict[str, Checker]] = {
    "D1": dots_are_unique,
    "D2": nothing_is_lost,
    "D3": refused_writes_are_invisible,
    "D4": siblings_are_concurrent,
    "D5": values_come_from_clients,
    "D6": merge_is_a_join,
    "C1": replicas_converge,
    "C2": surviving_nodes_serve,
    "C3": merkle_trees_match_the_data,
    "Q1": strict_quorums_show_the_last_write,
    "Q3": fallbacks_do_not_count_as_primaries,
    "Q4": acknowledgements_are_of_different_nodes,
    "G1-G4": sessions_keep_their_promises,
    "H1": hints_are_accounted_for,
    "M1": the_layout_is_agreed,
    "M2": failure_detector_is_accurate,
    "M3": membership_never_regresses,
    "M4": actors_and_members_are_unique,
    "M5": layout_changes_complete,
    "M6": nodes_hold_only_assigned_keys,
    "S1": acknowledged_is_durable,
    "S2": recovery_is_legal,
    "S3": derived_files_are_not_trusted,
    "S4": corrupt_data_is_not_served,
    "S5": errors_are_not_absence,
    "S6": no_acknowledgement_after_a_failed_sync,
    "S7": a_full_disk_refuses,
    "T1": deleted_values_stay_deleted,
    "T2": old_deletes_spare_later_writes,
    "T4": values_expire_on_time,
    "T5": flushed_writes_stay_hidden,
    "T6": hidden_siblings_stay_hidden,
    "E1": counters_add_up,
    "E2": removes_cancel_observed_adds,
    "E3": scores_are_in_order,
    "E4": refused_adds_are_not_shown,
    "E5": add_replies_are_serializable,
    "E6": no_job_is_lost,
    "E7": no_job_comes_twice,
    "E8": jobs_are_in_the_order_of_time,
    "A1": requests_are_linearizable,
    "L1": limits_hold,
}
"""The checkers by invariant id. Q2 is missing, because it can only be checked across many runs."""


def judge(history: History) -> list[Violation]:
    """Return all violations in a history, in the order of ``CHECKERS``."""
    return examine(Oracle(history))


def examine(oracle: Oracle) -> list[Violation]:
    """Run all checkers on an oracle that the caller has already built."""
    return [violation for checker in CHECKERS.values() for violation in checker(oracle)]
