"""Copies the keys of one bucket into another, for a conversion (``node/whole_buckets/conversions.py``).

A second pass lists the source again, and compares each key with its copy.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import aclosing
from functools import partial
from typing import Final

import msgspec

from sadik.commands.command import Command
from sadik.commands.keyspace.dumps import DUMP, FILL, Dump, dump_in, run_each
from sadik.commands.services import Services
from sadik.commands.session import CommandError, Session
from sadik.commands.values import Failure, Reply
from sadik.comms.messages import encode
from sadik.errors import ProtocolError, Unavailable
from sadik.ids import stamp_ms
from sadik.kernels import digest
from sadik.node.quorums.options import RequestOptions
from sadik.node.whole_buckets.conversions import BucketCopy

_KEYS_AT_ONCE: Final = 128
_KEY_BYTES_SHOWN: Final = 100

_Pages = list[tuple[bytes, Dump]]
"""One page of each of some keys."""


class _BucketSession:
    """Runs commands on all replicas of a bucket, because a write may have been acknowledged by only one."""

    def __init__(self, server: Services, bucket: bytes, *, keeps_siblings: bool) -> None:
        n = server.coordinator.effective_n(bucket)
        quorums = None if server.coordinator.is_exact(bucket) else RequestOptions(n, n, n, n)
        self._server = server
        self._session = Session.of_node(bucket, 3, quorums)
        self._keeps_siblings = keeps_siblings

    async def read(self, take: Callable[[_Pages], Awaitable[None]], keys: list[bytes]) -> None:
        """Give ``take`` all pages of some keys. Each call has the next page of each key."""
        asked = [(key, b"0") for key in keys]
        while asked:
            found = zip(asked, map(dump_in, await self._run(DUMP, asked)), strict=True)
            pages = [(key, page) for (key, _), page in found if page is not None]
            asked = [(key, b"%d" % page.following) for key, page in pages if page.following]
            await take(
                pages if self._keeps_siblings else [(key, one.without_siblings()) for key, one in pages]
            )

    async def write(self, pages: _Pages) -> None:
        replies = await self._run(FILL, [(key, encode(page)) for key, page in pages])
        if not all(isinstance(reply, int) for reply in replies):
            raise ProtocolError("a node does not confirm a page of a key")

    async def _run(self, command: Command, arguments: Sequence[tuple[bytes, bytes]]) -> list[Reply]:
        """The replies of one command on several keys. A key that fails beside the others is tried alone."""
        replies = await run_each(self._server, self._session, command, arguments)
        for number, words in enumerate(arguments):
            if isinstance(replies[number], Failure):
                (reply,) = await run_each(self._server, self._session, command, [words])
                if isinstance(reply, Failure):
                    raise CommandError(f"{_shown(words[0])} cannot be copied: {reply.value}")
                replies[number] = reply
        return replies


async def copy_keys(server: Services, copy: BucketCopy) -> None:
    """Copy all keys and compare them, for ``Conversions.copy_keys``. Raises the first error."""
    source, destination = (
        _BucketSession(server, bucket, keeps_siblings=copy.keeps_siblings)
        for bucket in (copy.source, copy.destination)
    )
    await _for_all_keys(copy, partial(source.read, destination.write))
    await _for_all_keys(copy, partial(_compare, server, source, destination))


async def _for_all_keys(copy: BucketCopy, work: Callable[[list[bytes]], Awaitable[None]]) -> None:
    async with aclosing(copy.pages()) as pages:
        async for keys in pages:
            for first in range(0, len(keys), _KEYS_AT_ONCE):
                await work(keys[first : first + _KEYS_AT_ONCE])


async def _compare(
    server: Services, source: _BucketSession, destination: _BucketSession, keys: list[bytes]
) -> None:
    """Raise ``Unavailable`` unless the copies of some keys have all that their sources have."""
    copied: set[bytes] = set()

    async def note(pages: _Pages) -> None:
        copied.update(fact for key, page in pages for fact, _ in _facts_of(key, page))

    async def check(pages: _Pages) -> None:
        # The clock of the copy's node may be ahead, so that node may have seen more expire.
        latest_ms = stamp_ms(server.coordinator.vnodes.hybrid.limit())
        for key, page in pages:
            for fact, expiries in _facts_of(key, page):
                if fact not in copied and not any(0 <= one <= latest_ms for one in expiries):
                    raise Unavailable(f"the copy of {_shown(key)} differs from its source")

    # The copy is read first, because the source can only lose data meanwhile.
    await destination.read(note, keys)
    await source.read(check, keys)


def _facts_of(key: bytes, page: Dump) -> Iterator[tuple[bytes, tuple[int, ...]]]:
    """A digest of each value or element of a page, and the expiries that end it."""
    for value in page.values:
        yield _digest_of(key, value), (value[1],)
    for name, payload in page.items:
        expiries = page.expires_at_ms, page.expiries.get(name, -1)
        yield _digest_of(key, page.kind, name, payload, expiries), expiries


def _digest_of(*parts: object) -> bytes:
    return digest.digest(msgspec.msgpack.encode(parts))


def _shown(key: bytes) -> str:
    return f"key {repr(key[:_KEY_BYTES_SHOWN])[1:]}"
