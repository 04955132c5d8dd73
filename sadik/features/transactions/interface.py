"""``Replication``, the interface for the steps of a transaction that involve other nodes.

``commands/execution/`` calls them in this order: ``route`` picks the node for a command, ``begin`` opens its
transaction, ``ask`` has other replicas confirm what it has read, and ``commit`` stores and replicates its
writes. ``quorum.py`` implements them for eventually consistent buckets, and
``features/consistent/replication.py`` for strongly consistent ones.

A *run* is one attempt to execute some commands in a ``Transaction``. A command's *need* is one of the
constants below, and says on which node the command must run.

Three methods tell callers which keys belong together. Each returns an opaque value that such keys share:

    method            eventually consistent    strongly consistent    keys whose values differ
    ----------------  -----------------------  ---------------------  ----------------------------------
    update_group      the key's coordinator    the partition          cannot share the transaction of an
                                                                      update such as RENAME
    commit_group      the partition, unless    the partition          cannot be written in one commit of
                      all keys have the same                          a script or an EXEC
                      replicas
    subcommand_group  the key's coordinator    the partition's route  go into different subcommands when
                                               to its leader          a command such as DEL is split
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import Final, NamedTuple, Protocol

from sadik.features.collections.remote_copies import KeyFingerprint, RemoteCopies, SentFingerprints
from sadik.features.transactions.transaction import Transaction
from sadik.ids import NodeId
from sadik.node.buckets.registry import Bucket
from sadik.node.coordinator.updates import Failures
from sadik.node.data.records import Record
from sadik.node.quorums.options import RequestOptions

# The needs of commands. Callers compare them: from ``ANY_NODE`` on, each allows fewer nodes than the one
# before, and those from ``COORDINATOR`` on are updates. They are plain integers for the compiled modules.
THIS_NODE: Final = 0
"""The command is not routed at all. It runs here, and fetches copies of other nodes' records."""
ANY_NODE: Final = 1
"""The command reads single records, which any node can ask R replicas for."""
REPLICA: Final = 2
"""The command reads a whole collection, or writes without the old value."""
LIST_READER: Final = 3
"""The command may read a list. It runs at the list's coordinator, which has the latest pushes and pops.

It counts as ``REPLICA`` if R is 1, with ``updates=anywhere``, or if the coordinator may be in another site.
"""
COORDINATOR: Final = 4
"""The command is an update: its write depends on the old value.

It runs at the key's coordinator, or on any replica if the bucket has ``updates=anywhere``.
"""
ONE_NODE: Final = 5
"""The command pops elements, so it runs at the key's coordinator even with ``updates=anywhere``."""


class CommitOutcome(NamedTuple):
    """The errors of a commit that was stored locally, by key.

    Attributes:
        of_writes: The keys whose writes too few replicas have acknowledged.
        of_reads: The keys whose reads must fail as well. Only strongly consistent buckets have these: a
            leader that gets no majority may have been deposed, and so may have read stale data.
    """

    of_writes: Failures
    of_reads: Failures


SUCCESS: Final = CommitOutcome({}, {})


class Replication(Protocol):
    """The replication protocol that transactions use in one kind of bucket.

    Attributes:
        is_linearizable: True for strongly consistent buckets. Callers then avoid all that is not atomic:
            WATCH uses no guards, and a script sees only one partition.
    """

    is_linearizable: bool

    def routing_token(self, bucket: Bucket) -> object:
        """A value that changes whenever some route of a bucket may have changed."""

    def is_local(self, bucket: Bucket) -> bool:
        """Return True if all commands run on this node."""

    def route(
        self, bucket: Bucket, key: bytes, need: int, options: RequestOptions, is_forwarded: bool
    ) -> NodeId | None:
        """Return the node that must run a command on a key; None for this node.

        Args:
            is_forwarded: Another node has forwarded the command to this one.
        Raises:
            Misrouted: No node can run the command now, but one may soon.
        """

    def update_group(self, bucket: Bucket, key: bytes) -> Hashable:
        """A value that is equal for keys whose updates are serialized on one node."""

    def commit_group(self, bucket: Bucket, key: bytes) -> Hashable:
        """A value that is equal for keys that can change in one commit."""

    def is_one_commit_group(self, bucket: Bucket) -> bool:
        """True only if all keys of a bucket have the same ``commit_group``."""

    def subcommand_group(self, bucket: Bucket, key: bytes) -> Hashable:
        """A value that is equal for keys that can share a subcommand, because they take the same route."""

    def is_one_subcommand_group(self, bucket: Bucket) -> bool:
        """True only if all keys of a bucket have the same ``subcommand_group``."""

    def options_of_write(
        self, bucket: Bucket, key: bytes, others: Sequence[bytes] | None, options: RequestOptions
    ) -> RequestOptions:
        """Return the options for a command that writes ``key`` and reads ``others`` (None if unknown).

        An eventually consistent bucket returns ``options``. A strongly consistent one drops R=1, so that the
        write depends on no stale read. If ``others`` may lie in other partitions, it also names the partition
        of ``key``, so that the transaction opens the others read-only.
        """

    def begin(self, bucket: Bucket, options: RequestOptions, copies: RemoteCopies) -> Transaction:
        """Open the transaction of one run. ``copies`` has the data that earlier runs have fetched."""

    def fingerprints_of(
        self, bucket: Bucket, keys: list[bytes], options: RequestOptions, node: NodeId
    ) -> list[KeyFingerprint]:
        """Return the fingerprints to piggyback on commands that are forwarded to ``node``."""

    def apply_fingerprints(
        self, transaction: Transaction, options: RequestOptions, sent: SentFingerprints
    ) -> None:
        """Skip the remote reads of a run that the piggybacked fingerprints already answer."""

    def ask(
        self,
        transaction: Transaction,
        options: RequestOptions,
        deadline_ns: int,
        done: Callable[[bool], None],
        is_update: bool = False,
    ) -> None:
        """Fetch what the run has marked as unconfirmed from other nodes, into ``transaction.copies``.

        Args:
            done: Gets True if the responses bring neither newer data nor errors. It may be called
                synchronously.
            is_update: A command of the run needs its key's coordinator.
        """

    def commit(
        self,
        transaction: Transaction,
        options: RequestOptions,
        deadline_ns: int,
        done: Callable[[CommitOutcome], None],
        is_update: bool = False,
    ) -> Failures | None:
        """Store the changes of a validated run locally, and replicate them.

        Args:
            done: Called once the replies may be sent to the clients, possibly synchronously.
            is_update: As for ``ask``.
        Returns:
            None, or the errors by key if the commit is rejected. Then nothing is stored, and ``done`` is not
            called.
        """

    def watch_mark(self, record: Record) -> str:
        """Return the token that WATCH compares, which changes whenever the key really changes."""

    async def remote_watch_mark(self, bucket: Bucket, key: bytes, options: RequestOptions) -> str | None:
        """Return the key's ``watch_mark`` at its leader; None if the caller must fetch it with a command."""
