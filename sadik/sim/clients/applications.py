"""Sample applications that run as workloads of a testbed (``sim/testbed.py``).

Each counts the anomalies that eventual consistency causes it: lost writes, and ids, jobs or locks that two
clients both got.
"""

from __future__ import annotations

import asyncio
import random
from abc import ABC, abstractmethod
from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import count
from typing import Final

from sadik.client.key_requests import read_reply
from sadik.sim.clients.replies import outcome_of
from sadik.sim.load import Client, Lag
from sadik.sim.measurements import Load
from sadik.sim.runtime.loop import SimulationError
from sadik.sim.traffic import KeyChoice

_CART_ITEMS: Final = 50
"""After this many items a customer takes a new cart."""
_HOLD_S: Final = 0.1
_LEASE_MS: Final = 5000


@dataclass(slots=True)
class AuditedLoad(Load):
    """A load with the anomalies that its application has seen.

    Attributes:
        acknowledged, lost: The writes that must survive, and those of them that are missing at the end.
        given, doubled: The ids, jobs or locks that clients got, and those that another client also had.
    """

    acknowledged: int = 0
    lost: int = 0
    given: int = 0
    doubled: int = 0


class Application(ABC):
    """A client action that records its replies for the audit. All clients of a run share one instance."""

    def __init__(self, keys: KeyChoice) -> None:
        self._keys = keys

    @abstractmethod
    async def __call__(self, client: Client, rng: random.Random) -> None: ...

    @abstractmethod
    async def audit(self, client: Client, load: AuditedLoad) -> None:
        """Count the anomalies, once all faults are over and the replicas agree."""


def _now_s() -> float:
    return asyncio.get_running_loop().time()


def _lag(missed_s: Iterable[float], sent_s: float) -> Lag:
    """Return how many acknowledged writes a read missed, and the age of the oldest in ms.

    ``missed_s`` has the acknowledgement times of the writes that the read lacks.
    """
    earlier = [acked_s for acked_s in missed_s if acked_s < sent_s]
    return len(earlier), 1000 * (sent_s - min(earlier, default=sent_s))


async def _last_reply(client: Client, command: bytes, key: bytes, *more: bytes) -> object:
    reply = await client.ask(key, command, key, *more)
    if reason := outcome_of(reply)[1]:
        raise SimulationError(f"the audit cannot read {key!r}: {reason}")
    return reply


class Carts(Application):
    """Dynamo's shopping cart: read all siblings, and half the time write their union plus a new item."""

    def __init__(self, keys: KeyChoice) -> None:
        super().__init__(keys)
        self._tried: Counter[int] = Counter()
        self._added_s: dict[bytes, dict[bytes, float]] = defaultdict(dict)

    async def __call__(self, client: Client, rng: random.Random) -> None:
        customer, adds, sent_s = self._keys(rng), rng.random() < 0.5, _now_s()
        cart, number = divmod(self._tried[customer], _CART_ITEMS)
        key, item = b"cart:%d:%d" % (customer, cart), b"%d" % number
        self._tried[customer] += adds
        added_s = self._added_s[key]

        def lag(reply: object) -> Lag:
            return _lag((added_s[missing] for missing in added_s.keys() - _items(reply)), sent_s)

        reply = await client.ask(key, b"SADIK.GET", key, lag=lag)
        if adds and outcome_of(reply)[0] == "done":
            items, context = b" ".join(sorted({*_items(reply), item})), read_reply(reply).context
            if outcome_of(await client.ask(key, b"SADIK.PUT", key, context, items))[0] == "done":
                added_s[item] = _now_s()

    async def audit(self, client: Client, load: AuditedLoad) -> None:
        for key, added in self._added_s.items():
            load.acknowledged += len(added)
            load.lost += len(added.keys() - _items(await _last_reply(client, b"SADIK.GET", key)))


def _items(reply: object) -> set[bytes]:
    return {item for sibling in read_reply(reply).siblings for item in sibling.value.split()}


class Counters(Application):
    """Half of the requests are GET. The others are INCR, whose replies a program may use as unique ids."""

    def __init__(self, keys: KeyChoice) -> None:
        super().__init__(keys)
        self._counted_s: dict[bytes, list[float]] = defaultdict(list)
        self._ids: set[tuple[bytes, int]] = set()

    async def __call__(self, client: Client, rng: random.Random) -> None:
        key, sent_s = b"counter:%d" % self._keys(rng), _now_s()
        counted_s = self._counted_s[key]
        if rng.random() < 0.5:
            await client.ask(key, b"GET", key, lag=lambda reply: _lag(counted_s[_number(reply) :], sent_s))
        elif isinstance(number := await client.ask(key, b"INCR", key), int):
            counted_s.append(_now_s())
            self._ids.add((key, number))

    async def audit(self, client: Client, load: AuditedLoad) -> None:
        for key, counted in self._counted_s.items():
            load.acknowledged += len(counted)
            load.lost += max(0, len(counted) - _number(await _last_reply(client, b"GET", key)))
        load.given, load.doubled = load.acknowledged, load.acknowledged - len(self._ids)


def _number(reply: object) -> int:
    return int(reply) if isinstance(reply, bytes) else 0


class Queues(Application):
    """Half of the requests are RPUSH of a new job, and the others are LPOP."""

    def __init__(self, keys: KeyChoice) -> None:
        super().__init__(keys)
        self._jobs = count()
        self._pushed: dict[bytes, set[bytes]] = defaultdict(set)
        self._popped: Counter[bytes] = Counter()

    async def __call__(self, client: Client, rng: random.Random) -> None:
        key, job = b"queue:%d" % self._keys(rng), b"job %d" % next(self._jobs)
        if rng.random() < 0.5:
            if isinstance(await client.ask(key, b"RPUSH", key, job), int):
                self._pushed[key].add(job)
        elif isinstance(popped := await client.ask(key, b"LPOP", key), bytes):
            self._popped[popped] += 1

    async def audit(self, client: Client, load: AuditedLoad) -> None:
        for key, pushed in self._pushed.items():
            left = await _last_reply(client, b"LRANGE", key, b"0", b"-1")
            assert isinstance(left, list)
            load.acknowledged += len(pushed)
            load.lost += len(pushed.difference(left, self._popped))
        load.given, load.doubled = self._popped.total(), self._popped.total() - len(self._popped)


class Locks(Application):
    """A client tries SET NX with a lease. If it gets the lock, it holds it for a moment, and deletes it."""

    def __init__(self, keys: KeyChoice) -> None:
        super().__init__(keys)
        self._holders: Counter[bytes] = Counter()
        self._given = self._doubled = 0

    async def __call__(self, client: Client, rng: random.Random) -> None:
        key, sent_s = b"lock:%d" % self._keys(rng), _now_s()
        reply = await client.ask(key, b"SET", key, b"held", b"NX", b"PX", b"%d" % _LEASE_MS)
        # A careful client does not use a lease if half of it has already elapsed.
        if reply is None or outcome_of(reply)[0] != "done" or _now_s() - sent_s > _LEASE_MS / 2000:
            return
        self._given += 1
        self._doubled += self._holders[key] > 0
        self._holders[key] += 1
        await asyncio.sleep(_HOLD_S)
        self._holders[key] -= 1
        await client.ask(key, b"DEL", key)

    async def audit(self, client: Client, load: AuditedLoad) -> None:
        load.given, load.doubled = self._given, self._doubled


APPLICATIONS: Final[dict[str, type[Application]]] = {
    "carts": Carts,
    "counters": Counters,
    "queues": Queues,
    "locks": Locks,
}
