"""Quorums of a batch: routes each operation to its nodes, counts their replies, and decides it.

Each operation counts its replies for several *replica sets*: all asked nodes, and the primaries among them. A
moving partition adds these two sets for its next replicas. A local quorum adds its voters, and ``EACH`` adds
every site. An operation is decided when each set has its quorum, or when one set can no longer reach it.
"""

from typing import Final

from sadik.kernels.buffers import Buffer
from sadik.kernels.native.batch import Batch

# Shares: what a node is asked to do for a batch.
FORWARD: Final[int]
"""The node coordinates the operations."""
WRITE: Final[int]
"""The node stores the version sets as a primary."""
HINT: Final[int]
"""The node keeps the version sets as hints for a primary that is down."""
READ: Final[int]
"""The node compares its version sets with the coordinator's."""
MISSING: Final[int]
"""The node is down and has no fallback, so nothing is sent."""
DISK: Final[int]
"""The coordinator's own disk must sync the writes."""
SPARE: Final[int]
"""The node gets these reads only if another replica does not answer.

It is in a far site. Or it is a fallback, and enough primaries are up.
"""

# The origins of a batch.
CLIENT: Final[int]
"""The batch comes from clients. Its operations may be forwarded to another coordinator."""
PEER: Final[int]
"""Another node has forwarded the batch. Its operations are not forwarded again."""
READER: Final[int]
"""Reads that are coordinated here, whoever holds the keys."""
SUBSTITUTE: Final[int]
"""This node coordinates the batch as a fallback for all primaries."""
ASKED: Final[int]
"""The batch's keys were just read from R replicas (place ASKING). So its reads ask no other node."""

# Bits that ``route`` gives.
SHORT: Final[int]
"""Some operations cannot reach their quorum now."""
STRANGE: Final[int]
"""Some operations belong to another coordinator, but may not be forwarded again."""
ASIDE: Final[int]
"""This node coordinates some operations as a fallback."""
FAR: Final[int]
"""Some operations need a replica in another site for their quorum."""
UPDATED: Final[int]
"""This node coordinates some writes that only the node in ``updaters`` may coordinate."""

# Replica sets, as bits. Pairs of current and next replicas follow: the local voters, and then each site.
ALL: Final[int]
PRIMARIES: Final[int]
NEXT: Final[int]
NEXT_PRIMARIES: Final[int]

# Quorums of sites, in the place of a number of replies.
LOCAL: Final[int]
"""The quorum that ``Table`` has in ``local``."""
EACH: Final[int]
"""A majority of the copies in every site that has some."""
SITES_MAX: Final[int]

class Table:
    """The routing table for buckets with ``n`` replicas: the nodes of each partition, in one node's view.

    Args:
        me: This node's number, or -1.
        primaries, reachable: uint16, (partitions, n): each primary, and the node that is asked for it. That
            is the primary itself, a fallback, or 0xffff for none.
        coordinators: uint16, (partitions,).
        next_n, next_primaries, next_reachable: The replicas after a move, which get writes but no reads.
            ``next_n`` is 0 without a move.
        sites: uint8, (nodes,): the site of each, numbered by distance from this node, whose own is 0. None:
            all are in one.
        updaters: uint16, (partitions,): the coordinator of all operations of a client's batch on a key if
            clients act on the answer of one: an update, an ADD, a DELETE, or a MAKE of a set or sorted set.
            0xffff holds the partition's updates back. None: ``coordinators``.
        forwards_updates: All nodes know updates (``batch.UPDATES``).
        checks_updaters: A forwarded update is held back unless this node is in ``updaters``.
        local, next_local: uint16, (partitions, 2): a bit for each place whose reply counts for ``LOCAL``, and
            the replies needed. None: a majority of all replicas.
    Raises:
        ValueError: Numbers out of range; sites of ``SITES_MAX`` or more.
    """

    def __init__(
        self,
        n: int,
        me: int,
        nodes: int,
        partition_bits: int,
        primaries: Buffer,
        reachable: Buffer,
        coordinators: Buffer,
        next_n: int = 0,
        next_primaries: Buffer | None = None,
        next_reachable: Buffer | None = None,
        sites: Buffer | None = None,
        updaters: Buffer | None = None,
        forwards_updates: bool = True,
        checks_updaters: bool = False,
        local: Buffer | None = None,
        next_local: Buffer | None = None,
    ) -> None: ...

class Tally:
    """The replies to one batch.

    Args:
        stops: The end of each run of operations. A run is reported when all its operations are decided.
    Attributes:
        missed: Operations that have not reached their quorum; their status is FAILED.
        reads, writes: Operations that are coordinated here. waiting: Those of them that are not decided.
    """

    missed: int
    reads: int
    writes: int
    waiting: int

    def __init__(self, batch: Batch, stops: list[int]) -> None: ...
    def route(
        self,
        first: int,
        stop: int,
        table: Table,
        r: int,
        w: int,
        pr: int,
        pw: int,
        source: int,
        are_updates: bool,
        next_w: int = 0,
        next_pw: int = 0,
    ) -> int:
        """Give operations ``first`` <= i < ``stop`` their places; those with place END stay as they are.

        A key is read first if it has an update, or two kinds of writes on one address. All operations on such
        a key get the place ASKING instead of HERE, unless this node is alone. They get the place END and the
        status AGAIN if no primary can take them in a batch. So do all on a key whose update is held back.

        While most primaries of an updated key are up, only they count for a majority. With several sites that
        holds for every key.

        Args:
            are_updates: All operations belong to updates, whatever their kinds.
            next_w, next_pw: Replies to a write that are needed from the next replicas.
        Returns:
            The bits SHORT, STRANGE, ASIDE, FAR and UPDATED. A refused operation has END and FAILED.
        """

    def ask(self, pending: bool = False) -> list[tuple[int, int, int, int, bytes]]:
        """Count the finished work of this node's replica, and list the requests for the other nodes.

        Args:
            pending: The own writes count only once the disk has them.
        Returns:
            (share, node, in whose place or -1, replica sets that the answer counts in, operations as int32
            each). A node gets one for each share; more where it is asked in the place of others, or is in
            different replica sets of different partitions.
        """

    def settle(self, index: Buffer, sets: int, good: Buffer | None = None) -> list[int]:
        """Count a node's reply to the operations at ``index``, or its failure to reply.

        Args:
            sets: The replica sets that its answer counts in, as ``ask`` gave them.
            good: uint8 for each of them: whether its answer counts. None: for all.
        Returns:
            Runs that are decided now.
        """

    def finish(self, index: Buffer) -> list[int]:
        """Decide operations whose statuses were set elsewhere; returns the runs that are decided now."""

    def take(self) -> list[int]:
        """The decided runs that no call has returned yet."""

    def undecided(self, index: Buffer) -> bytes:
        """A uint8 for each operation at ``index``, which is set if the operation is not decided."""

    def lacking(self, index: int) -> tuple[int, int, int]:
        """The first replica set that lacks replies: (set, replies received, replies needed), or zeros."""
