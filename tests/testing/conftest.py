"""One cluster shared by all tests that leave it healthy."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from sadik.testing import Cluster


@pytest.fixture(scope="package")
def shared() -> Iterator[Cluster]:
    with Cluster() as cluster:
        yield cluster
