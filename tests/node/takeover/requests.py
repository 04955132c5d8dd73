"""Writes of every kind, each sent to a simulated node on its own connection."""

import asyncio
from urllib.parse import quote

from sadik.sim.nodes.node import HTTP_PORT, RESP_PORT

PUT = "PUT /v1/kv/0/@ HTTP/1.1\r\nHost: localhost\r\nContent-Length: 3\r\n\r\nold"
WRITES = [
    "SET @ old",
    "INCR @",
    "GETSET @ old",
    "RPUSH @ old",
    "MULTI\r\nINCR @\r\nEXEC",
    "EVAL \"return redis.call('INCR', KEYS[1])\" 1 @",
    "INCR @\r\nGET other",
    PUT,
]


async def send(node, request: str, key: str = ""):
    reader, writer = await asyncio.open_connection(node.host, HTTP_PORT if request == PUT else RESP_PORT)
    text = request.replace("@", quote(key)) if request == PUT else request.replace("@", key) + "\r\n"
    writer.write(text.encode())
    return reader, writer


async def ask(node, request: str) -> bytes:
    """Send a request and half-close the connection at once, as ``nc`` does."""
    reader, writer = await send(node, request)
    writer.write_eof()
    reply = await reader.read()
    writer.close()
    return reply


async def coordinator_and_peer(bed, *, is_consistent: bool = False):
    """The coordinator of the keys with the tag ``{k}``, and a node that forwards to it."""
    if is_consistent:
        await ask(bed.nodes[0], """SADIK.BUCKET SET '{"consistent": true}'""")
    await bed.sleep(1)
    name = bed.nodes[0].node.routing.route(b"0", b"{k}") or bed.nodes[0].name
    others = [node for node in bed.nodes if node.name != name]
    return bed.cluster.nodes[name], max(
        others, key=lambda node: node.node.routing.replica_for(b"0", b"{k}") == name
    )
