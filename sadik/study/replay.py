"""What would each quorum do with the requests of this trace?

Simulated clusters with the code that ships get the requests of the trace, each at its time. The trace is cut
into one part for each repetition. Each part runs on a new cluster, which has the part's keys beforehand.

A read is "stale" if it misses a write that was acknowledged before the read began. "siblings" is the share of
the reads whose key has several values at some node. "sent_bytes" is the traffic between nodes for one
request. Nodes compute in no time, unless the setting "work" is above 0.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from hashlib import shake_128
from itertools import groupby, pairwise
from typing import Final, NamedTuple

from sadik.errors import InvalidRequest
from sadik.kernels import versions
from sadik.sim.load import Client
from sadik.sim.measurements import Load
from sadik.sim.playback import Playback, Traced, fill
from sadik.sim.testbed import Testbed
from sadik.study.compare import experiment_of, values_of
from sadik.study.experiment import STATISTICS
from sadik.study.interface import Options, Plot, Table, random_of
from sadik.study.intervals import Estimate, quantile_of, share_of
from sadik.study.load_statistics import failure_notes
from sadik.study.round_trips import RoundTrips, skipped_lines
from sadik.study.setting import Outcome, Setting, on_cluster
from sadik.study.traces import Trace, TraceLine, read_trace

INPUT: Final = "round trips between sites in ms, as CSV"
REQUESTS: Final = 30_000
"""The number of requests that are taken from the beginning of a trace, at effort 1."""
PLOTS: Final = (
    Plot("99.9 % of the requests take at most", "setting", "p999_ms", log="auto", y_label="p99.9 (ms)"),
    Plot("Stale reads and siblings", "setting", ("stale", "siblings"), log="auto", y_label="share of reads"),
    Plot("Traffic between nodes", "setting", "sent_bytes", log="auto", y_label="bytes for one request"),
)

_PAUSE_S_MAX: Final = 2.0
"""Longer pauses of a trace are cut to this time, because they would simulate only heartbeats."""
_WAIT_AFTER_FILL_S: Final = 2.0
_KEY_BYTES_MAX: Final = 1024
_VALUE_BYTES_MAX: Final = 60_000
"""Larger values are cut to this size, because simulated disks are kept in memory."""
_REPETITION_S_MIN: Final = 2.0
"""A shorter repetition gets a warning, because its replicas start out equal and hide stale reads."""
_VARIABLE_FIELDS: Final = (
    *("r", "w", "pr", "pw", "n", "lww", "nodes", "sites"),
    *("far_ms", "link", "sync", "disk", "through", "work"),
    *("partitions", "placement", "vnodes", "bandwidth", "loss"),
)
"""The fields of ``Setting`` that a replay may vary."""


@dataclass(frozen=True, slots=True)
class ReplayRepetition:
    """One repetition of one setting."""

    seed: str
    setting: Setting
    requests: Sequence[Traced] = field(repr=False)


class Played(NamedTuple):
    """The result of one repetition. ``with_siblings`` counts the reads of keys that had siblings."""

    outcome: Outcome
    with_siblings: int


def run(options: Options) -> Table:
    if not options.trace:
        raise InvalidRequest("specify a trace, as in: sadik study replay trace.csv --rtt sites.csv")
    given = values_of(options.vary)
    if others := [name for name in given if name not in _VARIABLE_FIELDS]:
        raise InvalidRequest(
            f"--vary: unknown replay setting {others[0]}; available: {', '.join(_VARIABLE_FIELDS)}"
        )
    if all(len(values) == 1 for values in given.values()):
        n = given.get("n", [3])[0]
        quorums = sorted({1, n // 2 + 1, n}) if type(n) is int else [1]
        given = {"r": quorums, "w": quorums} | given
    # The workload is never run. It makes the no-effect checks assume that a trace may contain updates.
    experiment = experiment_of({**given, "workload": ["INCR"]}, options.input)
    trace = read_trace(options.trace, options.trials(REQUESTS), options.sample)
    times_s = _times_s(trace, options.seed)
    count = min(options.repetitions, len(times_s))
    cuts = list(pairwise(len(times_s) * number // count for number in range(count + 1)))
    parts = []
    by_sites: dict[int, list[Traced]] = {}
    for setting in experiment.settings.values():
        if setting.site_count not in by_sites:
            by_sites[setting.site_count] = _requests(trace.lines, times_s, setting)
        requests = by_sites[setting.site_count]
        parts += [
            ReplayRepetition(f"{options.seed}/{i}", setting, requests[slice(*cut)])
            for i, cut in enumerate(cuts)
        ]
    played = options.map(play, parts)
    rows = []
    notes = [*_notes(trace, times_s, count, parts[0].setting), *trace.notes, *skipped_lines(options.input)]
    for number, name in enumerate(experiment.settings):
        runs = played[number * count : (number + 1) * count]
        estimates = statistics_of(runs)
        rows.append((name, *experiment.cells[name], *estimates.values()))
        notes += failure_notes((run.outcome.load for run in runs), f"({name})")
    return Table(("setting", *experiment.varied, *estimates), rows, notes, varied=experiment.varied)


def statistics_of(parts: Sequence[Played]) -> dict[str, Estimate]:
    """Compute the columns of one setting from its repetitions."""
    runs = [part.outcome for part in parts]
    reads, writes = (
        [getattr(outcome.load, side).times_ms for outcome in runs] for side in ("reads", "writes")
    )
    both = [read_times + write_times for read_times, write_times in zip(reads, writes, strict=True)]
    return {
        "p999_ms": quantile_of(both, 0.999),
        "stale": STATISTICS["stale"](runs),
        "siblings": share_of([part.with_siblings for part in parts], [run.load.reads.count for run in runs]),
        "sent_bytes": STATISTICS["sent_bytes"](runs),
        "failed": STATISTICS["failed"](runs),
        "p50_ms": quantile_of(both, 0.5),
        **{
            f"{side}_{name}_ms": quantile_of(times, chance)
            for side, times in (("read", reads), ("write", writes))
            for name, chance in (("p50", 0.5), ("p99", 0.99), ("p999", 0.999))
        },
    }


def play(part: ReplayRepetition) -> Played:
    """Replay one part of the trace on a new cluster."""

    async def scenario(bed: Testbed) -> Played:
        load, with_siblings = Load(), 0

        def new_client(site: int, number: int) -> Client:
            near = len(range(site, len(bed.nodes), bed.sites))
            return bed.client(load, node=number % near, site=site, through=part.setting.through)

        def on_read(key: bytes) -> None:
            nonlocal with_siblings
            with_siblings += _has_siblings(bed, key)

        await fill(bed.client(), part.requests)
        await bed.sleep(_WAIT_AFTER_FILL_S)
        sites = range(bed.sites)
        own = [[request for request in part.requests if request.site == site] for site in sites]
        players = [Playback(partial(new_client, site), on_read) for site in sites]
        await bed.together(*(bed.at_site(site, players[site].open(own[site])) for site in sites))
        bed.limit_links(mbit_per_s=part.setting.bandwidth, loss=part.setting.loss)
        before, began_s = bed.traffic_bytes().sum(), bed.now_s - part.requests[0].at_s
        await bed.together(*(bed.at_site(site, players[site].play(own[site], began_s)) for site in sites))
        return Played(Outcome(load, int(bed.traffic_bytes().sum() - before)), with_siblings)

    return on_cluster(part.setting, scenario, part.seed)


def _has_siblings(bed: Testbed, key: bytes) -> bool:
    digests = [bed.cluster.shape.digest(key)]
    held = (found for node in bed.cluster.up() for found in node.node.store.sets(digests) if found)
    return any(len(versions.siblings(version_set, 0, 0)) > 1 for version_set in held)


def _times_s(trace: Trace, seed: int) -> list[float]:
    """The time of each request, from 0. If the trace has whole seconds, random fractions are added."""
    times_s = [line.time_s - trace.lines[0].time_s for line in trace.lines]
    if trace.is_coarse:
        rng, seconds = random_of(seed, "replay"), [(at, len(list(same))) for at, same in groupby(times_s)]
        times_s = [
            at + part * (trace.last_share if at == seconds[-1][0] else 1)
            for at, count in seconds
            for part in sorted(rng.random(count).tolist())
        ]
    return times_s


def _place_clients(lines: Sequence[TraceLine], setting: Setting) -> dict[tuple[str, str], tuple[int, int]]:
    """Map each (site, client) of the trace to (client number, site number) in the simulation."""
    known = _known_sites(lines, setting)
    counts = [0] * setting.site_count
    assigned: dict[tuple[str, str], tuple[int, int]] = {}
    for name in dict.fromkeys(_clients(lines)):
        site = known[name[0]] if known else len(assigned) % len(counts)
        assigned[name] = counts[site], site
        counts[site] += 1
    return assigned


def _clients(lines: Sequence[TraceLine]) -> list[tuple[str, str]]:
    """The site and the client of each line. Lines without a client come from 60 clients in turn."""
    return [(line.site, line.client or str(number % 60)) for number, line in enumerate(lines)]


def _known_sites(lines: Sequence[TraceLine], setting: Setting) -> dict[str, int]:
    """The number of each site of the trace; empty if the round trips have none of them."""
    names = [name.casefold() for name in setting.sites.names] if isinstance(setting.sites, RoundTrips) else []
    sites = sorted({line.site for line in lines})
    known = {site: names.index(site.casefold()) for site in sites if site.casefold() in names}
    if known and (missing := [site for site in sites if site not in known]):
        raise InvalidRequest(
            f"the trace has requests at the site {missing[0]!r}, which is missing from the round-trip times"
        )
    return known


def _requests(lines: Sequence[TraceLine], times_s: Sequence[float], setting: Setting) -> list[Traced]:
    """Convert the lines of a trace to requests. Keys get new names of the same lengths."""
    assigned = _place_clients(lines, setting)
    keys: dict[str, bytes] = {}
    requests, at_s = [], 0.0
    for line, client, (before_s, time_s) in zip(
        lines, _clients(lines), pairwise([times_s[0], *times_s]), strict=True
    ):
        at_s += min(time_s - before_s, _PAUSE_S_MAX)
        if line.key not in keys:
            name, size = b"%d-" % len(keys), min(line.key_bytes, _KEY_BYTES_MAX)
            keys[line.key] = (name + shake_128(name).hexdigest(size).encode())[: max(len(name), size)]
        size = min(line.value_bytes, _VALUE_BYTES_MAX)
        requests.append(Traced(at_s, keys[line.key], line.operation, size, *assigned[client]))
    return requests


def _notes(trace: Trace, times_s: Sequence[float], parts: int, setting: Setting) -> list[str]:
    lines, seconds = trace.lines, times_s[-1] - times_s[0]
    notes = [
        f"{len(lines):,} requests to {len({line.key for line in lines}):,} keys over {seconds:,.1f} s."
        + (" The trace is longer; raise --effort to replay more of it." if trace.is_cut else "")
    ]
    if setting.site_count > 1 and not _known_sites(lines, setting):
        notes.append("The trace names none of the sites, so its clients are spread evenly over them.")
    if trace.is_coarse:
        notes.append(
            "The trace's timestamps are whole seconds, so each request got a random time within its second."
        )
    if pauses := sum(later - earlier > _PAUSE_S_MAX for earlier, later in pairwise(times_s)):
        notes.append(f"Pauses of more than {_PAUSE_S_MAX:g} s were shortened to that time: {pauses:,}.")
    if large := sum(line.value_bytes > _VALUE_BYTES_MAX for line in lines):
        notes.append(
            f"Values of more than {_VALUE_BYTES_MAX:,} bytes were shortened to that size: {large:,}."
        )
    if seconds / parts < _REPETITION_S_MIN:
        notes.append(
            f"A repetition lasts only {seconds / parts:.2g} s, which hides stale reads and siblings. "
            "--sample 0.01 takes a hundredth of the keys, for a hundred times as long."
        )
    return notes
