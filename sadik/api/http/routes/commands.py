"""Lets HTTP handlers run Redis commands on this node."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Protocol

from sadik.client.answers import failure_of
from sadik.client.replies import ErrorReply


class CommandRunner(Protocol):
    """Runs commands on a bucket in order, and returns their replies as Python values (``RespServer.run``)."""

    def __call__(
        self, bucket: bytes, commands: Sequence[list[bytes]], is_gone: Callable[[], bool] | None = None, /
    ) -> Awaitable[list[Any]]: ...


async def run_or_raise(run: CommandRunner, bucket: bytes, commands: Sequence[list[bytes]]) -> list[Any]:
    """Run commands on a bucket, and return their replies. Raises the first error among them."""
    replies = await run(bucket, commands) if commands else []
    for reply in replies:
        if isinstance(reply, ErrorReply):
            raise failure_of(reply)
    return replies
