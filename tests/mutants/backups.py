"""Bugs of ``sadik restore`` that only some kinds of buckets or records show."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from sadik.backup import exact_copies
from sadik.features.backups import restoring
from sadik.kernels import typed
from tests.mutants.mutant import Shim, mutant, replaced

_EVERY_KIND = "test_every_kind_of_record_comes_back_in_each_kind_of_bucket"


@mutant("E1", claims=(_EVERY_KIND,))
def a_restore_takes_a_counted_element_for_a_removed_one() -> Iterator[None]:
    """A restore leaves out the removed elements of an exact bucket, which have no value. But a field that
    only HINCRBY has written has none either."""

    def look(stored: bytes, *rest: Any) -> Any:
        view = typed.look(stored, *rest)
        return typed.look(b"", *rest) if view.value is None and not view.kind else view

    with replaced(exact_copies, "typed", Shim(typed, look=look)):
        yield


@mutant("T5", claims=("test_keys_from_before_a_flush_are_not_counted",))
def a_restore_stores_flushed_records() -> Iterator[None]:
    """No read shows a record from before a flush, but the restore and DBSIZE count it."""
    with replaced(restoring, "_is_flushed", lambda stored, floor: False):
        yield


MUTANTS = (a_restore_takes_a_counted_element_for_a_removed_one, a_restore_stores_flushed_records)
