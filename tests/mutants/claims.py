"""Runs tests while a mutant is planted in the shipped code.

A mutant's *claims* are the tests that must fail with it. Some run on one small cluster
(``test_one_cluster*.py``, and some in ``tests/features/consistent``). They take a second, and set up states
that seeds seldom reach. Others check random scenarios against a model, and only the examples of a quick run
count for those.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator
from itertools import product
from typing import Any

import pytest

from tests.api import test_accounts_as_a_model
from tests.api.http.routes import test_line_import
from tests.api.resp import test_following_moved
from tests.backup import test_counts, test_every_kind, test_round_trips
from tests.features.caches import test_exclusion
from tests.features.consistent import (
    test_catching_up,
    test_endings,
    test_last_copy,
    test_rare_states,
    test_state_transfer,
)
from tests.features.operations import test_metadata_changes
from tests.kernels import test_quorum_sites
from tests.members import test_levels
from tests.mutants.mutant import Mutant
from tests.node import (
    test_backpressure,
    test_cluster_hints,
    test_cold_reads,
    test_contexts_and_ttls,
    test_crashed_commits,
    test_histories_behind,
    test_layout_steps,
    test_refused_commits,
    test_refused_members,
    test_time_passes,
)
from tests.node.data import test_pruning
from tests.node.purging import test_proofs
from tests.node.rebalancing import test_random_changes
from tests.sim import test_doctor, test_one_cluster, test_one_cluster_moves
from tests.sim.programs import test_operations
from tests.slow_links import test_stop_hooks

_SCENARIO_TESTS = {
    name: value
    for module in (
        test_cold_reads,
        test_histories_behind,
        test_time_passes,
        test_contexts_and_ttls,
        test_refused_commits,
        test_refused_members,
        test_random_changes,
        test_round_trips,
        test_accounts_as_a_model,
        test_following_moved,
        test_quorum_sites,
        test_proofs,
    )
    for name, value in vars(module).items()
    if name.startswith("test_")
}
_CLAIMS = _SCENARIO_TESTS | {
    name: value
    for module in (
        test_backpressure,
        test_cluster_hints,
        test_crashed_commits,
        test_exclusion,
        test_metadata_changes,
        test_layout_steps,
        test_pruning,
        test_counts,
        test_every_kind,
        test_levels,
        test_line_import,
        test_one_cluster,
        test_one_cluster_moves,
        test_doctor,
        test_operations,
        test_state_transfer,
        test_catching_up,
        test_endings,
        test_last_copy,
        test_rare_states,
        test_stop_hooks,
    )
    for name, value in vars(module).items()
}
SCENARIO_TESTS = frozenset(_SCENARIO_TESTS)
"""Names of the tests that run random scenarios."""


def broken_claims(mutant: Mutant) -> tuple[str, ...]:
    """Return the mutant's claims that fail while it is planted."""
    with mutant.planted():
        return tuple(name for name in mutant.claims if not _holds(_CLAIMS[name]))


def _holds(claim: Callable[..., None]) -> bool:
    try:
        for arguments in _cases(claim):
            _call(claim, arguments)
    except (Exception, BaseExceptionGroup, pytest.fail.Exception):  # noqa: BLE001  A bug may show as any.
        return False
    return True


def _call(claim: Callable[..., None], arguments: dict[str, Any]) -> None:
    with pytest.MonkeyPatch.context() as patch:
        is_patched = "monkeypatch" in inspect.signature(claim).parameters
        claim(**arguments, **({"monkeypatch": patch} if is_patched else {}))


def _cases(claim: Callable[..., None]) -> Iterator[dict[str, Any]]:
    """Yield the arguments that pytest passes to a claim in a quick run, according to its marks."""
    choices: list[list[dict[str, Any]]] = []
    for mark in getattr(claim, "pytestmark", ()):
        names, values = mark.args
        wanted = names.split(",") if isinstance(names, str) else names
        rows = []
        for case in values:
            if not hasattr(case, "marks"):
                rows.append(case if len(wanted) > 1 else (case,))
            elif not any(case_mark.name == "deep" for case_mark in case.marks):
                rows.append(case.values)
        choices.append([dict(zip(wanted, row, strict=True)) for row in rows])
    for chosen in product(*choices):
        yield {name: value for part in chosen for name, value in part.items()}
