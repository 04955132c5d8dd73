"""Notifying the service manager (sd_notify) that a node is ready or stopping."""

from __future__ import annotations

import logging
import socket
from pathlib import Path

import pytest

from sadik.env.service_manager import notify


@pytest.mark.parametrize("abstract", [False, True])
def test_state_arrives(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, abstract: bool) -> None:
    """The socket has a path, or a name in the abstract namespace."""
    name = str(tmp_path / "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0{name}" if abstract else name)
        monkeypatch.setenv("NOTIFY_SOCKET", f"@{name}" if abstract else name)
        notify("READY=1")
        manager.settimeout(10)
        assert manager.recv(100) == b"READY=1"


def test_missing_service_manager_is_no_error(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Without a manager nothing is logged. If its socket is gone, there is only a warning."""
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    notify("READY=1")
    monkeypatch.setenv("NOTIFY_SOCKET", "vsock:2:1234")
    notify("READY=1")
    assert not caplog.records
    monkeypatch.setenv("NOTIFY_SOCKET", "/nowhere/notify")
    with caplog.at_level(logging.WARNING):
        notify("READY=1")
    assert "cannot notify the service manager of READY=1" in caplog.text
