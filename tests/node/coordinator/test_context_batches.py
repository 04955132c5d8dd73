"""Gets and puts of many clients share batches, and each follows the properties of its own bucket.

The clients of all interfaces send at the same moment, and all buckets have the same key names.
"""

from __future__ import annotations

import asyncio
import random
from contextlib import asynccontextmanager
from itertools import count, product
from typing import NamedTuple
from unittest.mock import Mock

import pytest

from sadik.causality.context import decode_hint
from sadik.commands.core.job import Job, Pipeline, ReplyBudget
from sadik.commands.core.session import Session
from sadik.commands.execution.context_batches import ContextBatches
from sadik.errors import SadikError
from sadik.ids import TIMESTAMP_LOGIC_BITS
from sadik.kernels import batch as columns
from sadik.node.buckets.properties import BucketProperties
from sadik.node.coordinator.context_routing import node_hint
from sadik.node.quorums.options import RequestOptions
from tests.commands.nodes import OK, Error, done, serving
from tests.network import in_virtual_time

UNIT_MS = 1_000_000
BUCKETS = {
    "plain": BucketProperties(),
    "newest": BucketProperties(lww=True, tags=True),
    "mortal": BucketProperties(ttl_ms=2 * UNIT_MS, n=2),
    "narrow": BucketProperties(siblings_max=2, n=1),
}
INTERFACES = ("redis", "redis with options", "http", "embedded")


class Request(NamedTuple):
    """A get has no ``context``, and a delete no ``value``."""

    key: str
    context: str | None = None
    value: str | None = None
    ttl_ms: int | None = None
    quorum: int | None = None
    timeout_ms: int | None = None


class Client:
    """Sends requests to one bucket. The outcome of a get is its context, values and TTLs in ``UNIT_MS``."""

    def __init__(self, nodes, name, bucket, interface):
        self.bucket, self.interface = bucket, interface
        self._node, self._http, self._caller = nodes.node(name), nodes.plain(name), nodes.caller(name)

    async def connect(self):
        assert await self._caller("SADIK.USE", self.bucket) == OK
        return self

    async def send(self, *requests):
        if not self.interface.startswith("redis"):
            return [await self._call(request) for request in requests]
        replies = await self._caller.pipeline([*map(self._words, requests)])
        return [
            self._found(reply[0], [(row[0], row[2]) for row in reply[1]])
            if isinstance(reply, list)
            else reply
            for reply in replies
        ]

    def _words(self, request):
        key, context, value, ttl_ms, quorum, timeout_ms = request
        name = "GET" if context is None else "DEL" if value is None else "PUT"
        timeout_ms = timeout_ms or 5000 * (self.interface != "redis")
        options = {"TTL_MS": ttl_ms, "R" if name == "GET" else "W": quorum, "TIMEOUT_MS": timeout_ms}
        words = [word for word in (key, context, value) if word is not None]
        return [f"SADIK.{name}", *words, *(word for pair in options.items() if pair[1] for word in pair)]

    def _found(self, context, siblings):
        now_ms = self._node.store.clock.wall_ms()
        ttls = [0 if at_ms < 0 else round((at_ms - now_ms) / UNIT_MS) for _, at_ms in siblings]
        return context, [value for value, _ in siblings], ttls

    async def _call(self, request):
        bucket, (key, context, value) = self.bucket.encode(), (text and text.encode() for text in request[:3])
        context, node = context or b"", self._node
        options = {"r" if request.context is None else "w": request.quorum, "timeout_ms": request.timeout_ms}
        try:
            if request.context is None and self.interface == "embedded":
                values, context = await node.get(key, bucket=bucket, **options)
                return context.decode(), [value.decode() for value in values], None
            if request.context is None:
                outcome = await self._http.read(bucket, key, RequestOptions(**options))
                siblings, context = outcome.siblings, outcome.context
                return self._found(
                    context.decode(), [(s.payload.decode(), s.expires_at_ms) for s in siblings]
                )
            if self.interface == "http":
                chosen = RequestOptions(ttl_ms=request.ttl_ms, **options)
                reply = await self._http.write(
                    bucket, key, value, context=context, metadata=b"", options=chosen
                )
                context = reply.context
            elif value is None:
                context = await node.delete(key, context, bucket=bucket, **options)
            else:
                context = await node.put(key, value, context, bucket=bucket, ttl_ms=request.ttl_ms, **options)
        except SadikError as error:
            return Error(str(error))
        return context and context.decode()


@asynccontextmanager
async def with_buckets(size, buckets=BUCKETS):
    async with serving(size, "plain") as nodes:
        for name, properties in buckets.items():
            nodes.node("n1").buckets.set_properties(name.encode(), properties)
        await nodes.pass_s(3)
        yield nodes


class Key:
    """The model of one key. A context covers the writes up to its number."""

    def __init__(self, properties):
        self.properties, self.writes, self.siblings, self.contexts = properties, 0, [], {"": 0}

    def check(self, request, outcome):
        if request.context is None:
            context, values, ttls = outcome
            assert values == [value for _, value, _ in self.siblings]
            assert ttls in (None, [ttl_ms // UNIT_MS for *_, ttl_ms in self.siblings])
            self.contexts[context] = self.writes
            return
        kept = [sibling for sibling in self.siblings if sibling[0] > self.contexts[request.context]]
        if len(kept) >= self.properties.siblings_max:
            assert "more than 2 siblings" in outcome.text
            return
        assert isinstance(outcome, type(None) if kept else str), outcome
        self.writes += 1
        written = [(self.writes, request.value, request.ttl_ms or self.properties.ttl_ms or 0)]
        self.siblings = written * (request.value is not None) + kept * (not self.properties.lww)
        if outcome:
            self.contexts[outcome] = self.writes


@pytest.mark.parametrize(("size", "seed"), [(1, 1), (3, 2), (5, 3), (5, 4)])
@in_virtual_time
async def test_concurrent_clients_of_several_buckets_get_the_answers_of_a_model(size, seed):
    rng, numbers = random.Random(seed), count()
    names = [f"{{{number}}}key" for number in range(16)]
    model = {(bucket, name): Key(BUCKETS[bucket]) for bucket, name in product(BUCKETS, names)}

    def draw(client, name):
        key, dice = model[client.bucket, name], rng.random()
        if dice < 0.4:
            return Request(name)
        context = rng.choice([*key.contexts][-3:])
        # Tombstones count as siblings, which the model leaves out.
        if dice < 0.5 and client.bucket != "narrow":
            return Request(name, context)
        has_ttl = client.interface != "redis" and rng.random() < 0.3
        return Request(
            name, context, f"value {next(numbers)}", rng.choice([1, 3]) * UNIT_MS if has_ttl else None
        )

    async def work(client, own):
        requests = [draw(client, rng.choice(own)) for _ in range(rng.choice([1, 1, 2, 5]))]
        for request, outcome in zip(requests, await client.send(*requests), strict=True):
            model[client.bucket, request.key].check(request, outcome)

    async with with_buckets(size) as nodes:
        combinations = product(BUCKETS, INTERFACES, [nodes.names[0], nodes.names[-1]])
        clients = [await Client(nodes, name, bucket, way).connect() for bucket, way, name in combinations]
        for _ in range(20):
            free = {bucket: rng.sample(names, len(names)) for bucket in BUCKETS}
            rng.shuffle(clients)
            await asyncio.gather(*(work(c, [free[c.bucket].pop() for _ in range(2)]) for c in clients))
            await nodes.pass_s(0.01)


@pytest.mark.parametrize("interface", INTERFACES[1:])
@in_virtual_time
async def test_concurrent_requests_keep_their_own_quorums_and_timeouts(interface):
    async def timed(client, request):
        (outcome,) = await client.send(request)
        if isinstance(outcome, Error):
            assert ("may have been applied" in outcome.text) == (request.value is not None), outcome
        return isinstance(outcome, Error), round(nodes.loop.time() - began_s, 1)

    async with with_buckets(3, {"all": BucketProperties(r=3, w=3), "two": BucketProperties()}) as nodes:
        cases = [*product(["all", "two"], [None, 2, 3], [200, 400], [(), ("", "value")])]
        clients = [await Client(nodes, "n1", bucket, interface).connect() for bucket, *_ in cases]
        requests = [Request(f"{at}", *c[3], quorum=c[1], timeout_ms=c[2]) for at, c in enumerate(cases)]
        nodes.cut("n3")
        began_s = nodes.loop.time()
        for (bucket, quorum, timeout_ms, _), (has_failed, took_s) in zip(
            cases, await asyncio.gather(*map(timed, clients, requests, strict=False)), strict=True
        ):
            assert has_failed == ((quorum or {"all": 3, "two": 2}[bucket]) == 3)
            assert took_s == pytest.approx(has_failed * timeout_ms / 1000, abs=0.11)


@pytest.mark.parametrize("interface", INTERFACES[:3])
@in_virtual_time
async def test_each_bucket_counts_its_own_hits_and_misses(interface):
    async with with_buckets(1) as nodes:
        clients = [await Client(nodes, "n1", bucket, interface).connect() for bucket in BUCKETS]
        requests = [Request("key", "", "value"), Request("missing"), *[Request("key")] * len(clients)]
        await asyncio.gather(*(client.send(*requests[: 2 + at]) for at, client in enumerate(clients)))
        buckets = [nodes.node("n1").buckets.get(name.encode()) for name in BUCKETS]
        assert [(bucket.hits, bucket.misses) for bucket in buckets] == [(0, 1), (1, 1), (2, 1), (3, 1)]


@pytest.mark.parametrize("interface", INTERFACES[1:])
@in_virtual_time
async def test_turn_with_more_bytes_than_fit_in_one_batch_answers_each_client(interface):
    async with with_buckets(1) as nodes:
        clients = [await Client(nodes, "n1", "plain", interface).connect() for _ in range(60)]
        values = [f"{at:05}" * 10_000 for at in range(len(clients))]
        works = (c.send(Request(v[:5], "", v), Request(v[:5])) for c, v in zip(clients, values, strict=True))
        assert [read[1] for _, read in await asyncio.gather(*works)] == [[value] for value in values]


@pytest.mark.parametrize("interface", INTERFACES)
@in_virtual_time
async def test_each_put_of_a_batch_goes_to_the_replica_that_answered_its_get(interface):
    """The put's new context names its coordinator. A replica coordinates the puts of its own clients."""
    async with with_buckets(5, {"two": BucketProperties(n=2), "three": BucketProperties()}) as nodes:
        clients, requests, expected = [], [], []
        for number, (bucket, n) in product(range(16), [("two", 2), ("three", 3)]):
            key = f"key{number}"
            primaries = nodes.preference(key.encode(), bucket.encode())[:n]
            reader = await Client(nodes, primaries[number % n], bucket, "embedded").connect()
            _, (context, *_) = await reader.send(Request(key, "", "old"), Request(key))
            clients.append(await Client(nodes, "n1", bucket, interface).connect())
            requests.append(Request(key, context, "new"))
            expected.append(node_hint("n1" if "n1" in primaries else primaries[number % n]))
        for size in (2, 3, 5, 8, 14):
            outcomes = await asyncio.gather(*map(Client.send, clients[:size], requests, strict=False))
            assert [decode_hint(context.encode()) for (context,) in outcomes] == expected[:size]
            del clients[:size], requests[:size], expected[:size]


@pytest.mark.parametrize("interface", INTERFACES[:2])
@in_virtual_time
async def test_a_put_in_a_pipeline_keeps_its_order_whichever_replica_its_context_names(interface):
    async with with_buckets(5, {}) as nodes:
        for key in (f"key{number}" for number in range(4)):
            *primaries, entry = nodes.preference(key.encode(), b"plain")[:4]
            client = await Client(nodes, entry, "plain", interface).connect()
            for name in primaries:
                reader = await Client(nodes, name, "plain", "embedded").connect()
                _, (context, *_) = await reader.send(Request(key, "", "old"), Request(key))
                _, (_, values, _) = await client.send(Request(key, context, name), Request(key))
                assert values == [name]


@pytest.mark.parametrize("interface", INTERFACES)
@in_virtual_time
async def test_the_puts_of_a_turn_share_their_writes(interface):
    async with with_buckets(1) as nodes:
        clients = [
            await Client(nodes, "n1", bucket, interface).connect() for bucket in sorted([*BUCKETS] * 10)
        ]
        engine, counts = nodes.node("n1").engine, []
        write = engine.write_batch
        engine.write_batch = lambda count, *rest: counts.append(count) or write(count, *rest)
        await asyncio.gather(*(c.send(Request(f"{at}", "", "value")) for at, c in enumerate(clients)))
        assert (sum(counts), len(counts) <= 2 * len(BUCKETS)) == (len(clients), True)


@pytest.mark.parametrize("interface", INTERFACES)
@in_virtual_time
async def test_a_counter_reads_as_its_sum_and_a_collection_refuses_gets_and_puts(interface):
    async with with_buckets(1, {}) as nodes:
        client, caller = await Client(nodes, "n1", "0", interface).connect(), nodes.caller("n1")
        await done(caller, [("INCRBY", "counter", 5), ("HSET", "hash", "a", 1)])
        (context, values, _), refusal = await client.send(Request("counter"), Request("hash", "", "value"))
        assert (values, type(refusal)) == (["5"], Error)
        await client.send(Request("counter", context, "text"))
        assert await caller.pipeline([("GET", "counter"), ("HGET", "hash", "a")]) == ["text", "1"]
        assert isinstance((await caller.run("multi", [("SADIK.PUT", "hash", "", "value")]))[0], Error)


@pytest.mark.parametrize("interface", INTERFACES)
@in_virtual_time
async def test_a_put_survives_a_flush_that_only_its_context_knows_of(interface):
    async with with_buckets(3, {}) as nodes:
        reader, writer = [await Client(nodes, name, "0", interface).connect() for name in ("n1", "n2")]
        await writer.send(Request("key", "", "flushed"))
        ahead = (nodes.node("n1").store.clock.wall_ms() + 200) << TIMESTAMP_LOGIC_BITS
        nodes.cut("n1")
        nodes.node("n1").buckets.advance_flushed_at(b"0", ahead)
        ((context, *_),) = await reader.send(Request("key", quorum=1))
        await writer.send(Request("key", context, "kept"))
        await nodes.heal()
        await nodes.pass_s(3)
        assert (await writer.send(Request("key")))[0][1] == ["kept"]


@pytest.mark.parametrize("size", [1, 4])
@in_virtual_time
async def test_gets_and_puts_with_options_have_their_events_and_invalidations(size):
    async with with_buckets(size, {}) as nodes:
        await nodes.pass_messages()
        reader, writer, listener = (nodes.caller(name) for name in (nodes.names[-1], "n1", "n1"))
        keys = [f"key{number}" for number in range(8)]
        await done(reader, [("HELLO", 3), ("CLIENT", "TRACKING", "on")])
        await done(reader, [("SADIK.GET", key, "R", 1) for key in keys])
        await done(writer, [("SADIK.PUT", key, "", "first", "W", 1) for key in keys])
        assert sorted(key for _, some in await reader.drain(1) for key in some) == keys
        await done(listener, [("CONFIG", "SET", "notify-keyspace-events", "E$")])
        await done(listener, [("PSUBSCRIBE", "__keyevent*")])
        await nodes.pass_s(3)
        await done(writer, [("SADIK.PUT", key, "", "second", "W", 1) for key in keys])
        assert sorted(message[-1] for message in await listener.drain(1)) == keys


def stage_of(*, deadline_ns=0, is_ordered=False, from_node=False, tracker=None):
    session, job = Session.of_http(b"0"), Job(None, [], [b"key"])
    session.from_node, session.tracker = from_node, tracker
    job.operation = columns.CONTEXT_GET, b"", None
    pipeline = Pipeline(session, ReplyBudget(0, None), id, 0)
    pipeline.is_ordered, pipeline.deadline_ns = is_ordered, deadline_ns
    return pipeline, {None: [job]}


def idle_server():
    server = Mock()
    server.node.events.has_command_events = server.node.buckets.is_strong.return_value = False
    server.node.batches.deadline_ns.return_value = 500
    return server


@pytest.mark.parametrize("reason", ["is_ordered", "from_node", "tracker"])
def test_a_stage_that_is_ordered_forwarded_or_tracked_runs_in_its_handlers(reason):
    server, (pipeline, stage) = idle_server(), stage_of(**{reason: True})
    batches = ContextBatches(server, Mock())
    assert not batches.add(pipeline, stage)
    batches.submit()
    assert (pipeline.open, stage[None][0].operation, server.node.batches.submit.called) == (0, None, False)


@pytest.mark.parametrize(("deadlines_ns", "shared_ns"), [([100, 0, 200], 500), ([100, 300, 200], 300)])
def test_a_request_near_its_deadline_does_not_shorten_the_time_of_its_batch(deadlines_ns, shared_ns):
    server, stages = idle_server(), [stage_of(deadline_ns=deadline_ns) for deadline_ns in deadlines_ns]
    batches = ContextBatches(server, Mock())
    assert all(batches.add(*stage) for stage in stages)
    batches.submit()
    assert [call.args[-1] for call in server.node.batches.submit.mock_calls] == [shared_ns]
    assert [pipeline.deadline_ns for pipeline, _ in stages] == [
        deadline_ns or 500 for deadline_ns in deadlines_ns
    ]
