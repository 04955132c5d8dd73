"""Errors of writes say what is certain: not applied, or unknown."""

from __future__ import annotations

import pytest

from sadik.commands.core.error_replies import UNKNOWN, outcome_unknown, refusal, refusal_of_parts, reply_of
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import Failure
from sadik.errors import QuorumMissed, StorageFailed, Unavailable, WrongType

REFUSED, OPEN = (
    Failure("UNAVAILABLE nobody is there"),
    Failure("UNAVAILABLE silence; it may have been applied"),
)


def test_error_of_a_command_is_given_as_it_is() -> None:
    """Clients know Redis' own texts."""
    assert refusal(CommandError("ERR syntax error")) == Failure("ERR syntax error")
    assert refusal(WrongType()).code == "WRONGTYPE"


def test_unknown_outcome_is_told_once() -> None:
    for failure in (
        StorageFailed("a sync failed", maybe_applied=True),
        Unavailable("gone; it may have been applied", maybe_applied=True),
    ):
        assert refusal(failure).value.count(UNKNOWN) == 1
    assert UNKNOWN not in refusal(Unavailable("nobody is there")).value


def test_missed_quorum_names_who_did_not_answer() -> None:
    """Before the outcome, which stays the last word."""
    missed = QuorumMissed(
        "1 of 2 answered; nothing was done", required=2, received=1, reasons=(("n2", "down"),)
    )
    assert refusal(missed) == Failure("UNAVAILABLE 1 of 2 answered (n2: down); nothing was done")


def test_bug_is_logged_and_told_without_its_insides(caplog: pytest.LogCaptureFixture) -> None:
    reply = reply_of("get", KeyError("a secret"))
    assert reply == Failure("INTERNAL internal error; it may have been applied")
    assert caplog.messages == ["get failed: 'a secret'"]


def test_error_of_a_part_speaks_for_the_whole() -> None:
    """What may be done is worse than what surely is not, and other parts may be done."""
    assert refusal_of_parts([REFUSED, OPEN], whole=True) == OPEN
    assert refusal_of_parts([REFUSED, REFUSED], whole=True) == REFUSED
    told = Failure("UNAVAILABLE nobody is there; writes to the other keys may have been applied")
    assert refusal_of_parts([REFUSED], whole=False) == told
    assert outcome_unknown(OPEN) == OPEN
