"""The page of a run has the run file's messages and versions, and says why a read was stale."""

from __future__ import annotations

import json

import pytest

from sadik.cli.main import main
from sadik.errors import InvalidRequest
from sadik.sim.clients.changes import TypedRequest
from sadik.sim.clients.queues import QueueRequest
from sadik.sim.exact.steps import ExactRequest
from sadik.sim.history import History, Operation, Seen
from sadik.sim.inner_records import Holding, Message
from sadik.sim.latency import Constant
from sadik.sim.records.recording import encode_run
from sadik.sim.scenarios.scenario import parse
from sadik.sim.scenarios.stage import play
from sadik.sim.testbed import measure, recording, steady
from sadik.study.round_trips import RoundTrips
from sadik.study.setting import Setting, on_cluster
from sadik.study.timeline import data_of, page_of
from tests.system.browser import Browser, program


@pytest.fixture(scope="module")
def run():
    """Messages from n1 do not reach n2, and a client reads there 5 ms after a write."""

    async def scenario(bed):
        await bed.set_properties(r=1, w=1)
        writer, reader = bed.client(node=0), bed.client(node=1)
        await bed.together(writer.open(), reader.open())
        await writer.set(b"cart")
        await bed.sleep(0.1)
        bed.cut_one_way(bed.nodes[:1], bed.nodes[1:2])
        await writer.set(b"cart")
        await bed.sleep(0.005)
        await reader.get(b"cart")
        await bed.sleep(0.005)

    with recording() as histories:
        measure(scenario, steady(nodes=3, sync="never"), link=Constant(10), client_link=Constant(1))
    return histories[0]


def test_the_page_has_each_message_and_version_of_the_run_file(run):
    (shown,) = data_of(run)["keys"]
    zero_ms = run.operations[0].start_ms
    between = [
        message
        for message in run.messages
        if message.keys == ("cart",) and message.kind not in ("request", "answer")
    ]
    assert len(between) == 9
    assert shown["messages"] == [
        [
            round(message.sent_ms - zero_ms, 3),
            None if message.arrived_ms < 0 else round(message.arrived_ms - zero_ms, 3),
            message.sender,
            message.receiver,
            message.text,
        ]
        for message in between
    ]
    assert [row[1::2] for row in shown["holdings"]] == [
        [holding.node, holding.text] for holding in run.holdings
    ]


def test_a_stale_read_has_its_reason(run):
    (shown,) = data_of(run)["keys"]
    assert [row[4:6] for row in shown["requests"]] == [
        ["SET 0.: OK", False],
        ["SET 1.: OK", False],
        ["GET: 0.", True],
    ]
    assert [row[6] for row in shown["requests"]] == [
        None,
        None,
        {
            "label": "stale read",
            "missed": shown["requests"][1][0],
            "why": 'The write of "1." by c0 was acknowledged 5.0 ms earlier. '
            "n1 had it. n2 did not get it in this file. n3 got it 4.0 ms after the read began. "
            "The client asked n2. Fault: all messages from n1 to n2 are dropped.",
        },
    ]


@pytest.fixture(scope="module")
def staged():
    """A read with R=1 at a node that has missed a delete."""
    text = """# A deleted cart comes back. It does so in Oslo.
cluster A B C sites=Oslo,Rome
alice@A> SET cart milk
split A | B C
alice@B> DEL cart
bob@A> SADIK.GET cart R 1
"""
    play(parse(text), history := History())
    return history


def test_the_page_of_a_scenario_has_its_title_sites_and_names(staged):
    data = data_of(staged)
    assert data["title"] == "A deleted cart comes back"
    assert data["summary"].startswith("The cluster has 3 nodes at the sites Oslo and Rome.")
    assert (data["nodes"], data["sites"]) == (["A", "C", "B"], {"A": "Oslo", "B": "Rome", "C": "Oslo"})
    *_, client, node, words, _, mark = data["keys"][0]["requests"][-1]
    assert (client, node, words) == ("bob", "A", "SADIK.GET cart R 1: milk")
    assert mark["why"].startswith("The delete by alice was acknowledged")
    assert "A at Oslo did not get it in this file. B at Rome had it." in mark["why"]


@pytest.mark.parametrize(
    ("names", "expected"), [((), ["z0", "z1", "z0"]), (("ams", "fra"), ["ams", "fra", "ams"])]
)
def test_a_measured_cluster_has_its_sites(names, expected):
    async def scenario(bed):
        if names:
            bed.name_sites(names)
        await bed.client().set(b"cart")

    with recording() as histories:
        measure(scenario, steady(nodes=3, zones=2, sync="never"))
    data = data_of(histories[0])
    assert (data["title"], [*data["sites"].values()]) == (
        "A simulated cluster of 3 nodes under load",
        expected,
    )


def test_a_setting_with_round_trips_names_its_sites():
    setting = Setting(nodes=4, sites=RoundTrips(["ams", "fra"], [[1, 9], [9, 1]]))
    with recording() as histories:
        on_cluster(setting, lambda bed: bed.client().set(b"cart"), "1")
    assert histories[0].setup.sites == ("ams", "fra", "ams", "fra")


def test_a_node_that_gets_a_later_write_has_not_got_the_missed_one():
    operations = [
        Operation(0, 0, 0, 1, b"k", "blind", "n1", 0, 1, "done", value=b"a"),
        Operation(1, 1, 1, 0, b"k", "read", "n2", 2, 3, "done"),
        Operation(2, 1, 1, 1, b"k", "blind", "n2", 4, 5, "done", value=b"b"),
    ]
    holdings = [Holding("n1", b"k", 0.5, (b"a",)), Holding("n2", b"k", 4.5, (b"b",))]
    mark = data_of(History(operations=operations, holdings=holdings))["keys"][0]["requests"][1][6]
    assert "n1 had it. n2 got a later write 2.5 ms after the read began." in mark["why"]


def test_every_kind_of_request_is_on_the_page_and_a_key_that_is_not_judged_says_so():
    history = History(
        operations=[Operation(0, 0, 0, 0, b"k", "read", "n1", 0, 1, "done", values=(Seen(b"x"),))],
        exact=[ExactRequest(0, 1, "n1", 0, ("INCR {0}n",), replies=[1], end_ms=1, outcome="done")],
        changes=[TypedRequest(2, "n1", 0, b"t0", "look", shown=((b"", b"7"),), end_ms=1, outcome="done")],
        queued=[QueueRequest(3, "n1", 0, b"q0", "pop", end_ms=1, outcome="done")],
    )
    pages = data_of(history)["keys"]
    assert [(page["key"], page["requests"][0][4], bool(page["remark"])) for page in pages] == [
        ("k", "GET: x", False),
        ("exact/{0}n", "INCR {0}n: 1", True),
        ("t0", "GET t0: 7", True),
        ("q0", "LPOP q0: nil", True),
    ]
    assert pages[0]["requests"][0][6]["label"] == "unwritten value"


def test_ten_thousand_messages_fit_into_five_megabytes_and_no_text_ends_the_script():
    text = "SETS k </script> " + "x" * 100
    messages = [Message("n1", "n2", "SETS", at, 9, ("k",), text, at + 1) for at in range(10_000)]
    page = page_of(History(operations=[Operation(0, 0, 0, 0, b"k", "read", "n1", 0)], messages=messages))
    assert len(page.encode()) < 5_000_000
    data = page.partition('type="application/json">')[2].partition("</script>")[0]
    assert [row[4] for row in json.loads(data)["keys"][0]["messages"]] == [text] * 10_000
    assert "http" not in page


def test_key_without_requests_is_refused_by_name(run):
    with pytest.raises(InvalidRequest, match="no request for the key 'card'"):
        data_of(run, [b"card"])


def test_the_command_writes_the_page_or_names_the_cause(run, tmp_path, capsys):
    (tmp_path / "run.jsonl").write_bytes(encode_run(run))
    assert main(["sim", "view", str(tmp_path / "run.jsonl")]) == 0
    assert (tmp_path / "run.html").read_text() == page_of(run)
    assert main(["sim", "view", str(tmp_path / "run.html")]) == 2
    assert "line 1 is not a valid history record" in capsys.readouterr().err


@pytest.mark.deep
@pytest.mark.skipif(program() is None, reason="needs Chromium")
def test_a_browser_shows_the_moment_under_the_cursor(run, tmp_path):
    (tmp_path / "run.html").write_text(page_of(run))
    with Browser(tmp_path) as browser:
        browser.open((tmp_path / "run.html").as_uri())
        browser.wait("!!document.querySelector('#held li')")
        assert "The read of c1 is stale." in browser.text("#why")
        assert " ".join(browser.text("#held").split()) == "n1 [n1:2] 1. n2 [n1:1] 0. n3 [n1:1] 0."
        browser.run("seek(5)")
        assert browser.text("#held").split() == ["n1", "[n1:1]", "0.", "n2", "nothing", "n3", "nothing"]
        assert browser.text("#flying").count("SETS cart [n1:1] 0.") == 2
        browser.press("ArrowRight", 39)
        assert browser.text("output") == "11.000 ms"
        assert browser.complaints == []


@pytest.mark.deep
@pytest.mark.skipif(program() is None, reason="needs Chromium")
def test_a_browser_draws_the_label_of_a_stale_read_and_the_names_of_sites(staged, tmp_path):
    (tmp_path / "run.html").write_text(page_of(staged))
    with Browser(tmp_path) as browser:
        browser.open((tmp_path / "run.html").as_uri())
        browser.wait("!!document.querySelector('#held li')")
        drawn = browser.run(
            "(() => { const all = []; pen.fillText = (one) => all.push(one); draw(); return all })()"
        )
        assert {"stale read: bob SADIK.GET cart R 1: milk", "site Oslo", "site Rome"} <= set(drawn)
        assert browser.text("h1") == browser.run("document.title") == "A deleted cart comes back"
        assert browser.complaints == []
