"""Installed hashes: their names, their labels, and the trial at their loading."""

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
    """Birth records have it."""
    found = address_hash("sha256")
    assert found.label == "sha256-128@ea273b0b"
    assert found.hasher(b"abc").hex().startswith("ba7816bf8f01cfea414140de5dae2223")
    assert hash_with(found.label) == found


def test_hash_of_a_package_serves_nodes_and_rings(tmp_path):
    with mine(tmp_path, "sha1", "my-128"):
        found = address_hash("my-128")
        assert (found.hasher(b"a"), name_in(found.label)) == (sha1(b"a"), "my-128")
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
def test_function_that_is_no_hash_is_refused_before_it_places_a_key(tmp_path, function, reason):
    with mine(tmp_path, function), pytest.raises(InvalidRequest, match=f"hash function 'mine' {reason}"):
        address_hash("mine")


def test_unknown_name_gets_the_list_of_those_installed():
    with pytest.raises(InvalidRequest, match=r"unknown hash 'md5'; available: .*blake3, sha256"):
        config.build({"hash": "md5"})
