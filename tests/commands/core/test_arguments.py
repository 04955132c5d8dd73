"""Arguments as Redis parses them, however long they are."""

from __future__ import annotations

import time

import pytest

from tests.api.resp_harness import Harness


@pytest.mark.parametrize(
    "words", [("EXPIRE", "k", 1), ("CLIENT", "KILL", "USER"), ("CLIENT", "SETNAME"), ("HELLO", 3, "SETNAME")]
)
def test_long_arguments_do_not_block_the_node(sadik: Harness, words: tuple[str | int, ...]) -> None:
    """Scanning an invalid argument of 64 MiB character by character would block the node for a minute."""
    started_s = time.process_time()
    sadik(*words, b"x" * (2 << 20))
    sadik(*words, b"\xff" * (2 << 20))
    assert time.process_time() - started_s < 0.3
