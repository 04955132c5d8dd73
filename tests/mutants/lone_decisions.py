"""Past bugs in which one node acts on its own outdated knowledge. Each context undoes one fix."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from sadik.causality.clock import TIMESTAMP_MAX
from sadik.features.caches.evictor import Evictor
from sadik.features.keyspace.flushing import BucketFlusher
from sadik.node.coordinator.resume_guard import ResumeGuard
from sadik.node.coordinator.routing_inputs import Topology
from sadik.node.data.fence import FencedBackdating
from sadik.node.quorums import site_quorums
from sadik.node.takeover import scopes
from tests.mutants.mutant import replaced


@contextmanager
def any_replica_evicts_volatile_keys() -> Iterator[None]:
    """A replica evicts a key by the TTL of its own copy, and not at the key's coordinator."""

    def evict(self, cache, choice):
        replicas, items = self._protocol, self._tombstones.make(cache.bucket, choice)
        self._spawn(replicas.delete_keys(cache.bucket, items, forms_lot=replicas.are_all_replicas_up))

    with replaced(Evictor, "_nominate", evict):
        yield


@contextmanager
def a_flush_needs_no_quorum() -> Iterator[None]:
    """An isolated node acknowledges FLUSHDB."""
    with replaced(BucketFlusher, "check_quorum", lambda self, name: None):
        yield


@contextmanager
def a_takeover_raises_no_fence() -> Iterator[None]:
    """The failed update of an earlier coordinator may outrank the acknowledged ones of the next."""
    with replaced(FencedBackdating, "_set_fence", lambda self, fence, changes: None):
        yield


@contextmanager
def a_fallback_does_not_backdate() -> Iterator[None]:
    """An update at a fallback hides a concurrent SET that the primaries have acknowledged."""
    with replaced(FencedBackdating, "fallback_earliest", lambda self: TIMESTAMP_MAX):
        yield


@contextmanager
def a_node_behind_a_broken_link_counts_as_down() -> Iterator[None]:
    """A node coordinates updates with fallbacks, although its peers reach the primaries."""
    with replaced(scopes, "topology_of", lambda *reports: Topology()):
        yield


@contextmanager
def a_paused_node_runs_old_input() -> Iterator[None]:
    """A node that resumes runs the commands of clients that have retried elsewhere."""
    with (
        replaced(ResumeGuard, "is_timeout", lambda *_: False),
        replaced(ResumeGuard, "_detect_pause", lambda self: None),
        replaced(ResumeGuard, "probe", lambda self: None),
    ):
        yield


@contextmanager
def a_fallback_site_reads_only_its_own_replicas() -> Iterator[None]:
    """The fallback site of a lost home ignores a site that has more of the home's writes."""
    with replaced(site_quorums, "is_fallback_quorum", lambda targets, local, sites, ranks: sites != sites):
        yield
