"""What is refused before it runs, in which order, and what runs of commands with many keys."""

from __future__ import annotations

import pytest

from sadik.api.resp.admission import Admitted, Oversized, admit, kinds_of
from sadik.api.resp.commands.call import Session
from sadik.api.resp.values import Failure, Status
from sadik.kernels import typed
from sadik.node.options import Options
from sadik.node.rights import Level, User


@pytest.fixture
def session() -> Session:
    return Session(1, "", "", 0, authenticated=True)


def admitted(session: Session, *words: bytes) -> Admitted:
    found = admit(session, list(words))
    assert isinstance(found, Admitted), found
    return found


def test_stranger_learns_nothing_but_that_there_is_a_password(session: Session) -> None:
    """Neither of data nor of rights; and may log in."""
    session.authenticated = False
    assert admit(session, [b"GET", b"k"]) == Failure("NOAUTH Authentication required.")
    assert isinstance(admit(session, [b"AUTH", b"secret"]), Admitted)


def test_right_on_the_bucket_of_the_connection_decides(session: Session) -> None:
    session.user, session.bucket = User("ann", [(b"mine", Level.WRITE), (b"theirs", Level.READ)]), b"mine"
    admitted(session, b"SET", b"k", b"v")
    session.bucket = b"theirs"
    admitted(session, b"GET", b"k")
    assert admit(session, [b"SET", b"k", b"v"]) == Failure("NOPERM user 'ann' may not write bucket 'theirs'")


def test_refusal_while_queueing_ends_the_transaction(session: Session) -> None:
    session.queue = []
    assert admit(session, [b"SET", b"k", b"v"]) == Status("QUEUED")
    assert admit(session, Oversized("too long")) == Failure("LIMIT too long; nothing was done")
    assert session.queue_failed


def test_node_that_starts_refuses_data_alone(session: Session) -> None:
    reply = admit(session, [b"GET", b"k"], loading=True)
    assert isinstance(reply, Failure)
    assert reply.code == "LOADING"
    assert isinstance(admit(session, [b"INFO"], loading=True), Admitted)


def test_longest_key_and_element_pass_and_longer_ones_do_not(session: Session) -> None:
    most = b"x" * 65535
    admitted(session, b"HSET", most, most, b"v")
    for words in ([b"GET", most + b"x"], [b"MGET", b"k", most + b"x"], [b"HSET", b"k", most + b"x", b"v"]):
        reply = admit(session, words)
        assert isinstance(reply, Failure)
        assert "at most 65535 bytes" in reply.value


def test_part_of_a_command_has_what_belongs_to_its_keys(session: Session) -> None:
    item = admitted(session, b"MSET", b"a", b"1", b"b", b"2", b"c", b"3")
    part = item.with_keys([0, 2])
    assert (part.keys, part.arguments) == ([b"a", b"c"], [b"MSET", b"a", b"1", b"c", b"3"])
    assert item.keys == [b"a", b"b", b"c"]


@pytest.mark.parametrize(
    ("words", "part"),
    [
        ("HSET h a 1 b 2 c 3", "HSET h b 2 c 3"),
        ("ZADD z NX 1 a 2 b 3 c", "ZADD z NX 2 b 3 c"),
        ("SADD s a b c", "SADD s b c"),
    ],
)
def test_part_of_a_command_has_what_belongs_to_its_elements(session: Session, words: str, part: str) -> None:
    """A score stands before its member, a value behind its field."""
    item = admitted(session, *words.encode().split())
    assert item.with_elements(range(1, 3)).arguments == part.encode().split()


def test_quorums_of_the_connection_fill_in_what_a_command_leaves_open(session: Session) -> None:
    session.quorums = Options(r=3, w=2)
    assert admitted(session, b"GET", b"k").options == Options(r=3, w=2)
    assert admitted(session, b"SADIK.GET", b"k", b"R", b"1").options == Options(r=1, w=2)
    assert admitted(session, b"PING").options == Options()


def test_kind_is_known_where_all_commands_on_a_key_agree(session: Session) -> None:
    items = [
        admitted(session, *words.split()) for words in (b"SADD s a", b"SREM s a", b"HSET h f v", b"GET h")
    ]
    found = kinds_of((b"0", item) for item in items)
    assert found == {(b"0", b"s"): typed.SET, (b"0", b"h"): 0}
