"""Transfers a key to another name or bucket with the internal commands of ``dumps.py``.

``copying.py`` reads the source, writes the destination, and for a move then removes the source. The copy is
acknowledged before the source is removed, so a failure may leave both keys, but never neither.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from msgspec.structs import replace

from sadik.commands.core.call import Call
from sadik.commands.core.command import Command
from sadik.commands.core.error_replies import UNKNOWN, raise_if_error
from sadik.commands.core.session import CommandError
from sadik.commands.handlers.datatypes.whole_collections import fits_one_commit
from sadik.commands.handlers.keyspace.dumps import DROP, DUMP, FILL, Dump, PageChanges, dump_in, run_each
from sadik.comms.messages import decoded, encode
from sadik.errors import without_refusal
from sadik.features.collections.stream_records import GROUPS
from sadik.kernels import typed

BOTH_KEYS_MAY_EXIST: Final = "the new key was written, and the old key may still exist"
_INCOMPLETE: Final = "the old key is intact, the new one may be incomplete"


class TransferEnd:
    """The source or destination of a transfer. The caller has checked the permissions on its bucket."""

    def __init__(self, call: Call, key: bytes, bucket: bytes) -> None:
        self._server, self._key = call.server, key
        self._verb = call.job.command.name.removesuffix("nx")
        self.session = call.session.for_parts()
        self.session.bucket = bucket

    async def _run(self, command: Command, *arguments: bytes) -> Any:
        return raise_if_error(
            (await run_each(self._server, self.session, command, [(self._key, *arguments)]))[0]
        )

    @contextmanager
    def reporting_unknown_outcome(self, state: str) -> Iterator[None]:
        """Extend any error to say that the outcome is unknown, and what ``state`` the keys are in."""
        try:
            yield
        except CommandError as failure:
            cause = without_refusal(failure)
            raise CommandError(f"{cause}; the {self._verb} {UNKNOWN}: {state}") from failure

    async def read(self) -> list[Dump]:
        """Read all pages of the key; none if it is missing or disappears. Later pushes are left out."""
        pages: list[Dump] = []
        while not pages or pages[-1].following:
            page = dump_in(await self._run(DUMP, b"%d" % (pages[-1].following if pages else 0)))
            if page is None or page.is_hidden:
                return []
            if not page.kind:
                return [page]
            first = pages[0] if pages else page
            if page.kind != first.kind:
                return []
            if (ends := first.ends) is not None:
                page = replace(page, items=[item for item in page.items if ends[0] <= item[0] <= ends[1]])
            pages.append(page)
        return _groups_last(pages) if pages[0].kind == typed.STREAM and len(pages) > 1 else pages

    async def write(self, pages: list[Dump], replaces: bool, command: Command = FILL) -> bool:
        """Store pages. Returns False if the key exists and may not be replaced."""
        pages = _joined(self._key, pages)
        if await self._run(command, encode(pages[0]), *(() if replaces else (b"NX",))) is None:
            return False
        with self.reporting_unknown_outcome(_INCOMPLETE):
            for page in pages[1:]:
                await self._run(command, encode(page))
        return True

    async def _drop(self, page: Dump) -> PageChanges:
        return decoded(await self._run(DROP, encode(page)), PageChanges)

    async def remove(self, pages: list[Dump], copy: TransferEnd) -> bool:
        """Remove from this key the pages that were written to ``copy``.

        If a client has changed or removed an element meanwhile, the copy gets the same change, as if it had
        preceded the move. A string that has changed stays. Its copy is then removed, and the result is False.
        """
        with self.reporting_unknown_outcome(BOTH_KEYS_MAY_EXIST):
            if pages[0].kind:
                if not await self._remove_elements(pages, copy) and pages[0].kind == typed.STREAM:
                    await self._move_rest(copy)
            elif not (await self._drop(pages[0])).is_whole:
                await copy._drop(pages[0])
                return False
        return True

    async def _move_rest(self, copy: TransferEnd) -> None:
        """Move the records that were added to a stream during the transfer.

        Otherwise a group and its pending entries would not match.
        """
        pages = [replace(page, cursor=1) for page in await self.read() if page.kind == typed.STREAM]
        for page in pages:
            await copy._run(FILL, encode(page))
        await self._remove_elements(pages, copy)

    async def _remove_elements(self, pages: list[Dump], copy: TransferEnd) -> bool:
        """Remove the copied elements from the source. Returns True if the collection was unchanged."""
        # The fingerprint describes the pages only if all of them were read under the same one.
        is_snapshot = all(page.fingerprint == pages[0].fingerprint for page in pages)
        # Remove a stream's groups first, because their consumers would skip the removed entries.
        for page in reversed(pages):
            other = replace(page, cursor=1, fingerprint=0)
            changes = await self._drop(page if is_snapshot else other)
            if changes.is_whole:
                return True
            if changes.changed:
                await copy._run(
                    FILL, encode(replace(other, items=changes.changed, expiries=changes.expiries))
                )
            if changes.gone:
                await copy._drop(replace(other, items=[(name, b"") for name in changes.gone]))
        return False


def _joined(key: bytes, pages: list[Dump]) -> list[Dump]:
    """Join the pages if all fit into one commit, so that no reader sees a partial copy."""
    count = size = 0
    for page in pages:
        count += len(page.items)
        size += sum([len(name) + len(payload) for name, payload in page.items])
        if len(pages) == 1 or not fits_one_commit(key, count, size):
            return pages
    items = [item for page in pages for item in page.items]
    expiries = {name: when for page in pages for name, when in page.expiries.items()}
    return [replace(pages[0], items=items, expiries=expiries, following=0)]


def _groups_last(pages: list[Dump]) -> list[Dump]:
    """Move a stream's groups to a final page, so that no consumer reads a partial copy."""
    groups = [item for page in pages for item in page.items if item[0].startswith(GROUPS)]
    rest = [
        replace(page, items=[item for item in page.items if not item[0].startswith(GROUPS)]) for page in pages
    ]
    return [*rest, replace(pages[-1], items=groups)] if groups else pages
