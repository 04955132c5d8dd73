"""Open files: connections leave enough of them for the log, however few the system gives."""

from __future__ import annotations

import pytest

from sadik.api.descriptors import RESERVE, fit
from sadik.config import HttpConfig, NodeConfig, RespConfig

CONFIG = NodeConfig(resp=RespConfig(connections_max=1000), http=HttpConfig(connections_max=200))


def test_enough_files_change_nothing(caplog: pytest.LogCaptureFixture) -> None:
    assert fit(CONFIG, 1200 + RESERVE) is CONFIG
    assert caplog.messages == []


@pytest.mark.parametrize("descriptors", [1199 + RESERVE, 500, 256, RESERVE + 8])
def test_fewer_files_are_fewer_connections(descriptors: int, caplog: pytest.LogCaptureFixture) -> None:
    """Both protocols keep some, and the operator is told."""
    found = fit(CONFIG, descriptors)
    assert 1 <= found.http.connections_max <= 200
    assert 1 <= found.resp.connections_max <= 1000
    assert found.resp.connections_max + found.http.connections_max <= descriptors - RESERVE
    assert f"the open file limit is {descriptors}:" in caplog.text


def test_system_that_gives_none_leaves_one_connection_each() -> None:
    """A node that nobody can ask could not even say what is wrong."""
    found = fit(CONFIG, 0)
    assert (found.resp.connections_max, found.http.connections_max) == (1, 1)
