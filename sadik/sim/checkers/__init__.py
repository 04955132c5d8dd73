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
from sadik.sim.checkers.convergence import replicas_become_equal, the_core_works, trees_are_those_of_the_data
from sadik.sim.checkers.deletion import (
    expiry_keeps_its_time,
    nothing_hidden_comes_into_sight,
    nothing_rises_again,
    what_is_flushed_stays_hidden,
)
from sadik.sim.checkers.disks import (
    a_full_disk_refuses,
    errors_are_not_absence,
    no_acknowledgement_after_a_failed_sync,
    rot_is_not_served,
)
from sadik.sim.checkers.dots import dots_are_unique, merge_is_a_join
from sadik.sim.checkers.durability import (
    acknowledged_is_durable,
    derived_files_are_not_trusted,
    recovery_is_legal,
)
from sadik.sim.checkers.hints import hints_are_accounted_for
from sadik.sim.checkers.linearizability import requests_are_linearizable
from sadik.sim.checkers.loss import no_tombstone_outlives_its_turn, nothing_is_lost, verdicts_are_true
from sadik.sim.checkers.membership import (
    failures_are_told_from_health,
    layouts_come_to_rest,
    names_are_unique,
    nobody_comes_back_older,
    nodes_hold_their_own,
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
from sadik.sim.checkers.siblings import nothing_is_made_up, siblings_are_exact
from sadik.sim.checkers.types import (
    answers_tell_adds_apart,
    counters_add_up,
    refused_adds_are_not_shown,
    removes_end_what_they_saw,
    scores_are_in_order,
)
from sadik.sim.history import History

__all__ = ["CHECKERS", "Oracle", "StaleReadCounts", "Violation", "examine", "judge", "staleness"]

Checker = Callable[[Oracle], list[Violation]]

CHECKERS: Final[dict[str, Checker]] = {
    "D1": dots_are_unique,
    "D2": nothing_is_lost,
    "D3": verdicts_are_true,
    "D4": siblings_are_exact,
    "D5": nothing_is_made_up,
    "D6": merge_is_a_join,
    "C1": replicas_become_equal,
    "C2": the_core_works,
    "C3": trees_are_those_of_the_data,
    "Q1": strict_quorums_show_the_last_write,
    "Q3": fallbacks_do_not_count_as_primaries,
    "Q4": acknowledgements_are_of_different_nodes,
    "G1-G4": sessions_keep_their_promises,
    "H1": hints_are_accounted_for,
    "M1": the_layout_is_agreed,
    "M2": failures_are_told_from_health,
    "M3": nobody_comes_back_older,
    "M4": names_are_unique,
    "M5": layouts_come_to_rest,
    "M6": nodes_hold_their_own,
    "S1": acknowledged_is_durable,
    "S2": recovery_is_legal,
    "S3": derived_files_are_not_trusted,
    "S4": rot_is_not_served,
    "S5": errors_are_not_absence,
    "S6": no_acknowledgement_after_a_failed_sync,
    "S7": a_full_disk_refuses,
    "T1": nothing_rises_again,
    "T2": no_tombstone_outlives_its_turn,
    "T4": expiry_keeps_its_time,
    "T5": what_is_flushed_stays_hidden,
    "T6": nothing_hidden_comes_into_sight,
    "E1": counters_add_up,
    "E2": removes_end_what_they_saw,
    "E3": scores_are_in_order,
    "E4": refused_adds_are_not_shown,
    "E5": answers_tell_adds_apart,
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
