"""The steps of a transaction that need other nodes: route, ask, commit and tell."""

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

# The node that a command needs.
THIS_NODE: Final = 0
"""The command stays here, and takes copies of other nodes' records."""
ANY_NODE: Final = 1
"""The command reads single records, which any node can ask R replicas for."""
REPLICA: Final = 2
"""The command reads a whole collection, or writes without the old value."""
LIST_READER: Final = 3
"""The command may read a list. It runs at the list's coordinator, unless that costs a far hop or R is 1."""
COORDINATOR: Final = 4
"""The command is an update: its write depends on the old value."""
ONE_NODE: Final = 5
"""The command takes elements, so it needs one node even if the bucket has its updates done anywhere."""


class CommitOutcome(NamedTuple):
    """The errors of a commit that was stored here.

    Attributes:
        of_writes: The keys whose writes too few replicas have acknowledged.
        of_reads: The keys whose reads do not count either.
    """

    of_writes: Failures
    of_reads: Failures


SUCCESS: Final = CommitOutcome({}, {})


class Replication(Protocol):
    """Keeps the copies of some buckets in step.

    Attributes:
        is_linearizable: Nothing may be handed out twice or be half isolated. So there are no guards, a
            script sees only one partition, and a write may have a condition.
    """

    is_linearizable: bool

    def state(self, bucket: Bucket) -> object:
        """A value that changes whenever some route of a bucket may have changed."""

    def is_local(self, bucket: Bucket) -> bool:
        """Whether all commands run on this node."""

    def route(
        self, bucket: Bucket, key: bytes, need: int, options: RequestOptions, is_sent: bool
    ) -> NodeId | None:
        """The node that runs a command on a key; None for this node.

        Args:
            is_sent: Another node has chosen this one.
        Raises:
            Misrouted: No node can run the command now, but one may soon.
        """

    def step_group(self, bucket: Bucket, key: bytes) -> Hashable:
        """A value that is equal for keys whose updates follow each other on one node."""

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
        """The options of a command that writes a key, and reads others. None stands for unknown keys."""

    def begin(self, bucket: Bucket, options: RequestOptions, copies: RemoteCopies) -> Transaction: ...

    def fingerprints_of(
        self, bucket: Bucket, keys: list[bytes], options: RequestOptions, node: NodeId
    ) -> list[KeyFingerprint]:
        """The fingerprints that travel to a node with commands on some keys."""

    def confirm(self, transaction: Transaction, options: RequestOptions, sent: SentFingerprints) -> None:
        """Drop the questions of a run that the sender of its commands has answered by its fingerprints."""

    def ask(
        self,
        transaction: Transaction,
        options: RequestOptions,
        deadline_ns: int,
        done: Callable[[bool], None],
        is_update: bool = False,
    ) -> None:
        """Ask other nodes for the data that a run has noted, and put their answers into its copies.

        Args:
            done: Gets True if the answers bring neither news nor errors. It may be called at once.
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
        """Store the changes of a valid run here, and tell the other replicas.

        Args:
            done: Called once the replies may leave, perhaps at once.
            is_update: As for ``ask``.
        Returns:
            None, or the keys for which the commit is refused. Then nothing is stored, and ``done`` is not
            called.
        """

    def mark(self, record: Record) -> str:
        """A text that WATCH compares. It changes with each real change of a key."""

    async def remote_mark(self, bucket: Bucket, key: bytes, options: RequestOptions) -> str | None:
        """``mark`` at the node that decides on a key; None if a command must fetch it."""
