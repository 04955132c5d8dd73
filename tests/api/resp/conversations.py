"""Random commands of several clients, and a model of the replies that each client must get."""

from __future__ import annotations

import asyncio
import random
import socket

from hypothesis import strategies as st

from tests.api.resp_node import NIL, OK, World, array, bulk, cut

KEYS = st.sampled_from([b"a", b"b", b"c"])
VALUES = st.one_of(st.binary(max_size=8), st.just(b"v" * 3000))
COMMANDS = st.one_of(
    st.tuples(st.just(b"GET"), KEYS),
    st.tuples(st.just(b"SET"), KEYS, VALUES),
    st.tuples(st.just(b"GET"), KEYS),
    st.tuples(st.just(b"SET"), KEYS, VALUES),
    st.tuples(st.just(b"SET"), KEYS, VALUES, st.just(b"NX")),
    st.tuples(st.just(b"SET"), KEYS, VALUES, st.just(b"EX"), st.just(b"100")),
    st.tuples(st.just(b"APPEND"), KEYS, VALUES),
    st.tuples(st.just(b"GETSET"), KEYS, VALUES),
    st.tuples(st.just(b"DEL"), KEYS, KEYS),
    st.tuples(st.just(b"MGET"), KEYS, KEYS, KEYS),
    st.tuples(st.just(b"SELECT"), st.sampled_from([b"0", b"1"])),
    st.tuples(st.just(b"ECHO"), VALUES),
    st.tuples(st.just(b"MODULE"), KEYS, VALUES),
    st.sampled_from([(b"MULTI",), (b"EXEC",), (b"EXEC",), (b"DISCARD",)]),
)
CONVERSATIONS = st.lists(st.lists(COMMANDS, min_size=1, max_size=25), min_size=1, max_size=4)


class ReplyModel:
    """The replies that one client must get, command after command; no other client uses its keys."""

    def __init__(self) -> None:
        self.buckets: dict[bytes, dict[bytes, bytes]] = {}
        self.bucket = b"0"
        self.queue: list[tuple[bytes, ...]] | None = None
        self.failed = False

    def expect(self, words: tuple[bytes, ...]) -> bytes:
        name = words[0].upper()
        if self.queue is not None and name not in (b"EXEC", b"DISCARD", b"MULTI"):
            if name == b"MODULE":
                self.failed = True
                return self._run(words)
            self.queue.append(words)
            return b"+QUEUED\r\n"
        match name:
            case b"MULTI" if self.queue is not None:
                return b"-ERR MULTI calls can not be nested\r\n"
            case b"MULTI":
                self.queue, self.failed = [], False
                return OK
            case b"DISCARD" if self.queue is None:
                return b"-ERR DISCARD without MULTI\r\n"
            case b"DISCARD":
                self.queue = None
                return OK
            case b"EXEC" if self.queue is None:
                return b"-ERR EXEC without MULTI\r\n"
            case b"EXEC":
                queued, self.queue = self.queue, None
                if self.failed:
                    return b"-EXECABORT Transaction discarded because of previous errors.\r\n"
                return array([self._run(item) for item in queued])
        return self._run(words)

    def _run(self, words: tuple[bytes, ...]) -> bytes:
        keys = self.buckets.setdefault(self.bucket, {})
        match words:
            case (b"GET", key):
                return bulk(keys.get(key))
            case (b"SET", key, _, b"NX") if key in keys:
                return NIL
            case (b"SET", key, value, *_):
                keys[key] = value
                return OK
            case (b"APPEND", key, value):
                keys[key] = keys.get(key, b"") + value
                return b":%d\r\n" % len(keys[key])
            case (b"GETSET", key, value):
                old, keys[key] = keys.get(key), value
                return bulk(old)
            case (b"DEL", *names):
                return b":%d\r\n" % sum(keys.pop(key, None) is not None for key in names)
            case (b"MGET", *names):
                return array([bulk(keys.get(key)) for key in names])
            case (b"SELECT", number):
                self.bucket = number
                return OK
            case (b"ECHO", text):
                return bulk(text)
            case (b"MODULE", *_):
                return b"-ERR MODULE is not supported: Redis modules cannot be loaded\r\n"
        raise AssertionError(words)


def on_own_keys(words: tuple[bytes, ...], number: int) -> tuple[bytes, ...]:
    """The command with its keys prefixed by a client's number."""
    if words[0] in (b"ECHO", b"SELECT"):
        return words
    last = len(words) if words[0] in (b"MGET", b"DEL") else 2
    return (words[0], *(b"%d:%b" % (number, key) for key in words[1:last]), *words[last:])


async def converse(world: World, data: bytes, size: int, seed: int) -> bytes:
    """Send ``data`` in pieces, and read ``size`` bytes of replies through a small receive buffer."""
    rng = random.Random(seed)
    connected = socket.socket()
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 15)
    connected.setblocking(False)
    loop = asyncio.get_running_loop()
    await loop.sock_connect(connected, (world.address.host, world.address.port))

    async def send() -> None:
        for piece in cut(rng, data, 200):
            await loop.sock_sendall(connected, piece)
            await asyncio.sleep(0)

    sending = loop.create_task(send())
    received = bytearray()
    while len(received) < size:
        part = await loop.sock_recv(connected, rng.choice((100, 5000, 100_000)))
        assert part, "the connection was closed"
        received += part
        for _ in range(rng.randrange(3)):
            await asyncio.sleep(0)
    await sending
    connected.close()
    return bytes(received)
