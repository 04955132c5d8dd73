"""The counter or collection that a request names: parses the query, and runs Redis commands on the key."""

from __future__ import annotations

import base64
import binascii
from collections.abc import Iterable, Sequence
from typing import Any, Final

from sadik.api.http.protocol.paths import escape, parse_query
from sadik.api.http.protocol.problems import ProblemError, from_error
from sadik.api.http.routes.endpoint import Request
from sadik.client.answers import failure_of
from sadik.client.replies import ErrorReply
from sadik.errors import InvalidRequest, SadikError, WrongType
from sadik.features.access.permissions import OPERATOR, Permission

PAGE_MAX: Final = 1000
"""The default and the largest number of elements in a page."""
NUMBER_MAX: Final = (1 << 63) - 1


class RequestedKey:
    """The key of one request, and the request's query.

    Args:
        names: The parameters that the query may have. Any other raises ``InvalidRequest``.
    """

    def __init__(self, request: Request[Any], *names: str) -> None:
        self._request = request
        self._parameters: dict[str, list[str]] = {}
        for name, text in parse_query(request.query):
            if name not in names:
                takes = ", ".join(names) or "no parameters"
                raise InvalidRequest(f"{self._request.template} takes {takes} here")
            self._parameters.setdefault(name, []).append(text)
        encoding = self.parameter("encoding") or "text"
        if encoding not in ("text", "base64"):
            raise InvalidRequest("encoding must be text or base64")
        self._is_base64 = encoding == "base64"

    # The query.

    def parameter(self, name: str) -> str | None:
        """The value of a parameter that may be given once."""
        values = self._parameters.get(name, [])
        if len(values) > 1:
            raise InvalidRequest(f"{name} is given twice")
        return values[0] if values else None

    def number(self, name: str, default: int, least: int, most: int) -> int:
        text = self.parameter(name)
        if text is None:
            return default
        if not (text.isascii() and text.isdigit()) or len(text) > 19 or not least <= int(text) <= most:
            raise InvalidRequest(f"{name} must be an integer from {least} to {most}")
        return int(text)

    def cursor_and_count(self) -> tuple[int, int]:
        """The cursor and the size of the requested page."""
        return self.number("cursor", 0, 0, NUMBER_MAX), self.number("count", PAGE_MAX, 1, PAGE_MAX)

    def scan_command(self, scan: bytes) -> list[bytes]:
        """The scan command for the requested page."""
        cursor, count = self.cursor_and_count()
        return [scan, b"%d" % cursor, b"COUNT", b"%d" % count]

    def names(self, name: str) -> list[bytes]:
        """The values of a parameter that may be given several times."""
        return [self.decode(text) for text in self._parameters.get(name, [])]

    # Names and values.

    def decode(self, text: str) -> bytes:
        """Decode a name or value of the request to bytes."""
        if not self._is_base64:
            return text.encode()
        try:
            return base64.b64decode(text, validate=True)
        except (binascii.Error, ValueError):
            raise InvalidRequest("invalid base64 in a name or value") from None

    def encode(self, raw: bytes) -> str:
        """Encode a name or value for the answer."""
        if self._is_base64:
            return base64.b64encode(raw).decode()
        try:
            return raw.decode()
        except UnicodeDecodeError:
            detail = "a name or value is not valid UTF-8; repeat the request with encoding=base64"
            raise ProblemError(406, "ENCODING", detail) from None

    # Commands.

    async def _run_or_raise(self, *commands: Sequence[bytes]) -> list[Any]:
        """Run commands on the key, which is inserted after each command's name. Raises the first error."""
        replies = await self._run(commands)
        for reply in replies:
            if isinstance(reply, ErrorReply):
                raise await self._error_of(reply)
        return replies

    async def _run(self, commands: Iterable[Sequence[bytes]]) -> list[Any]:
        request = self._request
        return await request.services.run(
            request.bucket, [[name, request.key, *rest] for name, *rest in commands]
        )

    async def blocking_pop(self, end: bytes, count: int, wait_ms: int) -> list[bytes]:
        """Pop elements of a list, as soon as there is one."""
        request = self._request
        words = [b"BLMPOP", b"%.3f" % (wait_ms / 1000), b"1", request.key, end, b"COUNT", b"%d" % count]
        (reply,) = await request.services.run(request.bucket, [words], self._must_stop_waiting)
        if isinstance(reply, ErrorReply):
            raise await self._error_of(reply)
        return reply[1] if reply else []

    def _must_stop_waiting(self) -> bool:
        """Whether a blocking pop must end, because its client has left or lost write permission."""
        request, user = self._request, self._request.user
        current = user if user is OPERATOR else request.services.logins.users.user(user.name)
        return (
            request.http.transport is None
            or current is None
            or not current.may(Permission.WRITE, request.bucket)
        )

    async def _error_of(self, reply: ErrorReply) -> SadikError:
        error = failure_of(reply)
        return await wrong_type(self._request) if isinstance(error, WrongType) else error

    async def read(self, *commands: Sequence[bytes]) -> tuple[int | None, list[Any]]:
        """Run reads. Returns the key's expiry in Unix milliseconds or None, and the replies to ``commands``.

        Raises:
            ProblemError: The key does not exist.
        """
        *replies, expires_at_ms = await self._run_or_raise(*commands, [b"PEXPIRETIME"])
        if expires_at_ms == -2:
            raise ProblemError(404, "NOTFOUND", "the key does not exist")
        return None if expires_at_ms < 0 else expires_at_ms, replies

    async def change(self, *commands: Sequence[bytes]) -> list[Any]:
        """Run the commands of a posted change, and return their replies; None for an empty command.

        Raises:
            ProblemError: A command has failed after others were applied.
        """
        ttl_ms = self.number("ttl_ms", 0, 1, 1 << 48)
        non_empty = [command for command in commands if len(command) > 1]
        if not non_empty:
            raise InvalidRequest("the request body contains no changes")
        replies = await self._run(non_empty)
        failed = [reply for reply in replies if isinstance(reply, ErrorReply)]
        if ttl_ms and len(failed) < len(replies):
            # The expiry is set only after a write, because the key may have another type.
            replies += await self._run([[b"PEXPIRE", b"%d" % ttl_ms]])
            failed += [reply for reply in replies[-1:] if isinstance(reply, ErrorReply)]
        if failed:
            problem = from_error(await self._error_of(failed[0]), writing=True)
            if len(failed) < len(replies):
                problem.detail += "; other changes in the request were applied"
                problem.members["outcome"] = "unknown"
            raise problem
        remaining = iter(replies)
        return [next(remaining) if len(command) > 1 else None for command in commands]

    async def delete(self, redis_type: bytes) -> None:
        """Delete the key, unless it has another type than ``redis_type``."""
        (kind,) = await self._run_or_raise([b"TYPE"])
        if kind not in (redis_type, b"none"):
            raise await wrong_type(self._request)
        await self._run_or_raise([b"DEL"])


async def wrong_type(request: Request[Any]) -> ProblemError:
    """The WRONGTYPE error for a key of another type. It names the route that reads the key."""
    (kind,) = await request.services.run(request.bucket, [[b"TYPE", request.key]])
    if isinstance(kind, ErrorReply):
        return from_error(failure_of(kind), writing=False)
    if kind == b"stream":
        detail = "the key holds a stream, which only Redis clients can read"
        return ProblemError(409, "WRONGTYPE", detail, members={"outcome": "refused", "holds": "stream"})
    paths = request.services.paths_by_type
    template = paths.get(kind, paths[b"string"])
    path = template.format(bucket=escape(request.bucket), key=escape(request.key))
    holds = kind.decode()
    members = {"outcome": "refused", "holds": holds, "path": path}
    detail = f"the key holds a {holds}: read or delete it at {template}"
    return ProblemError(409, "WRONGTYPE", detail, members=members)
