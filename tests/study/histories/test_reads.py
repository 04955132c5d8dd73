"""The checks of reads agree with their definitions, written out as relations."""

from __future__ import annotations

import random
from collections import Counter

from sadik.study.histories.reads import GUARANTEES, broken_guarantees, lags, unwritten
from tests.study.histories.examples import drawn, from_text


def joined(*relations):
    pairs = relations[0]
    for then in relations[1:]:
        pairs = {(first, last) for first, middle in pairs for other, last in then if middle is other}
    return pairs


def by_definition(accesses):
    before = {(access, other) for access in accesses for other in accesses if access.end <= other.start}
    session = {(earlier, later) for earlier, later in before if earlier.client == later.client}
    writes = [access for access in accesses if access.kind == "write"]
    sees = {
        (write, read)
        for write in writes
        for read in accesses
        if read.key == write.key and write.value in read.seen
    }
    known = session | joined(sees, session)
    while more := joined(known, known) - known:
        known |= more
    promises = (
        session,
        joined(sees, session),
        joined(session, sees, session),
        joined(sees, session, sees, session),
        known,
    )

    def missing(promised, older):
        return {
            read
            for write, read in promised
            if (write.kind, read.kind, write.key) == ("write", "read", read.key)
            and all((shown, write) in older for shown, reader in sees if reader is read)
        }

    found = {
        name: missing(promise, before | known) for name, promise in zip(GUARANTEES, promises, strict=True)
    }
    return found, missing(before, before)


def test_histories_of_up_to_seven_operations_agree_with_the_definitions():
    rng, broken = random.Random(2), Counter()
    for number in range(6000):
        accesses = drawn(rng, 5 + number % 3, keys=b"xxy")
        if not unwritten(accesses):
            guarantees, stale = by_definition(accesses)
            assert {name: set(reads) for name, reads in broken_guarantees(accesses).items()} == guarantees, (
                accesses
            )
            assert {lag.read for lag in lags(accesses)} == stale
            broken.update(name for name, reads in guarantees.items() if reads)
    assert set(broken) == set(GUARANTEES)


def test_lag_reports_the_missed_writes_and_their_age():
    (lag,) = lags(from_text("a w x 1; a w x 2; a w x 3; a w x 4 @25-50; b r x 1"))
    assert ([write.value for write in lag.missed], lag.age) == ([b"2", b"3"], 29)
