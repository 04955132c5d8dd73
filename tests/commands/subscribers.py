"""A subscriber of keyspace events."""

from __future__ import annotations

from tests.commands.nodes import OK, Caller, Nodes

SETTING = "notify-keyspace-events"


async def subscriber(nodes: Nodes, letters: str) -> Caller:
    """Enable events through the first node, and subscribe at the last one."""
    await nodes.pass_messages()
    assert await nodes.caller("n1")("CONFIG", "SET", SETTING, letters) == OK
    listener = nodes.caller(nodes.names[-1])
    await listener("PSUBSCRIBE", "__key*")
    return listener


async def received_events(listener: Caller, after_s: float = 0.005) -> list[str]:
    messages = await listener.drain(after_s)
    return [f"{channel} {text}".removeprefix("__keyevent@0__:") for _, _, channel, text in messages]
