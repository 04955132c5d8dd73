"""Checks and orders the pub/sub messages that scripts and transactions publish.

The node that commits a command publishes its messages and keyspace events once the replicas have acknowledged
the writes. They may acknowledge a later commit first, so ``CommitOrder`` makes it wait for the earlier
commits that share a key with it.

A pipeline may have commands in flight on several nodes. To keep a connection's messages in order, the router
sends commands that may publish (``may_publish``) to one node at a time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from sadik.commands.core.arguments import check_value_bytes
from sadik.commands.core.command import PUBLISHES
from sadik.commands.core.session import CommandError

if TYPE_CHECKING:
    from sadik.commands.core.job import Job
    from sadik.commands.core.services import Services
    from sadik.features.transactions.interface import CommitOutcome

_CHANNEL_BYTES_MAX: Final = 65535
_WORD: Final = b"publish"
_SENTINEL_CHANNELS: Final = frozenset(b"+switch-master +sentinel +reboot +slave +sdown -sdown".split())
"""Channels whose messages make Redis Sentinel clients connect to an address and send their password."""


def check_channels(channels: Iterable[bytes]) -> None:
    if max(map(len, channels)) > _CHANNEL_BYTES_MAX:
        raise CommandError(f"ERR channel must be at most {_CHANNEL_BYTES_MAX} bytes")


def check_message(server: Services, arguments: Sequence[bytes]) -> None:
    """Raise the error of a PUBLISH whose channel or message is too long, or which would mislead clients."""
    channel = arguments[1]
    if channel in _SENTINEL_CHANNELS and server.pubsub.serves_sentinel and arguments[0].lower() == _WORD:
        raise CommandError(
            f"ERR clients cannot publish on {channel.decode()}: the channel is reserved for Sentinel events"
        )
    check_channels([channel])
    check_value_bytes(server, len(arguments[2]))


def may_publish(server: Services, job: Job) -> bool:
    """Whether a command may publish. A script may if its source or an argument contains "publish"."""
    command = job.command
    if job.inner is not None:
        return any(
            inner_job.command is not None and may_publish(server, inner_job) for inner_job in job.inner
        )
    if not command.is_script:
        return command.name in PUBLISHES
    text = job.arguments[1]
    source = server.scripts.source(text) if command.name.startswith("evalsha") else text
    if source is None or _WORD in source.lower():
        return True
    return any(len(word) <= len(_WORD) + 1 and _WORD in word.lower() for word in job.arguments[3:])


class OrderedCommit:
    """One commit in the ``CommitOrder``. It completes only after the earlier commits on its keys.

    Args:
        last: The latest incomplete commit of each key, by key digest. All commits share this table.
    """

    def __init__(
        self, last: dict[bytes, OrderedCommit], keys: Collection[bytes], done: Callable[[CommitOutcome], None]
    ) -> None:
        self._last, self._keys, self._done = last, keys, done
        self._end: Callable[[], None] | None = None
        self._later: list[OrderedCommit] = []
        earlier = {last[key] for key in keys if key in last}
        self._earlier_count = len(earlier)
        for commit in earlier:
            commit._later.append(self)
        last.update(dict.fromkeys(keys, self))

    def on_replicated(self, outcome: CommitOutcome) -> None:
        """Pass the replication outcome to ``done``, as soon as the earlier commits have completed."""
        self._finish(partial(self._done, outcome))

    def cancel(self) -> None:
        """Complete without calling ``done``, to unblock later commits. No effect after ``on_replicated``."""
        self._finish(lambda: None)

    def _finish(self, end: Callable[[], None]) -> None:
        if self._end is not None:
            return
        self._end = end
        ready = deque([] if self._earlier_count else [self])
        while ready:
            commit = ready.popleft()
            assert commit._end is not None
            commit._end()
            for key in commit._keys:
                if self._last.get(key) is commit:
                    del self._last[key]
            for later in commit._later:
                later._earlier_count -= 1
                if not later._earlier_count and later._end is not None:
                    ready.append(later)


class CommitOrder:
    """Completes the commits that share a key in the order in which this node has stored them."""

    def __init__(self) -> None:
        self._last: dict[bytes, OrderedCommit] = {}

    def add(self, keys: Collection[bytes], done: Callable[[CommitOutcome], None]) -> OrderedCommit:
        """Add the commit that the node stores next. ``keys`` are the digests of the keys that it uses."""
        return OrderedCommit(self._last, keys, done)
