"""``sadik sim``: campaigns, replays, scenarios, and their exit codes."""

from __future__ import annotations

import json
import signal
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from typing import get_args

import pytest
from rich.table import Table

from sadik.cli.sim import tables as sim_tables
from sadik.cli.sim.commands import replay_command
from sadik.cli.sim.commands import sim as sim_group
from sadik.members.placements import Placement
from sadik.sim.checkers import Violation
from sadik.sim.exact.steps import StrongStep, Way
from sadik.sim.history import FaultKind
from sadik.sim.profiles import sweep as campaign
from sadik.sim.profiles.catalogue import PROFILES
from sadik.sim.profiles.drawing import draw_plan
from sadik.sim.profiles.run import Result
from sadik.sim.profiles.run_plan import Disturbance, Rearrangement, Rearranging, Step, Verb, decode_plan
from sadik.sim.profiles.shrink import PlanShrinker
from sadik.sim.profiles.sweep import CampaignOptions
from sadik.sim.records.sometimes import RARE

SMALL = ("--operations", "10", "--nodes", "3", "--no-faults")


def result(seed, *violations, counts=(), hash="a" * 32):
    """Return the result of one run, as a campaign receives it."""
    return Result(seed, "default", list(violations), hash, 10, 100, Counter(dict(counts)), 3.0, 0.1)


def lost(number=4):
    return Violation("D2", f"#{number} was acknowledged, and nobody has it", (number,), b"k1")


@pytest.fixture
def scripted(monkeypatch):
    """Results by seed, which the test sets. All other seeds pass."""
    results = {}
    monkeypatch.setattr(campaign, "run_seed", lambda seed, *a, **k: results.get(seed) or result(seed))
    return results


@pytest.fixture
def sim(capsys, monkeypatch):
    """Runs ``sadik sim`` in a terminal of 80 columns."""
    from sadik.cli.main import main

    monkeypatch.setenv("COLUMNS", "80")

    def run(*arguments):
        code = main(["sim", *arguments])
        out, err = capsys.readouterr()
        return code, out, err

    return run


def test_a_campaign_of_real_seeds(sim):
    """The summary counts what actually ran."""
    code, out, _ = sim("run", "--seeds", "2", "--first-seed", "7", "--json", *SMALL)
    document = json.loads(out)
    assert (code, document["passed"], document["seeds"], document["first_seed"]) == (0, True, 2, 7)
    assert document["operations"] >= 20
    assert document["faults"] == {}
    assert document["virtual_s"] > 0
    assert list(document["sometimes"]) == list(RARE)


def test_table_for_people_fits_eighty_columns(sim, scripted):
    code, out, _ = sim("run", "--seeds", "100")
    assert code == 0
    assert max(map(len, out.splitlines())) <= 80
    assert "no violation" in out
    assert "100 (from 1 on; 2 ran twice)" in out


def test_violation_fails_and_prints_the_replay_command(sim, scripted):
    """The command includes every option that affected the run."""
    scripted[5] = result(5, lost())
    code, out, err = sim("run", "--seeds", "9", "--profile", "disks", "--nodes", "4")
    assert code == 1
    assert "1 seed of 9 failed" in out
    assert "sadik sim replay 5 --profile disks --nodes 4" in out
    assert "#4 was acknowledged, and nobody has it" in err
    assert "D2" in out


def test_a_failing_seed_is_in_the_document(sim, scripted):
    scripted[2] = result(2, lost(), lost(9))
    code, out, _ = sim("run", "--seeds", "3", "--json")
    document = json.loads(out)
    assert (code, document["passed"]) == (1, False)
    assert document["invariants"] == {"D2": {"violations": 2, "seeds": [2]}}
    assert document["failed"][0]["replay"] == "sadik sim replay 2"
    assert document["failed"][0]["violations"][0]["operations"] == [4]


def test_fail_fast_stops_at_the_first_failure(sim, scripted):
    scripted[2] = result(2, lost())
    _, out, _ = sim("run", "--seeds", "50", "--fail-fast", "--json")
    assert json.loads(out)["seeds"] == 2


def test_interrupted_campaign_prints_its_summary(sim, monkeypatch):
    """Ctrl-C after an hour must not throw the hour away."""

    def run(seed, *arguments, **more):
        if seed == 7:
            signal.raise_signal(signal.SIGINT)
        return result(seed)

    monkeypatch.setattr(campaign, "run_seed", run)
    # SIGINT is ignored if the tests themselves run in the background.
    before = signal.getsignal(signal.SIGINT)
    code, out, err = sim("run", "--seeds", "50", "--json")
    assert code == 130
    assert json.loads(out)["seeds"] == 7
    assert "interrupted" in err
    assert signal.getsignal(signal.SIGINT) is before


def test_a_run_that_differs_the_second_time_fails(sim, monkeypatch):
    """A simulation that is not deterministic proves nothing, because its seeds cannot be replayed."""
    hashes = iter(range(1000))
    monkeypatch.setattr(campaign, "run_seed", lambda seed, *a, **k: result(seed, hash=f"{next(hashes):032x}"))
    code, out, _ = sim("run", "--seeds", "1", "--first-seed", "100")
    assert code == 1
    assert "not deterministic, a second run differed: seeds 100" in out


@pytest.mark.parametrize(
    ("arguments", "code"),
    [
        (("--seeds", "3"), 0),
        (("--seeds", "3", "--coverage"), 1),
        (("--seeds", "1000"), 1),
        (("--seeds", "1000", "--no-coverage"), 0),
        (("--seeds", "1000", "--profile", "calm"), 0),
        (("--seeds", "1000", "--profile", "network"), 1),
        (("--seeds", "1000", "--nodes", "3"), 0),
        (("--seeds", "1000", "--no-faults"), 0),
    ],
)
def test_large_campaign_fails_if_a_rare_state_is_never_reached(sim, scripted, arguments, code):
    """A state that was never reached was not tested. But a profile without faults cannot reach it."""
    actual_code, out, _ = sim("run", *arguments)
    assert actual_code == code
    never = "fault split" if "network" in arguments else "three siblings"
    assert (f"never reached: {never}" in " ".join(out.split())) is (code == 1)


def test_reached_states_and_faults_are_counted(sim, scripted):
    every = dict.fromkeys((*RARE, *PROFILES["default"].wanted), 1) | {"fault split": 2}
    for seed in range(1, 4):
        scripted[seed] = result(seed, counts=every)
    code, out, _ = sim("run", "--seeds", "3", "--coverage", "--json")
    document = json.loads(out)
    assert (code, document["missing"], document["faults"]["split"]) == (0, [], 6)
    assert set(document["sometimes"].values()) == {3}


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("run", "--profile", "stormy"), "--profile must be one of default,"),
        (("run", "--seeds", "0"), "0 is not in the range"),
        (("run", "--nodes", "1"), "1 is not in the range"),
        (("replay", "1", "--profile", "sloppy", "--nodes", "3"), "--profile sloppy needs at least 4 --nodes"),
        (("replay",), "give either a SEED or --plan"),
        (("replay", "1", "--plan", "x"), "give either a SEED or --plan"),
        (("replay", "--plan", "/no/such"), "--plan: cannot read /no/such"),
        (("scenario", "/no/such.txt"), "cannot read /no/such.txt"),
    ],
)
def test_wrong_usage_is_one_line(sim, arguments, message):
    code, _, err = sim(*arguments)
    assert code == 2
    assert message in err
    assert err.count("\n") == 1


def test_replay_prints_the_timeline_and_the_same_hash(sim):
    """The hash is the one that the campaign saw: it is the same run."""
    code, out, _ = sim("replay", "3", *SMALL)
    again = json.loads(sim("replay", "3", "--json", *SMALL)[1])
    assert code == 0
    assert f"hash {again['hash']}" in " ".join(out.split())
    assert "no violation" in out
    assert "client" in out
    assert " disk " not in out
    assert "GOSSIP" not in out


def test_replay_of_a_strongly_consistent_run_prints_one_line_per_event(sim):
    code, out, _ = sim("replay", "1", "--profile", "exact")
    assert code == 0
    assert "the strongly consistent bucket gets" in out
    events = out[out.index("  0.000000  ") : out.rindex("\n\nseed ")].splitlines()
    assert any("EVAL" in line for line in events)
    assert all(line[:10].strip().replace(".", "").isdigit() for line in events)


def test_plan_tables_show_every_kind_of_fault_layout_change_and_step():
    def kinds(literals):
        return [
            kind
            for member in get_args(literals)
            for kind in ([member] if isinstance(member, str) else kinds(member))
        ]

    plan = replace(
        draw_plan(1, "exact", operations=10),
        disturbances=tuple(Disturbance(kind, 1, 1, (0,), (1,)) for kind in kinds(FaultKind)),
        rearrangements=tuple(Rearrangement(1, action, 0, 1) for action in kinds(Rearranging)),
        steps=tuple(Step(0, 0, verb, (0,)) for verb in kinds(Verb)),
        exact_steps=tuple(StrongStep(0, 0, 0, way, ("GET {0}a",)) for way in kinds(Way)),
    )
    tables = [
        part
        for part in sim_tables.shrunk(plan, plan, result(1), "") + sim_tables.plan(plan)
        if isinstance(part, Table)
    ]
    by_header = {table.columns[0].header: table for table in tables}
    assert len(set(map(str, by_header["layout"].columns[0].cells))) == len(plan.rearrangements)
    assert len(set(map(str, by_header["fault"].columns[-1].cells))) == len(plan.disturbances)
    assert (by_header["client"].row_count, by_header["strong client"].row_count) == (
        len(plan.steps),
        len(plan.exact_steps),
    )


def test_broken_pipe_during_a_replay_does_not_affect_the_run(sim, monkeypatch, tmp_path):
    def closed(line=""):
        if line:
            raise BrokenPipeError

    sim("replay", "3", "--history", str(tmp_path / "read"), *SMALL)
    monkeypatch.setattr("sadik.cli.sim.commands.print", closed, raising=False)
    with suppress(BrokenPipeError):
        sim_group.main(["replay", "3", "--history", str(tmp_path / "left"), *SMALL], standalone_mode=False)
    assert (tmp_path / "left").read_bytes() == (tmp_path / "read").read_bytes()


def test_a_run_takes_an_engine(sim):
    code, out, _ = sim("replay", "3", "--engine", "lmdb", "--operations", "10", "--no-faults", "--disk")
    assert (code, "/data/lmdb/journal" in out, ".segment" in out) == (0, True, False)
    assert replay_command(3, CampaignOptions(engine="lmdb")).endswith("--engine lmdb")
    code, _, err = sim("run", "--engine", "rocks")
    assert (code, "available: lmdb, log, memory" in err) == (2, True)


def test_a_run_takes_a_hash(sim):
    code, out, _ = sim("replay", "3", "--hash", "sha256", *SMALL)
    assert (code, "sha256" in out) == (0, True)
    assert replay_command(3, CampaignOptions(hash="sha256")).endswith("--hash sha256")
    code, _, err = sim("run", "--hash", "crc")
    assert (code, "available: blake3, sha256" in err) == (2, True)


def test_a_run_takes_a_placement(sim):
    chosen = ("--placement", "tokens", "--vnodes", "2")
    code, out, _ = sim("replay", "3", *chosen, *SMALL)
    assert code == 0
    assert out != sim("replay", "3", *SMALL)[1]
    assert replay_command(3, CampaignOptions(placement=Placement("tokens", 2))).endswith(" ".join(chosen))
    code, _, err = sim("run", "--placement", "ring")
    assert (code, "available: balanced, copysets, tokens" in err) == (2, True)


def test_replay_shows_disk_and_gossip_events_on_request(sim):
    _, out, _ = sim("replay", "3", "--disk", "--noise", *SMALL)
    assert " disk " in out
    assert "GOSSIP" in out


def test_replay_writes_the_history_to_a_file(sim, tmp_path):
    """Other programs and the checkers can read it."""
    from sadik.sim.checkers import judge
    from sadik.sim.history import decode_lines

    path = tmp_path / "history"
    assert sim("replay", "3", "--history", str(path), "--json", *SMALL)[0] == 0
    with path.open("rb") as lines:
        history = decode_lines(lines)
    assert len(history.operations) >= 10
    assert judge(history) == []


def shrinker_with(run):
    return lambda plan, **options: PlanShrinker(plan, **options | {"run": run})


def test_shrink_writes_a_plan_that_replays(sim, tmp_path, monkeypatch):
    """A failing seed is reduced to a plan file and the command that replays it."""
    marked = draw_plan(3, nodes=3, operations=10, faults=False).steps[4]

    def run(plan):
        return result(plan.seed, *([lost()] if marked in plan.steps else []))

    monkeypatch.setattr("sadik.sim.profiles.shrink.PlanShrinker", shrinker_with(run))
    path = tmp_path / "small.json"
    code, out, _ = sim("shrink", "3", "--output", str(path), *SMALL)
    assert code == 0
    assert f"sadik sim replay --plan {path}" in "".join(out.split("\n"))
    assert decode_plan(path.read_bytes()).steps == (marked,)
    assert sim("replay", "--plan", str(path))[0] == 0
    # PowerShell rewrites the file as UTF-16 with CRLF.
    path.write_bytes(path.read_text().replace("\n", "\r\n").encode("utf-16"))
    assert sim("replay", "--plan", str(path))[0] == 0


def test_a_campaign_shrinks_its_first_failure(sim, scripted, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(
        "sadik.sim.profiles.shrink.PlanShrinker", shrinker_with(lambda plan: result(1, lost()))
    )
    scripted[7] = scripted[4] = result(4, lost())
    code, out, _ = sim("run", "--seeds", "9", *SMALL)
    assert code == 1
    assert "sadik sim replay --plan sim-4.json" in out
    assert decode_plan((tmp_path / "sim-4.json").read_bytes()).seed == 4
    (tmp_path / "sim-4.json").unlink()
    for option in ("--no-shrink", "--json"):
        assert sim("run", "--seeds", "9", option, *SMALL)[0] == 1
    assert not list(tmp_path.iterdir())


def test_a_seed_that_does_not_fail_is_not_shrunk(sim):
    code, _, err = sim("shrink", "3", *SMALL)
    assert code == 2
    assert "nothing to shrink" in err


def test_scenarios_are_compared_and_updated(sim, tmp_path):
    """A mismatch is shown as a diff, and --update accepts the actual output."""
    path = tmp_path / "one.txt"
    path.write_text("# One.\ncluster A\nshow cart\n    A  something\n")
    code, out, _ = sim("scenario", str(tmp_path))
    assert code == 1
    assert "-    A  something" in out
    assert "+    A  nothing" in out
    assert sim("scenario", "--update", str(path))[0] == 0
    assert path.read_text() == "# One.\ncluster A\nshow cart\n    A  nothing\n"
    code, out, _ = sim("scenario", "--json", str(path))
    assert (code, json.loads(out)[0]["difference"]) == (0, "")
    assert "A  nothing" in sim("scenario", "--show", str(path))[1]


def test_scenario_is_recorded_for_the_html_viewer(sim, tmp_path):
    path, run = tmp_path / "one.txt", str(tmp_path / "run.jsonl")
    path.write_text("cluster A\nalice@A> SET cart milk\n")
    assert sim("scenario", "--update", "--record", run, str(path))[0] == 0
    assert sim("view", run)[0] == 0
    assert '"title":"The scenario one.txt"' in (tmp_path / "run.html").read_text()
    assert "--record takes one scenario" in sim("scenario", "--record", run, str(path), str(path))[2]
    assert "--record would overwrite the scenario" in sim("scenario", "--record", str(path), str(path))[2]


def test_a_scenario_with_a_mistake_names_file_and_line(sim, tmp_path):
    path = tmp_path / "one.txt"
    path.write_text("cluster A\n\ndance\n")
    code, _, err = sim("scenario", str(path))
    assert code == 2
    assert f"{path}: line 3: unknown command 'dance'" in err


def test_profiles_are_listed(sim):
    code, out, _ = sim("profiles")
    assert code == 0
    assert "power cut" in out
    assert {entry["profile"] for entry in json.loads(sim("profiles", "--json")[1])} >= {"default", "calm"}
