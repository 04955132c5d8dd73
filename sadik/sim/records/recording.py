"""Records the messages of a simulated cluster and the versions that its nodes store, for a run file.

Recording draws no random number and sets no timer, so the run is the same with and without it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, Final

from sadik.errors import ProtocolError
from sadik.kernels import frames, versions
from sadik.kernels.buffers import Buffer
from sadik.sim.history import Fault, FaultKind, History, Record, Recovery, StoredSet, encode_line
from sadik.sim.inner_records import Holding, Message
from sadik.sim.nodes.cluster import SimCluster
from sadik.sim.nodes.node import SimNode
from sadik.sim.nodes.witness import BUCKET, address_of, written_sets
from sadik.sim.records.trace import RESP_LENGTHS, EventLog, short_name
from sadik.sim.records.words import BACKGROUND_KINDS, Captions, DisplayNames, FrameReader, kind_name, text
from sadik.sim.runtime.machine import Machine
from sadik.sim.runtime.network import Network
from sadik.sim.runtime.outside import true_ms
from sadik.sim.runtime.stream import ServedStream

_CAUSES_OF_RESTARTS: Final = ("crash", "power_cut", "wiped")
_WORDS_SHOWN: Final = 3
_FAULT_BY_EVENT: Final[dict[str, FaultKind]] = {"kill": "crash", "power cut": "power_cut", "pause": "pause"}


def key_in(bucket: bytes, key: bytes) -> bytes:
    """The name of a key in a run file: ``bucket/key``, or only the key in bucket 0."""
    return key if bucket == BUCKET else b"%b/%b" % (bucket, key)


class NetworkRecorder:
    """Adds ``Message`` and ``Holding`` records to a history. Make it before the nodes start."""

    def __init__(self, network: Network, history: History, names: DisplayNames) -> None:
        self._loop = network.loop
        self._history = history
        self._names = names
        self._captions = Captions(names)
        self._keys_by_connection: dict[int, tuple[str, ...]] = {}
        network.recorded = lambda *arguments: RecordedStream(self, *arguments)

    def now_ms(self) -> float:
        return true_ms(self._loop)

    def watch(self, node: Machine, engine: Any) -> None:
        """Record what a machine writes to its data engine."""
        write = engine.write_batch

        def write_batch(count: int, digests: Buffer, *arrays: Buffer) -> int:
            ticket: int = write(count, digests, *arrays)
            for _, name, encoded in written_sets(count, *arrays[:5]):
                bucket, key = address_of(name)
                self._record_holding(node.name, key_in(bucket, key), key, encoded, self.now_ms())
            return ticket

        engine.write_batch = write_batch

    def _record_holding(self, node: str, name: bytes, key: bytes, encoded: Buffer, at_ms: float) -> None:
        values = versions.decode(encoded)[1] if memoryview(encoded).nbytes else []
        live = tuple(bytes(value.payload) for value in values if not value.flags & versions.TOMBSTONE)
        self._history.add(Holding(node, name, at_ms, live, self._names.version_set(key, encoded)))

    def frames_sent(self, sender: str, receiver: str, found: list[frames.Frame]) -> list[Message]:
        """Note the frames of one write between nodes."""
        messages = []
        for frame in found:
            if frame.kind not in BACKGROUND_KINDS:
                payload = bytes(frame.payload)
                words, keys = self._captions.tell(sender, receiver, frame.kind, frame.request, payload)
                kind = kind_name(frame.kind)
                messages.append(
                    Message(sender, receiver, kind, self.now_ms(), len(payload), tuple(keys), words)
                )
        self._history.messages += messages
        return messages

    def words_sent(self, sender: str, receiver: str, connection: int, data: bytes) -> list[Message]:
        """Note one write of a client, or of the node that answers it."""
        words = RESP_LENGTHS.sub(b"", data[:4096]).split(b"\r\n")[:-1] or [data]
        if connection > 0:
            self._keys_by_connection[connection] = tuple(map(text, words[1:2]))
            for key in filter(None, words[1:2]):
                self._names.learn(key)
        message = Message(
            short_name(sender),
            short_name(receiver),
            "request" if connection > 0 else "answer",
            self.now_ms(),
            len(data),
            self._keys_by_connection.get(abs(connection), ()),
            " ".join(map(text, words[:_WORDS_SHOWN])),
        )
        self._history.add(message)
        return [message]


class Recorder(NetworkRecorder):
    """Records a ``SimCluster``. ``names`` replaces those of its event log in the texts of records."""

    def __init__(self, cluster: SimCluster, history: History, names: DisplayNames | None = None) -> None:
        super().__init__(cluster.network, history, names or cluster.trace.names)
        self._cluster = cluster
        for node in cluster.nodes.values():
            node.watch_engine = self.watch

    def finish(self) -> None:
        """Add the sites to the history, and the versions that nodes had after each restart."""
        setup = self._history.setup
        if self._cluster.shape.zones and not setup.sites:
            setup.sites = tuple(node.config.zone for node in self._cluster.nodes.values())
        holdings = self._history.holdings
        for recovery in self._history.recoveries:
            before = {
                held.key for held in holdings if held.node == recovery.node and held.at_ms <= recovery.at_ms
            }
            found = dict.fromkeys(sorted(before), b"") | {held.key: held.encoded for held in recovery.sets}
            for key, encoded in found.items():
                self._record_holding(recovery.node, key, key, encoded, recovery.at_ms)
        holdings.sort(key=lambda held: held.at_ms)


class RecordedStream(ServedStream):
    """Tells a recorder of each write, and notes when its last byte is delivered."""

    def __init__(self, recorder: NetworkRecorder, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._recorder = recorder
        self._reader = FrameReader() if self._is_between_nodes else None
        self._written = self._delivered = 0
        self._undelivered_messages: deque[tuple[int, list[Message]]] = deque()

    def write(self, data: Any) -> None:
        if data and self.process.alive and not (self._closing or self._fin_sent):
            raw = bytes(data)
            self._written += len(raw)
            self._undelivered_messages.append((self._written, self._messages_of(raw)))
        super().write(data)

    def _messages_of(self, data: bytes) -> list[Message]:
        if self._reader is not None:
            try:
                return self._recorder.frames_sent(self._sender, self._receiver, self._reader.feed(data))
            except ProtocolError:
                # A node's seed may be the address of some other server.
                self._reader = None
        return self._recorder.words_sent(self._sender, self._receiver, self._number, data)

    def arrive(self) -> None:
        sender = self.other
        assert isinstance(sender, RecordedStream)
        undelivered, is_open = sender._undelivered_bytes, not self._closing
        super().arrive()
        if is_open:
            sender._delivered += undelivered - sender._undelivered_bytes
            while sender._undelivered_messages and sender._undelivered_messages[0][0] <= sender._delivered:
                for message in sender._undelivered_messages.popleft()[1]:
                    message.arrived_ms = self._recorder.now_ms()


class FaultLog(EventLog):
    """Records the kills and pauses of nodes as ``Fault`` records, because a testbed has no nemesis."""

    def __init__(self, now: Callable[[], float], history: History, now_ms: Callable[[], float]) -> None:
        super().__init__(now)
        self.stop()
        self._history = history
        self._now_ms = now_ms

    def note(self, kind: str, *details: object) -> None:
        if kind in _FAULT_BY_EVENT:
            self._history.add(Fault(_FAULT_BY_EVENT[kind], self._now_ms(), nodes=(str(details[0]),)))
        elif kind in ("start", "resume"):
            for fault in self._history.faults:
                if fault.end_ms < 0 and fault.nodes == details[:1] and fault.kind in _FAULT_BY_EVENT.values():
                    fault.end_ms = self._now_ms()


def record_recovery(history: History, cluster: SimCluster, node: SimNode) -> None:
    """Record the data of a node that has just started, if a fault has ended an earlier run."""
    ends = [
        fault for fault in history.faults if fault.nodes == (node.name,) and fault.kind in _CAUSES_OF_RESTARTS
    ]
    if ends:
        sets = [StoredSet.decode(*held) for held in cluster.stored_sets(node.node).items()]
        history.add(Recovery(node.name, node.now_ms(), ends[-1].kind, ends[-1].start_ms, sets))


def encode_run(history: History) -> bytes:
    """Encode a history as a run file: ``Setup``, then the records by time, then those without a time."""
    setup, *records = history.records()

    def time_ms(record: Record) -> float:
        times = (getattr(record, name) for name in ("start_ms", "sent_ms", "at_ms") if hasattr(record, name))
        return float(next(times, "inf"))

    return b"".join(map(encode_line, [setup, *sorted(records, key=time_ms)]))
