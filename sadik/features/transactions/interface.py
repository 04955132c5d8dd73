"""``Replication``, the interface for the steps of a transaction that involve other nodes.

``commands/execution/`` calls them in this order: ``route`` picks the node for a command, ``begin`` opens its
transaction, ``ask`` has other replicas confirm what it has read, and ``commit`` stores and replicates its
writes. ``quorum.py`` implements them for eventually consistent buckets, and
``features/consistent/replication.py`` for strongly consistent ones.

A *run* is one attempt to execute some commands in a ``Transaction``. A command's *need* is one of the
constants below, and says on which node the command must run.

The ``*_group`` methods tell callers which keys can be handled together. They return opaque values to compare.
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

# The needs of commands, from the weakest to the strongest.
THIS_NODE: Final = 0
"""The command runs on this node, and fetches copies of other nodes' records."""
ANY_NODE: Final = 1
"""The command reads single records, which any node can ask R replicas for."""
REPLICA: Final = 2
"""The command reads a whole collection, or writes without the old value."""
LIST_READER: Final = 3
"""The command may read a list. It runs at the list's coordinator, unless that may be remote or R is 1."""
COORDINATOR: Final = 4
"""The command is an update: its write depends on the old value."""
ONE_NODE: Final = 5
"""The command pops elements, so it needs a single node even if the bucket allows updates anywhere."""


class CommitOutcome(NamedTuple):
    """The errors of a commit that was stored locally, by key.

    Attributes:
        of_writes: The keys whose writes too few replicas have acknowledged.
        of_reads: The keys whose reads must fail as well.
    """

    of_writes: Failures
    of_reads: Failures


SUCCESS: Final = CommitOutcome({}, {})


class Replication(Protocol):
    """The replication protocol that transactions use in one kind of bucket.

    Attributes:
        is_linearizable: No element may be handed out twice, and no transaction may be only partly isolated.
            In such a bucket WATCH uses no guards, a script sees only one partition, and a write may be
            conditional.
    """

    is_linearizable: bool

    def state(self, bucket: Bucket) -> object:
        """A value that changes whenever some route of a bucket may have changed."""

    def is_local(self, bucket: Bucket) -> bool:
        """Whether all commands run on this node."""

    def route(
        self, bucket: Bucket, key: bytes, need: int, options: RequestOptions, is_sent: bool
    ) -> NodeId | None:
        """Return the node that must run a command on a key; None for this node.

        Args:
            is_sent: Another node has forwarded the command to this one.
        Raises:
            Misrouted: No node can run the command now, but one may soon.
        """

    def step_group(self, bucket: Bucket, key: bytes) -> Hashable:
        """Return a value that is equal for keys whose updates are serialized on one node."""

    def is_one_group(self, bucket: Bucket) -> bool:
        """Whether all keys of a bucket can change in one commit."""

    def commit_group(self, bucket: Bucket, key: bytes) -> Hashable:
        """A value that is equal for keys that can change in one commit."""

    def part_group(self, bucket: Bucket, key: bytes) -> Hashable:
        """A value that is equal for keys that one node, or one term of this node, writes in one order."""

    def is_one_part(self, bucket: Bucket) -> bool:
        """True only if all keys of a bucket have the same ``part_group``."""

    def options_of_write(
        self, bucket: Bucket, key: bytes, others: Sequence[bytes] | None, options: RequestOptions
    ) -> RequestOptions:
        """Return the options for a command that writes ``key`` and reads ``others`` (None if unknown)."""

    def begin(self, bucket: Bucket, options: RequestOptions, copies: RemoteCopies) -> Transaction:
        """Open the transaction of one run. ``copies`` has the data that earlier runs have fetched."""

    def fingerprints_of(
        self, bucket: Bucket, keys: list[bytes], options: RequestOptions, node: NodeId
    ) -> list[KeyFingerprint]:
        """Return the fingerprints to piggyback on commands that are forwarded to ``node``."""

    def confirm(self, transaction: Transaction, options: RequestOptions, sent: SentFingerprints) -> None:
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

    def mark(self, record: Record) -> str:
        """Return the token that WATCH compares, which changes whenever the key really changes."""

    async def remote_mark(self, bucket: Bucket, key: bytes, options: RequestOptions) -> str | None:
        """Return the key's ``mark`` at its leader; None if the caller must fetch it with a command."""
