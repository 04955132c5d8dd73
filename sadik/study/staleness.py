"""How long may a read miss the last write, and what does each quorum cost?

With R + W > N a read always sees the last write. Smaller quorums are faster, and their reads are mostly
fresh. The t-visibility is the time after a write at which 99.9 % of the reads see it. N is 3.

The figures come from a Monte Carlo model, as in the paper. It draws the latencies between coordinator and
replicas, and ignores repair and load. The paper fitted these latencies to disks and solid-state disks at
LinkedIn, and to Yammer's Riak. In a fourth case two of three replicas are 75 ms away.

The published t-visibilities are too low where the tail is flat. The paper tried many times in order, and took
the first at which an estimate from 50,000 trials reached 99.9 %.

With --from HOST:PORT the figures are for a running cluster. They use the latencies of its replicas in the
last hour, and a model in which one replica coordinates, as in Sadik.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from sadik.node.quorums.staleness import QuorumPrediction
from sadik.node.quorums.staleness import predict as predict_here
from sadik.sim.latency import Exponential, Mixture, Pareto
from sadik.study.interface import Cell, Options, Plot, Published, Table, random_of
from sadik.study.intervals import Estimate, has_quantile, mean_of
from sadik.study.measured import NodeTotals, read_metrics
from sadik.study.quorums import Ways, predict

SECONDS: Final = 10
N: Final = 3
TRIALS: Final = 2_000_000
NODES_POINTS: Final = 1 << 18
INPUT: Final = "metrics of nodes"
LIVE: Final = True
TIMES_MS: Final = (0, 0.1, 0.2, 0.5, 1, 2, 5, 10, 20, 50, 100, 200, 500, 1000, 2000, 5000)

_SSD: Final = Mixture((0.9122, Pareto(0.235, 10)), (0.0878, Exponential(1 / 1.66)))
_DISK: Final = Mixture((0.38, Pareto(1.05, 1.51)), (0.62, Exponential(1 / 0.183)))
# The paper prints an exponent of 3.35 for Yammer's writes. Its results come from 3.5.
_YAMMER_WRITE: Final = Mixture((0.939, Pareto(3, 3.5)), (0.061, Exponential(1 / 0.0028)))
_YAMMER: Final = Mixture((0.982, Pareto(1.5, 3.8)), (0.018, Exponential(1 / 0.0217)))
MODELS: Final = {
    "SSD": Ways(_SSD, _SSD, _SSD, _SSD),
    "DISK": Ways(_DISK, _SSD, _SSD, _SSD),
    "YMMR": Ways(_YAMMER_WRITE, _YAMMER, _YAMMER, _YAMMER),
    "WAN": Ways(_DISK, _SSD, _SSD, _SSD, far_ms=75),
}

PLOTS: Final = (
    Plot(
        "Reads that see a write, by the time since its end",
        *("t_ms", "fresh"),
        table="visibility",
        by=("r", "w"),
        panels="model",
        log="x",
        x_label="time since the write (ms)",
        y_label="share of fresh reads",
    ),
    Plot("99.9 % of reads take at most", "r", "read_p999_ms", by=("model",), where={"w": 1}, log="y"),
    Plot("99.9 % of writes take at most", "w", "write_p999_ms", by=("model",), where={"r": 1}, log="y"),
)
_COLUMNS: Final = ("model", "r", "w", "read_p999_ms", "write_p999_ms", "t_visibility_999_ms")
PUBLISHED: Final = Published(
    "Bailis et al., Probabilistically Bounded Staleness (VLDB 2012)",
    ("model", "r", "w"),
    Table(
        _COLUMNS,
        [
            ("SSD", 1, 1, 0.66, 0.66, 1.85),
            ("SSD", 2, 1, 1.63, 0.65, 0),
            ("SSD", 2, 2, 1.62, 1.64, 0),
            ("DISK", 1, 1, 0.66, 10.99, 45.5),
            ("DISK", 2, 1, 1.63, 10.9, 13.6),
            ("DISK", 2, 2, 1.64, 20.96, 0),
            ("YMMR", 1, 1, 5.58, 10.83, 1364),
            ("YMMR", 2, 1, 32.6, 10.73, 202),
            ("YMMR", 2, 2, 33.18, 428.11, 0),
            ("WAN", 1, 1, 3.4, 55.12, 113),
            ("WAN", 2, 1, 151.3, 56.36, 30.2),
            ("WAN", 2, 2, 151.31, 167.72, 0),
        ],
    ),
)


def run(options: Options) -> Table:
    if options.input is not None:
        return _running_cluster_table(read_metrics(options.input), options.trials(NODES_POINTS))
    trials = options.trials_each(TRIALS)
    predictions = options.repeat(_predict, [(trials, model) for model in MODELS])
    total = trials * options.repetitions
    # Each repetition finds its own quantiles.
    tails = has_quantile(trials, 0.999)
    return _table(dict(zip(MODELS, predictions, strict=True)), N, [total] * 4, [tails] * 3)


def _running_cluster_table(nodes: NodeTotals, points: int) -> Table:
    found = predict_here(nodes.taken, nodes.n, times_ms=TIMES_MS, points=points)
    reads, writes = (round(sum(nodes.taken[operation].counts)) for operation in ("read", "write"))
    samples = [reads, writes, min(reads, writes), min(reads, writes)]
    table = _table(
        {"this cluster": [found]}, nodes.n, samples, [has_quantile(count, 0.999) for count in samples]
    )
    share = f"{nodes.stale / nodes.reads:.3%}" if nodes.reads else "-"
    bounds = [
        f"{1 - prediction.fresh[0]:.1%} with r={prediction.r} w={prediction.w}"
        for prediction in found
        if prediction.r + prediction.w <= nodes.n
    ]
    notes = [
        f"Observed: Of {nodes.reads:,} reads {nodes.period}, {nodes.stale:,} ({share}) were answered "
        "without a write that had begun before. Late answers of other replicas showed these reads.",
        f"Predicted for reads right after a write: {', '.join(bounds) or 'none stale'}. Later reads miss "
        "fewer writes, so the observed share should lie below the prediction for the quorum in use.",
    ]
    return Table(table.columns, table.rows, notes, table.parts)


def _table(
    predictions: Mapping[str, Sequence[Sequence[QuorumPrediction]]],
    n: int,
    samples: Sequence[int],
    has_tail: Sequence[bool],
) -> Table:
    """Make the table of each model's predictions, averaged over its repetitions.

    Args:
        samples: The sample size of each estimate in a row.
        has_tail: Whether each quantile of a row has enough samples.
    """
    rows: list[list[Cell | Estimate]] = []
    visibility: list[list[Cell | Estimate]] = []
    for model, repetitions in predictions.items():
        for runs in zip(*repetitions, strict=True):
            r, w = runs[0].r, runs[0].w
            times = zip(*(prediction[2:5] for prediction in runs), strict=True)
            quantiles = [
                mean_of(some) if has else Estimate(None) for some, has in zip(times, has_tail, strict=False)
            ]
            fresh = [mean_of(some) for some in zip(*(prediction.fresh for prediction in runs), strict=True)]
            counted = zip([*quantiles, fresh[0]], samples, strict=True)
            rows.append([model, r, w, *(estimate._replace(samples=count) for estimate, count in counted)])
            if r + w <= n:
                pairs = zip(TIMES_MS, fresh, strict=True)
                visibility += [
                    [model, r, w, time, part._replace(samples=samples[-1])] for time, part in pairs
                ]
    parts = {"visibility": Table(("model", "r", "w", "t_ms", "fresh"), visibility)}
    return Table((*_COLUMNS, "fresh_at_once"), rows, parts=parts)


def _predict(seed: str, work: tuple[int, str]) -> list[QuorumPrediction]:
    trials, model = work
    return predict(MODELS[model], N, trials, random_of(seed, model), TIMES_MS)
