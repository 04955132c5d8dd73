"""The connection handshake: passwords, protocol versions, names, and RESET."""

from __future__ import annotations

from tests.api.resp_harness import Harness, decode
from tests.api.resp_node import OK

NIL = b"$-1\r\n"
SECRET = b"sixteen bytes or more"


def test_password_authenticates_the_connection() -> None:
    """Until then, only commands that need no authentication run; RESET deauthenticates."""
    with Harness(password=SECRET) as sadik:
        assert sadik("GET", "k") == b"-NOAUTH Authentication required.\r\n"
        assert sadik("HELLO", 3).startswith(b"-NOAUTH HELLO must be called")
        assert sadik("AUTH", "wrong") == b"-WRONGPASS invalid username-password pair or user is disabled.\r\n"
        assert sadik("HELLO", 3, "AUTH", "default", "wrong", "SETNAME", "x").startswith(b"-WRONGPASS")
        assert sadik.session.protocol == 2
        assert decode(sadik("HELLO", 3, "AUTH", "default", SECRET, "SETNAME", "x"))[b"proto"] == 3
        assert decode(sadik("CLIENT", "GETNAME")) == b"x"
        assert sadik("GET", "k") == b"_\r\n"
        assert sadik("RESET") == b"+RESET\r\n"
        assert sadik("GET", "k") == b"-NOAUTH Authentication required.\r\n"
        assert sadik("AUTH", SECRET) == OK
        assert sadik("GET", "k") == NIL


def test_user_name_can_select_a_bucket() -> None:
    """Clients repeat the login on each connection of a pool. The bucket is then their only database."""
    for password in (SECRET, None):
        with Harness(password=password) as sadik:
            session = sadik.session
            assert sadik("AUTH", "default~carts", SECRET) == OK
            assert (session.user.name, session.bucket) == ("default", b"carts")
            sadik("SET", "k", 1)
            assert b"logged in to bucket 'carts', so only database 0 is available" in sadik("SELECT", 3)
            assert sadik("SADIK.USE", "other") == OK
            assert sadik("GET", "k") == NIL
            assert sadik("SELECT", 0) == OK
            assert sadik("GET", "k") == b"$1\r\n1\r\n"
            assert sadik("COPY", "k", "l", "DB", 0) == b":1\r\n"
            assert sadik("AUTH", "default~", SECRET).startswith(
                b"-ERR invalid bucket name: expected 1 to 255 bytes"
            )
            assert sadik("AUTH", "default~" + "b" * 256, SECRET).startswith(b"-ERR invalid bucket name")
            assert sadik("AUTH", "nobody~other", SECRET).startswith(b"-WRONGPASS")
            assert session.bucket == b"carts"
            assert decode(sadik("HELLO", 3, "AUTH", "default~a~b", SECRET))[b"proto"] == 3
            assert session.bucket == b"a~b"
            assert sadik("AUTH", "default", SECRET) == OK
            assert (sadik("SELECT", 3), session.bucket) == (OK, b"3")
            sadik("AUTH", "default~carts", SECRET)
            sadik("RESET")
            assert (session.home, session.bucket) == (b"0", b"0")


def test_flushall_after_login_to_a_bucket_flushes_only_that_bucket(sadik: Harness) -> None:
    """To such a client, that bucket is the whole server."""
    sadik("SET", "k", 1)
    sadik("AUTH", "default~carts", "")
    sadik("SET", "k", 2)
    assert sadik("FLUSHALL") == OK
    assert sadik("EXISTS", "k") == b":0\r\n"
    sadik("RESET")
    assert sadik("EXISTS", "k") == b":1\r\n"


def test_reset_restores_the_initial_connection_state(sadik: Harness) -> None:
    """Pools reuse connections after it."""
    for command in (
        ("HELLO", 3, "SETNAME", "x"),
        ("SELECT", 3),
        ("CLIENT", "SETINFO", "lib-name", "y"),
        ("MULTI",),
    ):
        sadik(*command)
    sadik("RESET")
    session = sadik.session
    assert (session.protocol, session.bucket, session.name, session.queue) == (2, b"0", b"", None)
    assert session.library_name == b"y"
