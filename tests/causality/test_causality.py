"""The package as a library: its exports, the modules that it must not import, and its doctests."""

from __future__ import annotations

import doctest
import subprocess
import sys

import pytest

import sadik.causality
from sadik.causality import vclock, versions


def test_package_loads_no_server_code() -> None:
    """A library user pays for clocks only."""
    code = (
        "import sys, sadik.causality as c\n"
        "for name in c.__all__: getattr(c, name)\n"
        "bad = {'asyncio', 'aiohttp', 'uvloop', 'numpy'} & set(sys.modules)\n"
        "sys.exit(f'loaded {bad}' if bad else 0)\n"
    )
    subprocess.run([sys.executable, "-W", "error", "-c", code], check=True, timeout=60)


def test_every_exported_name_exists() -> None:
    """Exports are lazy, so a wrong name fails only when it is accessed."""
    for name in sadik.causality.__all__:
        assert getattr(sadik.causality, name) is not None
    assert set(sadik.causality.__all__) <= set(dir(sadik.causality))
    with pytest.raises(AttributeError):
        _ = sadik.causality.nothing_of_this_name


@pytest.mark.parametrize("module", [vclock, versions], ids=lambda module: module.__name__)
def test_examples_in_docstrings_hold(module: object) -> None:
    """They are what a reader tries first."""
    result = doctest.testmod(module)  # type: ignore[arg-type]
    assert (result.failed, result.attempted > 3) == (0, True)
