"""``sadik sim campaign`` runs seeds that were never run, and ``sadik sim trial`` prints the timeline of
one."""

from __future__ import annotations

import json
import os
import signal
from itertools import repeat

import pytest

from sadik.cli.main import main
from sadik.sim.campaign import campaign, simulated
from sadik.sim.campaign.verdict import Finding, Law, Verdict
from sadik.sim.runtime import seeds

PLAN = {"seed": 1, "nodes": 1, "buckets": [{"name": "app", "workloads": ["locks"]}], "episodes": []}


@pytest.fixture
def sim(capsys, monkeypatch, tmp_path):
    """Runs ``sadik sim``, in whose campaigns seed 13 fails, and seed 11 breaks law 4."""

    def scripted(seed):
        return Verdict(
            seed, [Finding(Law.GONE, "back")] * (seed == 13), [Finding(Law.ORDER, "twice")] * (seed == 11)
        )

    monkeypatch.setattr(campaign, "try_seed", scripted)
    monkeypatch.chdir(tmp_path)

    def run(*arguments):
        if arguments[0] == "campaign" and "--cpu-limit" not in arguments:
            arguments += ("--cpu-limit", 0)  # Runs the seeds in this process.
        code = main(["sim", *map(str, arguments)])
        return code, "".join(capsys.readouterr())

    return run


def test_campaign_resumes_after_the_seeds_that_have_passed(sim, tmp_path):
    code, text = sim("campaign", "--first-seed", 10, "--seeds", 2, "--passed", "passed.json")
    assert (code, text.splitlines()[-1]) == (0, "2 seeds from 10 in 0 s of CPU time: no violation")
    assert "law 4 one order has an allowed exception in 1 seed, such as 11: twice" in text
    code, text = sim("campaign", "--seeds", 5, "--passed", "passed.json", "--fail-fast")
    assert code == 1
    assert text.startswith("sadik sim trial 13\n  2 gone: back\n")
    assert "2 seeds from 12" in text
    assert json.loads((tmp_path / "passed.json").read_text()) == {"first_seed": 10, "seeds": 2}


def test_campaign_without_a_first_seed_draws_one_and_stops_at_its_deadline(sim):
    documents = [json.loads(sim("campaign", "--minutes", 0, "--json")[1]) for _ in range(2)]
    assert [document["seeds"] for document in documents] == [1, 1]
    assert documents[0]["first_seed"] != documents[1]["first_seed"]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_trial_prints_the_timeline_of_a_plan(sim, tmp_path, encoding):
    (tmp_path / "plan.json").write_text(json.dumps(PLAN), encoding)
    code, text = sim("trial", "--plan", "plan.json")
    assert (code, text.splitlines()[-1]) == (0, "no violation")
    assert "app: `SET lock token1 NX PX 2000` at n1" in text


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (["trial"], "give either a SEED or --plan"),
        (["trial", "--plan", "missing.json"], "cannot read missing.json"),
        (["trial", "--plan", "other.json"], "other.json is not a valid plan"),
        (["campaign", "--passed", "other.json"], "other.json is not a record of passed seeds"),
    ],
)
def test_bad_input_is_refused_with_a_reason(sim, tmp_path, arguments, reason):
    (tmp_path / "other.json").write_text("{}")
    code, text = sim(*arguments)
    assert code == 2
    assert reason in text


def test_only_sites_skips_the_other_seeds(sim, monkeypatch):
    tried = []
    monkeypatch.setattr(campaign, "try_seed", lambda seed: tried.append(seed) or Verdict(seed))
    assert sim("campaign", "--first-seed", 0, "--seeds", 20, "--only-sites")[0] == 0
    assert [campaign.draw_trial(seed).sites > 1 for seed in tried] == [True] * 20
    code, text = sim("campaign", "--only-sites", "--passed", "passed.json")
    assert code != 0
    assert "--only-sites, which skips seeds" in text


def test_only_absent_skips_the_other_seeds(sim, monkeypatch):
    tried = []
    monkeypatch.setattr(campaign, "try_seed", lambda seed: tried.append(seed) or Verdict(seed))
    assert sim("campaign", "--first-seed", 0, "--seeds", 20, "--only-absent")[0] == 0
    assert [campaign.draw_trial(seed).absent > 0 for seed in tried] == [True] * 20


def misbehave(seed):
    if seed == 1:
        sum(repeat(0))  # Spins in native code, where no Python signal handler runs.
    if seed == 2:
        os.kill(os.getpid(), signal.SIGKILL)
    if seed == 3:
        raise KeyError("lost")
    return Verdict(seed, hash=str(os.getpid()))


@pytest.mark.deep
@pytest.mark.parametrize("jobs", [1, 2])
def test_a_campaign_reports_seeds_that_spin_die_or_raise_and_continues(sim, monkeypatch, jobs):
    monkeypatch.setattr(campaign, "try_seed", misbehave)
    code, text = sim("campaign", "--first-seed", 0, "--seeds", 6, "--cpu-limit", 1, "--jobs", jobs)
    _, spun, died, raised = text.split("sadik sim trial ")
    assert (code, spun[0], died[0], raised[0]) == (1, "1", "2", "3")
    assert "exceeded the CPU time limit of 1 s" in spun
    assert "in misbehave" in spun
    assert "killed by signal 9" in died
    assert 'raise KeyError("lost")' in raised
    assert "6 seeds from 0 in 0 s of CPU time: 3 failed" in text


@pytest.mark.deep
def test_workers_are_replaced_to_free_their_memory_and_none_outlives_the_campaign(monkeypatch):
    monkeypatch.setattr(seeds, "_SEEDS_PER_WORKER", 2)
    results = seeds.run_seeds(misbehave, [4, 5, 6, 1], 1, 1000)
    first, second, third = (int(next(results).hash) for _ in range(3))
    results.close()
    assert first == second != third
    for process in first, third:
        with pytest.raises(ProcessLookupError):
            os.kill(process, 0)


def test_an_interrupted_campaign_says_how_to_run_exactly_the_remaining_seeds(sim, monkeypatch):
    tried = []

    def interrupt_the_second(seed):
        tried.append(seed)
        if len(tried) == 2:
            signal.raise_signal(signal.SIGINT)
        return Verdict(seed)

    monkeypatch.setattr(campaign, "try_seed", interrupt_the_second)
    whole = "campaign", "--only-sites", "--first-seed", 0, "--seeds", 5
    rest = sim(*whole)[1].partition("2 seeds done, 0 failed; continue with ")[2].split()[:4]
    assert sim(*whole, *rest)[0] == sim(*whole)[0] == 0
    assert tried[:5] == tried[5:]


def test_progress_and_failures_are_logged_in_json_mode_too(sim, monkeypatch):
    monkeypatch.setattr("sadik.cli.sim.campaign._LOG_INTERVAL_NS", 0)
    _, text = sim("campaign", "--first-seed", 12, "--seeds", 2, "--json")
    document, end = json.JSONDecoder().raw_decode(text)
    assert document["next_seed"] == 14
    assert text[end:].strip().splitlines() == [
        "1 seed done, 0 failed; continue with --first-seed 13 --seeds 1",
        "sadik sim trial 13",
        "  2 gone: back",
        "2 seeds done, 1 failed",
    ]


def test_an_interrupted_trial_prints_its_timeline_so_far(sim, monkeypatch):
    def spin(plan, tell, messages):
        tell("n1 retries")
        raise KeyboardInterrupt

    monkeypatch.setattr(simulated, "simulate", spin)
    assert "n1 retries" in sim("trial", 1)[1]
