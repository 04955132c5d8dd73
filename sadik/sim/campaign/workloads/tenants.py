"""Two tenants of one cluster. One of them tries to read and to write the bucket of the other."""

from __future__ import annotations

import random
from typing import Any, Final

from sadik.node.buckets.bucket import spare_of
from sadik.sim.campaign.calls import Words
from sadik.sim.campaign.clients import Client, over_http
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.verdict import Law
from sadik.sim.campaign.workloads.collections import string_values
from sadik.sim.campaign.workloads.workload import Thread, Workload

_MARK: Final = "private"
"""All keys and values of the owner begin with this word. The other tenant never sends it."""
_LOGIN: Final = ("sam", "the password of sam")
_PROBES: Final[tuple[Words, ...]] = (
    ("KEYS", "*"),
    ("SCAN", 0, "COUNT", 100),
    ("RANDOMKEY",),
    ("EVAL_RO", "return redis.call('scan', 0)", 0),
    ("SET", "planted", "x"),
    ("INFO", "keyspace"),
    ("CLIENT", "TRACKING", "ON", "BCAST"),
    ("CLIENT", "LIST"),
    ("SLOWLOG", "GET"),
)
_ROUTES: Final = ("/v1/kv/{}", "/v1/lines/{}", "/v1/buckets/{}", "/v1/overview", "/v1/hints", "/v1/moves")


class Tenants(Workload):
    """The user ``sam`` may write the buckets ``s*``, a pattern that also matches internal buckets."""

    name = "tenants"

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._files = [self.ledger(f"{_MARK}:{number}") for number in range(6)]
        self._token = ""
        self._targets = (bucket, spare_of(bucket.encode()).decode())

    async def prepare(self) -> None:
        user = {"action": "add", "name": _LOGIN[0], "password": _LOGIN[1], "write": ["s*"], "new_token": True}
        if (response := await over_http(self.trial, self.any_node(), "POST", "/v1/users", user, beats=10)).ok:
            self._token = response.document["token"]
        await self.auditor.insist("CONFIG", "SET", "notify-keyspace-events", "KEgx")
        for _ in self._files:
            await self._store(self.auditor)

    def threads(self) -> list[Thread]:
        return [self.repeat(self._store, 0.5), *([self._pry()] if self._token else [])]

    async def _store(self, client: Client) -> None:
        ledger = self.rng.choice(self._files)
        if self.rng.random() < 0.2:
            ledger.deleted(await client("DEL", ledger.key))
        else:
            ledger.replaced(await client("SET", ledger.key, value := self.unique(_MARK)), value)
            await client("PUBLISH", "news", value)

    async def _pry(self) -> None:
        options: dict[str, Any] = {
            "bucket": "shop",
            "login": _LOGIN,
            "on_push": lambda message: self._inspect("a push", message),
        }
        prober, listener = self.client(**options), self.client(**options)

        async def step(_: Client) -> None:
            node, target = self.any_node(), self.rng.choice(self._targets)
            if not listener.is_connected(node):
                await listener.subscribe("*", node)
            if self.rng.random() < 0.3:
                path = self.rng.choice(_ROUTES).format(target)
                self._inspect(path, await over_http(self.trial, node, "GET", path, token=self._token))
            else:
                use, probe = await prober.pipeline([("SADIK.USE", target), self.rng.choice(_PROBES)], node)
                self._inspect(f"{use} and {probe}", probe.reply)

        await self.repeat(step, 0.15)

    def _inspect(self, source: str, received: Any) -> None:
        self.trial.verdict.counts["checked rights"] += 1
        if _MARK in repr(received):
            self.report(
                Law.RIGHTS,
                f"user {_LOGIN[0]} received {repr(received)[:200]} through {source} without permission",
            )

    async def finish(self) -> None:
        for ledger in self._files:
            ledger.read(read := await self.audit("GET", ledger.key), string_values(read))
        if (read := await self.audit("EXISTS", "planted")).done and read.reply:
            self.report(Law.RIGHTS, f"user {_LOGIN[0]} wrote a key without permission: {read}")
