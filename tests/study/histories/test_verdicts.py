"""Each anomaly breaks its model and the stronger ones only, and real runs give small counter-examples."""

from __future__ import annotations

import random
from functools import partial

import pytest

from sadik.sim.latency import Exponential
from sadik.sim.load import Mixed
from sadik.sim.testbed import measure, recording, steady
from sadik.study.histories import verdicts
from sadik.study.histories.accesses import Accesses, of_run
from sadik.study.histories.linearizability import is_linearizable
from sadik.study.histories.reads import GUARANTEES, lags
from sadik.study.histories.verdicts import excerpt, format_timeline, judge
from tests.study.histories.examples import drawn, from_text

STRONGER = {"causal", "regular register", "linearizable"}
BEHIND = "at most 1 version behind"


@pytest.mark.parametrize(
    ("text", "broken"),
    [
        ("a w x 1; b r x 1; b w x 2; a r x 2", set()),
        ("a r x 7", {"written values", "linearizable"}),
        ("a w x 1; a r x", {"read your writes", *STRONGER}),
        ("a w x 1 @0-99; b r x 1; b r x", {"monotonic reads", "causal", "linearizable"}),
        ("a w x 1; a w y 1; b r y 1; b r x", {"monotonic writes", *STRONGER}),
        ("a w x 1; b r x 1; b w y 1; c r y 1; c r x", {"writes follow reads", *STRONGER}),
        ("a w x 1; a w y 1; b r y 1; b w z 1; c r z 1; c r x", STRONGER),
        ("a w x 1; b r x", {"regular register", "linearizable"}),
        ("a w x 1; a w x 2; b r x", {BEHIND, "regular register", "linearizable"}),
        ("a w x 1; b r x @200-201", {"at most 100 ms behind", "regular register", "linearizable"}),
        ("a w x 1 @0-99; b r x 1; c r x", {"linearizable"}),
    ],
)
def test_an_anomaly_breaks_its_model_and_no_weaker_one(text, broken):
    assert {verdict.model for verdict in judge(Accesses(from_text(text))) if verdict.broken} == broken


def test_repeated_values_without_an_order_are_not_judged_by_the_guarantees_of_sessions():
    written, *others, _, _, regular, last = judge(
        Accesses(from_text("a w x 1; a r x 1; a w x 1; a w x 2; b r x 1; b w x 3; b r x 3"))
    )
    assert {(verdict.word, verdict.unjudged) for verdict in others} == {("not judged", 3)}
    assert (written.word, regular.word, regular.example[-1].number) == ("kept", "broken", 4)
    assert format_timeline(last.example) == [
        "     0.0 to 1.0      a> SET x 1: OK",
        "    20.0 to 21.0     a> SET x 1: OK",
        "    30.0 to 31.0     a> SET x 2: OK",
        "    40.0 to 41.0     b> GET x: 1",
    ]


def words_of(text):
    return {verdict.model: verdict.word for verdict in judge(Accesses(from_text(text)))}


def test_a_linearizable_key_keeps_all_models_though_its_values_repeat():
    assert set(words_of("a w x 1; a w x 2; a w x 1; b r x 1").values()) == {"kept"}


def test_a_chain_through_repeated_values_is_not_judged():
    """b learns of x through y, and misses x."""
    words = words_of("a w y 1; a w x 1; a w y 2; a w y 2; b r y 2; b r x")
    assert (words["causal"], words["monotonic writes"]) == ("partly judged", "partly judged")
    assert words["read your writes"] == "kept"


@pytest.mark.parametrize("values", [3, 18])
def test_unwritten_value_after_many_unknown_writes_is_broken_and_confirms_no_model(values):
    unknown = [f"c{number} w y {number % values} @0-inf" for number in range(18)]
    words = words_of("; ".join(["a w x 1", "a r x 1", *unknown, "a r y 99"]))
    assert (words.pop("written values"), words.pop("linearizable")) == ("broken", "broken")
    assert set(words.values()) == {"partly judged"}


def test_search_that_gives_up_confirms_no_model(monkeypatch):
    monkeypatch.setattr(verdicts, "is_linearizable", partial(is_linearizable, steps_max=100))
    writes = [f"c{number} w y {number % 9} @0-5" for number in range(10)]
    _, *others = judge(Accesses(from_text("; ".join([*writes, "a r y 7", "a r y 8", "a w x 1", "a r x 1"]))))
    assert {verdict.word for verdict in others if verdict.model in (*GUARANTEES, "linearizable")} == {
        "partly judged"
    }
    assert others[-1].causes == {"the linearizability search reached its limit": 1}


@pytest.mark.parametrize(
    ("shown", "word"), [("abc", "kept"), ("bc", "kept"), ("abx", "broken"), ("ba", "broken")]
)
def test_an_appended_value_is_written_if_its_parts_are(shown, word):
    accesses = from_text(f"a w x a @0-5; b w x b @0-5; c w x c @0-5; a r x {shown}")
    accesses[1].kind = accesses[2].kind = "append"
    assert judge(Accesses(accesses))[0].word == word


def test_stale_reads_among_deletes_and_repeated_values_agree_with_the_definition():
    """A read is stale if every write that could have given its value was superseded. Examples have only
    those."""
    rng, count = random.Random(3), 0
    for _ in range(1500):
        accesses = drawn(rng, 7, distinct=False)
        for op in accesses:
            if op.kind in ("cas", "append"):
                op.kind, op.seen, op.value = "write", (), op.value if op.kind == "cas" else None
        writes, stale = [access for access in accesses if access.kind == "write"], set()
        for read in set(accesses) - set(writes):
            ends = [
                write.end
                for write in writes
                if write.start < read.end and write.value == (*read.seen, None)[0]
            ]
            ends += [] if read.seen else [-1]
            if ends and all(
                any(end <= write.start and write.end <= read.start for write in writes) for end in ends
            ):
                stale.add(read)
        regular = judge(Accesses(accesses))[-2]
        assert {lag.read for lag in lags(accesses)} == stale
        assert regular.broken == len(stale)
        found = {lag.read for lag in lags(regular.example)}
        assert (bool(found), found - stale) == (bool(stale), set())
        count += bool(stale)
    assert count > 100


def run(quorum):
    async def load(bed):
        await bed.set_properties(r=quorum, w=quorum)
        await bed.load(Mixed(keys=3), per_s=150, seconds=2, clients=6)

    with recording() as histories:
        measure(load, steady(nodes=3, sync="never"), link=Exponential(20), client_link=Exponential(1))
    return histories[0]


def test_weak_quorums_give_small_counter_examples_that_break_the_model_again():
    history = run(1)
    broken = [verdict for verdict in judge(of_run(history), age_ms=10) if verdict.broken]
    assert {"regular register", "linearizable", BEHIND, "at most 10 ms behind"} <= {
        verdict.model for verdict in broken
    }
    for verdict in broken:
        assert 2 <= len(verdict.example) <= 6
        part = excerpt(history, verdict.example)
        assert part.messages
        assert verdict.model in {again.model for again in judge(of_run(part), age_ms=10) if again.broken}


def test_majorities_keep_a_regular_register():
    words = {verdict.model: verdict.word for verdict in judge(of_run(run(2)))}
    assert words["regular register"] == words["read your writes"] == words["written values"] == "kept"
