"""Installed hash functions: their names, their labels, and the self-test when they are loaded."""

from __future__ import annotations

import hashlib
import os
from pathlib import Path

import pytest

from sadik import config
from sadik.errors import InvalidRequest
from sadik.hashing import HASHES, Ring, hash_function
from sadik.hashing.address_hash import AddressHash, address_hash, hash_with, name_in
from tests.installed import installed


def sha1(data: bytes) -> bytes:
    return hashlib.sha1(data).digest()


def sha512(data: bytes) -> bytes:
    return hashlib.sha512(data).digest()


def short(data: bytes) -> bytes:
    return sha1(data)[:15]


def text(data: bytes) -> str:
    return sha1(data).hex()


def salted(data: bytes) -> bytes:
    return os.urandom(16)


def constant(data: bytes) -> bytes:
    return bytes(16)


def failing(data: bytes) -> bytes:
    return bytes(data[0])


def mine(directory: Path, function: str, name: str = "mine"):
    return installed(directory, {"sadik.hashes": {name: f"tests.hashing.test_address_hash:{function}"}})


def test_blake3_is_left_to_the_kernels_and_keeps_its_label():
    assert address_hash("blake3") == hash_with("blake3-128") == AddressHash("blake3", "blake3-128", None)


def test_label_of_sha256_never_changes():
    """The label is stored in identity records."""
    function = address_hash("sha256")
    assert function.label == "sha256-128@ea273b0b"
    assert function.hasher(b"abc").hex().startswith("ba7816bf8f01cfea414140de5dae2223")
    assert hash_with(function.label) == function


def test_hash_from_a_package_works_for_nodes_and_rings(tmp_path):
    with mine(tmp_path, "sha1", "my-128"):
        function = address_hash("my-128")
        assert (function.hasher(b"a"), name_in(function.label)) == (sha1(b"a"), "my-128")
        assert "my-128" in HASHES
        assert hash_function("my-128").digest(bytearray(b"a")) == sha1(b"a")[:16]
        assert Ring.from_nodes(["a"], function=hash_function("my-128")).preference_list(b"k", 1) == ("a",)
    assert "my-128" not in HASHES


def test_function_that_has_changed_under_its_name_is_refused(tmp_path):
    with mine(tmp_path, "sha1"):
        label = address_hash("mine").label
    with mine(tmp_path, "sha512"), pytest.raises(InvalidRequest, match="'mine' does not match the cluster's"):
        hash_with(label)


@pytest.mark.parametrize(
    ("function", "reason"),
    [
        ("short", "must return 16 bytes or more, but returned 15 bytes"),
        ("text", "must return 16 bytes or more, but returned str"),
        ("salted", "returned different digests for the same input"),
        ("constant", "returned the same digest for different inputs"),
        ("failing", "failed: IndexError"),
        ("os", "failed: TypeError"),
    ],
)
def test_invalid_hash_function_is_refused_before_it_places_a_key(tmp_path, function, reason):
    with mine(tmp_path, function), pytest.raises(InvalidRequest, match=f"hash function 'mine' {reason}"):
        address_hash("mine")


def test_error_for_an_unknown_name_lists_the_installed_hashes():
    with pytest.raises(InvalidRequest, match=r"unknown hash 'md5'; available: .*blake3, sha256"):
        config.build({"hash": "md5"})
