"""Bugs that need hours to show, or several buckets, a backup, several users or several sites."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from sadik.api.logins import Logins
from sadik.backup.merging import Merged
from sadik.features.access.permissions import User
from sadik.features.access.users import Account, UserRegistry
from sadik.features.collections import pruning
from sadik.kernels.reference import quorum
from sadik.members.copies import Copies
from sadik.node.buckets.registry import ELEMENTS, BucketRegistry
from sadik.node.buckets.spaces import SkippedSpaces
from sadik.node.coordinator import refusals
from sadik.node.data.items import Item
from sadik.node.data.store import Store
from sadik.storage.cold_reads import ColdReads
from sadik.storage.engine import PackedScan
from sadik.storage.full_scan import LogScan
from tests.mutants.mutant import mutant, replaced

_REBALANCING = "test_each_bucket_is_complete_on_its_primaries_after_rebalancing"
_BACKUPS = "test_restored_cluster_returns_the_same_reads_as_the_original"
_USERS = "test_each_credential_grants_its_users_current_permissions"
_SITES = "test_twins_count_sites_alike_with_fallbacks"


@mutant("E2", caught_by=("E1", "E2", "C1"), profiles=("ages",))
def a_removed_element_is_forgotten_at_once() -> Iterator[None]:
    """A node purges the tombstone of an element without checking the horizon. A replica that has missed the
    removal resurrects the element."""
    reduce = pruning.prune_element

    def early(*arguments: Any, **named: Any) -> bytes:
        return reduce(*arguments, **{**named, "tombstone_horizon": 1 << 64, "entry_horizon": (1 << 64) - 1})

    with replaced(pruning, "prune_element", early):
        yield


@mutant("E2", caught_by=("E1", "E2"), profiles=("ages",))
def an_old_collection_is_taken_for_empty() -> Iterator[None]:
    """The key of a collection has not been written since the horizon. A node removes the key, although the
    collection has elements."""
    with replaced(Store, "may_have_elements", lambda self, bucket, name: False):
        yield


@mutant("D2", claims=(_REBALANCING,))
def a_move_knows_the_buckets_of_its_first_look() -> Iterator[None]:
    """A node lists the buckets with another N once, and caches the list. Later it hands off the keys of a new
    bucket by the wrong N, although it is their replica."""
    for_copies = SkippedSpaces.for_copies

    def once(self: SkippedSpaces, n: Copies) -> list[int]:
        self._revision = self.buckets.revision
        return for_copies(self, n)

    with replaced(SkippedSpaces, "for_copies", once):
        yield


@mutant("E2", claims=(_REBALANCING,))
def elements_move_by_the_n_of_any_bucket() -> Iterator[None]:
    """A node hands off the buckets of one N. It skips the keys of other buckets, but not their elements."""
    for_copies = SkippedSpaces.for_copies

    def keys_alone(self: SkippedSpaces, n: Copies) -> list[int]:
        return [
            space for space in for_copies(self, n) if not space & ELEMENTS or space in self.buckets.retiring
        ]

    with replaced(SkippedSpaces, "for_copies", keys_alone):
        yield


@mutant("T5", claims=(_BACKUPS,))
def a_restore_knows_the_flushes_of_one_node() -> Iterator[None]:
    """A restore takes the buckets from the first node of a backup. That node was cut off during a flush, so
    the flushed keys come back."""
    begin = Merged.__post_init__

    def first_alone(self: Merged) -> None:
        with replaced(BucketRegistry, "merge", lambda self, data: False):
            begin(self)

    with replaced(Merged, "__post_init__", first_alone):
        yield


@mutant("D2", claims=(_BACKUPS,))
def a_restore_believes_the_first_copy_of_a_key() -> Iterator[None]:
    """Several nodes of a backup hold a key. A restore takes the version set of the first one, and merges no
    other. That node may have missed the last write."""
    merge = Merged._merge

    def first(self: Merged, pages: Sequence[PackedScan], last: bytes) -> list[Item]:
        found = {item[0]: item for page in reversed(pages) for item in merge(self, [page], last)}
        return sorted(found.values())

    with replaced(Merged, "_merge", first):
        yield


@mutant("users", claims=(_USERS,))
def an_old_token_stays_valid() -> Iterator[None]:
    """A user gets a new token. The nodes add it to their table of tokens, and keep the old one there."""
    index_account = UserRegistry._index_account

    def add(self: UserRegistry, account: Account) -> None:
        before = dict(self._tokens)
        index_account(self, account)
        self._tokens = before | self._tokens

    with replaced(UserRegistry, "_index_account", add):
        yield


@mutant("users", claims=(_USERS,))
def a_remembered_password_outlives_its_change() -> Iterator[None]:
    """A node caches a verified password to avoid the slow hash. It invalidates the entry only if it changes
    the user itself, and not if gossip brings the change."""
    known, store = Logins._known, Logins.store

    def by_name(self: Logins, name: str, password: bytes) -> User | None:
        if name in self._remembered and (account := self.users.account(name)) is not None:
            self._remembered[name] = account.password, self._remembered[name][1]
        return known(self, name, password)

    async def forget(self: Logins, account: Account) -> None:
        self._remembered.pop(account.name, None)
        await store(self, account)

    with replaced(Logins, "_known", by_name), replaced(Logins, "store", forget):
        yield


@mutant("sites", claims=(_SITES,))
def a_stand_in_answers_for_another_site() -> Iterator[None]:
    """A node is the fallback for a replica in another site. The reference kernel counts its answer towards
    the quorum of that site."""
    with_site = quorum.Tally._with_site

    def of_owner(
        self: quorum.Tally, sets: int, table: quorum.Table, partition: int, owner: int, node: int
    ) -> int:
        return with_site(self, sets, table, partition, owner, owner)

    with replaced(quorum.Tally, "_with_site", of_owner):
        yield


@mutant("sites", claims=(_SITES,))
def a_stand_in_of_the_next_layout_counts_for_no_site() -> Iterator[None]:
    """During rebalancing, a node is the fallback for a new replica in its own site. The reference kernel does
    not count its answer towards the quorum of that site."""
    with_site = quorum.Tally._with_site

    def primaries(
        self: quorum.Tally, sets: int, table: quorum.Table, partition: int, owner: int, node: int
    ) -> int:
        return sets if sets == quorum.NEXT else with_site(self, sets, table, partition, owner, node)

    with replaced(quorum.Tally, "_with_site", primaries):
        yield


@mutant("cold reads", claims=("test_a_connection_keeps_its_order_behind_a_cold_key",))
def a_warm_write_overtakes_a_cold_one() -> Iterator[None]:
    """A batch defers only the operations on cold keys, so later commands of their connection run first."""
    leave_cold = refusals.leave_cold

    def singly(batch: Any, stops: list[int], cold: list[bytes], is_forwarded: bool) -> bytes:
        return leave_cold(batch, [*range(1, batch.count + 1)], cold, is_forwarded)

    with replaced(refusals, "leave_cold", singly):
        yield


@mutant("cold reads", claims=("test_replica_answers_other_reads_during_a_disk_read",))
def a_cold_record_counts_as_unreadable() -> Iterator[None]:
    """The engine does not report that it has skipped a cold record, and treats the record as corrupt."""
    with replaced(ColdReads, "raise_missing", lambda self: None):
        yield


@mutant("C1", claims=("test_trees_are_correct_after_writes_during_their_scan",))
def a_write_counts_before_the_scan_has_passed_its_key() -> Iterator[None]:
    """A write during the scan updates the Merkle trees, and the scan counts its record a second time."""
    with replaced(LogScan, "are_ahead", lambda self, digests: bytes(len(digests) // 16)):
        yield


MUTANTS = [value for value in globals().values() if type(value).__name__ == "Mutant"]
