"""``sadik sim campaign`` and ``sadik sim trial``: check the six laws on simulated clusters."""

from __future__ import annotations

import json
import os
import sys
from collections import Counter
from contextlib import closing
from itertools import count, islice
from typing import TYPE_CHECKING, Any, Final

import click
import msgspec

from sadik.cli.session import PROGRAM
from sadik.cli.sim.command_io import (
    EXIT_FAILED,
    EXIT_OK,
    JOBS_MAX,
    JSON_OPTION,
    asked_for_json,
    interruptible,
    progress_bar,
    read_text,
    write_file,
)
from sadik.decoding import DECODE_ERRORS
from sadik.env.clock import SystemClock
from sadik.env.entropy import SystemEntropy, random_uint64
from sadik.plurals import counted

if TYPE_CHECKING:
    from sadik.sim.campaign.campaign import Summary
    from sadik.sim.campaign.plan import TrialPlan
    from sadik.sim.campaign.verdict import Verdict

_MINUTES: Final = 10.0
_LOG_INTERVAL_NS: Final = 60 * 10**9
_FIRST_SEED_MAX: Final = 10**12


class PassedSeeds(msgspec.Struct):
    """The seeds of the last clean campaign."""

    first_seed: int
    seeds: int


@click.command()
@click.option(
    "--minutes",
    type=click.FloatRange(0, 10**6),
    help="Duration of the campaign.  [default: 10, without --seeds]",
)
@click.option("--seeds", type=click.IntRange(1), metavar="N", help="Maximum number of seeds.")
@click.option(
    "--first-seed", type=click.IntRange(0), metavar="SEED", help="Seed to start from.  [default: random]"
)
@click.option(
    "--passed",
    "passed_file",
    metavar="FILE",
    help="Resume after the seeds recorded in this file. A passing campaign records its seeds there.",
)
@click.option(
    "--jobs",
    type=click.IntRange(1, JOBS_MAX),
    default=1,
    metavar="N",
    help="Number of worker processes.  [default: 1]",
)
@click.option(
    "--cpu-limit",
    type=click.IntRange(0, 10**6),
    default=300,
    metavar="SECONDS",
    help="Fail a seed that uses more CPU time; 0 for no limit.  [default: 300]",
)
@click.option("--only-sites", is_flag=True, help="Skip the seeds that draw no multi-site buckets.")
@click.option("--only-absent", is_flag=True, help="Skip the seeds in which no node is absent throughout.")
@click.option("--fail-fast", is_flag=True, help="Stop at the first violation.")
@JSON_OPTION
@click.pass_context
def campaign(
    context: click.Context,
    /,
    minutes: float | None,
    seeds: int | None,
    first_seed: int | None,
    passed_file: str | None,
    jobs: int,
    cpu_limit: int,
    only_sites: bool,
    only_absent: bool,
    fail_fast: bool,
    as_json: bool,
) -> int:
    """Test the six consistency laws with new seeds.

    Each seed generates a cluster, application workloads, faults and operator actions. Exits with 1 if a seed
    violates a law. Violations of law 4 during a network partition are only counted.
    """
    from sadik.sim.campaign.campaign import Summary, verdicts
    from sadik.sim.campaign.drawing import has_absence, is_across_sites

    if (only_sites or only_absent) and passed_file is not None:
        flag = "--only-sites" if only_sites else "--only-absent"
        raise click.UsageError(f"--passed cannot be used with {flag}, which skips seeds")
    as_json = as_json or asked_for_json(context)
    first_seed = _first_seed(passed_file) if first_seed is None else first_seed
    minutes = _MINUTES if minutes is None and seeds is None else minutes
    clock, summary = SystemClock(), Summary()
    began_ns = logged_ns = clock.monotonic_ns()
    chosen = (seed for seed in count(first_seed) if not only_sites or is_across_sites(seed))
    chosen = (seed for seed in chosen if not only_absent or has_absence(seed))
    results = verdicts(islice(chosen, seeds), jobs, cpu_limit)
    with interruptible() as interrupted, progress_bar(as_json) as progress, closing(results):
        bar = progress.add_task("seeds", total=seeds, note="")
        for verdict in results:
            summary.add(verdict)
            if not verdict.clean:
                law, text = verdict.violations[0]
                stream = sys.stderr if as_json else sys.stdout
                print(f"{PROGRAM} sim trial {verdict.seed}\n  {law}: {text}", file=stream, flush=True)
            if progress.disable and clock.monotonic_ns() - logged_ns >= _LOG_INTERVAL_NS:
                logged_ns = clock.monotonic_ns()
                _log_progress(summary, seeds)
            progress.update(bar, advance=1, note=f"{len(summary.failed)} failed", refresh=True)
            is_late = minutes is not None and clock.monotonic_ns() - began_ns > minutes * 60e9
            if interrupted or is_late or (fail_fast and summary.failed):
                break
    print(json.dumps(_document(summary, first_seed), indent=2) if as_json else _report(summary, first_seed))
    if interrupted or summary.seeds < (seeds or 0):
        _log_progress(summary, seeds)
    if passed_file is not None and not summary.failed:
        write_file(
            "--passed", passed_file, msgspec.json.encode(PassedSeeds(first_seed, summary.seeds)) + b"\n"
        )
    if interrupted:
        raise click.Abort
    return EXIT_FAILED if summary.failed else EXIT_OK


def _log_progress(summary: Summary, seeds: int | None) -> None:
    line = f"{counted(summary.seeds, 'seed')} done, {len(summary.failed)} failed"
    if summary.seeds != seeds:
        line += f"; continue with --first-seed {summary.next_seed}"
        line += f" --seeds {seeds - summary.seeds}" if seeds else ""
    print(line, file=sys.stderr, flush=True)


def _first_seed(passed_file: str | None) -> int:
    if passed_file is None or not os.path.exists(passed_file):
        return random_uint64(SystemEntropy()) % _FIRST_SEED_MAX
    try:
        passed = msgspec.json.decode(read_text(passed_file), type=PassedSeeds)
    except DECODE_ERRORS as error:
        raise click.UsageError(f"--passed: {passed_file} is not a record of passed seeds: {error}") from None
    return passed.first_seed + passed.seeds


def _document(summary: Summary, first_seed: int) -> dict[str, Any]:
    return {
        "first_seed": first_seed,
        "seeds": summary.seeds,
        "next_seed": summary.next_seed,
        "cpu_s": summary.cpu_s,
        "failed": [_verdict_document(verdict) for verdict in summary.failed],
        "counted": dict(summary.counted),
        "counts": dict(sorted(summary.counts.items())),
        "pairs": _pairs(summary),
    }


def _pairs(summary: Summary) -> dict[str, dict[str, int]]:
    """How often each fault has hit each protocol step."""
    from sadik.sim.campaign.nemesis import AIMED, pair_name
    from sadik.sim.campaign.steps import STEPS

    return {
        step: {fault: summary.counts[pair_name(step, fault)] for fault in AIMED} for step in sorted(STEPS)
    }


def _verdict_document(verdict: Verdict) -> dict[str, Any]:
    return {
        "seed": verdict.seed,
        "violations": [violation._asdict() for violation in verdict.violations],
        "counted": [violation._asdict() for violation in verdict.counted],
        "hash": verdict.hash,
    }


def count_lines(counts: Counter[str]) -> list[str]:
    """One line for each group of counts. The first word of a count names its group."""
    groups: dict[str, list[str]] = {}
    for name, number in sorted(counts.items()):
        group, _, member = name.partition(" ")
        groups.setdefault(group, []).append(f"{member} {number:,}")
    return [f"{group}: {', '.join(members)}" for group, members in groups.items()]


def _report(summary: Summary, first_seed: int) -> str:
    lines = count_lines(summary.counts)
    pairs = _pairs(summary)
    hits = [number for faults in pairs.values() for number in faults.values()]
    lines.append(f"combinations of protocol step and fault reached: {sum(map(bool, hits))} of {len(hits)}")
    if missed := [step for step, faults in pairs.items() if not any(faults.values())]:
        lines.append(f"protocol steps that no fault hit: {', '.join(missed)}")
    for law, (seed, text) in sorted(summary.examples.items()):
        lines.append(
            f"law {law} has an allowed exception in {counted(summary.counted[law], 'seed')}, such as {seed}: "
            f"{text}"
        )
    outcome = f"{len(summary.failed)} failed" if summary.failed else "no violation"
    seeds = f"{counted(summary.seeds, 'seed')} from {first_seed}"
    lines.append(f"{seeds} in {summary.cpu_s:.0f} s of CPU time: {outcome}")
    return "\n".join(lines)


@click.command()
@click.argument("seed", type=click.IntRange(0), required=False)
@click.option("--plan", "plan_file", metavar="FILE", help="Run a plan saved by --shrink instead of a seed.")
@click.option("--shrink", "output", metavar="FILE", help="Minimize the plan first and save it to this file.")
@click.option("--messages", is_flag=True, help="Include messages and disk operations.")
@JSON_OPTION
@click.pass_context
def trial(
    context: click.Context,
    /,
    seed: int | None,
    plan_file: str | None,
    output: str | None,
    messages: bool,
    as_json: bool,
) -> int:
    """Run one SEED of the campaign and print its timeline.

    The timeline shows client requests, injected faults and node logs.
    """
    from sadik.sim.campaign.campaign import shrink
    from sadik.sim.campaign.simulated import simulate

    plan = _plan(seed, plan_file)
    if output is not None:
        plan = shrink(plan)
        write_file("--shrink", output, msgspec.json.format(msgspec.json.encode(plan)) + b"\n")
    if as_json or asked_for_json(context):
        verdict = simulate(plan)
        print(json.dumps(_verdict_document(verdict), indent=2))
    else:
        timeline = plan.lines()
        try:
            verdict = simulate(plan, timeline.append, messages=messages)
            timeline += [f"counted, {law}: {text}" for law, text in verdict.counted]
            timeline += [f"violation, {law}: {text}" for law, text in verdict.violations] or ["no violation"]
        finally:
            # A trial that crashes, or spins until Ctrl-C, still shows how it got there.
            print("\n".join(timeline))
    return EXIT_OK if verdict.clean else EXIT_FAILED


def _plan(seed: int | None, plan_file: str | None) -> TrialPlan:
    from sadik.sim.campaign.drawing import decode_trial, draw_trial

    if seed is not None and plan_file is None:
        return draw_trial(seed)
    if seed is not None or plan_file is None:
        raise click.UsageError("give either a SEED or --plan")
    try:
        return decode_trial(read_text(plan_file))
    except ValueError as error:
        raise click.UsageError(f"--plan: {plan_file} is not a valid plan: {error}") from None


COMMANDS: Final[tuple[click.Command, ...]] = (campaign, trial)
