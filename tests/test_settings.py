"""Option values as text: valid values round-trip through parsing and printing, and the rest are refused."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.config import build
from sadik.errors import InvalidRequest
from sadik.settings import Address, Setting, weakness_of_secret


@pytest.mark.parametrize(
    ("text", "host", "port"),
    [
        ("127.0.0.1:7379", "127.0.0.1", 7379),
        ("[::1]:7379", "::1", 7379),
        ("[fe80::1%eth0]:0", "fe80::1%eth0", 0),
        ("node-1.example.org:65535", "node-1.example.org", 65535),
    ],
)
def test_addresses_round_trip(text, host, port):
    assert Address.parse(text) == (host, port)
    assert str(Address.parse(text)) == text


@pytest.mark.parametrize(
    "text",
    [
        *(
            "",
            ":",
            ":7379",
            "7379",
            "host",
            "host:",
            "host:65536",
            "host:-1",
            "host:+1",
            "host: 1",
            "host:1 ",
            "host:1\n",
        ),
        *(
            "::1:7379",
            "[::1]",
            "[::1]7379",
            "[host]:1",
            "[127.0.0.1]:1",
            "[::1:7379",
            "ho st:1",
            "host:١",
            "http://host:1",
        ),
        *("host:00000000001", "host:1:2"),
    ],
)
def test_what_is_not_an_address_is_refused(text):
    with pytest.raises(InvalidRequest):
        Address.parse(text)


@pytest.mark.parametrize(
    ("text", "host"),
    [
        ("http://host:1", "host"),
        ("HTTP://Host:1/", "Host"),
        ("http://[::1]:1/", "::1"),
        ("host:1", "host"),
    ],
)
def test_server_url_is_accepted_as_an_address(text, host):
    """Users copy such URLs from a browser."""
    assert Address.parse(text, "http") == (host, 1)


@pytest.mark.parametrize(
    "text", ["http://host:1/v1", "https://host:1", "redis://host:1", "http://host", "http://u:s3cret@host:1"]
)
def test_url_that_is_not_just_scheme_host_and_port_is_refused(text):
    """The message must not contain the URL's password."""
    with pytest.raises(InvalidRequest, match="HOST:PORT") as caught:
        Address.parse(text, "http")
    assert "brackets" not in str(caught.value)
    assert "s3cret" not in str(caught.value)


@pytest.mark.parametrize(
    "text",
    [
        *('"/p"', "'/p'", '"/p', "/p\r", "/p ", " /p", "/p\n", "\ufeff/p", "/p\xa0", "\t"),
        *("$HOME/p", "${DATA}", "/p  # the data"),
    ],
)
def test_path_with_leftover_env_file_syntax_is_refused(text):
    """Regression: quotes, line ends, comments and variables from an env file named another, empty directory,
    and a new cluster started in it. Such a path is now refused, but can still be written as ``./path/``."""
    with pytest.raises(
        InvalidRequest, match="data must be a path without surrounding quotes or spaces"
    ) as caught:
        build({"data": text})
    assert repr(text) in str(caught.value)
    assert build({"data": f"./{text}/"}).data_directory == f"./{text}/"
    assert build({"data": f"/{text}/"}).data_directory == f"/{text}/"


@given(st.text(max_size=40))
def test_any_accepted_address_round_trips(text):
    try:
        address = Address.parse(text)
    except InvalidRequest:
        return
    assert Address.parse(str(address)) == address


@pytest.mark.parametrize(
    ("kind", "value", "text"),
    [
        ("bytes", 1 << 20, "1MiB"),
        ("bytes", 1536, "1536"),
        ("bytes", 3 << 30, "3GiB"),
        ("milliseconds", 90_000, "90s"),
        ("milliseconds", 86_400_000, "1d"),
        ("milliseconds", 0, "0"),
        ("count", 1024, "1024"),
    ],
)
def test_number_is_formatted_with_the_largest_unit_that_divides_it(kind, value: int, text: str) -> None:
    """As an operator would write it, so that it can be copied from a message."""
    assert Setting(kind, "").spell(value) == text


def test_error_message_does_not_contain_the_secret() -> None:
    """Even an invalid secret is hidden, because it may be the valid one of another node."""
    option = Setting("secret", "", low=16, high=64)
    with pytest.raises(InvalidRequest) as refused:
        option.check(b"hunter2")
    assert str(refused.value) == "must be a secret of 16 to 64 bytes"


@pytest.mark.parametrize(
    ("secret", "warning"),
    [
        (b"plain", ""),
        (b"plain\n", "has leading or trailing whitespace"),
        (b'"plain"', "has quotes around it"),
        (b"'plain\"", ""),
        (b"it's", ""),
        (b"", ""),
    ],
)
def test_whitespace_and_quotes_around_a_secret_are_reported(secret: bytes, warning: str) -> None:
    assert weakness_of_secret(secret) == warning
