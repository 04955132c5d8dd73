"""Two administrators change buckets, users and a cluster setting, each time through a random node."""

from __future__ import annotations

import random
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from sadik.api.http.protocol.bodies import ONLY_UNSET_HEADER
from sadik.sim.campaign.calls import Call
from sadik.sim.campaign.clients import Client, over_http
from sadik.sim.campaign.metadata_history import MetadataHistory
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.verdict import Law
from sadik.sim.campaign.workloads.workload import Thread, Workload

_BUCKET: Final = "managed"
_BUCKET_PATH: Final = f"/v1/buckets/{_BUCKET}"
_BUCKET_DEFAULTS: Final = {"ttl_ms": None, "requests_per_second": None, "bytes_max": None}
_RESTORED: Final = {"ttl_ms": 1}
_USER: Final = "ann"
_NO_USER: Final = {"name": None, "read": None, "write": None, "requests_per_second": None}
_SETTING: Final = "notify-keyspace-events"
_EVENT_CLASSES: Final = "lshzt"
"""The classes of events that are switched on and off. Other workloads need none of them."""
REPORTS: Final = (
    *("/health", "/v1/buckets", "/v1/hints", "/v1/history", "/v1/layout/plan"),
    *("/v1/layout/tokens", "/v1/members", "/v1/overview"),
)
"""The reports that administrators read. They may be refused during faults, but not by a recovered cluster."""
_PASSWORDS_MAX: Final = 3
"""The most passwords that a trial sets, because hashing one takes real CPU time."""
_BEATS: Final = 20
_FINAL_ATTEMPTS: Final = 20

Read = tuple[MetadataHistory, Call, Mapping[str, Any]]


class Administration(Workload):
    """Metadata changes in quick succession, concurrently, and on both sides of a network partition."""

    name = "administration"
    weight = 0

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._bucket = MetadataHistory(trial, _BUCKET_DEFAULTS)
        self._bucket.add_initial(_RESTORED)
        self._user = MetadataHistory(trial, _NO_USER)
        self._setting = MetadataHistory(trial, {_SETTING: ""})
        self._reads: list[Read] = []
        self._final_reads: list[Read] = []
        self._number = 1000
        self._passwords = 0

    async def prepare(self) -> None:
        await self._add_user()

    def threads(self) -> list[Thread]:
        return [self.repeat(self._step, 0.4, self.client(_BUCKET)) for _ in range(2)]

    async def _step(self, client: Client) -> None:
        change, read = self.rng.choice(
            [
                *[(self._change_bucket, self._read_bucket)] * 2,
                *[(self._change_user, self._read_user)] * 2,
                (self._change_setting, self._read_setting),
            ]
        )
        for _ in range(self.rng.randint(1, 3)):
            await change(client)
        self._reads.append(await read(client, self.any_node()))
        if self.rng.random() < 0.2:
            await self._read_report(self.rng.choice(REPORTS))

    def _next_number(self) -> int:
        self._number += 1
        return self._number

    async def _request(
        self, method: str, path: str, body: object = None, *, node: str = "", header: str = ""
    ) -> Call:
        trial = self.trial
        call = Call(node or self.any_node(), (method, path, str(body or ""), header), trial.now_ms())
        response = await over_http(trial, call.node, method, path, body, beats=_BEATS, header=header)
        call.end_ms, call.reply = trial.now_ms(), response.document if response.body[:1] == b"{" else {}
        if response.ok:
            call.outcome = "done"
        elif response.status and call.reply.get("outcome") != "unknown":
            call.outcome = "refused"
        trial.note(str(call))
        return call

    # Changes.

    async def _change_bucket(self, client: Client) -> None:
        field = self.rng.choice([*_BUCKET_DEFAULTS])
        values = {field: self.rng.choice((None, self._next_number(), self._next_number()))}
        match self.rng.choices(("patch", "resp", "put", "convert", "restore", "remove"), (8, 6, 1, 1, 1, 1))[
            0
        ]:
            case "patch":
                self._bucket.add(await self._request("PATCH", _BUCKET_PATH, values), values)
            case "resp" if field == "bytes_max":
                self._bucket.add(await client("CONFIG", "SET", "maxmemory", values[field] or 0), values)
            case "resp":
                self._bucket.add(await client("SADIK.BUCKET", "SET", msgspec.json.encode(values)), values)
            case "put":
                self._bucket.add(await self._request("PUT", _BUCKET_PATH, values), _BUCKET_DEFAULTS | values)
            case "convert":
                await self._request("PATCH", _BUCKET_PATH, {"slots": self.rng.random() < 0.5})
            case "restore":
                await self._request("PATCH", _BUCKET_PATH, _RESTORED, header=f"{ONLY_UNSET_HEADER}: true")
            case "remove":
                call = await self._request("DELETE", _BUCKET_PATH)
                self._bucket.add(call, _BUCKET_DEFAULTS, begins_incarnation=True)

    async def _change_user(self, client: Client) -> None:
        if self.rng.random() < 0.1 and self._passwords < _PASSWORDS_MAX:
            await self.race(self._set_user({}, sets_password=self.rng.random() < 0.5), self._remove_user())
            return
        field, number = self.rng.choice(("read", "write", "requests_per_second")), self._next_number()
        choices: tuple[object, ...] = (
            (None, number) if field == "requests_per_second" else ([], [f"granted{number}"])
        )
        if not await self._set_user({field: self.rng.choice(choices)}) and self.rng.random() < 0.15:
            await self._add_user()

    async def _set_user(self, values: Mapping[str, Any], *, sets_password: bool = False) -> bool:
        self._passwords += sets_password
        order = {"action": "set", "name": _USER, "new_password": sets_password, **values}
        call = await self._request("POST", "/v1/users", order)
        self._user.add(call, {field: value or None for field, value in values.items()})
        return call.done

    async def _add_user(self) -> None:
        if self._passwords < _PASSWORDS_MAX:
            self._passwords += 1
            values = {"name": _USER, "read": [f"granted{self._next_number()}"]}
            call = await self._request("POST", "/v1/users", {"action": "add", **values})
            self._user.add(call, _NO_USER | values, begins_incarnation=True)

    async def _remove_user(self) -> None:
        call = await self._request("POST", "/v1/users", {"action": "remove", "name": _USER})
        self._user.add(call, _NO_USER, begins_incarnation=True)

    async def _change_setting(self, client: Client) -> None:
        classes = "".join(letter for letter in _EVENT_CLASSES if self.rng.random() < 0.3)
        self._setting.add(await client("CONFIG", "SET", _SETTING, f"KEgx{classes}"), {_SETTING: classes})

    # Reads.

    async def _read_bucket(self, client: Client, node: str) -> Read:
        call = await self._request("GET", _BUCKET_PATH, node=node)
        return self._bucket, call, {field: call.reply.get(field) for field in _BUCKET_DEFAULTS}

    async def _read_user(self, client: Client, node: str) -> Read:
        call = await self._request("GET", "/v1/users", node=node)
        found: dict[str, Any] = next(
            (user for user in call.reply.get("users", ()) if user["name"] == _USER), {}
        )
        return self._user, call, {field: found.get(field) or None for field in _NO_USER}

    async def _read_setting(self, client: Client, node: str) -> Read:
        call = await client("CONFIG", "GET", _SETTING, node=node)
        letters = call.reply[_SETTING] if call.done else ""
        return (
            self._setting,
            call,
            {_SETTING: "".join(letter for letter in _EVENT_CLASSES if letter in letters)},
        )

    async def _read_report(self, path: str) -> bool:
        response = await over_http(self.trial, node := self.any_node(), "GET", path, beats=_BEATS)
        self.trial.note(f"GET {path} at {node}: {response.status}")
        return response.ok

    async def finish(self) -> None:
        for path in REPORTS:
            if not await self._read_report(path):
                self.trial.report(Law.NO_TRAP, f"the recovered cluster does not answer GET {path}")
        await self.read_again()

    async def read_again(self) -> None:
        for read in (self._read_bucket, self._read_user, self._read_setting):
            for _ in range(_FINAL_ATTEMPTS):
                reads = [await read(self.auditor, node) for node in self.trial.ports]
                if all(call.done and values == reads[0][2] for _, call, values in reads):
                    self._final_reads.append(reads[0])
                    break
                await self.trial.wait(0.5)
            else:
                found = {call.node: values for _, call, values in reads}
                self.trial.report(Law.NO_TRAP, f"the nodes do not agree on their metadata: {found}")

    def check(self) -> None:
        for reads in (self._reads, self._final_reads):
            for history, call, values in [read for read in reads if read[1].done]:
                self.trial.verdict.counts["checked metadata"] += 1
                for text in history.violations(call, values, is_final=reads is self._final_reads):
                    self.trial.report(
                        Law.RIGHTS if history is self._user else Law.KEPT, f"{self.name}: {text}"
                    )
