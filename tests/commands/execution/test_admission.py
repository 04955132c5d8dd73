"""Which commands are refused before they run, and which options the others run with."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from sadik.api.resp.commands.table import COMMANDS
from sadik.commands.core.job import Job
from sadik.commands.core.session import CommandError, Session
from sadik.commands.core.values import NOT_RUN, Failure, Reply, Status
from sadik.commands.execution.admission import Admission, Oversized
from sadik.features.access.permissions import Level, User
from sadik.features.transactions.interface import REPLICA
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


def test_unauthenticated_client_is_refused_but_may_log_in(session: Session) -> None:
    """The error reveals nothing about data or permissions."""
    session.authenticated = False
    assert admit(session, [b"GET", b"k"]) == Failure("NOAUTH Authentication required.")
    assert admit(session, [b"AUTH", b"secret"]) is NOT_RUN


def test_permission_is_checked_for_the_bucket_of_the_connection(session: Session) -> None:
    session.user, session.bucket = User("ann", [(b"mine", Level.WRITE), (b"theirs", Level.READ)]), b"mine"
    admitted(session, b"SET", b"k", b"v")
    session.bucket = b"theirs"
    admitted(session, b"GET", b"k")
    assert admit(session, [b"SET", b"k", b"v"]) == Failure("NOPERM user 'ann' may not write bucket 'theirs'")


def test_refusal_while_queueing_aborts_the_transaction(session: Session) -> None:
    session.queue = []
    assert admit(session, [b"SET", b"k", b"v"]) == Status("QUEUED")
    assert admit(session, Oversized("too long")) == Failure("LIMIT too long; nothing was done")
    assert session.queue_failed


def test_loading_node_refuses_only_data_commands(session: Session) -> None:
    reply = admit(session, [b"GET", b"k"], loading=True)
    assert isinstance(reply, Failure)
    assert reply.code == "LOADING"
    assert admit(session, [b"INFO"], loading=True) is NOT_RUN


def test_longest_key_and_element_pass_and_longer_ones_do_not(sadik: Harness) -> None:
    longest = b"x" * 65535
    assert sadik("HSET", longest, "f", "v") == sadik("HSET", "k", longest, "v") == b":1\r\n"
    for words in (["GET", longest + b"x"], ["MGET", "k", longest + b"x"], ["HSET", "k", longest + b"x", "v"]):
        assert b"at most 65535 bytes" in sadik(*words)


def test_quorums_of_the_connection_are_defaults_for_its_commands(session: Session) -> None:
    session.quorums = RequestOptions(r=3, w=2)
    assert admitted(session, b"GET", b"k").options == RequestOptions(r=3, w=2)
    assert admitted(session, b"SADIK.GET", b"k", b"R", b"1").options == RequestOptions(r=1, w=2)
    assert admitted(session, b"PING").options == RequestOptions()


def redirect(*_: object) -> None:
    raise CommandError("MOVED 1 there")


def throttle(count: int, *, grows: bool) -> None:
    raise CommandError(f"THROTTLED {count} {grows}")


MOVING = {"cluster": SimpleNamespace(redirect=redirect)}
THROTTLED = {"allowance": SimpleNamespace(take=throttle)}
UNSET = {"failed_settings": {"bucket": "SELECT"}}


@pytest.mark.parametrize(
    ("state", "passing", "refused", "text"),
    [
        ({}, "GeT k|mget k|client id", "get|get k l|mget", "wrong number"),
        ({}, "ping", "cluster info|asking", "cluster support disabled"),
        (MOVING, "", "nothing|" + "x" * 65, "unknown command"),
        (MOVING, "", "get k|asking", "MOVED"),
        (THROTTLED, "select 1|multi|sadik.quorum|sadik.use b", "mset a 1 b 2", "THROTTLED 2 True"),
        ({"channels": {b"c": None}}, "ping|subscribe d", "get k", "Can't execute"),
        ({"patterns": {b"c": None}}, "quit", "get k", "Can't execute"),
        ({"shard_channels": {b"c": None}}, "reset", "get k", "Can't execute"),
        ({"channels": {b"c": None}, "protocol": 3}, "get k", "", ""),
        ({"is_monitor": True}, "ping", "get k|set k v", "MONITOR"),
        ({"queue": []}, "exec|discard", "subscribe c", "not allowed inside"),
        (UNSET, "ping|select 1|reset", "get k|flushdb|watch k", "SELECT failed"),
    ],
)
def test_the_state_of_a_session_decides_what_is_refused(session, state, passing, refused, text):
    for name, value in state.items():
        setattr(session, name, value)
    for line in filter(None, passing.encode().split(b"|")):
        admitted(session, *line.split())
    for line in filter(None, refused.encode().split(b"|")):
        assert text in admit(session, line.split()).value


@pytest.mark.parametrize(
    ("state", "line", "aborts"),
    [
        (THROTTLED, b"watch k", True),
        (THROTTLED, b"get k", False),
        (MOVING, b"watch k", False),
        ({}, b"watch", False),
    ],
)
def test_a_refused_watch_aborts_exec_and_parts_of_commands_are_not_limited(session, state, line, aborts):
    for name, value in state.items():
        setattr(session, name, value)
    assert ADMISSION.admit(session, COMMANDS[b"get"], [b"get", b"k"], False, False).reply is NOT_RUN
    assert isinstance(admit(session, line.split()), Failure)
    assert (session.queue_failed, session.last_command) == (aborts, line.split()[0])
    admit(session, [b"nothing"])
    assert session.last_command == b""


@pytest.mark.parametrize("excess", [0, 1])
def test_the_queue_of_multi_has_a_limit_in_bytes(session, excess):
    session.queue = []
    for size in (1 << 19, (1 << 19) + excess):
        admit(session, [b"ECHO", bytes(size - 4 - 3 * 64)])
    assert (len(session.queue), session.queue_failed) == (2 - excess, excess)


@pytest.mark.parametrize(
    ("line", "keys", "written", "writes", "is_blind"),
    [
        (b"echo a", b"", b"", False, False),
        (b"set a v", b"a", b"a", True, True),
        (b"set a v nx", b"a", b"a", True, False),
        (b"del a b", b"ab", b"ab", True, False),
        (b"mget a b", b"ab", b"a", False, False),
        (b"zunion 2 a b", b"ab", b"a", False, False),
        (b"sunionstore a b", b"ab", b"a", True, False),
        (b"copy a b", b"ab", b"b", True, False),
        (b"sort a", b"a", b"a", False, False),
        (b"sort a store b", b"a", b"b", True, False),
    ],
)
def test_a_job_knows_its_keys_and_its_writes(session, line, keys, written, writes, is_blind):
    job = admitted(session, *line.split())
    assert (b"".join(job.keys), b"".join(job.written)) == (keys, written)
    assert (job.writes, job.is_blind) == (writes, is_blind)
    assert job.need == (REPLICA if is_blind else job.command.need)


def test_arguments_decide_whether_a_command_needs_a_task(session):
    assert admitted(session, b"COPY", b"a", b"b", b"DB", b"1").is_awaited
    assert not admitted(session, b"COPY", b"a", b"b").is_awaited
