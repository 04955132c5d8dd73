"""Confirms a collection's expiry with the other primaries, for ``features/collections/collector.py``.

This replica may have missed an EXPIRE that extended the TTL, for example while it was stopped. Hiding the
elements is reversible, so reads need no confirmation. Removing them is not.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial

from sadik.errors import SadikError
from sadik.kernels import batch as columns
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.coordinator.pending_batch import PendingBatch
from sadik.node.coordinator.reads.read_repair import repair_local_replica
from sadik.node.coordinator.updates import NewerSets
from sadik.node.data.items import HashedKey, key_of
from sadik.node.data.store import Store
from sadik.node.quorums.options import RequestOptions
from sadik.node.quorums.site_quorums import sites_with_quorum
from sadik.storage.engine import Entry

Confirmed = Callable[[list[bytes], list[bytes]], None]
"""A callback that gets the digests of the keys that were confirmed, and of those that were not."""


class ExpiryConfirmer:
    """Reads the records of keys from all primaries that are up, and merges the answers into this replica.

    These primaries must be a majority. Waiting for just a quorum would miss an EXPIRE that is still on a slow
    link. With ``w=local`` the unreachable primaries must also not form a quorum in any site, because a
    partitioned site may be extending the key's TTL.
    """

    def __init__(self, batches: BatchCoordinator, store: Store) -> None:
        self._batches = batches
        self._store = store

    @property
    def is_needed(self) -> bool:
        """True if keys have other replicas."""
        return not self._batches.view.holds_alone

    def confirm(self, keys: Sequence[Entry], done: Confirmed) -> list[bytes]:
        """Read some keys from their primaries.

        Args:
            done: Gets each key that was read, once, as either confirmed or failed.
        Returns:
            The keys that were not read, because too few of their primaries are up.
        """
        view, groups = self._batches.view, defaultdict(list)
        unreachable: list[bytes] = []
        for entry in keys:
            bucket = self._store.buckets.of_record(entry.name)
            targets = view.targets(bucket.properties.n, bucket.name)
            primaries = targets.primaries[view.partition_of(entry.digest)].tolist()
            sites = [view.sites[primary] for primary in primaries]
            down_sites = [view.sites[primary] for primary in primaries if not view.up[primary]]
            live_count = targets.n - len(down_sites)
            is_majority = 2 * live_count > targets.n
            may_write_elsewhere = bucket.properties.w == "local" and sites_with_quorum(down_sites, sites)
            if is_majority and not may_write_elsewhere:
                hashed_key = HashedKey(bucket, key_of(entry.name), entry.name, entry.digest)
                groups[bucket.name, live_count].append(hashed_key)
            else:
                unreachable.append(entry.digest)
        deadline_ns = self._batches.deadline_ns()
        for (_, live_count), group in groups.items():
            # The records only name the keys, and the read loads their version sets itself.
            self._batches.updates.read(
                [self._store.record_of(key, b"", in_engine=b"") for key in group],
                RequestOptions(r=live_count, pr=live_count),
                deadline_ns,
                partial(self._on_read, group, done),
                partial(_on_refusal, group, done),
            )
        return unreachable

    def _on_read(
        self, keys: list[HashedKey], done: Confirmed, pending: PendingBatch, newer_sets: NewerSets
    ) -> None:
        """Merge newer records into this replica, and report which keys were read from all live primaries.

        A key whose TTL was extended also counts as confirmed, and the collector then finds it unexpired.
        """
        batch = pending.batch
        # A key with the routing END was not read, for example because the batch exceeded the read limit.
        answered = {i for i in range(len(keys)) if i not in batch.errors and batch.routing[i] != columns.END}
        items = [(keys[i].digest, keys[i].name, stored) for i, stored in newer_sets.items() if stored]
        # The collector decides by the local record, so a later expiry that could not be stored must not count
        # as a confirmation.
        if items and not repair_local_replica(self._store, items):
            answered -= newer_sets.keys()
        done(
            [key.digest for i, key in enumerate(keys) if i in answered],
            [key.digest for i, key in enumerate(keys) if i not in answered],
        )


def _on_refusal(keys: list[HashedKey], done: Confirmed, error: SadikError) -> None:
    done([], [key.digest for key in keys])
