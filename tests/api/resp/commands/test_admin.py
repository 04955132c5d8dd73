"""Server commands that tools use: INFO, TIME, MEMORY and the like."""

from __future__ import annotations

import pytest

from sadik.commands.core.session import CommandError
from tests.api.resp_harness import Harness, decode


@pytest.mark.parametrize("protocol", [2, 3])
def test_info_gives_whole_sections(sadik: Harness, protocol: int) -> None:
    """Verbatim text in RESP3; unknown sections are empty, as in Redis."""
    sadik("HELLO", protocol)
    reply = sadik("INFO")
    assert reply[:1] == (b"=" if protocol == 3 else b"$")
    assert decode(reply).startswith(b"# Server\r\nredis_version:7.4.0\r\n")
    sections = [section + b"\r\n" for section in decode(reply).removesuffix(b"\r\n").split(b"\r\n\r\n")]
    assert b"# Keyspace\r\n" in sections
    assert decode(sadik("INFO", "sadik")) == sections[-1]
    assert decode(sadik("INFO", "keyspace", "all")).count(b"# Keyspace") == 1
    assert decode(sadik("INFO", "nosuch")) == b""


def test_config_get_replies_have_the_shape_that_redis_benchmark_expects(sadik: Harness) -> None:
    """It reads the first two elements of each of these replies, in RESP2."""
    assert len(decode(sadik("CONFIG", "GET", "save"))) == 2
    assert len(decode(sadik("CONFIG", "GET", "appendonly"))) == 2


def test_memory_usage_counts_the_record(sadik: Harness) -> None:
    """More for a longer value, and for siblings."""
    sadik("SET", "k", "v" * 1000)
    assert 1000 < decode(sadik("MEMORY", "USAGE", "k")) < 1200
    sadik("SADIK.PUT", "k", "", "v" * 1000)
    assert 2000 < decode(sadik("MEMORY", "USAGE", "k")) < 2300
    assert isinstance(decode(sadik("MEMORY")), CommandError)


def test_time_is_the_time_of_the_command(sadik: Harness) -> None:
    """With millisecond resolution, like the node's clock."""
    sadik.clock.now_ms = 1_800_000_000_123
    assert decode(sadik("TIME")) == [b"1800000000", b"123000"]
