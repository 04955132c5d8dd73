"""Writes the lines of an export as an RDB file, or as commands for ``redis-cli --pipe``."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from operator import itemgetter
from typing import IO, Final

import click
import msgspec

from sadik.api.http.routes.line_format import ExportLine
from sadik.cli.output import tables
from sadik.cli.output.progress import KeyProgress
from sadik.cli.session import CliSession
from sadik.cli.transfer.line_requests import pages_of
from sadik.cli.transfer.redis.conversion import key_of
from sadik.decoding import DECODE_ERRORS, reason_of
from sadik.errors import ProtocolError
from sadik.kernels import resp
from sadik.node.buckets.key_placement import DATABASES
from sadik.plurals import counted
from sadik.rdb import RdbKey, RdbWriter, ServerVersion, commands_of

_DECODER: Final = msgspec.json.Decoder(ExportLine)


class RedisExport:
    """One run of ``sadik export`` for a Redis. Raises click.UsageError if two buckets need one database.

    Attributes:
        counts: The keys of each bucket so far.
    """

    def __init__(self, session: CliSession, buckets: Sequence[bytes]) -> None:
        self._session = session
        self._databases = {bucket: int(bucket) if bucket in DATABASES else 0 for bucket in buckets}
        if len(set(self._databases.values())) < len(self._databases):
            raise click.UsageError(
                "cannot export these buckets to one RDB file: a named bucket maps to database 0; export "
                "each named bucket separately"
            )
        self.counts = Counter[bytes]()
        self._losses: dict[str, tuple[int, bytes]] = {}
        self._loaded_by = self._warning = ""

    def write_rdb(self, file: IO[bytes], *, valkey: bool, server_version: ServerVersion | None) -> None:
        writer = RdbWriter(file, valkey, server_version)
        with KeyProgress(self._session, "exporting") as progress:
            for bucket in self._databases:
                for redis_key in self._keys(bucket, progress):
                    writer.write(redis_key)
        writer.finish()
        self._loaded_by = f" for {writer.loaded_by}"
        if writer.disputed_key is not None and server_version is None:
            self._warning = (
                f"only {writer.loaded_by} can load the stream {tables.preview(writer.disputed_key)}, "
                "because of the length of a value. For another server, give --server-version"
            )

    def write_commands(self, file: IO[bytes]) -> None:
        with KeyProgress(self._session, "exporting") as progress:
            for bucket, database in self._databases.items():
                file.write(resp.bulk_array([b"SELECT", b"%d" % database]))
                for redis_key in self._keys(bucket, progress):
                    file.writelines(
                        map(
                            resp.bulk_array,
                            commands_of(redis_key.key, redis_key.value, redis_key.expires_at_ms),
                        )
                    )

    def report(self) -> None:
        """Tell what was written, and what Redis cannot hold."""
        self._session.note(f"{counted(self.counts.total(), 'key')} exported{self._loaded_by}")
        if self._warning:
            click.echo(self._warning, err=True)
        for loss, (count, key) in self._losses.items():
            text = f"{loss}: {counted(count, 'key')}, such as {tables.preview(key)}"
            click.echo(text, err=True)

    def _keys(self, bucket: bytes, progress: KeyProgress) -> Iterator[RdbKey]:
        for key, lines in groupby(self._lines(bucket, progress), itemgetter(0)):
            self.counts[bucket] += 1
            yield key_of(self._databases[bucket], key, [line for _, line in lines], self._note_loss)

    def _lines(self, bucket: bytes, progress: KeyProgress) -> Iterator[tuple[bytes, ExportLine]]:
        completed_keys: set[bytes] = set()
        for page in pages_of(self._session.remote, bucket):
            keyed_lines = [(line.raw(line.key), line) for line in _decoded(page)]
            # Two pages may overlap, and Redis refuses a file that has a key twice.
            yield from [keyed_line for keyed_line in keyed_lines if keyed_line[0] not in completed_keys]
            completed_keys = {key for key, _ in keyed_lines} - {key for key, _ in keyed_lines[-1:]}
            progress.show(self.counts.total())

    def _note_loss(self, key: bytes, loss: str) -> None:
        count, first = self._losses.get(loss, (0, key))
        self._losses[loss] = count + 1, first


def _decoded(page: bytes) -> Iterable[ExportLine]:
    try:
        return _DECODER.decode_lines(page)
    except DECODE_ERRORS as error:
        raise ProtocolError(
            f"cannot decode the node's export lines (version mismatch): {reason_of(error)}"
        ) from None
