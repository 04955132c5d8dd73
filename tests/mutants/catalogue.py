"""All mutants, and the bugs that have none."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from tests.mutants import (
    backups,
    causality,
    coordination,
    disks,
    garbage_collection,
    members,
    metadata,
    promises,
    queues,
    rare_states,
    rebalancing,
    rebuilding,
    redirects,
    repair,
    sites,
    strong_consistency,
    transactions,
    types,
)
from tests.mutants.mutant import Mutant

MUTANTS: Final[tuple[Mutant, ...]] = (
    *causality.MUTANTS,
    *coordination.MUTANTS,
    *transactions.MUTANTS,
    *disks.MUTANTS,
    *repair.MUTANTS,
    *members.MUTANTS,
    *metadata.MUTANTS,
    *rebalancing.MUTANTS,
    *garbage_collection.MUTANTS,
    *promises.MUTANTS,
    *sites.MUTANTS,
    *types.MUTANTS,
    *queues.MUTANTS,
    *strong_consistency.MUTANTS,
    *rebuilding.MUTANTS,
    *rare_states.MUTANTS,
    *backups.MUTANTS,
    *redirects.MUTANTS,
)

ROWS: Final = tuple(f"Z{number}" for number in range(1, 27))
"""The labels of the bugs that other stores have had."""

WITHOUT: Final[dict[str, str]] = {
    "Z6": "riak_kv#1754, a PUT that is forwarded twice because nodes disagree on the ring. Sadik cannot have "
    "this bug: a node refuses operations that it does not coordinate, and never forwards them again. "
    "The node that forwarded them routes them anew. `tests/node/test_cluster_rebalancing.py` tests that.",
    "Z12": "bitcask#82, a partial merge that drops a tombstone. Simulated runs do not reach the harm: keys "
    "leave an engine only at the end of a night, after which the engine is hardly ever started again. "
    "Hints leave it when they are delivered, and a second delivery harms nobody. "
    "`tests/storage/test_log_history.py` tests the bug.",
    "Z18": "Scylla#4122, a hint file that is read from its middle without its dictionary. Sadik cannot have "
    "this bug: a hint is a record with everything that it needs, and is found by its own digest.",
    "Z25": "Valkey CVE-2026-21863, a packet whose length is greater than its buffer. The simulator cannot "
    "find this bug, because simulated nodes send only what real nodes send. `tests/kernels` and "
    "`tests/comms` feed decoders and links with other bytes.",
}
"""For each historic bug without a mutant, the reason."""


def by_name(name: str) -> Mutant:
    """The mutant of this name.

    Raises:
        KeyError: There is none.
    """
    return {mutant.name: mutant for mutant in MUTANTS}[name]


def chosen(words: Sequence[str]) -> list[Mutant]:
    """Return the mutants with these names or rows, in catalogue order; all if ``words`` is empty.

    Raises:
        KeyError: A word is neither a name nor a row.
    """
    for word in words:
        if not any(word in (mutant.name, *mutant.rows) for mutant in MUTANTS):
            raise KeyError(word)
    return [mutant for mutant in MUTANTS if not words or {mutant.name, *mutant.rows} & set(words)]
