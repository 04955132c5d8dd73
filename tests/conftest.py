"""Orders and samples the tests, and sets the number of generated examples.

``make test`` runs the short suite that the Makefile lists. ``make test-all`` also runs the rest: comparisons
with Redis, clusters under faults, seeds, real processes and applications.

Generated tests take few examples, unless ``--hypothesis-profile`` is ``deep`` or ``fresh``. Only the fresh
examples differ in each run. The others are seeded, so only a change can make them fail.
"""

from __future__ import annotations

import gc
from collections import defaultdict
from collections.abc import Generator
from random import Random

import pytest
from hypothesis import settings
from hypothesis.internal.conjecture import providers

from tests.skips import StrictSkips

EXAMPLES_QUICK = 20

LONG_FIRST = (
    "tests/commands/test_transcripts.py",
    "tests/test_",
    "tests/system/",
    "tests/api/supervision/",
    "tests/mutants/",
    "tests/sim/",
    "tests/study/",
    "tests/node/",
    "tests/commands/",
    "tests/storage/",
)
"""Workers take files with these prefixes first. A long file at the end would leave the other workers idle."""

# No example has a deadline, because its time depends on the machine.
settings.register_profile("deep", deadline=None, derandomize=True)
settings.register_profile("fresh", deadline=None)
settings.register_profile("quick", deadline=None, derandomize=True, max_examples=EXAMPLES_QUICK)
settings.load_profile("quick")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--sample", action="store_true", help="run a quarter of the cases of sampled tests")
    parser.addoption(
        "--strict-skips", action="store_true", help="fail on a skip that skips.py does not allow"
    )


def pytest_configure(config: pytest.Config) -> None:
    if config.option.strict_skips:
        config.pluginmanager.register(StrictSkips())


def is_worker(config: pytest.Config) -> bool:
    """Whether this process is one of several that pytest-xdist has started."""
    return hasattr(config, "workerinput")


def pytest_sessionstart() -> None:
    """Keep Hypothesis from drawing values from the constants in imported modules. It has no setting for that.

    The deep examples would depend on the order of the tests, and a quick run would parse every module.
    """
    if settings.get_current_profile_name() != "fresh":
        providers.is_local_module_file = lambda path: False


@pytest.hookimpl(wrapper=True)
def pytest_collection(session: pytest.Session) -> Generator[None, object, object]:
    """Hide a worker's modules and tests from the garbage collector, which would scan them again and again.

    A single process keeps them visible, because tests/mutants finds functions through the collector.
    """
    if not is_worker(session.config):
        return (yield)
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.set_threshold(20_000)
        gc.enable()


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    if config.option.sample:
        left_out = beyond_sample(items)
        config.hook.pytest_deselected(items=list(left_out))
        items[:] = [item for item in items if item not in left_out]
    if is_worker(config):
        items.sort(key=lambda item: [not item.nodeid.startswith(prefix) for prefix in LONG_FIRST])
    if settings.get_current_profile_name() == "quick":
        cap_examples(items)


def beyond_sample(items: list[pytest.Function]) -> set[pytest.Function]:
    """Three quarters of the cases of each sampled test. The choice is the same in every run."""
    tests = defaultdict(list)
    for item in items:
        if item.get_closest_marker("sampled"):
            tests[item.function].append(item)
    return {item for cases in tests.values() for item in Random(0).sample(cases, len(cases) * 3 // 4)}


def cap_examples(items: list[pytest.Function]) -> None:
    """Cap the examples of tests that name a number of their own, which no profile changes."""
    for item in items:
        # Hypothesis offers no other way to reach the settings of a decorated test.
        function = getattr(item, "function", None)
        own = getattr(function, "_hypothesis_internal_use_settings", None)
        if own is not None and own.max_examples > EXAMPLES_QUICK:
            function._hypothesis_internal_use_settings = settings(own, max_examples=EXAMPLES_QUICK)


@pytest.fixture
def spread_owners(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the first primary lead each strongly consistent partition, as with several sites.

    Every node then leads some partitions.
    """
    monkeypatch.setattr(
        "sadik.features.consistent.preferred_leaders.with_common_leaders", lambda rows, nodes, bucket: rows
    )
