"""Trial clients that send SADIK.GET, SADIK.PUT and SADIK.DEL through HTTP, or use the Python client."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable

from sadik import client as library
from sadik.client.connection import Lost
from sadik.errors import SadikError
from sadik.sim.campaign.calls import Call, Word
from sadik.sim.campaign.clients import Client, as_text
from sadik.sim.campaign.trial import Trial
from sadik.sim.clients.http_client import over_http
from sadik.sim.runtime.outside import SeededEntropy


class HttpClient(Client):
    async def __call__(self, *words: Word, node: str = "") -> Call:
        trial, node = self._trial, node or self._draw_nodes()[0]
        call, encoded = Call(f"{node} by HTTP", words, trial.now_ms()), [str(word).encode() for word in words]
        address, bucket = trial.ports[node].http, self._greeting.bucket
        self._end(call, await over_http(address, bucket, encoded, self._timeout_s(), trial.secret))
        trial.verdict.counts["interfaces HTTP"] += call.done
        return call


class PythonClient(Client):
    """A trial client that uses the Python client library, which chooses the nodes itself.

    It must not hide stale reads from the checkers, so its session is not monotonic.
    """

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._is_open, self._opening = False, asyncio.Lock()
        self._closing: asyncio.Future[None] | None = None
        self.library = library.Client(
            [trial.ports[node].resp for node in self._draw_nodes()],
            bucket=bucket,
            secret=trial.secret,
            monotonic=False,
            limits=library.Limits(timeout_ms=round(1000 * self._timeout_s())),
            entropy=SeededEntropy(rng.getrandbits(32)),
        )

    async def __call__(self, *words: Word, node: str = "") -> Call:
        call = await self.run(self.begin(*words), lambda: self._send(*[str(word).encode() for word in words]))
        call.reply = as_text(call.reply)
        return call

    def begin(self, *words: Word) -> Call:
        """Make the record of a call that starts now."""
        return Call("the Python client's choice", words, self._trial.now_ms())

    async def run(self, call: Call, method: Callable[[], Awaitable[object]]) -> Call:
        """Run a method of ``library``, or of one of its sessions or handles, and record the outcome."""
        try:
            async with self._opening:
                if not self._is_open:
                    await self.library.open()
                    self._is_open = True
            reply = await method()
        except SadikError as error:
            reply = Lost(str(error), sent=getattr(error, "maybe_applied", False))
        self._end(call, reply)
        if call.done:
            call.reply = reply
        self._trial.verdict.counts["interfaces Python"] += call.done
        return call

    def close(self) -> None:
        self._closing = asyncio.ensure_future(self.library.close())

    async def _send(self, *words: bytes) -> object:
        """Call the method that stands for a command, and return its result as that command's reply."""
        client = self.library
        match words:
            case b"SADIK.GET", key:
                read = await client.get(key)
                return [read.context, [[sibling] for sibling in read.values]]
            case b"SADIK.PUT", key, context, value:
                return await client.put(key, value, context=context)
            case b"SADIK.DEL", key, context:
                return await client.delete(key, context=context)
            case b"INCR", key:
                return await client.counter(key).add()
            case b"HINCRBY", key, field, amount:
                return await client.map(key).add(field, int(amount))
            case b"ZINCRBY", key, amount, member:
                return await client.sorted_set(key).increment(member, float(amount))
        raise ValueError(f"the Python client has no known method for the command {words}")
