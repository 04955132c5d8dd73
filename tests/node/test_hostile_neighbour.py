"""Fuzzing of one member's messages, with valid checksums.

The member was admitted, so it may change any data. But the other nodes must handle its requests and replies
without an unexpected error, in bounded memory and time.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Iterator
from unittest import mock

import pytest

from sadik.api.backups import backups_of
from sadik.api.overview.overview import OverviewService
from sadik.comms.connection import PeerConnection
from sadik.comms.messages import REPLY, Kind, encode
from sadik.errors import SadikError
from sadik.features.access.quotas import Quotas, UsageMessage
from sadik.features.backups.newer_keys import BackedUpKeys
from sadik.features.backups.relay import BeginRestore
from sadik.ids import NodeId
from sadik.kernels import frames
from sadik.members.bootstrap import JoinRequest
from sadik.members.levels import LEVEL
from sadik.metrics.registry import Registry
from sadik.node.buckets.registry import BucketProperties
from sadik.node.quorums.options import RequestOptions
from tests import hostile
from tests.hostile import no_logged_errors
from tests.kernels.fuzz_resp import command
from tests.node.cluster import BUCKET, Cluster, NodeClient, run

SENDER = "n3"
CHANGED = 0.3
"""The fraction of its messages that are mutated in transit."""
COPIES = 3
"""The number of additional mutated copies of each of its requests."""
KEPT = 200
ACTIONS = 40
KINDS = {kind for kind in Kind if kind > frames.CONTROL_KINDS_MAX}
UNUSED = (
    *(Kind.WRITE, Kind.STEP, Kind.HISTORY, Kind.STOPPING, Kind.PROCESS, Kind.CLOCK, Kind.PROOF),
    *(Kind.REDIRECT, Kind.INVALIDATE, Kind.CLUSTER_PORT, Kind.OWNER, Kind.WATCH, Kind.WAKE),
    Kind.STOP_CLAIM,
)
"""Kinds that this cluster sends rarely or never. They are sent with the payloads of other kinds."""
UNUSED_SHARE = 0.02


class MessageMutator:
    """Mutates the messages that one node sends. ``sent`` counts the mutated ones by kind."""

    def __init__(self, rng: random.Random) -> None:
        self.sent: Counter[int] = Counter()
        self._rng = rng
        self._payloads: list[bytes] = []

    def mutate_frames(self, data: bytes) -> bytes:
        """Mutate the frames of one turn. A link's control frames pass unchanged."""
        found = frames.Reader(64 << 20).feed(data)
        if found[0].kind <= frames.CONTROL_KINDS_MAX:
            return data
        return b"".join(
            frames.encode(sent_kind, request, (payload,))
            for kind, request, original in found
            for sent_kind, payload in self._messages_of(kind, original)
        )

    def _messages_of(self, kind: int, payload: bytes) -> Iterator[tuple[int, bytes]]:
        self._payloads = [*self._payloads[-KEPT:], payload]
        yield self._changed(kind, payload) if self._rng.random() < CHANGED else (kind, payload)
        if self._rng.random() < UNUSED_SHARE:
            yield self._changed(self._rng.choice(UNUSED), payload)
        for _ in range(0 if kind & REPLY else COPIES):
            yield self._changed(kind, payload)

    def _changed(self, kind: int, payload: bytes) -> tuple[int, bytes]:
        self.sent[kind] += 1
        return kind, hostile.changed(self._rng, payload, self._payloads)


class Workload:
    """Makes the nodes send each other every kind of message."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self._cluster = cluster
        self._rng = rng
        self._clients = {name: cluster.connect(name) for name in cluster.names}
        self._monitored: list[NodeClient] = []
        self._overviews = {
            name: OverviewService(instance.node, clock=instance.clock, requests=lambda: (), disk=lambda: None)
            for name, instance in cluster.running.items()
        }
        self._backups = {
            name: backups_of(
                instance.node, instance.server, instance.files, instance.node.entropy, instance.worker
            )
            for name, instance in cluster.running.items()
        }
        for name, instance in cluster.running.items():
            assert instance.server is not None
            instance.server.pubsub.connect(instance.node.peers)
            instance.server.monitors.connect(instance.node.peers)
            instance.server.sentinel.connect(instance.node.identity.cluster_id, instance.node.peers)
            instance.server.sentinel.open(6000 + int(name[1:]))
            Quotas(instance.node, instance.node.users, Registry())
            cluster.connect(name).send(command(b"SUBSCRIBE", b"channel"))
            # Database 0 must keep its batches.
            self._monitored.append(cluster.connect(name))
            self._monitored[-1].send(command(b"SADIK.USE", b"monitored"), command(b"MONITOR"))
        cluster.connect("n1").send(command(b"CONFIG", b"SET", b"notify-keyspace-events", b"Ex"))

    async def random_request(self) -> None:
        """One request of a client or an operator. It may fail, because the cluster is unhealthy."""
        rng = self._rng
        name = rng.choice((SENDER, SENDER, "n1", "n2"))
        node, key = self._cluster.node(name), b"key-%d" % rng.randrange(30)
        coordinator, administration = node, node.administration
        match rng.randrange(22):
            case 0:
                await self._cluster.plain(name).write(
                    BUCKET, key, b"v", context=None, metadata=b"", options=RequestOptions()
                )
            case 1:
                await coordinator.keyspace.explain(BUCKET, key)
            case 2:
                await coordinator.bucket_changes.flush([BUCKET])
            case 3:
                await administration.moves()
                await self._backups[name].relay.run("n4", BeginRestore("another", 1))
            case 4:
                await node.peers.call("n4", Kind.PREFETCH, self._cluster.digest(key), timeout_ms=500)
                await self._overviews[name].document()
            case 5:
                other = NodeId("n2" if name == "n1" else "n1")
                await node.peers.call(
                    other, Kind.JOIN, encode(JoinRequest(NodeId(name), LEVEL)), timeout_ms=500
                )
            case 6:
                change = {"action": rng.choice(("join", "leave")), "node": "n5"}
                document = await administration.stage(change)
                await administration.commit(document["version"], force=False)
            case 7:
                await coordinator.bucket_changes.set_properties(
                    b"b%d" % rng.randrange(3), BucketProperties(n=2)
                )
            case 8:
                node.anti_entropy.repair(None)
                for client in self._monitored:
                    client.send(b"PING\r\nRESET\r\nSADIK.USE monitored\r\nMONITOR\r\n")
            case 9:
                use = encode(UsageMessage({b"b0": rng.randrange(99)}, {b"b0": rng.randrange(99)}))
                node.peers.send(NodeId("n4"), Kind.USE, node.peers.next_request(), (use,))
                await coordinator.bucket_changes.set_properties(
                    b"cache", BucketProperties(evict=True, bytes_max=2000)
                )
                await self._cluster.set(name, key, bytes(3000), bucket=b"cache")
            case 10:
                # Other nodes store hints for n4 meanwhile.
                self._cluster.cut("n4")
                await self._cluster.pass_s(0.6)
                self._cluster.network.heal()
            case 11:
                await node.peers.call("n4", Kind.NEWER, encode(BackedUpKeys(bytes(16), [1])), timeout_ms=500)
            case 12:
                await node.coordinator.put(key, b"v", w=3)
                await node.coordinator.get(key)
            case 13:
                await node.bucket_changes.set_properties(b"exact", BucketProperties(consistent=True))
                await self._cluster.set(name, key, b"v", bucket=b"exact")
            case 14:
                self._cluster.connect(name).send(b"BLPOP list 1\r\n")
                self._clients["n1"].send(b"RPUSH list element\r\n")
            case 15:
                self._cluster.connect(name).send(b"HELLO 3\r\nCLIENT TRACKING ON\r\nGET %s\r\n" % key)
                self._clients[name].send(b"CONFIG SET notify-keyspace-events Ex\r\n")
            case 16:
                await self._cluster.set(name, key, b"v", bucket=b"converted")
                await node.conversions.run(b"converted", BucketProperties(slots=True))
            case _:
                self._clients[name].send(b"".join(self._commands(key)))

    def _commands(self, key: bytes) -> Iterator[bytes]:
        rng = self._rng
        for words in rng.choices(
            (
                (b"SET", key, rng.randbytes(rng.choice((3, 300)))),
                (b"GET", key),
                (b"INCR", b"i" + key),
                (b"HSET", b"h" + key, b"f%d" % rng.randrange(9), b"v"),
                (b"HGETALL", b"h" + key),
                (b"SADD", b"s" + key, b"a", b"b"),
                (b"SMEMBERS", b"s" + key),
                (b"ZADD", b"z" + key, b"1", b"a"),
                (b"ZRANGE", b"z" + key, b"0", b"-1"),
                (b"DEL", key, b"h" + key),
                (b"DBSIZE",),
                (b"SCAN", b"0"),
                (b"PUBLISH", b"channel", b"text"),
                (b"SENTINEL", b"MASTERS"),
            ),
            k=8,
        ):
            yield command(*words)


async def run_fuzzed_cluster(rng: random.Random) -> Counter[int]:
    """Run a cluster with such a member, and return the counts of its mutated messages by kind."""
    zones = ("a", "a", "a", "b", "b")
    seed = rng.randrange(1 << 30)
    async with Cluster(5, zones=zones, spares=1, exchange_interval_ms=1000, seed=seed) as cluster:
        workload = Workload(cluster, rng)
        # The sender's hints for n2, and n2's subscriptions, are exchanged when n2 is back.
        await cluster.isolate("n2")
        for number in range(30):
            await cluster.set(SENDER, b"key-%d" % number, b"v")
        await cluster.heal()
        mutator, write = MessageMutator(rng), PeerConnection.write

        def changing(wire: PeerConnection, data: bytes) -> None:
            write(wire, mutator.mutate_frames(data) if wire._transport.local[0] == SENDER else data)

        with mock.patch.object(PeerConnection, "write", changing):
            tasks = []
            for _ in range(ACTIONS):
                tasks.append(asyncio.ensure_future(workload.random_request()))
                await cluster.pass_s(0.05)
            await cluster.wait_until(lambda: all(task.done() for task in tasks), "all have an answer", 60)
        for task in tasks:
            if not isinstance(task.exception(), SadikError | None):
                task.result()
        return mutator.sent


def case(rng: random.Random) -> Counter[int]:
    with no_logged_errors():
        return run(run_fuzzed_cluster(rng))


@hostile.lengths
def test_mutated_messages_of_a_peer_cause_no_unexpected_error(
    seconds: int, capsys: pytest.CaptureFixture[str]
) -> None:
    """For every kind of message."""
    sent: Counter[int] = Counter()
    hostile.run_cases(lambda rng: sent.update(case(rng)), seconds, capsys, few=3)
    # A run of a few seconds does not send every kind, and some kinds are rare.
    assert seconds < 60 or len(KINDS - {kind & ~REPLY for kind in sent}) <= 2
