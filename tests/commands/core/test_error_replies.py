"""The error reply to a write says whether it was not applied, or has an unknown outcome."""

from __future__ import annotations

import pytest

from sadik.commands.core.error_replies import UNKNOWN, outcome_unknown, refusal, refusal_of_parts, reply_of
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import Failure
from sadik.errors import QuorumMissed, StorageFailed, Unavailable, WrongType

REFUSED, MAYBE_APPLIED = (
    Failure("UNAVAILABLE nobody is there"),
    Failure("UNAVAILABLE silence; it may have been applied"),
)


def test_command_error_is_passed_on_verbatim() -> None:
    """Clients match the error texts of Redis."""
    assert refusal(CommandError("ERR syntax error")) == Failure("ERR syntax error")
    assert refusal(WrongType()).code == "WRONGTYPE"


def test_unknown_outcome_is_mentioned_exactly_once() -> None:
    for failure in (
        StorageFailed("a sync failed", maybe_applied=True),
        Unavailable("gone; it may have been applied", maybe_applied=True),
    ):
        assert refusal(failure).value.count(UNKNOWN) == 1
    assert UNKNOWN not in refusal(Unavailable("nobody is there")).value


def test_missed_quorum_names_who_did_not_answer() -> None:
    """The nodes come before the outcome, which stays at the end of the message."""
    missed = QuorumMissed(
        "1 of 2 answered; nothing was done", required=2, received=1, reasons=(("n2", "down"),)
    )
    assert refusal(missed) == Failure("UNAVAILABLE 1 of 2 answered (n2: down); nothing was done")


def test_internal_error_is_logged_and_its_details_are_not_sent(caplog: pytest.LogCaptureFixture) -> None:
    reply = reply_of("get", KeyError("a secret"))
    assert reply == Failure("INTERNAL internal error; it may have been applied")
    assert caplog.messages == ["get failed: 'a secret'"]


def test_errors_of_parts_combine_into_the_least_certain_outcome() -> None:
    """An unknown outcome outranks a refusal, and the other parts may have been applied."""
    assert refusal_of_parts([REFUSED, MAYBE_APPLIED], whole=True) == MAYBE_APPLIED
    assert refusal_of_parts([REFUSED, REFUSED], whole=True) == REFUSED
    expected = Failure("UNAVAILABLE nobody is there; writes to the other keys may have been applied")
    assert refusal_of_parts([REFUSED], whole=False) == expected
    assert outcome_unknown(MAYBE_APPLIED) == MAYBE_APPLIED
