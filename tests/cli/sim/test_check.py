"""``sadik check history``: verdicts for people and programs, and counter-examples as files."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from sadik.cli.main import main
from sadik.sim.exact.steps import ExactRequest
from sadik.sim.history import History, Operation, Seen, Setup
from sadik.sim.records.recording import encode_run

EXAMPLE = Path(__file__).resolve().parents[3] / "docs/studies/stale-read.edn"


@pytest.fixture
def check(capsys):
    def run(*arguments):
        return main(["check", "history", *map(str, arguments)]), *capsys.readouterr()

    return run


def test_a_required_model_decides_the_exit_code(check):
    code, out, _ = check(EXAMPLE)
    assert code == 0
    assert "monotonic reads broken 1 of 2 reads" in " ".join(out.split())
    assert out.count("p1> GET register: 1") == 1
    required = ("Regular register", "causal", "at-most-100-ms-behind")
    assert [check(EXAMPLE, "--require", model)[0] for model in required] == [0, 1, 1]


def test_unchecked_model_does_not_pass_in_text_json_or_exit_code(check, tmp_path):
    operations = [
        Operation(0, 0, 0, 0, b"k", "read", "n1", 0, 1, "done"),
        Operation(1, 0, 0, 1, b"expiring", "blind", "n1", 2, 3, "done", value=b"v", ttl_ms=50),
        Operation(2, 0, 0, 1, b"expiring", "read", "n1", 4, 5, "done", values=(Seen(b"x"),)),
    ]
    (path := tmp_path / "run").write_bytes(encode_run(History(operations=operations)))
    out = " ".join(check(path)[1].split())
    assert "kept" not in out
    assert "Not checked (1 read, 1 key): the key has a TTL" in out
    models = json.loads(check(path, "--json")[1])["models"]
    assert {(model["verdict"], model["unjudged"], *model["causes"].values()) for model in models} == {
        ("partly judged", 1, 1)
    }
    assert {check(path, "--require", model["model"])[0] for model in models} == {1}


def test_counter_example_of_a_strongly_consistent_bucket_is_printed_and_written(check, tmp_path):
    requests = [
        ExactRequest(
            number, number, "n1", number, ("INCR {0}n",), replies=[1], end_ms=number + 1, outcome="done"
        )
        for number in range(2)
    ]
    (tmp_path / "run").write_bytes(encode_run(History(exact=requests)))
    code, out, _ = check(tmp_path / "run", "--out", tmp_path / "out", "--require", "linearizable")
    assert (code, out.count("> INCR {0}n: 1")) == (1, 2)
    found = json.loads(check(tmp_path / "out/linearizable.jsonl", "--json")[1])["models"][-1]
    assert (found["verdict"], found["exact_example"]) == ("broken", [0, 1])


def test_a_counter_example_is_a_run_file_that_breaks_its_model(check, tmp_path):
    write = Operation(0, 0, 0, 1, b"k", "blind", "n1", 0, 1, "done", value=b"v")
    reads = [Operation(number, 1, 1, 0, b"k", "read", "n2", number, number + 1, "done") for number in (2, 4)]
    (tmp_path / "run").write_bytes(encode_run(History(operations=[write, *reads])))
    assert check(tmp_path / "run", "--out", tmp_path / "out")[0] == 0
    models = json.loads(check(tmp_path / "out/regular-register.jsonl", "--json")[1])["models"]
    (found,) = [model for model in models if model["model"] == "regular register"]
    assert (found["verdict"], found["judged"], found["example"]) == ("broken", 1, [0, 2])


def test_a_counter_example_is_a_scenario_that_replays(check, tmp_path):
    write = Operation(0, 0, 0, 1, b"k", "blind", "n1", 0, 1, "done", value=b"v")
    stale = Operation(1, 1, 1, 0, b"k", "read", "n2", 2, 3, "done")
    invented = Operation(2, 1, 1, 0, b"other", "read", "n2", 4, 5, "done", values=(Seen(b"x"),))
    (tmp_path / "run").write_bytes(encode_run(History(Setup(r=1, w=1), operations=[write, stale, invented])))
    out = check(tmp_path / "run", "--out", tmp_path / "out")[1]
    assert f"regular register: {tmp_path}/out/regular-register.txt" in out
    assert "written values: no scenario was found" in out
    assert main(["sim", "scenario", str(tmp_path / "out/regular-register.txt")]) == 0


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        (["none.edn"], "cannot read none.edn"),
        ([__file__], "contains no reads or writes"),
        ([EXAMPLE, "--require", "serial"], "unknown model serial"),
        ([EXAMPLE, "--out", "x"], "--out needs a run file"),
    ],
)
def test_usage_error_is_one_line(check, arguments, complaint):
    code, out, err = check(*arguments)
    assert (code, out, err.count("\n")) == (2, "", 1)
    assert complaint in err
