"""Trial clients that send SADIK.GET, SADIK.PUT and SADIK.DEL through HTTP, or through the Python client."""

from __future__ import annotations

import random

from sadik import client as library
from sadik.client.connection import Lost
from sadik.errors import SadikError
from sadik.sim.clients.http_client import over_http
from sadik.sim.laws.calls import Call, Word
from sadik.sim.laws.clients import Client
from sadik.sim.laws.trial import Trial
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
    """Chooses its nodes itself. It must not hide stale reads from the checkers, so it is not monotonic."""

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._is_open = False
        self.library = library.Client(
            [trial.ports[node].resp for node in self._draw_nodes()],
            bucket=bucket,
            secret=trial.secret,
            monotonic=False,
            limits=library.Limits(timeout_ms=round(1000 * self._timeout_s())),
            entropy=SeededEntropy(rng.getrandbits(32)),
        )

    async def __call__(self, *words: Word, node: str = "") -> Call:
        call = Call("the Python client's choice", words, self._trial.now_ms())
        try:
            reply = await self._send(*[str(word).encode() for word in words])
        except SadikError as error:
            reply = Lost(str(error), sent=getattr(error, "maybe_applied", False))
        self._end(call, reply)
        self._trial.verdict.counts["interfaces Python"] += call.done
        return call

    async def _send(self, name: bytes, key: bytes, context: bytes = b"", value: bytes = b"") -> object:
        if not self._is_open:
            await self.library.open()
            self._is_open = True
        if name == b"SADIK.PUT":
            return await self.library.put(key, value, context=context)
        if name == b"SADIK.DEL":
            return await self.library.delete(key, context=context)
        read = await self.library.get(key)
        return [read.context, [[sibling] for sibling in read.values]]
