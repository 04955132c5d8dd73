"""Users of the ring and clock libraries get ``help()`` and type checking, although the kernels are native."""

import pydoc
import sys
from pathlib import Path

import pytest

from tests.kernels.library_types import check_library_types


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("sadik.hashing.Ring", "preference lists"),
        ("sadik.hashing.MerkleTree", "update(self, digest"),
        ("sadik.causality.VectorClock", "increment(self, actor"),
        ("sadik.causality.VersionSet", "Equal sets have equal bytes"),
        ("sadik.kernels.native.digest", "digest_many(count, data"),
        ("sadik.kernels.native.merkle", "leaf_of(self, digest"),
        ("sadik.kernels.native.ring", "preference(self, token"),
        ("sadik.kernels.native.vclock", "merge(self, other"),
        ("sadik.kernels.native.versions", "merge(left, right"),
        ("sadik.kernels.reference.vclock", "least upper bound"),
    ],
)
def test_help_describes_the_libraries(name, text):
    assert text in pydoc.render_doc(name, renderer=pydoc.plaintext)


@pytest.mark.deep
def test_programs_that_use_the_libraries_are_type_checked(tmp_path):
    check_library_types(Path(sys.executable), Path(__file__).parents[2], tmp_path)
