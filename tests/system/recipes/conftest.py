"""Runs each recipe in each setting. To save time, CI runs the restricted ones only if a test asks for
them."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.system.recipes.settings import RESTRICTED, Plain


@pytest.fixture(params=[Plain, *(pytest.param(kind, marks=pytest.mark.torture) for kind in RESTRICTED)])
def setting(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Plain]:
    with request.param(tmp_path) as instance:
        yield instance
