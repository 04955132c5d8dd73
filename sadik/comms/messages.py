"""The internode protocol: every kind of message, and the payloads of the handshake and of errors.

A message consists of a kind, a request id and a payload. Frames carry messages (``kernels.frames`` defines
the bytes). The messages of the data path (SETS, READS, FORWARD and their replies) carry packed arrays, which
``kernels.packets`` writes and reads. The others are MessagePack structs, defined here or in the module that
the kind names. A reply has the request id of its request, and the request's kind plus ``REPLY``.

Kinds and fields never change within one protocol version: new fields have defaults and come last.

This module is compiled (``messages.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from typing import Annotated, Any, Final, TypeVar

import msgspec

from sadik.decoding import DECODE_ERRORS
from sadik.errors import ProtocolError
from sadik.hashing.address_hash import DEFAULT
from sadik.ids import MEMBER_PATTERN
from sadik.kernels.buffers import Buffer

PROTOCOL_VERSION: Final = 3
"""The version in every frame header. Nodes of different versions refuse each other, and log it."""

DATA: Final = 0
"""The lane (connection) for requests and their replies."""
BULK: Final = 1
"""The lane for repair and rebalancing, which is separate so that they never delay a request."""
LANES: Final = (DATA, BULK)

REPLY: Final = 0x80


class Kind(IntEnum):
    """Kind of a message, 1 to 127. Those below 16 are control messages, which never reach a handler."""

    CHALLENGE = 1
    HELLO = 2
    WELCOME = 3
    REFUSE = 4
    PING = 5
    """A heartbeat. On the data lane it may have the sender's view (``node/takeover/messages.py``)."""
    PONG = 6
    COMPRESSED = 7
    """All frames of a turn for a node in another site, compressed by zstd."""

    SETS = 16
    """Version sets to merge into the receiver's own; the reply has a status for each."""
    READS = 17
    """Digests with the sender's fingerprints; the reply says "same" or gives the receiver's sets."""
    FORWARD = 18
    """Operations for a coordinator that is a primary of their keys; the reply has their answers."""
    HINTED = 19
    """Version sets that a fallback keeps as hints for another node until it is back."""

    REPAIRS = 20
    """Version sets for repair. They are encoded like SETS, and the sender waits for the reply."""

    NEWS = 21
    """Fingerprints of collections; the reply has their deltas (``features/collections/comparison.py``)."""

    SPREAD = 22
    """Version sets that the receiver merges, and relays to other nodes of its site.

    The reply names a request that could not be relayed.
    """
    PASSED = 23
    """Version sets that the sender relays for a coordinator. The reply goes to the coordinator."""

    EXACT = 24
    """Any message between replicas of a strongly consistent bucket (``features/consistent/messages.py``)."""

    FORWARD_QUORUMS = 25
    """A FORWARD prefixed with its request's quorums (``RequestOptions.packed``). It gets FORWARD's reply."""

    # Kind 32 is retired, and must not be reused.
    WRITE = 33
    """One write with context, from ``put`` or ``delete`` (``node/coordinator/embedded/older_nodes.py``)."""
    SCAN = 34
    COUNT = 35
    EXPLAIN = 36
    TRUNCATE = 37
    """FLUSHDB: a bucket's flush timestamp, which the receiver applies before it replies."""
    MOVES = 38
    """Asks for a node's rebalancing progress, or throttles it (``features/operations/rebalancing.py``)."""

    MEMBERS = 39
    """Compares two replicas' elements of a collection (``features/collections/quorum_reads.py``)."""
    OVERVIEW = 40
    """Asks a node for its report (``api/overview/overview.py``)."""

    USE = 41
    """The sender's request rates and stored bytes, for quotas; no reply (``features/access/quotas.py``)."""

    STEP = 42
    """The sender's request statistics of the last ten seconds; no reply (``api/overview/history.py``)."""
    HISTORY = 43
    """Asks a node for the cluster's statistics of the last hour."""

    CALLS = 44
    """Commands that are forwarded to the coordinator of their keys (``CallsRequest``)."""

    WATCH = 45
    """Clients of the sender wait for an element; without a reply (``features/collections/wakeups.py``)."""
    WAKE = 46
    """A collection that the receiver watches has elements; without a reply."""
    OWNER = 47
    """A request to a strongly consistent partition's leader (``features/consistent/leader_requests.py``)."""

    GOSSIP = 48
    JOIN = 49
    """Asks a seed for its cluster's metadata. The sender has no identity record yet."""
    VOTE = 50
    """A vote on the commit of a layout."""
    STOPPING = 55
    """The sender is about to close its links.

    The reply confirms that no request of the receiver waits for the sender
    (``node/takeover/graceful_shutdown.py``).
    """
    PROCESS = 56
    """An operator's command for a process of the same node (``features/processes/local_processes.py``)."""
    STOP_CLAIM = 58
    """Asks whether the receiver is about to stop (``features/operations/stop_claims.py``)."""
    CLOCK = 59
    """Asks for the receiver's latest timestamp (``features/collections/replica_clocks.py``)."""
    PAUSE = 60
    """Pauses the writes to a bucket, or sends its metadata (``node/keyspace/pauses.py``)."""
    EVICT = 61
    """A step of the eviction of keys from a cache (``features/caches/messages.py``)."""
    CACHE = 62
    """Key accesses in cache buckets, their eviction cutoffs, or the end of an eviction; no reply."""

    CONFLICTS = 63
    """Asks which of some keys the receiver has used since a takeover (``node/takeover/conflicts.py``)."""

    EXCHANGE = 64
    """Anti-entropy: a Merkle tree comparison (``node/repair/anti_entropy/messages.py``)."""
    COPY = 65
    """Asks for all version sets of some partitions, page by page (``node/rebalancing/copy_messages.py``)."""
    PROOF = 66
    """A step of the proof that tombstones are safe to purge (``node/purging/messages.py``)."""
    CONVERT = 67
    """A step of a bucket conversion, or its records (``features/conversions/messages.py``)."""
    BACKUP = 68
    """A step of a backup or a restore that the sender relays (``features/backups/relay.py``)."""
    NEWER = 69
    """Asks how many keys of a backup have changed since (``features/backups/newer_keys.py``)."""
    PREFETCH = 70
    """Digests of records to load into the page cache before the reply
    (``node/coordinator/reads/prefetch.py``).
    """

    LISTEN = 80
    """The sender has subscribers of channels and wants what is published
    (``api/resp/pubsub/subscriptions.py``).
    """
    PUBLISH = 81
    """A message for subscribers; a reply says that the receiver has none, and ends the effect of LISTEN."""
    MONITOR = 82
    """The buckets whose commands the sender's monitors want (``api/resp/pubsub/monitors.py``)."""
    MONITORED = 83
    """Commands of the sender's clients, for the receiver's monitors; without a reply."""

    FOLLOW = 84
    """The buckets whose changes the sender subscribes to (``features/events/invalidations.py``)."""
    CHANGED = 85
    """Changed keys of a bucket that the receiver follows; without a reply."""
    REDIRECT = 86
    """Asks whether the receiver has a connection that takes invalidations
    (``api/resp/pubsub/tracking_redirects.py``).
    """
    INVALIDATE = 87
    """Invalidated keys for a client of the receiver; a reply says that the client is gone."""
    SETTINGS = 88
    """The settings of the cluster after a change (``features/cluster_settings.py``)."""
    NUMBERS = 89
    """The latest published messages that the sender knows of (``api/resp/pubsub/delivery_order.py``)."""
    ANNOUNCED = 90
    """Expired and evicted keys whose events the sender has published (``features/events/removals.py``)."""

    CLUSTER_PORT = 96
    """Asks for a node's cluster port, or withdraws the sender's (``api/resp/cluster/port.py``)."""
    SENTINEL = 97
    """The sender's address and masters for clients of Redis Sentinel (``api/resp/sentinel/service.py``)."""

    ERROR = 127
    """Answers a request of any kind that has failed (``ErrorMessage``)."""


class Packed(msgspec.Struct, array_like=True, frozen=True):
    """Base of control messages: MessagePack arrays, fields in order, new ones last and with defaults."""


NONCE_BYTES: Final = 16
PROOF_BYTES: Final = 32
MESSAGE_CHARACTERS_MAX: Final = 1000
"""The longest error text. The sender cuts longer ones."""

Name = Annotated[str, msgspec.Meta(min_length=1, max_length=64, pattern=rf"\A{MEMBER_PATTERN}\Z")]
ClusterName = Annotated[str, msgspec.Meta(max_length=64, pattern=r"\A[A-Za-z0-9._-]*\Z")]
HashName = ClusterName
ClusterId = Annotated[str, msgspec.Meta(pattern=r"\A([0-9a-f]{32})?\Z")]
Unsigned = Annotated[int, msgspec.Meta(ge=0)]
Nonce = Annotated[bytes, msgspec.Meta(min_length=NONCE_BYTES, max_length=NONCE_BYTES)]
Proof = Annotated[bytes, msgspec.Meta(max_length=PROOF_BYTES)]
Message = Annotated[str, msgspec.Meta(max_length=MESSAGE_CHARACTERS_MAX)]


class Challenge(Packed, frozen=True):
    """CHALLENGE, the first frame of the side that was dialled."""

    nonce: Nonce


class Hello(Packed, frozen=True):
    """HELLO, the dialling side's answer: its identity, and the node it wants, ``""`` for any.

    Attributes:
        cluster, cluster_id, node, actor, directory, hash: Its ``Identity``.
        proof: Shows that it knows the secret (``handshake.py``); empty without one.
        new_proof: The proof for the new secret during a rotation; empty otherwise.
    """

    nonce: Nonce
    lane: Unsigned
    wanted: Annotated[str, msgspec.Meta(max_length=64)]
    cluster: ClusterName
    cluster_id: ClusterId
    node: Name
    actor: Unsigned
    directory: Unsigned
    proof: Proof
    new_proof: Proof = b""
    hash: HashName = DEFAULT


class Welcome(Packed, frozen=True):
    """WELCOME: the lane may be used from here on."""

    cluster: ClusterName
    cluster_id: ClusterId
    node: Name
    actor: Unsigned
    directory: Unsigned
    proof: Proof
    hash: HashName = DEFAULT


class Refuse(Packed, frozen=True):
    """REFUSE: ends a handshake.

    ``code`` is one of the constants below, and ``reason`` is for the log. ``node`` is the refusing node with
    ``LINKED``, and otherwise empty.
    """

    code: Unsigned
    reason: Message
    node: Annotated[str, msgspec.Meta(max_length=64)] = ""


NOT_ADMITTED: Final = 0
LINKED: Final = 1
"""A link on this lane already exists, or is being set up in the opposite direction."""
MYSELF: Final = 2
"""The dialling node has reached itself."""


class ErrorMessage(Packed, frozen=True):
    """ERROR: a ``SadikError``, to be raised again at the node that asked.

    Attributes:
        code, name: The error's wire code and class name. If the receiver does not know the class, it chooses
            one by the code.
        required, received, reasons: The fields of ``QuorumMissed``.
    """

    code: str
    name: str
    message: Message
    maybe_applied: bool = False
    required: Unsigned = 0
    received: Unsigned = 0
    reasons: tuple[tuple[str, str], ...] = ()


_Message = TypeVar("_Message")


encode: Callable[[msgspec.Struct], bytes] = msgspec.msgpack.Encoder().encode
_DECODERS: Final[dict[object, Callable[[Buffer], Any]]] = {}


def decoded(payload: Buffer, kind: type[_Message]) -> _Message:
    """Decode a message of a given type. The caller checks the values of its fields.

    Raises:
        ProtocolError: The payload is malformed.
    """
    try:
        decode = _DECODERS.get(kind)
        if decode is None:
            decode = _DECODERS[kind] = msgspec.msgpack.Decoder(kind).decode
        return decode(payload)
    except DECODE_ERRORS as error:
        # A union of types has no name.
        raise ProtocolError(f"cannot decode {getattr(kind, '__name__', 'message')}: {error}") from None
