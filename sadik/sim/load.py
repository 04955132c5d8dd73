"""The clients of a ``Testbed``, which measure the latency and staleness of their requests.

The load is open-loop, which avoids coordinated omission: requests are due at times that do not depend on the
replies, and each is sent when it is due. A connection has one request at a time, so a client whose connection
is busy borrows another one from a pool. The results are the classes of ``measurements.py``.
"""

from __future__ import annotations

import asyncio
import random
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from copy import copy
from itertools import count
from typing import Final

import numpy as np

from sadik.api.resp.commands.table import COMMANDS
from sadik.causality.context import decode_hint
from sadik.client.answers import Reply
from sadik.client.connection import Connection, Handshake, Lost, NotReached
from sadik.client.key_requests import read_reply
from sadik.client.limits import Limits
from sadik.client.replies import ErrorReply, encode
from sadik.kernels import digest
from sadik.settings import Address
from sadik.sim.clients.replies import outcome_of, wait_for_reply
from sadik.sim.clients.routed_client import RoutedClient, RoutedRequest
from sadik.sim.clients.write_ledger import Ledger as Ledger
from sadik.sim.history import History, Kind, Operation, Seen
from sadik.sim.measurements import Answers, Load, Sample
from sadik.sim.policy import Policy
from sadik.sim.records.recording import key_in
from sadik.sim.runtime.loop import SimulationError, VirtualLoop
from sadik.sim.runtime.outside import true_ms

TIMEOUT_S: Final = 10.0
"""A client gives up on a request after this time. Nodes time out sooner."""
_LIMITS: Final = Limits(connect_timeout_ms=10_000)
_FILL_KEYS: Final = 200
_POOL_FACTOR: Final = 2
"""A new pool has this many clients for each request that arrives while one connection opens."""
_SPARES_MAX: Final = 2000


Lag = tuple[int, float]
"""The number of acknowledged writes that a read has missed, and the age of the oldest one in ms."""


class Journal:
    """Writes the requests of one client into a history.

    Args:
        free: Numbers that no client of the history has yet.
    """

    def __init__(self, history: History, client: int, free: Iterator[int] | None = None) -> None:
        self._history = history
        self._client = client
        self._unused_numbers = free or count(client + 1)
        self._writes = 0

    def another(self) -> Journal:
        """The journal of a further connection. In a history, a client has one request at a time."""
        return Journal(self._history, next(self._unused_numbers), self._unused_numbers)

    def ask(self, key: bytes, kind: Kind, node: str, now_ms: float, value: bytes | None) -> Operation:
        """Record a request that is sent now."""
        self._writes += kind != "read"
        operations = self._history.operations
        operation = Operation(
            len(operations), self._client, self._client, self._writes, key, kind, node, now_ms
        )
        operation.value = value
        operations.append(operation)
        return operation

    def answered(self, operation: Operation, reply: object, now_ms: float) -> None:
        """Record the reply to a request, or its loss."""
        operation.end_ms = now_ms
        operation.outcome, operation.reason = outcome_of(reply)
        if operation.outcome != "done" or operation.kind != "read":
            return
        if isinstance(reply, list):
            shown = read_reply(reply)
            operation.values = tuple(Seen(sibling.value) for sibling in shown.siblings)
            operation.context = shown.context
        else:
            operation.newest_only = True
            operation.values = (Seen(reply),) if isinstance(reply, bytes) else ()


class Client:
    """A client that measures its requests. It moves on to the next node if one does not answer.

    Args:
        addresses: The addresses of the nodes, the nearest first.
        routed: Routes and retries the requests, if the client knows the layout.
        nodes: Names of nodes by their hosts.
        policy: Decides when to resolve siblings.
        journal: Gets each read and write, if the run is recorded.
    """

    def __init__(
        self,
        loop: VirtualLoop,
        addresses: Sequence[Address],
        bucket: bytes,
        ledger: Ledger,
        measured: Load,
        *,
        routed: RoutedClient | None = None,
        nodes: Mapping[str, str] | None = None,
        policy: Policy | None = None,
        journal: Journal | None = None,
    ) -> None:
        self._loop = loop
        self._addresses = list(addresses)
        self._bucket = bucket
        self._ledger = ledger
        self._measured = measured
        self._routed = routed
        self._journal = journal
        self._nodes = nodes or {}
        self._policy = policy
        self._last_node = ""
        self._began_s = loop.now_s
        self._connections: dict[Address, Connection] = {}

    @property
    def address(self) -> Address:
        """The node or balancer that the client asks first."""
        return self._addresses[0]

    def twin(self) -> Client:
        """Copy this client. The copy shares its policy and routing, and has no connections of its own yet."""
        twin = copy(self)
        twin._addresses, twin._connections = list(self._addresses), {}
        twin._journal = None if self._journal is None else self._journal.another()
        return twin

    async def run(
        self,
        act: Act,
        per_s: float,
        until_s: float,
        rng: random.Random,
        rate: Rate | None = None,
        pool: Pool | None = None,
    ) -> None:
        """Call ``act`` at Poisson times, ``per_s`` times per second on average. ``rate`` scales that down.

        No call waits for an earlier one.

        Args:
            pool: The pool of this client. It lends another client while this one is busy.
        """
        lender = pool or Pool([self])
        acts: deque[asyncio.Future[None]] = deque()

        async def act_once(chances: Chances) -> None:
            client = lender.take(self)
            await act(client, chances)
            lender.give(client)

        due_s = self._began_s = self._loop.now_s
        while (due_s := due_s + rng.expovariate(per_s)) < until_s:
            if rate is not None and rng.random() >= rate(due_s - self._began_s):
                continue
            if due_s > self._loop.now_s:
                await asyncio.sleep(due_s - self._loop.now_s)
            # With a shared generator, the order of the answers would change what later acts draw.
            acts.append(asyncio.ensure_future(act_once(random.Random(rng.getrandbits(64)))))
            while acts[0].done():
                acts.popleft().result()
        await asyncio.gather(*acts)

    async def get(self, key: bytes) -> bytes | None:
        """Send GET. Returns None if the key is absent or the request fails."""
        latest_s, began_s = self._ledger.latest_s(key), self._loop.now_s
        reply = await self._exchange(key, b"GET", key)
        values = [reply] if isinstance(reply, bytes) else []
        self._record_sample(self._measured.reads, reply, began_s, self._lag(key, values, latest_s, began_s))
        return values[0] if values else None

    def _lag(self, key: bytes, values: Sequence[bytes], latest_s: float, sent_s: float) -> Lag | None:
        if key in self._ledger.untracked:
            return None
        values = values or self._ledger.deletes(key)
        return self._ledger.lag(key, values, sent_s) if self._ledger.is_stale(values, latest_s) else (0, 0.0)

    async def set(self, key: bytes, bytes_min: int = 100) -> bool:
        """Send SET with a unique value. Returns whether it was acknowledged."""
        return await self._write(key, bytes_min, lambda value: (b"SET", key, value))

    async def swap(self, key: bytes, bytes_min: int = 100) -> bool:
        """Send SET with GET, which first reads the replicas. Returns whether it was acknowledged."""
        return await self._write(key, bytes_min, lambda value: (b"SET", key, value, b"GET"))

    async def delete(self, key: bytes) -> bool:
        """Send DEL. Returns whether it was acknowledged."""
        return await self._send_write(key, self._ledger.begin_delete(key), (b"DEL", key))

    async def fill(self, keys: Sequence[bytes], bytes_min: int = 100) -> None:
        """Write initial values with MSET. These requests are not measured.

        Raises:
            SimulationError: A node refuses, or does not answer.
        """
        for first in range(0, len(keys), _FILL_KEYS):
            sent_s = self._loop.now_s
            written = {key: self._ledger.begin(bytes_min) for key in keys[first : first + _FILL_KEYS]}
            words = [word for key, (_, value) in written.items() for word in (key, value)]
            reply = await self._exchange(keys[first], b"MSET", *words)
            if isinstance(reply, ErrorReply | Lost):
                raise SimulationError(f"cannot write the initial keys: {reply}")
            for key, (number, _) in written.items():
                self._ledger.acknowledge(number, key, sent_s, self._loop.now_s)

    async def read(self, key: bytes) -> Reply | None:
        """Send SADIK.GET. Returns the siblings and their context for ``put``; None on failure."""
        latest_s, began_s = self._ledger.latest_s(key), self._loop.now_s

        def lag(reply: object) -> Lag | None:
            return self._lag(
                key, [sibling.value for sibling in read_reply(reply).siblings], latest_s, began_s
            )

        if isinstance(reply := await self.ask(key, b"SADIK.GET", key, lag=lag), ErrorReply | Lost):
            return None
        shown = read_reply(reply)
        if len(shown.siblings) > 1 and self._policy is not None and self._policy.resolves(shown.siblings):
            await self.put(key, shown.context, max(len(sibling.value) for sibling in shown.siblings))
        return shown

    async def put(self, key: bytes, context: bytes, bytes_min: int = 100) -> bool:
        """Send SADIK.PUT with the context of a read. Returns whether it was acknowledged."""
        return await self._write(key, bytes_min, lambda value: (b"SADIK.PUT", key, context, value))

    async def _write(self, key: bytes, bytes_min: int, words: Callable[[bytes], tuple[bytes, ...]]) -> bool:
        number, value = self._ledger.begin(bytes_min)
        return await self._send_write(key, number, words(value))

    async def _send_write(self, key: bytes, number: int, words: Sequence[bytes]) -> bool:
        began_s = self._loop.now_s
        reply = await self._exchange(key, *words)
        done = self._record_sample(self._measured.writes, reply, began_s)
        if done:
            self._ledger.acknowledge(number, key, began_s, self._loop.now_s)
        return done

    def _record_sample(self, answers: Answers, reply: object, began_s: float, lag: Lag | None = None) -> bool:
        """Count a request; returns whether it was done."""
        due_s, time_ms = began_s - self._began_s, (self._loop.now_s - began_s) * 1000
        if isinstance(reply, ErrorReply | Lost):
            answers.note(Sample(due_s, self._last_node, None, cause=outcome_of(reply)[1]))
            return False
        is_judged = lag is not None or answers is self._measured.writes
        answers.note(Sample(due_s, self._last_node, time_ms, *(lag or (0, 0.0)), is_judged))
        return True

    async def ask(
        self, key: bytes, *words: bytes, lag: Callable[[object], Lag | None] | None = None
    ) -> object:
        """Send any command about a key, and measure it. Returns its reply, an ``ErrorReply``, or ``Lost``.

        Args:
            lag: Judges whether a reply is stale. Without it, staleness is not measured.
        """
        answers = self._begin_commands([words])
        began_s, reply = self._loop.now_s, await self._exchange(key, *words)
        is_done = not isinstance(reply, ErrorReply | Lost)
        self._record_sample(answers, reply, began_s, lag(reply) if lag and is_done else None)
        if is_done and words[0] == b"SADIK.GET":
            seen = len(read_reply(reply).siblings)
            answers.siblings[seen] = answers.siblings.get(seen, 0) + 1
        return reply

    async def transact(self, key: bytes, commands: Sequence[Sequence[bytes]]) -> object:
        """Send commands between MULTI and EXEC, and measure them as one request. Returns as ``ask``."""
        answers = self._begin_commands(commands)
        began_s, reply = self._loop.now_s, await self._exchange(key, b"EXEC", after=[[b"MULTI"], *commands])
        self._record_sample(answers, reply, began_s)
        return reply

    def _begin_commands(self, commands: Sequence[Sequence[bytes]]) -> Answers:
        """Mark the keys that arbitrary commands write as untracked. Returns the read or write statistics."""
        writes = [words for words in commands if not _is_read(words)]
        for words in writes:
            if (command := COMMANDS.get(words[0].lower())) and command.arity_fits(len(words)):
                self._ledger.untracked.update(command.keys_in(list(words)))
        return self._measured.writes if writes else self._measured.reads

    async def _exchange(self, key: bytes, *words: bytes, after: Sequence[Sequence[bytes]] = ()) -> object:
        address, sent_s = self.address, self._loop.now_s
        node = self._nodes.get(address.host, address.host)
        operations = self._record_operations(node, words)
        if self._routed is None:
            reply = await self._send(address, *words, after=after)
            if self._policy is not None:
                self._policy.answered(node, (self._loop.now_s - sent_s) * 1000)
            if isinstance(reply, Lost):
                self._addresses.append(self._addresses.pop(0))
        else:
            key_digest = digest.address_digest(self._bucket, key)
            request = RoutedRequest(key_digest, encode(words), writes=not _is_read(words), key=key)
            if words[0] == b"SADIK.PUT" and words[2]:
                request.hint = decode_hint(words[2])
            if after:
                request.send = lambda replica: self._send(replica, *words, after=after)
            address, reply = await self._routed.exchange(request)
            node = self._nodes[address.host]
        self._last_node = node
        if self._journal is not None:
            for operation in operations:
                operation.node = node
                self._journal.answered(operation, reply, true_ms(self._loop))
        return reply

    def _record_operations(self, node: str, words: Sequence[bytes]) -> list[Operation]:
        """Record the reads and writes of a command in the journal, and return them."""
        if self._journal is None:
            return []
        asked: list[tuple[bytes, Kind, bytes | None]] = []
        match words:
            case (b"GET" | b"SADIK.GET", key):
                asked = [(key, "read", None)]
            case (b"SADIK.PUT", key, _, value):
                asked = [(key, "write", value)]
            case (b"DEL", key):
                asked = [(key, "blind_delete", None)]
            case (b"SET", key, value, b"GET"):
                asked = [(key, "blind", value)]
            case (b"SET", _, _) | (b"MSET", *_):
                asked = [(key, "blind", value) for key, value in zip(words[1::2], words[2::2], strict=False)]
        now_ms = true_ms(self._loop)
        operations = [
            self._journal.ask(key_in(self._bucket, key), kind, node, now_ms, value)
            for key, kind, value in asked
        ]
        if operations and operations[0].kind == "write":
            operations[0].context_given = words[2]
        return operations

    async def open(self) -> None:
        """Connect to the nodes that will be asked, where that is possible."""
        await (self._connect(self.address) if self._routed is None else self._routed.connect())

    async def _send(self, address: Address, *words: bytes, after: Sequence[Sequence[bytes]] = ()) -> object:
        connection = await self._connect(address)
        if isinstance(connection, Lost):
            return connection
        for earlier in after:
            connection.ask(encode(earlier))
        return await wait_for_reply(connection, connection.ask(encode(words)), TIMEOUT_S)

    async def _connect(self, address: Address) -> Connection | Lost:
        connection = self._connections.get(address)
        if connection is None or connection.closed:
            greeting = Handshake(self._bucket, None)
            try:
                connection = await Connection.open(address, greeting, _LIMITS, lambda closed: None)
            except NotReached as error:
                return Lost(str(error), sent=False)
            self._connections[address] = connection
        return connection


def _is_read(words: Sequence[bytes]) -> bool:
    command = COMMANDS.get(words[0].lower())
    return command is not None and command.reads


class Pool:
    """Idle clients of one node, as an application keeps them in a pool of connections.

    The pool opens a spare client when it lends its last one. So a request waits for a new connection only in
    a burst, or if the node hangs. That wait counts as latency.
    """

    def __init__(self, clients: Iterable[Client]) -> None:
        self._idle = dict.fromkeys(clients)
        self._spare: asyncio.Future[None] | None = None

    async def open(self, per_s: float) -> None:
        """Connect the clients, and enough spare ones for ``per_s`` requests per second."""
        loop, first = asyncio.get_running_loop(), next(iter(self._idle))
        began_s = loop.time()
        await asyncio.gather(*(client.open() for client in self._idle))
        # If an attempt has timed out, its duration says nothing about the RTT.
        if (took_s := loop.time() - began_s) < TIMEOUT_S:
            wanted = min(int(_POOL_FACTOR * per_s * took_s), _SPARES_MAX)
            await asyncio.gather(*(self._open(first.twin()) for _ in range(wanted - len(self._idle))))

    def take(self, wanted: Client) -> Client:
        """Lend the wanted client if it is idle, and otherwise another one."""
        client = wanted if wanted in self._idle else next(reversed(self._idle), None) or wanted.twin()
        self._idle.pop(client, None)
        if not self._idle and (self._spare is None or self._spare.done()):
            self._spare = asyncio.ensure_future(self._open(wanted.twin()))
        return client

    def give(self, client: Client) -> None:
        """Return a client to the pool."""
        self._idle[client] = None

    async def _open(self, spare: Client) -> None:
        await spare.open()
        self.give(spare)


Chances = random.Random
"""A seeded random generator."""
Act = Callable[[Client, Chances], Awaitable[object]]
"""One action of a client: a request, or several that belong together."""
Rate = Callable[[float], float]
"""A function from the seconds since the load began to a share of the full rate, from 0 to 1."""


class Mixed:
    """A workload of GET and SET on many keys.

    Args:
        reads: Share of reads.
        skew: The exponent of Zipf's law; 0 uses all keys alike.
    """

    def __init__(
        self, *, reads: float = 0.5, keys: int = 1000, skew: float = 0.0, value_bytes: int = 100
    ) -> None:
        self._reads = reads
        self._keys = [b"key %d" % number for number in range(keys)]
        self._weights = np.cumsum(np.arange(1.0, keys + 1) ** -skew).tolist()
        self._value_bytes = value_bytes

    async def __call__(self, client: Client, rng: random.Random) -> None:
        (key,) = rng.choices(self._keys, cum_weights=self._weights)
        if rng.random() < self._reads:
            await client.get(key)
        else:
            await client.set(key, self._value_bytes)
