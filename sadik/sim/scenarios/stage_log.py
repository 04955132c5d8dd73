"""Records the history of a scenario while it is played, so that it becomes a run file."""

from __future__ import annotations

import shlex
from collections.abc import Sequence

from sadik.api.resp.commands.table import COMMANDS
from sadik.client.key_requests import read_reply
from sadik.sim.clients.client import OperationJournal
from sadik.sim.history import (
    Fault,
    FaultKind,
    Flush,
    History,
    Kind,
    Operation,
    Seen,
    Setup,
)
from sadik.sim.nodes.cluster import SimCluster
from sadik.sim.nodes.node import SimNode
from sadik.sim.nodes.witness import BUCKET
from sadik.sim.records.recording import FaultLog, Recorder, key_in, record_recovery
from sadik.sim.records.words import DisplayNames


class StageLog:
    """Fills the history of a scenario. Make it before the nodes start.

    Attributes:
        names: The names for the texts of the history. The scenario's output has its own names, so that
            recording does not change it.
        now_ms: Gives the time of the history.
        nodes: Gets the events of nodes, such as ``kill``.
    """

    def __init__(self, cluster: SimCluster, history: History) -> None:
        self.names = DisplayNames()
        self.names.hasher = cluster.shape.hasher
        self._cluster = cluster
        self._history = history
        self._recorder = Recorder(cluster, history, self.names)
        self.now_ms = self._recorder.now_ms
        self.nodes = FaultLog(cluster.loop.time, history, self.now_ms)
        self._journal = OperationJournal(history, self.nodes, self.now_ms)
        self._buckets: dict[object, bytes] = {}
        self._in_multi: set[object] = set()
        for node in cluster.nodes.values():
            node.on_start = self._on_start

    def begin(
        self, kind: FaultKind, nodes: Sequence[SimNode], others: Sequence[SimNode] = (), detail: str = ""
    ) -> None:
        """Record a fault that begins now."""
        names, other_names = (tuple(node.name for node in side) for side in (nodes, others))
        self._history.add(Fault(kind, self.now_ms(), nodes=names, others=other_names, detail=detail))

    def end(self, kind: FaultKind, node: SimNode | None = None) -> None:
        """Record the end of all open faults of a kind, at one node or at all nodes."""
        for fault in self._history.faults:
            if fault.kind == kind and fault.end_ms < 0 and (node is None or node.name in fault.nodes):
                fault.end_ms = self.now_ms()

    def _on_start(self, node: SimNode) -> None:
        self.end("wiped", node)
        record_recovery(self._history, self._cluster, node)

    def request(
        self,
        client: int,
        node: SimNode,
        connection: object,
        words: Sequence[bytes],
        start_ms: float,
        reply: object,
    ) -> None:
        """Record a finished command, as one operation for each of its keys.

        Args:
            words: The command as the scenario spells it.
        """
        verb, operations = words[0].upper(), self._history.operations
        if verb in (b"FLUSHDB", b"FLUSHALL"):
            self._history.add(flush := Flush(client, node.name, start_ms))
            self._journal.answered(flush, reply)
        elif verb == b"SELECT" and reply in (b"OK", "OK"):
            self._buckets[connection] = words[1]
        elif verb == b"MULTI":
            self._in_multi.add(connection)
        elif verb in (b"EXEC", b"DISCARD"):
            self._in_multi.discard(connection)
        for index, (key, kind, value) in enumerate(_operations_of(words)):
            key = key_in(self._buckets.get(connection, BUCKET), key)
            # The reply of a queued command does not say when it runs.
            kind = "update" if connection in self._in_multi else kind
            seq = sum(earlier.client == client and earlier.writes for earlier in operations) + (
                kind != "read"
            )
            operation = Operation(
                len(operations), client, client, seq, key, kind, node.name, start_ms, value=value
            )
            operation.words = shlex.join(word.decode() for word in words).replace("''", '""')
            operations.append(operation)
            if not self._journal.answered(operation, reply) or kind != "read":
                continue
            if verb == b"SADIK.GET":
                operation.values = tuple(Seen(sibling.value) for sibling in read_reply(reply).siblings)
            else:
                shown = reply[index] if isinstance(reply, list) else reply
                operation.values = (Seen(shown),) if isinstance(shown, bytes) else ()
                operation.newest_only = True

    def finish(self, setup: Setup) -> None:
        """Give the history its setup, and the scenario's names for nodes and clients."""
        history, shape = self._history, self._cluster.shape
        setup.n, (setup.r, setup.w) = shape.replicas, shape.quorums
        setup.durability, setup.sync_interval_ms = shape.sync, shape.sync_interval_ms
        self._recorder.finish()
        history.add(setup)
        names = {f"c{number}": name for number, name in enumerate(setup.clients)} | self.names.nodes
        for record in history.records():
            for field in ("node", "sender", "receiver"):
                if hasattr(record, field):
                    setattr(record, field, names.get(getattr(record, field), getattr(record, field)))
        for fault in history.faults:
            fault.nodes, fault.others = (
                tuple(names[name] for name in side) for side in (fault.nodes, fault.others)
            )
        for operation in history.operations:
            operation.reason = self.names.with_node_names(operation.reason)


def _operations_of(words: Sequence[bytes]) -> list[tuple[bytes, Kind, bytes | None]]:
    """Split a command into (key, kind, value) for each key. All but simple reads and writes are updates."""
    verb, rest = words[0].upper(), list(words[1:])
    row = COMMANDS.get(verb.lower())
    if row is None or not row.arity_fits(len(words)) or verb == b"WATCH":
        return []
    if verb in (b"GET", b"MGET"):
        return [(key, "read", None) for key in rest]
    if verb in (b"DEL", b"UNLINK"):
        return [(key, "blind_delete", None) for key in rest]
    if verb == b"MSET" or (verb == b"SET" and len(rest) == 2):
        return [
            (key, "blind", value) for key, value in dict(zip(rest[::2], rest[1::2], strict=False)).items()
        ]
    if verb == b"SADIK.GET":
        return [(rest[0], "read", None)]
    if verb == b"SADIK.DEL":
        return [(rest[0], "delete", None)]
    if verb == b"SADIK.PUT" and b"TTL_MS" not in map(bytes.upper, rest[3::2]):
        return [(rest[0], "write", rest[2])]
    return [(key, "update", None) for key in dict.fromkeys(row.keys_in(list(words)))]
