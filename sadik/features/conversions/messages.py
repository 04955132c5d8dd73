"""The payloads of CONVERT calls. ``driver.py`` describes the protocol.

The driver sends each member a ``Step``. While they copy, the members send each other ``Records``, ``Check``
and ``Fetch`` (``sender.py``). The *source* is the bucket as it is, and the *staged copy* is its new form. A
partition's *sender* is its first replica, which sends the partition's records to the copy.

The names of the fields of ``ConvertRequest`` and ``ConvertReply`` are those of ``docs/inside/protocol.md``.
"""

from __future__ import annotations

from enum import IntEnum

from sadik.comms.messages import Packed, Unsigned
from sadik.node.data.items import BucketName
from sadik.storage.engine import DIGEST_BYTES


class Action(IntEnum):
    """A step of a conversion. The driver asks all members, and takes the next step when all have answered.

    STAGE to CATCH_UP run in the phase COPYING, SEAL and FINISH in PAUSED, and PREPARE in PREPARED.
    """

    STAGE = 0
    """Allocate a storage space for the copy, and track every record that changes from now on."""
    COPY = 1
    """Send and verify the pages. The reply comes at their end, or with the progress after a short time."""
    CATCH_UP = 2
    """Send the changed records, and fsync."""
    SEAL = 3
    """Run no more commands on the bucket, and push the changed records to their partitions' senders."""
    FINISH = 4
    """Send the last changed records."""
    PREPARE = 5
    """Make the copy durable, and keep it until the driver has decided."""
    CANCEL = 6
    """Cancel the conversion. Unlike the other steps, this one goes from the operator's node to the driver."""


class Step(Packed, frozen=True, tag=0):
    """A step of the driver.

    Attributes:
        layout, flushed_at: ``Layout.mark`` and the source bucket's flush timestamp, which must match on all
            members.
        stamp: For PREPARE, the greatest timestamp in the copy. A strongly consistent bucket's leaders
            continue above it.
    """

    action: Action
    layout: Unsigned = 0
    flushed_at: Unsigned = 0
    stamp: Unsigned = 0


class Records(Packed, frozen=True, tag=1):
    """Version sets that replace those of the staged copy, and digests to remove from it.

    Attributes:
        is_paced: The receiver may throttle its reply, because no client waits for it.
    """

    packet: bytes
    removed: bytes = b""
    is_paced: bool = False

    def __post_init__(self) -> None:
        if len(self.removed) % DIGEST_BYTES:
            raise ValueError(f"invalid digest list: its length is not a multiple of {DIGEST_BYTES} bytes")


class Check(Packed, frozen=True, tag=2):
    """Asks whether the staged copy has records with these fingerprints, which are uint64 each."""

    digests: bytes
    fingerprints: bytes

    def __post_init__(self) -> None:
        if len(self.digests) % DIGEST_BYTES or len(self.digests) != 2 * len(self.fingerprints):
            raise ValueError("the numbers of digests and fingerprints do not match")


class Fetch(Packed, frozen=True, tag=3):
    """Asks another replica for a page of the source, unless it has the same records as the sender.

    Attributes:
        ranges: For each range, the digest before it and its last digest.
        known: The hash of the fingerprints of the sender's records in these ranges. If it is empty, the
            replica always sends its page.
    """

    ranges: list[tuple[bytes, bytes]]
    known: bytes

    def __post_init__(self) -> None:
        if any(
            len(after) not in (0, DIGEST_BYTES) or len(last) != DIGEST_BYTES for after, last in self.ranges
        ):
            raise ValueError(f"invalid range bound: expected a digest of {DIGEST_BYTES} bytes")


ConvertMessage = Step | Records | Check | Fetch


class ConvertRequest(Packed, frozen=True):
    """A request of a conversion. ``stamp`` identifies the conversion, and ``order`` is the message itself."""

    bucket: BucketName
    stamp: Unsigned
    order: ConvertMessage


class ConvertReply(Packed, frozen=True, omit_defaults=True):
    """The reply to any message.

    Attributes:
        sent, checked: The records that the member has sent in pages, and those that it has compared.
        is_copied: The member has sent and compared all of its pages.
        stamp: The greatest timestamp that the member knows of in the copy.
        packet, last: For ``Fetch``, the encoded records of a page, and its last digest if more follow.
        differing: For ``Check``, the index of the first record that differs.
    """

    sent: Unsigned = 0
    checked: Unsigned = 0
    is_copied: bool = False
    stamp: Unsigned = 0
    packet: bytes = b""
    last: bytes = b""
    differing: Unsigned | None = None
