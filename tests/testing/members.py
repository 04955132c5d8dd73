"""Which members a node of a test cluster sees as alive."""

from __future__ import annotations

from sadik.cli.remote import Remote
from sadik.settings import Address
from sadik.testing import Node


def up(node: Node) -> list[str]:
    """The members that a node reaches."""
    members = Remote(Address.parse(node.http, "http")).get("/v1/members")["members"]
    return [member["node"] for member in members if member["state"] == "alive"]
