"""File descriptors: connections leave enough of them for the log, however low the system's limit is."""

from __future__ import annotations

import pytest

from sadik.api.descriptors import RESERVE, fit
from sadik.config import HttpConfig, NodeConfig, RespConfig

CONFIG = NodeConfig(resp=RespConfig(connections_max=1000), http=HttpConfig(connections_max=200))


def test_sufficient_descriptor_limit_changes_nothing(caplog: pytest.LogCaptureFixture) -> None:
    assert fit(CONFIG, 1200 + RESERVE) is CONFIG
    assert caplog.messages == []


@pytest.mark.parametrize("descriptors", [1199 + RESERVE, 500, 256, RESERVE + 8])
def test_low_descriptor_limit_reduces_the_connection_limits(
    descriptors: int, caplog: pytest.LogCaptureFixture
) -> None:
    """Both protocols keep some connections, and a warning is logged."""
    fitted = fit(CONFIG, descriptors)
    assert 1 <= fitted.http.connections_max <= 200
    assert 1 <= fitted.resp.connections_max <= 1000
    assert fitted.resp.connections_max + fitted.http.connections_max <= descriptors - RESERVE
    assert f"the open file limit is {descriptors}:" in caplog.text


def test_limit_of_zero_leaves_one_connection_per_protocol() -> None:
    """A node that accepts no connection could not even report what is wrong."""
    fitted = fit(CONFIG, 0)
    assert (fitted.resp.connections_max, fitted.http.connections_max) == (1, 1)
