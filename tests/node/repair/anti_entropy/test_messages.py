"""The wire format of anti-entropy messages never changes."""

from __future__ import annotations

from sadik.comms.messages import encode
from sadik.node.repair.anti_entropy.messages import Begin, Keys, Nodes, Roots, Sets


def test_messages_are_pinned() -> None:
    """Nodes of different versions exchange them."""
    assert encode(Begin(7, b"f")).hex() == "930107c40166"
    assert encode(Roots(7, 3, b"p", b"r")).hex() == "95020703c40170c40172"
    assert encode(Nodes(3, 1, b"n")).hex() == "94030301c4016e"
    assert encode(Keys(3, b"l", b"a")).hex() == "940403c4016cc40161"
    assert encode(Sets(b"d", b"o", b"t")).hex() == "9405c40164c4016fc40174"
