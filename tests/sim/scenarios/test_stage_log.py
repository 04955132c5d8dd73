"""A scenario gives a run file with its own names, its requests, its faults and the versions of its nodes."""

from __future__ import annotations

from pathlib import Path

import pytest

from sadik.sim.history import History, decode_lines
from sadik.sim.records.recording import encode_run
from sadik.sim.scenarios.scenario import ScenarioError, parse
from sadik.sim.scenarios.stage import play
from sadik.study.histories.accesses import of_run
from sadik.study.histories.verdicts import judge
from sadik.study.timeline import data_of

SCENARIOS = sorted((Path(__file__).resolve().parents[3] / "docs/scenarios").glob("*.txt"))


def recorded(text: str) -> History:
    play(parse(text), history := History())
    return decode_lines(encode_run(history).splitlines(keepends=True))


@pytest.mark.deep
@pytest.mark.parametrize("path", SCENARIOS, ids=lambda path: path.stem)
def test_each_shipped_scenario_has_a_page_with_only_its_own_names(path):
    history = recorded(path.read_text())
    known = {*history.setup.nodes, *history.setup.clients}
    assert {name for message in history.messages for name in (message.sender, message.receiver)} <= known
    assert {record.node for record in [*history.operations, *history.holdings]} <= known
    assert not [record.text for record in [*history.messages, *history.holdings] if "?:" in record.text]
    assert data_of(history)["title"] in " ".join(path.read_text().replace("#", "").split())
    assert not judge(of_run(history))[0].broken


def test_commands_become_operations_and_only_simple_ones_are_checked():
    commands = [
        *("MSET a 1 b 2", "MGET a none", 'SADIK.PUT c "" 3', "SADIK.GET c", "SADIK.DEL c CONTEXT", "del b"),
        *("PING", "GET", "SET d 4 NX", "MULTI", "GET e", "EXEC", "SELECT 1", "GET a", "FLUSHDB"),
    ]
    history = recorded("cluster A\n" + "".join(f"alice@A> {command}\n" for command in commands))
    assert [
        (operation.key, operation.kind, operation.value, *(seen.value for seen in operation.values))
        for operation in history.operations
    ] == [
        (b"a", "blind", b"1"),
        (b"b", "blind", b"2"),
        (b"a", "read", None, b"1"),
        (b"none", "read", None),
        (b"c", "write", b"3"),
        (b"c", "read", None, b"3"),
        (b"c", "delete", None),
        (b"b", "blind_delete", None),
        (b"d", "update", None),
        (b"e", "update", None),
        (b"1/a", "read", None),
    ]
    assert history.operations[4].words == 'SADIK.PUT c "" 3'
    assert [flush.outcome for flush in history.flushes] == ["done"]
    assert [verdict.word for verdict in judge(of_run(history))][-2:] == ["kept", "partly judged"]


def test_faults_have_their_times_and_a_wiped_node_holds_nothing():
    steps = "alice@A> SET k v;split A > B;wait 10ms;heal;clock B +5;pause B;wait 20ms;resume B;clock B -5"
    steps += ";kill C;wipe C;alice@C> GET k;start C;split A | B"
    history = recorded("cluster A B C for k\n" + steps.replace(";", "\n"))
    faults = [(fault.kind, *fault.nodes, *fault.others) for fault in history.faults]
    assert faults == [
        *(("split", "A", "B"), ("clock", "B"), ("pause", "B"), ("crash", "C"), ("wiped", "C")),
        *(("split", "A", "B"), ("split", "B", "A")),
    ]
    assert [round(fault.end_ms - fault.start_ms) for fault in history.faults[:3]] == [10, 20, 20]
    assert [fault.end_ms < 0 for fault in history.faults[3:]] == [False, False, True, True]
    assert [operation.outcome for operation in history.operations] == ["done", "refused"]
    assert [holding.values for holding in history.holdings if holding.node == "C"][:2] == [(b"v",), ()]


def test_the_first_node_is_at_the_first_site_whatever_the_order_of_the_nodes():
    for key in "abcd":
        sites = recorded(f"cluster A B C D for {key} sites=Oslo,Rome\n").setup.sites
        assert (sites[0], sorted(sites)) == ("Oslo", ["Oslo", "Oslo", "Rome", "Rome"])


@pytest.mark.parametrize("options", ["sites=", "sites=a,a", "sites=a,b,c", "sites=a,b zones=1"])
def test_sites_that_do_not_fit_are_refused(options):
    with pytest.raises(ScenarioError, match="line 1: sites must list one distinct name"):
        play(parse(f"cluster A B {options}\n"))
