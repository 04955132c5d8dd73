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
        "node/takeover/*.py node/data/fence.py", "node/takeover/test_*.py", "node/test_sick_node.py"
    ),
    "conversion": Protocol(
        "node/conversions/*.py",
        "node/conversions/test_*.py",
        "node/whole_buckets/test_*conversion*.py api/test_spare_buckets.py",
    ),
    "barrier": Protocol("node/barrier.py", "node/test_barrier.py", "node/forgetting/test_proofs.py"),
    "eviction": Protocol("node/caches/*.py", "node/caches/test_*.py", "commands/test_events.py"),
    "expiry": Protocol(
        "node/garbage_collection/*.py node/exact/expiry.py",
        "node/garbage_collection/test_*.py node/exact/test_expiry*.py",
        "node/exact/test_endings.py node/test_bucket_expiry.py node/test_time_passes.py",
    ),
    "refill": Protocol(
        "node/moves/refills.py node/moves/copy_*.py node/moves/copying.py::fetch_page "
        "node/repair/exchange_comparison.py::_refill",
        "node/moves/test_refill*.py node/moves/test_copy_*.py",
        "node/moves/test_copying.py",
    ),
    "tombstone-proof": Protocol(
        "node/forgetting/*.py members/proof_record.py",
        "node/forgetting/test_proofs.py",
        "node/test_old_copies.py",
    ),
}
