"""``sadik study replay``: the results that follow from a trace and its round-trip times."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from sadik.cli.main import main
from sadik.errors import InvalidRequest
from sadik.study import Options, Table, replay
from sadik.study.traces import Trace, TraceLine

SITES = b",a,b,c\na,,20,80\nb,,,60\nc,,,\n"
HEADER = "timestamp,key,value_size,client_id,operation,site\n"


@pytest.fixture
def run(tmp_path: Path):
    def running(lines: list[str], *vary: str, sites: bytes | None = SITES) -> Table:
        (tmp_path / "trace.csv").write_text(HEADER + "\n".join(lines))
        return replay.run(Options(input=sites, repetitions=2, vary=vary, trace=str(tmp_path / "trace.csv")))

    return running


def test_results_follow_from_the_round_trips(run) -> None:
    """A write at a takes 40 ms to c. There one read comes 25 ms after the write, and one after 100 ms."""
    steps = ((0, "set", "a"), (0.025, "get", "c"), (0.1, "get", "c"))
    lines = [f"{0.2 * i + at},k{i},1000,{site},{word},{site}" for i in range(30) for at, word, site in steps]
    table = run(lines, "nodes=3", "w=1", "r=1,2,3")
    assert table.column("r") == [1, 2, 3]
    assert table.column("stale") == [0.5, 0, 0]
    assert table.column("read_p50_ms") == pytest.approx([0.5, 60.6, 80.6], abs=0.5)
    # A write sends two copies. A stale read fetches two more, and heartbeats add some bytes.
    assert 2000 / 3 < min(table.column("sent_bytes")) <= max(table.column("sent_bytes")) < 6000 / 3, (
        table.rows
    )
    assert table.column("siblings") == table.column("failed") == [0, 0, 0]
    assert table.column("p999_ms") == [None] * 3


def test_writes_at_two_sites_at_once_are_siblings_unless_the_last_one_wins(run) -> None:
    steps = ((0, "set", "a"), (0.001, "set", "c"), (0.15, "get", "b"))
    lines = [f"{0.2 * i + at},k{i},10,{site},{word},{site}" for i in range(4) for at, word, site in steps]
    assert run(lines, "nodes=3", "lww=false,true").column("siblings") == [1, 0]


def test_all_quorums_run_unless_some_are_named(run) -> None:
    lines = ["0.5,k,10,1,get,", "9999.5,k,90000,1,set,", "10000,k,10,1,get,"]
    table = run(lines, "w=2", sites=None)
    assert table.column("setting") == ["r=1", "r=2", "r=3"]
    assert table.notes[-1].startswith("The timestamps were read as seconds.")
    assert [note.split(" s ")[0] for note in table.notes[1:-1]] == [
        "Pauses of more than 2",
        "Values of more than 60,000 bytes were shortened to that size: 1.",
    ]


def test_clients_of_other_sites_are_spread_and_a_missing_site_is_refused(run) -> None:
    lines = [f"{i / 10},k,10,{i % 3},get,default" for i in range(60)]
    table = run(lines, "nodes=3", "r=2,3")
    # With R=2 the clients at a and b take 20 ms, and those at c 60 ms. With R=3 only those at b take 60 ms.
    assert table.column("p50_ms") == pytest.approx([21, 81], abs=1)
    assert any("spread evenly" in note for note in table.notes)
    with pytest.raises(
        InvalidRequest, match="requests at the site 'default', which is missing from the round-trip times"
    ):
        run([*lines, "7,k,10,1,get,A"])


def test_requests_of_a_whole_second_keep_their_order_and_their_density() -> None:
    lines = [TraceLine(at, "k", 1, 1, "", "get", "") for at in [7] * 400 + [8] * 100]
    times_s = replay._times_s(Trace(lines, is_cut=True, is_coarse=True, last_share=0.25), 1)
    assert times_s == sorted(times_s)
    assert [times_s[i] for i in (0, 200, 399, 400, 499)] == pytest.approx([0, 0.5, 1, 1, 1.25], abs=0.06)


def test_the_command_takes_a_trace_and_round_trips(tmp_path: Path, monkeypatch, capsys) -> None:
    monkeypatch.chdir(tmp_path)
    Path("trace.csv").write_text("0,k,1,5,1,set,0\n0,k,1,5,2,get,0\n1,k,1,5,1,get,0\n")
    Path("sites.csv").write_bytes(SITES)
    words = ["--rtt", "sites.csv", "--vary", "r=1,local", "--repetitions", "1", "--jobs", "1", "--json"]
    assert main(["study", "replay", "trace.csv", *words]) == 0
    output = json.loads(capsys.readouterr().out)
    assert (output["columns"][:3], len(output["rows"])) == (["setting", "r", "p999_ms"], 2)
    for wrong, text in (
        (["replay"], "specify a trace"),
        (["replay", "none.csv"], "cannot read none.csv"),
        (["replay", "sites.csv"], "sites.csv: line 1"),
        (["replay", "trace.csv", "--rtt", "none.csv"], "--rtt: cannot read none.csv"),
        (["replay", "trace.csv", "--vary", "keys=1,2"], "unknown replay setting keys"),
        (["balance", "trace.csv"], "only `replay` accepts a trace"),
        (["staleness", "--rtt", "sites.csv"], "staleness does not use sites"),
    ):
        assert main(["study", *wrong]) == 2
        assert text in capsys.readouterr().err
