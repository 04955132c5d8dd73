"""Sessions of clients."""

from __future__ import annotations

import pytest

from sadik.commands.core.session import Session


@pytest.mark.parametrize(("protocol", "only_listens"), [(2, True), (3, False)])
def test_subscriber_with_resp2_can_only_listen(protocol: int, only_listens: bool) -> None:
    """RESP2 has no way to tell replies from messages."""
    session = Session(1, "a:1", "b:1", 0, authenticated=True, protocol=protocol)
    assert not session.only_listens
    session.patterns[b"news*"] = None
    assert session.only_listens is only_listens
