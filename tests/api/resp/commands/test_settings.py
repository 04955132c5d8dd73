"""CONFIG SET: a setting takes effect or logs that it has none; invalid values get Redis' error messages."""

from __future__ import annotations

import logging

import pytest

from sadik.api.resp.commands.settings import DEFAULTS, SETTABLE, without_effect
from tests.api.resp_harness import Harness, decode

OK = b"+OK\r\n"


def test_defaults_are_values_that_can_be_set(sadik: Harness) -> None:
    """Tools restore the values that they read."""
    for name, value in DEFAULTS.items():
        assert sadik("CONFIG", "SET", name, value) == OK, name
    assert {name: sadik.server.settings[name] for name in DEFAULTS} == DEFAULTS


def test_inert_settings_are_stored_and_logged_as_having_no_effect(
    sadik: Harness, caplog: pytest.LogCaptureFixture
) -> None:
    """An operator who sets hash-max-ziplist-value must be able to find out that it limits nothing."""
    with caplog.at_level(logging.WARNING):
        assert sadik("CONFIG", "SET", "Hash-Max-Ziplist-Value", "1gb", "save", "") == OK
        assert sadik("CONFIG", "SET", "slowlog-max-len", 5) == OK
    values = decode(sadik("CONFIG", "GET", "hash-max-ziplist-value", "save"))
    assert values == [b"hash-max-ziplist-value", b"1073741824", b"save", b""]
    assert [record.getMessage() for record in caplog.records] == [
        f"client 127.0.0.1:40001: CONFIG SET {name} is accepted for compatibility, but has no effect"
        for name in ("hash-max-ziplist-value", "save")
    ]
    assert without_effect(sadik.server.settings) == ["hash-max-ziplist-value", "save"]
    sadik("HELLO", 3)
    assert decode(sadik("CONFIG", "GET", "SAV?", "nosuch*")) == {b"save": b""}


@pytest.mark.parametrize(
    "name", [name for name in SETTABLE if name not in ("save", "notify-keyspace-events")]
)
def test_every_setting_refuses_an_invalid_value(sadik: Harness, name: str) -> None:
    """The other setting in the same command is not applied either."""
    reply = sadik(
        "CONFIG", "SET", "hz" if name != "hz" else "save", "1 1" if name == "hz" else 20, name, "bla"
    )
    assert reply.startswith(
        b"-ERR CONFIG SET failed (possibly related to argument '%b') - argument" % name.encode()
    )
    assert {name: sadik.server.settings[name] for name in DEFAULTS} == DEFAULTS


@pytest.mark.parametrize(
    ("name", "value", "reason"),
    [
        ("maxmemory", "bla", "argument must be a memory value"),
        ("maxmemory-clients", "101%", "argument must be a memory or percent value"),
        (
            "client-query-buffer-limit",
            "1k",
            "argument must be between 1048576 and 9223372036854775807 inclusive",
        ),
        ("tcp-keepalive", "-1", "argument must be between 0 and 2147483647 inclusive"),
        ("slowlog-max-len", "100000", "argument must be between 0 and 65536 inclusive"),
        ("save", "1", "Invalid save parameters"),
        ("save", "1 1 " * 300, "the value is longer than 1024 bytes"),
        ("notify-keyspace-events", "K!", "Invalid event class character. Use 'Ag$lshzxeKEtmdn'."),
    ],
)
def test_refusals_give_the_reason(sadik: Harness, name: str, value: str, reason: str) -> None:
    """The reason is Redis' own, wherever Redis would refuse too."""
    expected = f"-ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}\r\n"
    assert sadik("CONFIG", "SET", name, value) == expected.encode()


def test_live_settings_take_effect_without_a_restart(sadik: Harness) -> None:
    assert sadik("CONFIG", "SET", "tcp-keepalive", 10, "slowlog-log-slower-than", 0) == OK
    assert [listener._keep_alive_s for listener in sadik.server._listeners] == [10]
    assert sadik.server.instruments.slow_log.is_slow(0)
    assert sadik("CONFIG", "SET", "slowlog-log-slower-than", -1, "slowlog-max-len", 3) == OK
    assert not sadik.server.instruments.slow_log.is_slow(1 << 40)
    assert sadik.server.instruments.slow_log.entries.maxlen == 3


def test_fixed_settings_can_be_set_only_to_their_current_value(sadik: Harness) -> None:
    """An OK that changes nothing would mislead, unless the value is already in effect."""
    assert sadik("CONFIG", "SET", "appendonly", "yes") == OK
    assert b"it cannot be changed at runtime" in sadik("CONFIG", "SET", "value_bytes_max", "1")
    assert sadik.server.settings["value_bytes_max"] == str(16 << 20)
