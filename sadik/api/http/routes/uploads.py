"""An import body that arrives in several requests, because it is large or a proxy limits request bodies.

The parts wait in a temporary hash of the target bucket, in chunks that are named by their offsets. So each
part may reach another node, the bucket's quota applies, and a TTL removes an abandoned upload.
"""

from __future__ import annotations

import re
from collections.abc import AsyncIterator
from typing import Final

from sadik.api.http.routes.commands import CommandRunner, run_or_raise
from sadik.commands.execution.sibling_values import SiblingValues
from sadik.commands.handlers.keyspace.dumps import Dump
from sadik.commands.handlers.keyspace.imports import ImportStep
from sadik.errors import InvalidRequest
from sadik.kernels import typed

TTL_MS: Final = 300_000
"""An upload expires this long after it was last written or read."""
CHUNK_BYTES: Final = 128 << 10
"""The size of a stored chunk. It is below the lowest ``--set-bytes-max``."""
_READ_CHUNKS: Final = 8


class Upload:
    """The stored parts of one upload. Its client chooses the id."""

    def __init__(self, values: SiblingValues, run: CommandRunner, bucket: bytes, upload_id: str) -> None:
        if not re.fullmatch("[0-9A-Za-z_-]{1,64}", upload_id):
            raise InvalidRequest(
                "invalid upload id: expected 1 to 64 letters, digits, hyphens or underscores"
            )
        self._values, self._run, self._bucket = values, run, bucket
        self._key = b"sadik:upload:" + upload_id.encode()

    async def store(self, offset: int, part: bytes, now_ms: int) -> None:
        """Store the bytes from an offset on. Raises SadikError."""
        for first in range(0, len(part), _READ_CHUNKS * CHUNK_BYTES):
            starts = range(first, len(part), CHUNK_BYTES)[:_READ_CHUNKS]
            chunks = [(b"%d" % (offset + start), part[start : start + CHUNK_BYTES]) for start in starts]
            page = Dump((), typed.HASH, now_ms + TTL_MS, chunks, cursor=1, step=ImportStep(replaces=False))
            await self._values.import_page(self._bucket, self._key, page)

    async def chunks(self, size: int) -> AsyncIterator[bytes]:
        """Read the first ``size`` bytes. Raises InvalidRequest if some are missing."""
        offset = 0
        while offset < size:
            starts = range(offset, size, CHUNK_BYTES)[:_READ_CHUNKS]
            commands = [
                [b"HMGET", self._key, *(b"%d" % start for start in starts)],
                [b"PEXPIRE", self._key, b"%d" % TTL_MS],
            ]
            found, _ = await run_or_raise(self._run, self._bucket, commands)
            for start, chunk in zip(starts, found, strict=True):
                if start != offset:
                    # A part has ended with a short chunk.
                    break
                if not chunk:
                    raise InvalidRequest(
                        f"the upload has no part at offset {offset}: it was not sent, or has been deleted, "
                        "evicted or expired"
                    )
                offset += len(chunk)
                yield chunk

    async def delete(self) -> None:
        await run_or_raise(self._run, self._bucket, [[b"DEL", self._key]])
