"""The source files of each protocol, and the tests that run against their mutants."""

from __future__ import annotations

from typing import NamedTuple


class Protocol(NamedTuple):
    """Space-separated glob patterns.

    Attributes:
        sources: Relative to ``sadik/``. ``FILE::NAME`` selects one function.
        tests: Relative to ``tests/``.
        integration: Slower tests, which run only if a mutant survives ``tests``.
    """

    sources: str
    tests: str
    integration: str


PROTOCOLS = {
    "takeover": Protocol(
        "node/takeover/*.py node/data/fence.py node/coordinator/waking.py",
        "node/takeover/test_*.py",
        "node/test_sick_node.py",
    ),
    "conversion": Protocol(
        "features/conversions/*.py",
        "features/conversions/test_*.py",
        "features/keyspace/test_*conversion*.py api/test_spare_buckets.py",
    ),
    "barrier": Protocol("node/barrier.py", "node/test_barrier.py", "node/purging/test_proofs.py"),
    "eviction": Protocol("features/caches/*.py", "features/caches/test_*.py", "commands/test_events.py"),
    "expiry": Protocol(
        "node/garbage_collection/*.py features/consistent/expiry.py features/collections/collector.py "
        "features/collections/sweeping.py features/collections/revival.py features/collections/confirming.py",
        "node/garbage_collection/test_*.py features/consistent/test_expiry*.py "
        "features/collections/test_confirming.py features/collections/test_hidden_elements.py "
        "features/collections/test_endings.py",
        "features/consistent/test_endings.py node/test_bucket_expiry.py node/test_time_passes.py",
    ),
    "refill": Protocol(
        "node/rebalancing/refills.py node/rebalancing/copy_*.py node/rebalancing/copying.py::fetch_page "
        "node/repair/exchange_comparison.py::_refill",
        "node/rebalancing/test_refill*.py node/rebalancing/test_copy_*.py",
        "node/rebalancing/test_copying.py",
    ),
    "tombstone-proof": Protocol(
        "node/purging/*.py members/proof_record.py",
        "node/purging/test_proofs.py",
        "node/test_old_copies.py",
    ),
}
