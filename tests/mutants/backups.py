"""Bugs of ``sadik restore`` that only some kinds of buckets or records show."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from sadik.backup import exact_copies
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


MUTANTS = (a_restore_takes_a_counted_element_for_a_removed_one,)
