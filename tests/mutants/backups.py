"""Restore and import bugs that show only with some kinds of buckets or records."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from sadik.api.http.routes import line_import
from sadik.backup import strong_copies
from sadik.commands.handlers.keyspace import imports
from sadik.features.backups import restoring
from sadik.kernels import typed
from tests.mutants.mutant import Shim, mutant, replaced

_EVERY_KIND = "test_every_kind_of_record_is_restored_in_each_kind_of_bucket"


@mutant("E1", claims=(_EVERY_KIND,))
def a_restore_takes_a_counted_element_for_a_removed_one() -> Iterator[None]:
    """A restore skips the removed elements of a strongly consistent bucket, which have no value. But a field
    that only HINCRBY has written has none either."""

    def look(stored: bytes, *rest: Any) -> Any:
        view = typed.look(stored, *rest)
        return typed.look(b"", *rest) if view.value is None and not view.kind else view

    with replaced(strong_copies, "typed", Shim(typed, look=look)):
        yield


@mutant("T5", claims=("test_keys_from_before_a_flush_are_not_counted",))
def a_restore_stores_flushed_records() -> Iterator[None]:
    """No read shows a record from before a flush, but the restore and DBSIZE count it."""
    with replaced(restoring, "_is_flushed", lambda stored, flushed_at: False):
        yield


@mutant("E1", claims=("test_an_interrupted_replacement_keeps_the_old_elements_and_can_be_repeated",))
def an_import_deletes_a_large_collection_first() -> Iterator[None]:
    """The first page deletes the key, so an import that stops leaves only a part of the new elements."""
    begin = imports._begin
    with replaced(
        imports, "_begin", lambda call, step, *page: begin(call, replace(step, is_last=True), *page)
    ):
        yield


@mutant("E1", claims=("test_consumer_groups_arrive_after_all_entries",))
def an_import_writes_consumer_groups_before_their_entries() -> Iterator[None]:
    """Workers that poll during an import read a part of the stream."""
    with replaced(line_import, "GROUPS", b"no record has this prefix"):
        yield


MUTANTS = (
    a_restore_takes_a_counted_element_for_a_removed_one,
    a_restore_stores_flushed_records,
    an_import_deletes_a_large_collection_first,
    an_import_writes_consumer_groups_before_their_entries,
)
