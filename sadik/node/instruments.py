"""Counters and histograms of the coordinator and its replica: added up per batch, exported at scrape time."""

from __future__ import annotations

from typing import Final

from sadik.kernels import quorum
from sadik.metrics.instruments import SECONDS
from sadik.metrics.registry import Registry
from sadik.node.data import items
from sadik.node.quorums.staleness import OPERATIONS, LastHour

REPLICA_SECONDS: Final = tuple(
    round(step * 10.0**power, 9) for power in range(-5, 1) for step in (1, 1.5, 2.2, 3.3, 4.7, 6.8)
)
"""Histogram bounds from 10 us to 6.8 s, fine enough for the predictions of ``quorums/staleness.py``."""
_REASON_NAMES: Final = {
    items.WRITE: "write",
    items.READ_REPAIR: "read_repair",
    items.HINT: "hint",
    items.EXCHANGE: "exchange",
}


class CoordinatorInstruments:
    """The Prometheus metrics of one node's request path. Their help texts say what each counts.

    Most attributes are children with their labels already resolved, so the request path only adds to
    ``value``.

    Attributes:
        replica_seconds: The children of ``replicas``, by the quorum kernel's kind of request.
        received: Indexed by the reason for sending (``data/items.py``). A refill counts as an exchange.
        last_hour: Samples the counts from which ``quorums/staleness.py`` makes its predictions.
    """

    def __init__(self, registry: Registry) -> None:
        outcomes = registry.counter(
            "sadik_quorum_operations_total",
            "Operations coordinated here, by outcome: done; missed (no quorum in time: a write may "
            "have been applied); refused (nothing was done, because too few replicas could be reached"
            " or too many requests were waiting).",
            labels=("outcome",),
        )
        self.done = outcomes.labels("done")
        self.missed = outcomes.labels("missed")
        self.refused = outcomes.labels("refused")
        seconds = registry.histogram(
            "sadik_quorum_seconds",
            "Time from the start of an operation to its quorum: R replies for a read, W for a write. "
            "A batch is answered as a whole.",
            SECONDS,
            labels=("operation",),
        )
        self.read_seconds = seconds.labels("read")
        self.write_seconds = seconds.labels("write")
        self.replicas = registry.histogram(
            "sadik_replica_seconds",
            "Time from the start of an operation until each replica has replied, including replies after "
            "the quorum. The local fsync counts as a reply if the write waits for it.",
            REPLICA_SECONDS,
            labels=("operation",),
        )
        names = {quorum.READ: "read", quorum.WRITE: "write", quorum.DISK: "disk"}
        self.replica_seconds = {kind: self.replicas.labels(name) for kind, name in names.items()}
        self.stale_reads = registry.counter(
            "sadik_stale_reads_total",
            "Reads that missed an earlier write, as revealed by a reply that arrived after the quorum.",
        ).child
        self.evicted = registry.counter(
            "sadik_evicted_keys_total",
            "Keys that caches have dropped from this replica to stay within their limits.",
        ).child
        self.sloppy = registry.counter(
            "sadik_sloppy_writes_total", "Writes sent to a fallback because a primary was down."
        ).child
        self.hints_lost = registry.counter(
            "sadik_hints_not_kept_total",
            "Hints that could not be stored. Anti-entropy repairs the affected replicas.",
        ).child
        repaired = registry.counter(
            "sadik_read_repairs_total",
            "Read repairs, by reason: stale, missing, unreadable, or own (the "
            "coordinator's replica was wrong).",
            labels=("reason",),
        )
        self.repaired = {name: repaired.labels(name) for name in ("stale", "missing", "unreadable", "own")}
        forwarded = registry.counter(
            "sadik_forwarded_operations_total",
            "Operations forwarded to a primary, by direction: out (from this node) or in (to this node).",
            labels=("direction",),
        )
        self.forwarded_out = forwarded.labels("out")
        self.forwarded_in = forwarded.labels("in")
        self.hedged = registry.counter(
            "sadik_hedged_reads_total",
            "Forwarded reads that this node repeated itself, because the primary was slow or disconnected.",
        ).child
        self.remote_reads = registry.counter(
            "sadik_far_reads_total",
            "Reads that had to ask other sites, because a nearer replica did not answer in time.",
        ).child
        merged = registry.counter(
            "sadik_replica_sets_total",
            "Version sets received from other nodes, by the reason for sending them.",
            labels=("reason",),
        )
        self.received = [merged.labels(_REASON_NAMES[reason]) for reason in range(len(_REASON_NAMES))]
        self.reads_served = registry.counter(
            "sadik_replica_reads_total", "Keys read here for other coordinators."
        ).child
        self.last_hour = LastHour(self._staleness_counts)

    def _staleness_counts(self) -> list[int]:
        """Return the counts of reads and stale reads, and then each operation's replica latency histogram."""
        times = [count for operation in OPERATIONS for count in self.replicas.labels(operation).counts]
        return [sum(self.read_seconds.counts), int(self.stale_reads.value), *times]

    def count_confirmed(self, is_confirmed: bool, took_ns: int, reads: int, writes: int) -> None:
        """Record the operations for which a strongly consistent partition's leader has asked its majority."""
        (self.done if is_confirmed else self.missed).value += reads + writes
        if reads:
            self.read_seconds.observe(took_ns / 1e9, reads)
        if writes:
            self.write_seconds.observe(took_ns / 1e9, writes)

    def operations(self) -> float:
        """Count the client operations that this node has coordinated successfully, or served as a replica."""
        return self.done.value + self.received[items.WRITE].value + self.reads_served.value
