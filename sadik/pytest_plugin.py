"""Fixtures for the tests of programs that use Sadik.

pytest imports this module at every start. So it loads the rest of Sadik only when a test asks for a fixture.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Final

import pytest

if TYPE_CHECKING:
    from sadik.testing import Cluster

_FAILED: Final = pytest.StashKey[set[str]]()
"""The test functions in which a simulation has failed."""


@pytest.fixture
def sadik_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A new cluster of three real nodes: ``client``, ``kill``, ``restart``, ``split``, ``heal``."""
    from sadik.testing import Cluster

    with Cluster(directory=tmp_path_factory.mktemp("sadik")) as cluster:
        yield cluster


@pytest.fixture
def sadik_simulate(sadik_seed: int, request: pytest.FixtureRequest) -> Callable[..., Any]:
    """``sadik.sim.programs.simulate`` with the test's seed. The marker ``sadik_seeds`` gives many seeds.

    The first failing seed of a test is shrunk, unless the test passes ``shrink=False``.
    """
    from sadik.sim.programs import simulate
    from sadik.sim.records.recording import encode_run

    failed, function = request.config.stash.setdefault(_FAILED, set()), request.node.nodeid.partition("[")[0]

    def simulate_seed(story: Any, **options: Any) -> Any:
        __tracebackhide__ = True
        try:
            return simulate(story, seed=sadik_seed, **{"shrink": function not in failed, **options})
        except BaseException as error:
            failed.add(function)
            if (history := getattr(error, "sadik_history", None)) is not None:
                path = request.getfixturevalue("tmp_path") / "run.jsonl"
                path.write_bytes(encode_run(history))
                test = shlex.quote(str(request.config.cwd_relative_nodeid(request.node.nodeid)))
                error.add_note(f"replay: pytest {test} --sadik-seed={sadik_seed}")
                error.add_note(f"timeline: sadik sim view {shlex.quote(str(path))}")
            raise

    return simulate_seed


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("sadik")
    group.addoption(
        "--sadik-seed", type=int, metavar="SEED", help="Simulate only this seed, or start with it."
    )
    group.addoption("--sadik-seeds", type=int, metavar="COUNT", help="Simulate this many seeds in each test.")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers", "sadik_seeds(count): run a test that uses sadik_simulate with this many seeds"
    )


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Make one test of each seed."""
    marker = metafunc.definition.get_closest_marker("sadik_seeds")
    if "sadik_seed" not in metafunc.fixturenames:
        if marker in metafunc.definition.own_markers:
            warning = "sadik_seeds has no effect, because the test uses neither sadik_simulate nor sadik_seed"
            metafunc.definition.warn(pytest.PytestWarning(warning))
        return
    first, count = metafunc.config.getoption("sadik_seed"), metafunc.config.getoption("sadik_seeds")
    if count is None:
        given = [*marker.args, *marker.kwargs.values()] if marker and first is None else [1]
        count = given[0] if len(given) == 1 else given
    if type(count) is not int or count < 1:
        pytest.fail(f"sadik_seeds takes a number of seeds, at least 1, not {count!r}", pytrace=False)
    first = 1 if first is None else first
    metafunc.parametrize("sadik_seed", range(first, first + count), ids="seed{}".format)
