"""No key or value leaks to a user who may not read it, through any command, message or route.

An owner fills buckets with marked keys and values. A user with random permissions listens in each bucket, and
tries every command and route. Then the user's permissions are revoked, and the owner repeats its workload
with new markers.
"""

from __future__ import annotations

import asyncio
import base64
import json
import random
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

import pytest

from sadik.sim.nodes.cluster import FORMED_S, SimCluster, formed_disks, without_logs
from sadik.sim.nodes.node import HTTP_PORT, RESP_PORT
from sadik.sim.records.trace import EventLog
from sadik.sim.runtime.loop import Process, VirtualLoop, run
from sadik.sim.shape import Shape
from tests.api.http_harness import Answer, Client
from tests.api.leaks import ways
from tests.api.leaks.marks import Bucket, Grants, draw_buckets, draw_grants, has_mark, may_read
from tests.api.leaks.ways import Words, commands
from tests.api.resp_node import command

SECRET, PASSWORD = "the secret of the nodes", "a good password"
OWNER, USER = ("default", SECRET), ("ann", PASSWORD)
JSON = {"Content-Type": "application/json"}


class RecordingConnection:
    """A connection that records all bytes that it receives."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.received = bytearray()
        self.writer = writer
        self._reading = asyncio.create_task(self._read(reader))
        self._turns = 0

    async def _read(self, reader: asyncio.StreamReader) -> None:
        with suppress(ConnectionError):
            while data := await reader.read(1 << 16):
                self.received += data

    async def close(self) -> None:
        self.writer.transport.abort()
        await self._reading

    def send(self, requests: Sequence[Words]) -> None:
        self.writer.write(b"".join(command(*map(str.encode, words)) for words in requests))

    async def ask(self, requests: Sequence[Words]) -> None:
        """Send requests, and wait for all replies."""
        self._turns += 1
        end = f"the end of turn {self._turns}."
        self.send([*requests, ["ECHO", end]])
        async with asyncio.timeout(300):
            while end.encode() not in self.received:
                assert not self._reading.done(), self.received[-300:]
                await asyncio.sleep(0.01)


async def pass_s(seconds: float) -> None:
    await asyncio.wait([asyncio.get_running_loop().create_future()], timeout=seconds)


class Scenario:
    """One owner and one user on a cluster.

    Attributes:
        seen: The bytes that the user received, by channel and by the buckets that its request named.
    """

    def __init__(self, cluster: SimCluster, rng: random.Random) -> None:
        self.rng = rng
        self.hosts = [node.host for node in cluster.nodes.values()]
        self.buckets = draw_buckets(rng)
        self.seen: dict[tuple[str, tuple[str, ...]], list[bytes | bytearray]] = defaultdict(list)
        self._lines: list[RecordingConnection] = []
        self._waits: list[asyncio.Task[None]] = []

    async def connect(self, login: tuple[str, str], bucket: str = "", host: str = "") -> RecordingConnection:
        """The bucket is selected either in the login name or with SADIK.USE."""
        connection = RecordingConnection(
            *await asyncio.open_connection(host or self.rng.choice(self.hosts), RESP_PORT)
        )
        self._lines.append(connection)
        name, password = login
        if bucket and self.rng.random() < 0.5:
            await connection.ask([["AUTH", name, password], ["SADIK.USE", bucket]])
        else:
            await connection.ask([["AUTH", f"{name}~{bucket}" if bucket else name, password]])
        assert connection.received.startswith(b"+OK"), connection.received
        return connection

    async def request(
        self, login: tuple[str, str], method: str, target: str, document: object = None
    ) -> Answer:
        headers = JSON | {"Authorization": f"Basic {base64.b64encode(':'.join(login).encode()).decode()}"}
        body = None if method in ("GET", "DELETE") else json.dumps(document or {}).encode()
        client = Client(*await asyncio.open_connection(self.rng.choice(self.hosts), HTTP_PORT))
        try:
            return await client.request(method, target, headers, body)
        finally:
            client.writer.close()

    async def order(self, method: str, target: str, document: object) -> None:
        """Make a change as the operator, and wait until it has reached all nodes."""
        answer = await self.request(OWNER, method, target, document)
        assert answer.status < 300, answer.body
        await pass_s(0.5)

    async def end(self) -> None:
        await asyncio.gather(*self._waits)
        await asyncio.gather(*(connection.close() for connection in self._lines))

    # The owner.

    async def prepare(self, grants: Grants) -> None:
        await self.order(
            "POST", "/v1/users", {"action": "add", "name": "ann", "password": PASSWORD, **grants}
        )
        for bucket in self.buckets:
            await self.order("PATCH", f"/v1/buckets/{bucket.name}", bucket.properties)
        await self.order("POST", "/v1/layout/stage", {"action": "weight", "node": "n1", "capacity": 3})
        settings = "CONFIG SET notify-keyspace-events KEA | CONFIG SET slowlog-log-slower-than 0"
        await (await self.connect(OWNER)).ask(commands(settings))

    async def work(self, buckets: Sequence[Bucket], age: int) -> None:
        for here in buckets:
            connection = await self.connect(OWNER, here.name)
            await connection.ask(commands("CLIENT SETNAME {mark}" + ways.WORK, mark=here.mark(age)))
            for there in [bucket for bucket in self.buckets if bucket is not here]:
                text = ways.VISITS + ways.COPIES * (there.name.isdigit() and here.name.isdigit())
                await connection.ask(commands(text, here=here.name, there=there.name, mark=there.mark(age)))
            connection.send([["SUBSCRIBE", here.mark(age)]])
        await pass_s(0.5)

    # The user.

    async def listen(self, buckets: Sequence[Bucket]) -> None:
        for bucket in buckets:
            for way, text in ways.LISTENERS.items():
                connection = await self.connect(USER, bucket.name)
                self.seen[way, (bucket.name,)].append(connection.received)
                connection.send(commands(text))
            # The operator subscribes on this connection, and then the user authenticates on it.
            connection = await self.connect(OWNER, bucket.name)
            await connection.ask(commands("HELLO 3 | PSUBSCRIBE * | CLIENT TRACKING ON BCAST"))
            await connection.ask([["AUTH", *USER]])
            self.seen["a second login", (bucket.name,)].append(connection.received)
            self._waits.append(asyncio.create_task(self._wait_over_http(bucket.name)))
        await pass_s(0.5)

    async def _wait_over_http(self, bucket: str) -> None:
        with suppress(TimeoutError):
            answer = await self.request(USER, "POST", f"/v1/lists/{bucket}/jobs?wait_ms=9000", {"pop": 1})
            self.seen["a pop that waits over HTTP", (bucket,)].append(answer.body)

    async def try_commands(self, here: str, host: str = "", *, with_keys: bool) -> None:
        calls = ways.all_calls(with_keys=with_keys)
        way = self.rng.choice(["alone", "in MULTI", "in a script"]) if with_keys else "alone"
        wrap = {
            "alone": lambda call: [call],
            "in MULTI": lambda call: [["MULTI"], ["SADIK.USE", here], call, ["EXEC"]],
            "in a script": lambda call: [[name, ways.SCRIPT, "0", *call] for name in ("EVAL_RO", "EVAL")],
        }[way]
        own = self.rng.choice(self.buckets).name if way == "in MULTI" else here
        connection = await self.connect(USER, own, host)
        self.seen[f"commands {way}", (here, own)].append(connection.received)
        await connection.ask([words for call in calls for words in wrap(call)])

    async def try_routes(self, bucket: str) -> None:
        for method, target in ways.all_requests(bucket):
            answer = await self.request(USER, method, target)
            self.seen[f"{method} {target}", (bucket,)] += answer.body, repr(answer.headers).encode()

    def ways_of(self, mark: str) -> dict[str, bytes]:
        """The channels through which a marker arrived, each with the surrounding bytes. Echoes do not
        count."""
        excerpts = {}
        for (way, named), parts in self.seen.items():
            data = b"\n".join(parts)
            for name in sorted(named, key=len, reverse=True):
                data = data.replace(name.encode(), b"") if name.startswith(mark) else data
            if has_mark(data, mark):
                at = max(data.find(mark.encode()), 0)
                excerpts[way] = data[max(at - 70, 0) : at + 30]
        return excerpts


def play(seed: int) -> None:
    rng, shape = random.Random(seed), Shape(nodes=3)
    disks, loop = formed_disks(shape), VirtualLoop(random.Random(seed))
    loop.now_s += FORMED_S

    async def main() -> None:
        cluster = SimCluster(
            shape, loop, EventLog(loop.time), str(seed), disks=disks, with_http=True, watched=False
        )
        for node in cluster.nodes.values():
            node.config = replace(node.config, secret=SECRET.encode(), insecure=False)
        cluster.start()
        await cluster.wait_until(cluster.is_ready, "all nodes serve", 60)
        clients = run_scenario(Scenario(cluster, rng), is_removed=seed % 2 == 1)
        await loop.spawn(Process("clients", "127.0.9.1"), clients, "story")
        await cluster.stop()

    with without_logs():
        run(main(), lambda: loop)


def leaks(story: Scenario, grants: Grants, age: int) -> dict[str, bytes]:
    unreadable = [bucket for bucket in story.buckets if not may_read(grants, bucket)]
    marks = [bucket.mark(age) for bucket in unreadable]
    # A user who once had access to a bucket knows its name, as does one with access to a bucket whose name
    # extends it.
    known = [bucket.name for bucket in story.buckets if may_read(grants, bucket)]
    marks += [
        bucket.name
        for bucket in unreadable
        if not (age or bucket.name.isdigit() or any(name.startswith(bucket.name) for name in known))
    ]
    return {f"{mark} by {way}": around for mark in marks for way, around in story.ways_of(mark).items()}


async def run_scenario(story: Scenario, *, is_removed: bool) -> None:
    grants = draw_grants(story.rng, story.buckets)
    own = [bucket for bucket in story.buckets if may_read(grants, bucket)]
    unreadable = [bucket for bucket in story.buckets if bucket not in own]
    await story.prepare(grants)
    tried = story.rng.choice(unreadable)
    await story.listen([*own, tried])
    await story.work(story.buckets, age=0)
    await story.try_routes("")
    await story.try_commands(tried.name, with_keys=True)
    await story.try_routes(tried.name)
    (administered,) = [bucket for bucket in own if bucket.name in grants["admin"]]
    for host in story.hosts:
        await story.try_commands(administered.name, host, with_keys=False)
    leaked = leaks(story, grants, 0)
    # The user sees its own bucket through these channels, which proves that they work.
    assert {*ways.LISTENERS, "a second login", "commands alone"} <= {*story.ways_of(administered.mark(0))}

    for bucket in own:
        await (await story.connect(OWNER, bucket.name)).ask([["DEL", "jobs", "due"]])
    await story.listen(own)
    nothing: Grants = {"read": [], "write": [], "admin": []}
    change = {"action": "remove"} if is_removed else {"action": "set", **nothing}
    await story.order("POST", "/v1/users", {"name": "ann", **change})
    await story.work(own, age=1)
    await story.end()
    leaked |= {
        f"{way}, after the right is lost": excerpt for way, excerpt in leaks(story, nothing, 1).items()
    }
    assert not leaked, "\n".join(f"{way}: {around!r}" for way, around in leaked.items())


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(1, 5))
def test_no_mark_reaches_a_user_who_may_not_read_it(seed: int) -> None:
    play(seed)
