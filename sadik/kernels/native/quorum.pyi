"""Quorums of a batch: who has to do with each operation, how many have answered, and what is decided.

Replies are counted per operation for several *replica sets* at once: all that are asked, and the primaries
among them; while data moves, also those that hold the key next, and the primaries among these; and where a
quorum of sites is asked for, the copies in each site. An operation is decided when each set has the replies
that it needs, or one cannot get them any more.
"""

from typing import Final

from sadik.kernels.buffers import Buffer
from sadik.kernels.native.batch import Batch

# Shares: what a node is asked to do for a batch.
FORWARD: Final[int]
"""Coordinate these operations."""
WRITE: Final[int]
"""Store their sets, as a primary."""
HINT: Final[int]
"""Keep their sets for a primary that is down."""
READ: Final[int]
"""Compare its sets."""
MISSING: Final[int]
"""Nothing: it is down, and nobody stands in for it."""
DISK: Final[int]
"""The own disk is to sync them."""
SPARE: Final[int]
"""Nothing yet: nearer sites have enough replicas for these reads. To be asked as for READ where one of those
gives no answer."""

# Where a batch comes from.
CLIENT: Final[int]
"""Operations may go to another coordinator."""
PEER: Final[int]
"""They have come from one, and go no further."""
READER: Final[int]
"""Reads that are coordinated here, whoever holds the keys."""
SUBSTITUTE: Final[int]
"""They are coordinated here in the place of all primaries."""
ASKED: Final[int]
"""They had the place ASKING, and the own replica now knows what R replicas do. So reads ask nobody."""

# Bits that ``route`` gives.
SHORT: Final[int]
"""Some cannot get their quorum now."""
STRANGE: Final[int]
"""Some are another node's, and may go no further."""
ASIDE: Final[int]
"""Some have place STAND_IN."""
FAR: Final[int]
"""The quorum of some needs a replica in another site than this node's."""

# Replica sets, as bits. Behind them come two for each site: its copies, and its next ones.
ALL: Final[int]
PRIMARIES: Final[int]
NEXT: Final[int]
NEXT_PRIMARIES: Final[int]

# Quorums of sites, in the place of a number of replies.
LOCAL: Final[int]
"""A majority of the copies in the coordinator's site."""
EACH: Final[int]
"""A majority of the copies in every site that has some."""
SITES_MAX: Final[int]

class Table:
    """Where the operations of buckets with ``n`` replicas go, by partition, as one node sees it now.

    Args:
        me: This node's number, or -1.
        primaries, reachable: uint16, (partitions, n): who should hold a key, and who is asked instead, itself
            perhaps; 0xffff for nobody.
        coordinators: uint16, (partitions,).
        next_n, next_primaries, next_reachable: The same of the nodes that hold the keys next: writes reach
            them, too, reads do not. 0: there are none.
        sites: uint8, (nodes,): the site of each, numbered by distance from this node, whose own is 0. None:
            all are in one.
        updaters: uint16, (partitions,): the coordinator of all operations of a client's batch on a key if
            clients act on the answer of one: an update, an ADD, a DELETE, or a MAKE of a set or sorted set.
            None: ``coordinators``.
        forwards_updates: All nodes know updates (``batch.UPDATES``).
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
    ) -> None: ...

class Tally:
    """The replies to one batch.

    Args:
        stops: Behind the last operation of each run; a run is told to be decided as a whole.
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
        full: bool,
        next_w: int = 0,
        next_pw: int = 0,
    ) -> int:
        """Give operations ``first`` <= i < ``stop`` their places; those with place END stay as they are.

        A key is read first if it has an update, or two kinds of writes on one address. All operations on such
        a key get the place ASKING instead of HERE, unless this node is alone. They get the place END and the
        status AGAIN if no primary can take them in a batch.

        Args:
            full: No hint can be kept: writes that would need one are refused.
            next_w, next_pw: Replies to a write that are needed from the next replicas.
        Returns:
            Bits. What is refused has place END and status FAILED.
        """

    def ask(self, pending: bool = False) -> list[tuple[int, int, int, int, bytes]]:
        """Count the own replica's part, once it is done, and say what is to be asked of whom.

        Args:
            pending: The own writes count only once the disk has them.
        Returns:
            (share, node, in whose place or -1, replica sets that the answer counts in, operations as int32
            each). A node gets one for each share; more where it is asked in the place of others, or is in
            different replica sets of different partitions.
        """

    def settle(self, index: Buffer, sets: int, good: Buffer | None = None) -> list[int]:
        """A node that was asked for these operations has answered, or will not.

        Args:
            sets: The replica sets that its answer counts in, as ``ask`` gave them.
            good: uint8 for each of them: whether its answer counts. None: for all.
        Returns:
            Runs that are decided now.
        """

    def finish(self, index: Buffer) -> list[int]:
        """Decide operations whose statuses came from elsewhere, whatever was counted; returns runs as
        ``settle``.
        """

    def take(self) -> list[int]:
        """Runs that are decided, and were not told yet."""

    def undecided(self, index: Buffer) -> bytes:
        """Which of these operations are not decided: uint8 each."""

    def lacking(self, index: int) -> tuple[int, int, int]:
        """The first replica set from which an operation has too few replies, those it has, and those it
        needs; zeros where there is none.
        """
