"""Histories of other stores, as their tools write them."""

from __future__ import annotations

import random
from math import inf

import pytest

from sadik.errors import InvalidRequest
from sadik.study.histories.formats import read_history
from sadik.study.histories.verdicts import judge
from tests.study.histories.examples import drawn

EDN = """; A vector of records, with independent keys.
[#jepsen.history.Op{:type :invoke, :f :write, :value [7 1], :process 0, :time 1000000}
 {:type :info, :f :start, :value [:isolated {"n1" #{"n2"}}], :process :nemesis}
 {:type :invoke, :f :cas, :value [7 [1 2]], :process 1, :time 2000000}
 {:type :ok, :f :write, :value [7 1], :process 0, :time 3000000}
 {:type :info, :f :cas, :value [7 [1 2]], :process 1, :time 4000000, :error "a } \\" b"}
 {:type :invoke, :f :read, :value [7 nil], :process 0, :time 5000000}
 {:type :ok, :f :read, :value [7 2], :process 0, :time 6000000}]
"""
LOG = """INFO  jepsen.core - Running test
INFO  jepsen.util - 2\t:invoke\t:cas\t[3 4]
INFO  jepsen.util - 2\t:fail\t:cas\t[3 4]
INFO  jepsen.util - 5\t:invoke\t:write\t3
INFO  jepsen.util - 5\t:info\t:write\t:timed-out
INFO  jepsen.util - 2\t:invoke\t:read\tnil
"""
KEYS = """{:process 3, :type :invoke, :f :get, :key "a", :value nil}
{:process 3, :type :ok, :f :get, :key "a", :value ""}
{:process 3, :type :invoke, :f :append, :key "a", :value "b c"}
"""


def edn(*events: str) -> str:
    """A map for each event, such as ``1 invoke write 3 :time 5``."""
    form = "{{:process {} :type :{} :f :{} :value {}}}\n"
    return "".join(form.format(*event.split(" ", 3)) for event in events)


def words_of(text: str) -> dict[str, str]:
    return {
        verdict.model: verdict.word
        for verdict in judge(read_history(text.encode()))
        if " ms " not in verdict.model
    }


@pytest.mark.parametrize(
    ("written", "same", "other"),
    [
        ("[1 2 3]", "(1, 2, 3)", "[3 2 1]"),
        ("#{1 2}", "#{2 1}", "#{1}"),
        ("{:x 1 :y #{3 4}}", "{:y #{4 3} :x 1}", "{:x 1}"),
    ],
)
def test_a_register_may_hold_collections(written, same, other):
    before = ("1 invoke write " + written, "1 ok write " + written, "2 invoke read nil")
    assert set(words_of(edn(*before, "2 ok read " + same)).values()) == {"kept"}
    assert words_of(edn(*before, "2 ok read " + other))["linearizable"] == "broken"


@pytest.mark.parametrize("first_ns", [0, 1_700_000_000_000_000_000])
@pytest.mark.parametrize("lines_a_tick", [1, 3, 100])
def test_a_coarse_clock_changes_no_verdict_because_the_order_of_the_lines_counts(first_ns, lines_a_tick):
    rng, found = random.Random(1), set()
    for _ in range(150):
        accesses = drawn(rng, 5)
        events = []
        for access in accesses:
            value = (access.value or (*access.seen, b"nil")[0]).decode()
            events.append((access.start, rng.random(), f"{access.number} invoke {access.kind} {value}"))
            if access.end < inf:
                events.append((access.end, rng.random(), f"{access.number} ok {access.kind} {value}"))
        lines = [line for *_, line in sorted(events)]
        timed = [f"{line} :time {first_ns + index // lines_a_tick}" for index, line in enumerate(lines)]
        assert read_history(edn(*timed).encode()).is_timed
        expected = words_of(edn(*lines))
        assert words_of(edn(*timed)) == expected, timed
        found.add(expected["linearizable"])
    assert found == {"kept", "broken"}


def test_different_times_count_before_the_order_of_the_lines():
    write = ("1 invoke write 1 :time 1.5e6", "1 ok write 1N :time 2000000N")
    assert (
        words_of(edn("2 invoke read nil :time 3e6", "2 ok read 1 :time 4e6", *write))["linearizable"]
        == "kept"
    )


def test_process_may_have_a_name_and_ignored_lines_get_a_note():
    named = edn(":a invoke write 1", ":a ok write 1", "2 invoke read nil", "2 ok read 1")
    assert set(words_of(named).values()) == {"kept"}
    assert read_history(EDN.encode()).notes == ["Nemesis lines were ignored: 1."]
    assert read_history(LOG.encode()).notes == [
        "Refused requests and unanswered reads were ignored: 2.",
        "Log lines that are not operations were ignored: 1.",
    ]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    ("text", "is_timed", "expected"),
    [
        (
            EDN,
            True,
            [
                (b"7", "write", 2, b"1", ()),
                (b"7", "cas", inf, b"2", (b"1",)),
                (b"7", "read", 5, None, (b"2",)),
            ],
        ),
        (LOG, False, [(b"register", "write", inf, b"3", ())]),
        (KEYS, False, [(b"a", "read", 1, None, ()), (b"a", "append", inf, b"b c", ())]),
    ],
    ids=["edn", "log", "keys"],
)
def test_each_format_is_read(text, is_timed, expected, encoding):
    found = read_history(text.replace("\n", "\r\n").encode(encoding))
    assert [
        (access.key, access.kind, access.end, access.value, access.seen) for access in found.accesses
    ] == expected
    assert found.is_timed == is_timed


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("", "contains no reads or writes"),
        ("a,b\n1,2\n", "contains no reads or writes"),
        ("{:process 1 :type :ok :f :read}", "line 1: process 1 completes an operation that it never invoked"),
        ("\n{:process 1 :type :invoke :f :txn}", "line 2: unknown :f :txn"),
        ("{:process 1 :type :invoke :f :cas :value 1}", "expected \\[old new\\]"),
        ("{:process 1 :type :done}", "invalid :type :done"),
        ("{:process 1\n", "line 1: unclosed {"),
        ("{:process 1]", ": unmatched ]"),
        ("{" * 200, "nesting is too deep"),
        ("{:process 1 :type}", "line 1: map key without a value"),
        ("{:history []}", "line 1: missing or invalid :process"),
        ('[{"process": 1, "type": "invoke"}]', "contains JSON objects"),
        ("#_{:process 1}", "discard marker #_"),
        (edn("1 invoke write 1") + "[1 :ok]", "line 2: expected an operation map"),
        (edn("1 invoke read nil", "1 ok write 1"), "line 2: :f does not match the invocation on line 1"),
        (
            edn("1 invoke read nil :time 9", "1 ok read nil :time 8"),
            "line 2: the :time of process 1 goes backwards",
        ),
        (
            edn("1 invoke read nil") + "{:process 1 :type :ok :f :read :result 3}",
            "missing :value in the completion",
        ),
        ("{:process 1 :type :invoke :f :write :v 3}", "missing :value in the invocation of :write"),
        (edn("1 invoke write nil", "1 ok write 3"), ":value differs between the invocation and completion"),
        (edn("1 invoke cas [1 2]", "1 ok cas false"), ":value differs between the invocation and completion"),
        (edn("1 invoke read nil", "1 ok read [7 1]"), "is invoked with \\[key nil\\]"),
        (edn("1 invoke read [7 nil]", "1 ok read [8 1]"), "expected \\[key value\\] with the key"),
        (
            edn("1 invoke read [7 nil]", "1 ok read [7 [1 2 3]]"),
            "a collection, but the history writes only scalar",
        ),
        (
            edn("1 invoke write 1", "2 invoke read nil", "2 ok read #{1}"),
            "line 2: read returned a collection",
        ),
        (edn("1 invoke append 1"), "cannot append 1: expected a string"),
        (edn("1 invoke write [7 1]", "2 invoke write 1"), "line 1 has a key, but line 2 does not"),
        (
            edn("1 invoke read nil", "1 ok read :not-found"),
            "the keyword :not-found; expected nil for an absent key",
        ),
        (LOG + "INFO  jepsen.util - 2\t:ok\n", "line 7: invalid operation"),
    ],
)
def test_a_file_that_is_no_history_is_refused_with_its_line(text, complaint):
    with pytest.raises(InvalidRequest, match=complaint):
        read_history(text.encode())
