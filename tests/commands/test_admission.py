"""What is refused before it runs, and with which options the rest runs."""

from __future__ import annotations

import pytest

from sadik.api.resp.commands.table import COMMANDS
from sadik.commands.admission import Admission, Oversized
from sadik.commands.job import Job
from sadik.commands.session import Session
from sadik.commands.values import NOT_RUN, Failure, Reply, Status
from sadik.features.access.rights import Level, User
from sadik.node.quorums.options import RequestOptions
from tests.api.resp_harness import Harness

ADMISSION = Admission(COMMANDS, 1 << 20)


@pytest.fixture
def session() -> Session:
    return Session(1, "", "", 0, authenticated=True)


def admit(session: Session, words: list[bytes], *, loading: bool = False) -> Reply:
    """The reply of a command that does not run, or ``NOT_RUN``."""
    return ADMISSION.admit(session, ADMISSION.find(words), words, True, loading).reply


def admitted(session: Session, *words: bytes) -> Job:
    job = ADMISSION.admit(session, ADMISSION.find(words), list(words), True, False)
    assert job.reply is NOT_RUN, job.reply
    return job


def test_stranger_learns_nothing_but_that_there_is_a_password(session: Session) -> None:
    """Neither of data nor of rights; and may log in."""
    session.authenticated = False
    assert admit(session, [b"GET", b"k"]) == Failure("NOAUTH Authentication required.")
    assert admit(session, [b"AUTH", b"secret"]) is NOT_RUN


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
    assert admit(session, [b"INFO"], loading=True) is NOT_RUN


def test_longest_key_and_element_pass_and_longer_ones_do_not(sadik: Harness) -> None:
    most = b"x" * 65535
    assert sadik("HSET", most, "f", "v") == sadik("HSET", "k", most, "v") == b":1\r\n"
    for words in (["GET", most + b"x"], ["MGET", "k", most + b"x"], ["HSET", "k", most + b"x", "v"]):
        assert b"at most 65535 bytes" in sadik(*words)


def test_quorums_of_the_connection_fill_in_what_a_command_leaves_open(session: Session) -> None:
    session.quorums = RequestOptions(r=3, w=2)
    assert admitted(session, b"GET", b"k").options == RequestOptions(r=3, w=2)
    assert admitted(session, b"SADIK.GET", b"k", b"R", b"1").options == RequestOptions(r=1, w=2)
    assert admitted(session, b"PING").options == RequestOptions()
