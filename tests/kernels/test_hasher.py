"""Kernels that compute digests accept another hash function instead of BLAKE3."""

from __future__ import annotations

import hashlib
import random
from array import array
from importlib import import_module
from itertools import accumulate

import pytest

from tests.kernels.version_cases import written


@pytest.fixture(params=["native", "reference"])
def twin(request):
    return request.param


@pytest.fixture
def digest(twin):
    return import_module(f"sadik.kernels.{twin}.digest")


def sha256(data: bytes) -> bytes:
    assert type(data) is bytes
    return hashlib.sha256(data).digest()


def columns(names):
    lengths = array("q", map(len, names))
    return len(names), b"".join(names), array("q", accumulate(lengths, initial=0)), lengths


def test_keys_elements_and_tags_get_their_digests_from_the_hasher(digest):
    rng = random.Random(1)
    names, expected = [], []
    for _ in range(200):
        bucket, tag = rng.choice((b"plain", b"t")), rng.choice((b"", b"a", b"b"))
        key = digest.address_name(bucket, b"{%b}%b" % (tag, b"k" * rng.choice((0, 1, 2000))))
        name = key + rng.choice((b"", b"\x01", b"\x02field"))
        expected_digest = sha256(key)[:16] if name == key else sha256(key)[:8] + sha256(name)[:8]
        if name != key:
            assert digest.element_digest(name, sha256(key)[:16], sha256) == expected_digest
        if tag and bucket == b"t":
            expected_digest = sha256(digest.address_name(bucket, tag))[:2] + expected_digest[2:]
        assert digest.name_digest(name, b"\x01t", sha256) == expected_digest
        names.append(name)
        expected.append(expected_digest)
    out = bytearray(16 * len(names))
    digest.name_digests(*columns(names), out, sha256)
    digest.apply_tags(*columns(names), out, b"\x01t", sha256)
    assert out == b"".join(expected)


@pytest.mark.parametrize("result", [bytes(15), "0" * 16, None])
def test_wrong_result_is_an_error_and_leaves_no_buffer_locked(digest, result):
    key = digest.address_name(b"t", b"{a}b")
    out = bytearray(16)
    for call in (
        lambda: digest.name_digest(key, b"", lambda data: result),
        lambda: digest.element_digest(key + b"\x01", bytes(16), lambda data: result),
        lambda: digest.apply_tags(*columns([key]), out, b"\x01t", lambda data: result),
        lambda: digest.name_digests(*columns([key]), out, lambda data: result),
        lambda: digest.name_digests(
            *columns([key + b"\x01"]), out, lambda data: result if data == key else bytes(16)
        ),
    ):
        with pytest.raises(ValueError, match="at least 16 bytes"):
            call()
    out.clear()


def test_slice_outside_the_data_never_reaches_the_hasher(digest):
    with pytest.raises(ValueError, match="out of bounds for"):
        digest.digest_many(1, b"abc", array("q", [2]), array("q", [2]), bytearray(16), pytest.fail)


@pytest.mark.parametrize("element", [b"field", b"f" * 1000])
def test_collection_finds_its_elements_by_the_hasher(twin, digest, element):
    kernel = import_module(f"sadik.kernels.{twin}.collection_index")
    key = digest.address_name(b"0", b"key")
    name = digest.name_under(key, kernel.HASH, element)
    members = kernel.CollectionIndex(key, kernel.HASH, 0, None, sha256)
    assert members.put(digest.name_digest(name, b"", sha256), name, written(100, b"value"))
    assert (members.get(element), members.get(b"other")) == (b"value", None)
