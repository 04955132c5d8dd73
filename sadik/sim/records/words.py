"""Formats messages, version sets and faults as text. Clocks look like ``[Sx:2 Sy:1]``.

A dot is shown as its node and a number: ``Sy:1`` is the first write of a key that Sy has coordinated. An
apostrophe marks a later actor id of the same node: ``Sx':1`` comes after ``Sx`` was restarted. An asterisk
marks the dots that a node issues as a fallback: ``Sd*:1``.
"""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right, insort
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final, assert_never

import msgspec

from sadik.comms.compression import unpacked
from sadik.comms.messages import REPLY, ErrorMessage, Kind, decoded
from sadik.errors import CorruptRecord, ProtocolError
from sadik.features.consistent.messages import (
    DECODER,
    Compare,
    Confirm,
    Differences,
    End,
    Join,
    Message,
    NoLeader,
    Poll,
    PollReply,
    Round,
)
from sadik.features.consistent.voting import CONDITIONS, Position
from sadik.features.transactions.calls import CallsRequest
from sadik.kernels import batch as columns
from sadik.kernels import contexts, digest, frames, packets, versions
from sadik.kernels.buffers import Buffer, Hasher
from sadik.node.coordinator.relays import PassedMessage, SpreadMessage
from sadik.node.rebalancing.copy_messages import decode_page, decode_request
from sadik.node.repair.anti_entropy.messages import decode_exchange_request, unpack
from sadik.sim.history import FaultKind
from sadik.sim.nodes.witness import BUCKET, address_of

BACKGROUND_KINDS: Final = frozenset(
    {
        *(Kind.CHALLENGE, Kind.HELLO, Kind.WELCOME, Kind.REFUSE, Kind.PING, Kind.PONG),
        *(Kind.GOSSIP, Kind.GOSSIP | REPLY, Kind.EXCHANGE, Kind.EXCHANGE | REPLY),
        *(Kind.VOTE, Kind.VOTE | REPLY, Kind.MOVES, Kind.MOVES | REPLY),
        *(Kind.CONFLICTS, Kind.CONFLICTS | REPLY),
    }
)
"""The kinds of background frames. A scenario shows some of them after ``listen``."""

_REASONS: Final = ("", " (read repair)", " (hint)", " (exchange)")
_STATUSES: Final = ("merged", "known", "invalid", "beyond the limits", "clock", "not stored")
_SHOWN_BYTES: Final = 40
_PAYLOAD_BYTES_MAX: Final = 1 << 30
_OPERATIONS: Final = {
    columns.GET: "GET",
    columns.SET: "SET",
    columns.LOOK: "LOOK",
    columns.DELETE: "DELETE",
    columns.ADD: "ADD",
    columns.KEY: "KEY",
    columns.MAKE: "MAKE",
    columns.CLAIM: "CLAIM",
    columns.APPEND: "APPEND",
    columns.SCORE: "SCORE",
    columns.CONTEXT_GET: "SADIK.GET",
    columns.CONTEXT_PUT: "SADIK.PUT",
}


class DisplayNames:
    """Short names for the nodes, keys and dots in texts.

    Attributes:
        nodes: The scenario's name for each node id.
        hasher: The hash function of keys, from ``Shape.hasher``.
    """

    def __init__(self) -> None:
        self.nodes: dict[str, str] = {}
        self.hasher: Hasher | None = None
        self._actors: dict[int, str] = {}
        self._lives: Counter[str] = Counter()
        self._timestamps: dict[tuple[int, bytes], list[int]] = {}
        self._keys: dict[bytes, bytes] = {}

    def node(self, node: str) -> str:
        """The display name of a node. Unknown names stay as they are."""
        return self.nodes.get(node, node)

    def with_node_names(self, message: str) -> str:
        """Replace the node ids in a text with their display names."""
        return re.sub(r"\w+", lambda word: self.node(word[0]), message)

    def meet(self, node: str, actor: int, mark: str = "") -> None:
        """Give a node's actor a display name. The actor's ephemeral form gets that name with ``~``."""
        if actor not in self._actors:
            lives = self._lives[node + mark]
            self._lives[node + mark] = lives + 1
            name = self._actors[actor] = self.node(node) + "'" * lives + mark
            self._actors[versions.ephemeral(actor)] = f"{name}~"

    def learn(self, key: bytes) -> None:
        """Remember a key by its digest, because some frames carry only the digest."""
        # Slots change the first two bytes.
        self._keys[digest.name_digest(digest.address_name(BUCKET, key), b"", self.hasher)[2:]] = key

    def key_at(self, key_digest: bytes) -> str:
        """The key that has this digest, as text; the digest itself if the key is unknown."""
        return text(self._keys.get(key_digest[2:], key_digest))

    def clock(self, key: bytes, entries: Sequence[tuple[int, int]]) -> str:
        """Format a clock, such as ``[Sx:2 Sy:1]``."""
        return f"[{' '.join(sorted(self._format_dot(key, *entry) for entry in entries))}]"

    def version_set(self, key: bytes, encoded: Buffer) -> str:
        """Format a version set as its clock and its values. Siblings also show their dots."""
        if not memoryview(encoded).nbytes:
            return "nothing"
        entries, values = versions.decode(encoded)
        for value in values:
            self.mint(key, value.actor, value.stamp)
        shown = []
        for value in values:
            word = "(deleted)" if value.flags & versions.TOMBSTONE else text(bytes(value.payload))
            dot = f" ({self._format_dot(key, value.actor, value.stamp)})" if len(values) > 1 else ""
            shown.append((self._format_dot(key, value.actor, value.stamp), word + dot))
        return f"{self.clock(key, entries)} {' | '.join(word for _, word in sorted(shown))}".rstrip()

    def mint(self, key: bytes, actor: int, timestamp: int) -> None:
        """Remember a dot, so that it gets a number among its actor's writes of the key."""
        timestamps = self._timestamps.setdefault((actor, key), [])
        index = bisect_left(timestamps, timestamp)
        if index == len(timestamps) or timestamps[index] != timestamp:
            insort(timestamps, timestamp)

    def _format_dot(self, key: bytes, actor: int, timestamp: int) -> str:
        number = bisect_right(self._timestamps.get((actor, key), ()), timestamp)
        return f"{self._actors.get(actor, '?')}:{number}"


class FrameReader:
    """Reads the frames of one direction of a link. A compressed frame gives the frames that it holds."""

    def __init__(self) -> None:
        self._reader = frames.Reader(_PAYLOAD_BYTES_MAX, 0, _PAYLOAD_BYTES_MAX)

    def feed(self, data: bytes) -> list[frames.Frame]:
        """The frames that these bytes complete.

        Raises:
            ProtocolError: The bytes are no frames.
        """
        return [inner for frame in self._reader.feed(data) for inner in unpacked(frame, _PAYLOAD_BYTES_MAX)]


class Captions:
    """Describes each frame in one line. It remembers requests, to name the keys of their replies."""

    def __init__(self, names: DisplayNames) -> None:
        self._names = names
        self._keys_by_request: dict[tuple[str, str, int], list[str]] = {}

    def caption(self, sender: str, receiver: str, kind: int, request: int, payload: bytes) -> str:
        """Describe a frame in one line."""
        return self.tell(sender, receiver, kind, request, payload)[0]

    def tell(
        self, sender: str, receiver: str, kind: int, request: int, payload: bytes
    ) -> tuple[str, list[str]]:
        """The caption of a frame, and the keys that it is about."""
        asked = self._keys_by_request.pop((receiver, sender, request), []) if kind & REPLY else []
        try:
            words, keys = self._describe(kind, payload, asked)
        except (ProtocolError, CorruptRecord, msgspec.DecodeError) as error:
            return f"{kind_name(kind)}: {error}", asked
        if not kind & REPLY:
            # The receiver of relayed version sets replies to their coordinator, not to the relay.
            asker = decoded(payload, PassedMessage).origin if kind == Kind.PASSED else sender
            self._keys_by_request[asker, receiver, request] = keys
        if kind & ~REPLY == Kind.CALLS:
            return words, [key for command in keys or asked if (key := command.partition(" ")[2])]
        return words, keys or asked

    def _describe(self, kind: int, payload: bytes, asked: list[str]) -> tuple[str, list[str]]:
        match kind:
            case Kind.SETS | Kind.REPAIRS | Kind.HINTED:
                return self._describe_sets(kind, payload)
            case Kind.SPREAD:
                spread = decoded(payload, SpreadMessage)
                caption, named = self._describe_sets(kind, spread.packet)
                others = " ".join(self._names.node(replica.node) for replica in spread.others)
                return f"{caption}, also for {others}", named
            case Kind.PASSED:
                passed = decoded(payload, PassedMessage)
                caption, named = self._describe_sets(kind, passed.packet)
                return f"{caption}, from {self._names.node(passed.origin)}", named
            case Kind.READS:
                return self._describe_reads(payload)
            case Kind.FORWARD | Kind.FORWARD_QUORUMS:
                packet = payload if kind == Kind.FORWARD else payload[4:]
                keys, words = zip(*self._describe_operations(packet), strict=True)
                return f"FORWARD {', '.join(words)}", list(keys)
            case Kind.CALLS:
                clients = msgspec.msgpack.decode(payload, type=CallsRequest).clients
                return _describe_calls([words for client in clients for words in client.commands])
            case Kind.COPY:
                partitions = unpack(decode_request(payload).partitions, 2)
                return f"COPY partitions {', '.join(map(str, partitions))}", []
            case _ if kind == Kind.COPY | REPLY:
                packet = decode_page(payload, b"").packet
                return f"COPY reply: {', '.join(self._decode_sets(packet)[1]) if packet else 'nothing'}", []
            case Kind.EXCHANGE:
                return f"EXCHANGE {type(decode_exchange_request(payload)).__name__}", []
            case Kind.EXACT:
                return f"EXACT {_describe_strong(DECODER.decode(payload))}", []
            case Kind.ERROR:
                return f"ERROR {msgspec.msgpack.decode(payload, type=ErrorMessage).message}", []
        return f"{kind_name(kind)}{self._describe_reply(kind & ~REPLY, payload, asked)}", []

    def _describe_reply(self, kind: int, payload: bytes, asked: list[str]) -> str:
        """Describe the result for each key in a reply."""
        if kind in (Kind.SETS, Kind.REPAIRS, Kind.HINTED):
            words = [_name_of_code(_STATUSES, status) for status in payload] or ["stored" for _ in asked]
        elif kind == Kind.READS:
            words = list(self._describe_read_replies(payload, asked)) or ["the same" for _ in asked]
        else:
            return f": {', '.join(asked)}" if asked else ""
        return ": " + ", ".join(f"{key} {word}" for key, word in zip(asked, words, strict=False))

    def _describe_sets(self, kind: int, payload: bytes) -> tuple[str, list[str]]:
        keys, words, reason, owner = self._decode_sets(payload)
        whom = f" for {self._names.node(owner)}" if kind == Kind.HINTED else ""
        why = "" if whom else _name_of_code(_REASONS, reason)
        return f"{kind_name(kind)}{whom} {'; '.join(words)}{why}", keys

    def _decode_sets(self, packet: bytes) -> tuple[list[str], list[str], int, str]:
        """Decode a packet of version sets into its keys, their texts, its reason, and the hint's owner."""
        batch, _, reasons, owners = packets.decode_sets([packet])
        keys, words = [], []
        for index in range(batch.count):
            key = address_of(batch.name(index))[1]
            self._names.learn(key)
            keys.append(text(key))
            words.append(f"{text(key)} {self._names.version_set(key, batch.payload(index))}")
        return keys, words, reasons[0], owners[0].decode()

    def _describe_reads(self, payload: bytes) -> tuple[str, list[str]]:
        count = packets.decode_reads([payload])[0]
        fingerprints = _int64s(payload[8 + 16 * count :])
        keys = [self._names.key_at(payload[8 + 16 * index : 24 + 16 * index]) for index in range(count)]
        own = ["" if fingerprints[index] else " (has nothing)" for index in range(count)]
        return "READS " + ", ".join(key + held for key, held in zip(keys, own, strict=True)), keys

    def _describe_read_replies(self, payload: bytes, asked: list[str]) -> Iterator[str]:
        """Describe each key's answer in a reply to READS, which has statuses, lengths and differing sets."""
        count = len(payload) and len(asked)
        at = 5 * count
        for index in range(count):
            size = int.from_bytes(payload[count + 4 * index :][:4], "little")
            encoded = payload[at : at + size]
            at += size
            if payload[index] == 1:
                yield self._names.version_set(asked[index].encode(), encoded)
            else:
                yield _name_of_code(("the same", "", "unreadable"), payload[index])

    def _describe_operations(self, payload: bytes) -> Iterator[tuple[str, str]]:
        batch, *_ = packets.decode_operations([payload])
        for index in range(batch.count):
            key = address_of(batch.name(index))[1]
            self._names.learn(key)
            kind = batch.kinds[index]
            value = f" {text(batch.payload(index))}" if kind == columns.SET or kind & columns.UPDATES else ""
            if kind == columns.ADD:
                value = f" {int.from_bytes(batch.payload(index), 'little', signed=True)}"
            name = _OPERATIONS[kind]
            if kind == columns.CONTEXT_PUT:
                written = contexts.decode_put(batch.payload(index))[1]
                name, value = ("SADIK.DEL", "") if written is None else (name, f" {text(written)}")
            yield text(key), f"{name} {text(key)}{value}"


def text(raw: bytes) -> str:
    """Format bytes as short printable text. The random padding of a testbed's value is left out."""
    number, dot, noise = raw.partition(b".")
    if number.isdigit() and not noise.isascii():
        raw = number + dot
    shown = raw[:_SHOWN_BYTES].decode("utf-8", "backslashreplace")
    shown = "".join(character if character.isprintable() else repr(character)[1:-1] for character in shown)
    return (shown + ("..." if len(raw) > _SHOWN_BYTES else "")) or '""'


def kind_name(kind: int) -> str:
    """The name of a kind of frames, such as ``SETS reply``."""
    known = Kind(kind & ~REPLY).name
    return f"{known} reply" if kind & REPLY else known


def fault_words(kind: FaultKind, nodes: Sequence[str], others: Sequence[str] = (), detail: str = "") -> str:
    """Describe a fault in words. The arguments are the fields of ``history.Fault``."""
    who, whom = " ".join(nodes), " ".join(others)
    match kind:
        case "split":
            return f"all messages from {who} to {whom} are dropped"
        case "slow":
            return f"messages from {who} to {whom} are slow" if whom else f"{who} is slow: {detail}"
        case "clog":
            return f"messages from {who} to {whom} are held back"
        case "reset":
            return f"connections between {who} and {whom} break"
        case "crash":
            return f"{who} is killed"
        case "pause":
            return f"{who} is paused"
        case "clock":
            return f"the clock of {who} is off by {detail} ms"
        case "power_cut":
            return f"the power of {who} is cut"
        case "sync_failed":
            return f"a sync of {who} fails"
        case "full":
            return f"the disk of {who} is full"
        case "eio":
            return f"the disk of {who} gives errors"
        case "flip":
            return f"bits flip on the disk of {who}"
        case "torn":
            return f"a write is torn on the disk of {who}"
        case "derived":
            return f"{who} is killed, and its snapshots are damaged"
        case "wiped":
            return f"the disk of {who} is wiped"
        case "restored":
            return f"{who} gets an older copy of its disk"
        case "copied":
            return f"{who} gets a copy of the disk of {whom}"
    assert_never(kind)


def _describe_strong(message: Message) -> str:
    """Describe a message between the replicas of a strongly consistent bucket."""
    match message:
        case Poll(_, partitions, ballot):
            return f"ask {partitions}" + (f" to promise {ballot.number}" if ballot else "")
        case PollReply(copies):
            return "copies " + ", ".join(
                f"{CONDITIONS[copy.condition]} at {_format_position(copy.position)} {copy.leader}".rstrip()
                for copy in copies
            )
        case Join(_, number, position, origins):
            joining = [origin.partition for origin in origins]
            return f"join {joining} at {_format_position(position)}, round {number}"
        case Round(number, entries):
            return f"round {number}, {len(entries)} entries"
        case Confirm(number, _, is_whole):
            return f"confirm {number}" + ("" if is_whole else ", not whole")
        case Compare(_, ranges):
            return f"compare {[compared.partition for compared in ranges]}"
        case End(reason):
            return f"end: {reason}"
        case NoLeader(_, partitions):
            return f"no owner of {partitions}"
        case Differences():
            return "differences"
    assert_never(message)


def _name_of_code(words: Sequence[str], number: int) -> str:
    if number >= len(words):
        raise ProtocolError(f"unknown code {number} in a message")
    return words[number]


def _format_position(position: Position) -> str:
    voters = "+".join("".join(voter.node for voter in group) for group in position.voters)
    return f"{position.ballot.number}{position.ballot.node}/{position.stamp >> 16 & 0xFFFFF}/{voters}"


def _int64s(data: Buffer) -> memoryview:
    return memoryview(data).cast("B").cast("q")


def _describe_calls(commands: list[list[bytes]]) -> tuple[str, list[str]]:
    """Return the caption of a message with commands, and the name and key of each command."""
    shown = [" ".join(text(word) for word in words[:2]) for words in commands]
    return f"CALLS {', '.join(shown)}", shown
