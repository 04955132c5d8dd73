"""CLIENT: who is connected, and who may stay."""

from __future__ import annotations

from tests.api.resp_harness import Harness, decode
from tests.api.resp_node import OK


def test_client_list_has_the_fields_that_clients_read(sadik: Harness) -> None:
    """One line a connection; names that would break a line are refused."""
    sadik("SADIK.USE", "my bucket", client=sadik.connect())
    sadik("CLIENT", "SETNAME", "worker")
    assert sadik("CLIENT", "SETINFO", "LIB-NAME", "redis-py") == OK
    assert sadik("CLIENT", "SETINFO", "lib-ver", "8.1") == OK
    assert sadik("CLIENT", "SETINFO", "lib-name", "a b").startswith(b"-ERR lib-name cannot contain spaces")
    assert sadik("CLIENT", "SETINFO", "color", "b") == b"-ERR Unrecognized option 'color'\r\n"
    lines = decode(sadik("CLIENT", "LIST")).decode().splitlines()
    first, second = (dict(field.split("=", 1) for field in line.split(" ")) for line in lines)
    assert (first["name"], first["lib-name"], first["lib-ver"], first["db"]) == (
        "worker",
        "redis-py",
        "8.1",
        "0",
    )
    assert (second["db"], second["bucket"], second["id"]) == ("-1", "my%20bucket", "2")
    assert first["cmd"] == "client|list"
    assert decode(sadik("CLIENT", "LIST", "ID", 2, 9)).decode().splitlines() == lines[1:]
    needed = "id addr laddr fd name age idle flags db sub psub multi qbuf qbuf-free argv-mem obl oll omem cmd"
    assert set(needed.split()) <= set(first)


def test_client_kill_spares_the_caller_unless_told(sadik: Harness) -> None:
    """The filter form by default; the old form with an address never."""
    others = [sadik.connect(), sadik.connect()]
    assert sadik("CLIENT", "KILL", "TYPE", "normal") == b":2\r\n"
    assert [client.transport.closing for client in (sadik.client, *others)] == [False, True, True]
    third = sadik.connect()
    assert sadik("CLIENT", "KILL", third.connection.session.address) == OK
    assert (sadik.client.transport.closing, third.transport.closing) == (False, True)
    assert sadik("CLIENT", "KILL", "ID", 1, "SKIPME", "no") == b":1\r\n"
    assert sadik.client.transport.closing


def test_replies_off_is_not_answered(sadik: Harness) -> None:
    """Only ON is; and SKIP while off changes nothing."""
    assert sadik("CLIENT", "REPLY", "SKIP") == b""
    assert sadik.session.reply_mode == "skip"
    assert sadik("CLIENT", "REPLY", "OFF") == b""
    assert sadik("CLIENT", "REPLY", "SKIP") == b""
    assert sadik.session.reply_mode == "off"
    assert sadik("CLIENT", "REPLY", "ON") == OK
