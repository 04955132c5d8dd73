"""How replies are turned into values, and into errors that say whether a write may have been applied."""

from __future__ import annotations

import asyncio

import pytest

from sadik.client import ManyFailed
from sadik.client.answers import failure_of, is_refused
from sadik.client.key_requests import read_reply
from sadik.client.replies import ErrorReply
from sadik.errors import (
    ClockError,
    CorruptRecord,
    InternalError,
    InvalidContext,
    InvalidRequest,
    LimitReached,
    Overloaded,
    ProtocolError,
    QuotaReached,
    SadikError,
    StorageFailed,
    StorageFull,
    TooManyRequests,
    Unavailable,
)
from tests.client.fake_nodes import KEY, FakeNode, client


@pytest.mark.parametrize(
    ("reply", "kind", "maybe_applied"),
    [
        ("ERR syntax error", InvalidRequest, None),
        ("BADCONTEXT of another key", InvalidContext, None),
        ("LIMIT too long", LimitReached, None),
        ("CLOCK n2 is ahead", ClockError, False),
        ("STORAGE a sync failed; it may have been applied", StorageFailed, True),
        ("OOM no room", StorageFull, False),
        ("CORRUPT unreadable", CorruptRecord, False),
        ("INTERNAL internal error; it may have been applied", InternalError, None),
        ("BUSY half of it may have been applied", Overloaded, True),
        ("UNAVAILABLE 1 of 2 answered; may have been applied", Unavailable, True),
        ("THROTTLED bucket 'b' may make 5 requests per second; try again in 70 ms", TooManyRequests, False),
        ("QUOTA bucket 'b' holds 7 of 5 bytes", QuotaReached, False),
        ("STRANGE news", SadikError, None),
    ],
)
def test_error_code_selects_the_exception_class(reply, kind, maybe_applied):
    """None of these errors is retried."""

    async def scenario() -> None:
        async with FakeNode(lambda _: f"-{reply}\r\n".encode()) as node, client(node) as session:
            with pytest.raises(kind) as caught:
                await session.put(KEY, b"value")
            assert type(caught.value) is kind
            assert getattr(caught.value, "maybe_applied", None) is maybe_applied
            assert str(caught.value) in reply
            assert len(node.commands) == 1

    asyncio.run(scenario())


@pytest.mark.parametrize(
    "reply", [b":1\r\n", b"*1\r\n+x\r\n", b"*2\r\n+x\r\n*1\r\n*2\r\n+x\r\n:1\r\n", b"*2\r\n_\r\n*0\r\n"]
)
def test_malformed_reply_to_a_read_is_a_protocol_error(reply):
    """The client does not guess a value from it."""

    async def scenario() -> None:
        async with FakeNode(lambda _: reply) as node, client(node) as session:
            with pytest.raises(ProtocolError):
                await session.get(KEY)

    asyncio.run(scenario())


def test_write_answered_by_a_number_may_have_been_applied():
    """The client cannot know what that node did."""

    async def scenario() -> None:
        async with FakeNode(lambda _: b":1\r\n") as node, client(node) as session:
            with pytest.raises(ProtocolError, match="may have been applied"):
                await session.put(KEY, b"x")

    asyncio.run(scenario())


@pytest.mark.parametrize("reply", [b"-INTERNAL internal error; it may have been applied\r\n", b":1\r\n"])
def test_many_writes_say_that_one_may_have_been_applied(reply):
    """This holds for any class of error."""

    async def scenario() -> None:
        async with FakeNode(lambda _: reply) as node, client(node) as session:
            with pytest.raises(ManyFailed, match="may have been applied") as caught:
                await session.put_many({"a": b"1", "b": b"2"})
            assert caught.value.maybe_applied is True

    asyncio.run(scenario())


def test_throttling_error_has_the_retry_delay():
    """The delay is parsed from the error text. Older nodes send none."""
    code = TooManyRequests.code
    assert failure_of(ErrorReply(f"{code} try again in 250 ms")).retry_after_ms == 250
    assert failure_of(ErrorReply(f"{code} later")).retry_after_ms == 0


@pytest.mark.parametrize(
    ("text", "refused"),
    [
        ("BUSY too many requests", True),
        ("LOADING the node cannot serve data yet", True),
        ("UNAVAILABLE 0 of 2 answered", True),
        ("UNAVAILABLE 1 of 2 answered; it may have been applied", False),
        ("ERR syntax error", False),
        ("STORAGE a sync failed", False),
    ],
)
def test_only_requests_that_were_certainly_not_applied_are_retried(text, refused):
    """Otherwise an increment could count twice."""
    assert is_refused(ErrorReply(text)) is refused


def test_error_of_a_newer_node_keeps_its_code():
    """No exception class identifies an unknown code, so it stays in the message."""
    error = failure_of(ErrorReply("NEWCODE what it is"))
    assert (type(error), str(error)) == (SadikError, "NEWCODE what it is")


@pytest.mark.parametrize(
    "reply", [None, b"", [b"c"], [b"c", [[b"v", 1]]], [b"c", [[b"v", b"1", 1]]], [None, []], [b"c", b"v"]]
)
def test_read_reply_refuses_malformed_replies(reply):
    with pytest.raises(ProtocolError, match=r"SADIK\.GET"):
        read_reply(reply)
