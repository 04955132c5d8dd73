"""A fake administration of a two-node cluster for HTTP API tests: canned documents, injectable faults."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from sadik.errors import InvalidRequest
from sadik.members.layout import Layout
from sadik.members.placements import tokens


class NoOtherProcesses:
    """The other processes of a node that has one process."""

    me = "n1"

    def names(self) -> list[str]:
        return []

    async def ask(self, name: str, *arguments: object, wait_ms: int = 0) -> list[Any]:
        return []


class FakeAdministration:
    """Responds like a node's administration, and records the operator's commands.

    Attributes:
        fault: While set, raised instead of any response.
        orders: The operator's commands, in order of arrival.
    """

    def __init__(self) -> None:
        self.fault: Exception | None = None
        self.orders: list[tuple[object, ...]] = []
        self.processes = NoOtherProcesses()
        self.version = 1
        self.staged: list[dict[str, Any]] = []
        self.bytes_per_second_max = 0

    async def overview(self) -> dict[str, Any]:
        rates = {"per_second": 12.5, "p50_ms": 0.2, "p99_ms": 1.5, "p999_ms": None}
        quorums, siblings = {"missed": 1, "refused": 0}, {"keys": 2, "most": 3}
        errors = [{"code": "UNAVAILABLE", "cause": "cluster", "count": 1}]
        report = {
            "version": "1",
            "build": "0123abcd",
            "started_ms": 1_700_000_000_000,
            "clock_offset_ms": -3,
            "clock_ahead_ms": 0,
            "cpu": 0.25,
            "memory_bytes": 1 << 26,
            "disk_free_bytes": None,
            "disk_size_bytes": None,
            "open_files": 30,
            "open_files_max": 11_088,
            "is_open": False,
            "is_terminating": False,
            "limits_hit": [],
            "bottlenecks": {},
            "tombstones": 0,
            "certificate_ends_ms": None,
            "resp_cluster": "",
            "resp_cluster_is_local": False,
            "requests": rates,
            "quorums": quorums,
            "errors": errors,
            "keys": 5,
            "siblings": siblings,
            "health": {
                "with_all": 0,
                "with_quorum": 8,
                "without_quorum": 0,
                "reads_refused": 0,
                "writes_refused": 0.5,
            },
            "read_repairs": 4,
            "status": {"keys": 5},
            "hints": self.hints(),
            "repair": self.repair_status(),
        }
        up, down = self.members()["members"]
        return {
            "time_ms": 1_700_000_000_000,
            "node": "n1",
            "cluster": "c",
            "troubles": [{"level": "warning", "text": "Node n2 is down", "advice": "Start it"}],
            "layout": {"version": 1, "step": "settled", "partitions": 2, "replicas": 3, "staged": 0},
            "total": {
                "requests": {**rates, "history": [12.5]},
                "quorums": quorums,
                "errors": errors,
                "keys": 5,
                "keys_are_all": True,
                "stored_bytes": 99,
                "hints": 4,
                "siblings": siblings,
                "staleness": {"reads": 7, "observed": 0.0, "predicted": [{"r": 1, "w": 1, "stale": 0.01}]},
            },
            "moves": await self.moves(),
            "nodes": [
                {**up, "missing": "", "report": report},
                {**down, "missing": "node n2 cannot be reached", "report": None},
            ],
            "buckets": [],
            "queues": [],
            "sites": [{"site": "a", "round_trips_ms": {"b": 12.5}, "backlog": {}}],
            "events": [{"time_ms": 1, "level": "info", "text": "node n2 is down", "nodes": ["n1"]}],
        }

    def history(self) -> dict[str, Any]:
        self._fail()
        return {
            "time_ms": 1_700_000_001_500,
            "start_ms": 1_700_000_000_000 - 20_000,
            "step_ms": 10_000,
            "per_second": [None, 12.5],
            "p50_ms": [None, 0.2],
            "p99_ms": [None, 1.5],
            "failed": [None, 0],
            "hints": [None, 3],
            "marks": [{"time_ms": 1_700_000_000_000, "kind": "down", "name": "n2"}],
        }

    async def can_stop(
        self, node: str, overview: dict[str, Any], names_buckets: bool = True, *, is_terminating: bool = False
    ) -> dict[str, Any]:
        self._fail()
        self.orders.append(("can_stop", node))
        return {"node": node or "n1", "can_stop": True}

    def members(self) -> dict[str, Any]:
        self._fail()
        addresses = {"peer": "10.0.0.1:7381", "resp": "10.0.0.1:7379", "http": "10.0.0.1:7380", "zone": "a"}
        member = {
            "node": "n1",
            "state": "alive",
            "in_layout": True,
            "incarnation": 1,
            "actor": "00000000000a11ce",
            **addresses,
            "host": "h1",
            "capacity": 100,
            "since_ms": 1_700_000_000_000,
            "round_trip_ms": 0.25,
        }
        return {"members": [member, {**member, "node": "n2", "state": "dead", "round_trip_ms": 0}]}

    def layout(self) -> dict[str, Any]:
        self._fail()
        node = {"node": "n1", "host": "h1", "zone": "", "capacity": 100, "peer": "", "resp": "", "http": ""}
        return {
            "version": self.version,
            "partitions": 2,
            "replicas": 3,
            "placement": "balanced",
            "step": "settled",
            "width": 1,
            "nodes": [{**node, "up": True, "partitions": 2, "first": 2, "share": 1.0}],
            "assignment": "AAAAAA==",
            "staged": self.staged,
        }

    async def tokens(self) -> dict[str, Any]:
        return {**tokens.as_document(Layout.empty(2)), "version": self.layout()["version"]}

    async def plan(self, names_buckets: bool = True) -> dict[str, Any]:
        self._fail()
        return {
            "version": self.version + 1,
            "name": f"{self.version + 1}-5f2c1a",
            "base_version": self.version,
            "changes": self.staged,
            "nodes": [{"node": "n2", "before": 0, "after": 1, "receives": 1, "bytes": 0}],
            "moves": 1,
            "bytes": 0,
            "loss": {"before": {"dead": 1, "chance": 1.0}, "after": {"dead": 2, "chance": 1.0}},
            "violations": ["partition 0 has one host"],
            "refusal": None,
            "duration_ms": 0,
            "under_way": "",
        }

    async def stage(self, change: Mapping[str, Any]) -> dict[str, Any]:
        self.orders.append(("stage", dict(change)))
        self._fail()
        if change["node"] == "nobody":
            raise InvalidRequest("no member is called nobody")
        self.staged.append(dict(change))
        return await self.plan()

    async def revert(self, force: bool = False) -> dict[str, Any]:
        self.orders.append(("revert", "force") if force else ("revert",))
        self._fail()
        self.staged.clear()
        return await self.plan()

    async def commit(self, version: int, *, force: bool, plan_name: str = "") -> dict[str, Any]:
        self.orders.append(("commit", version, force))
        self._fail()
        if version != self.version + 1:
            raise InvalidRequest(f"the plan is of version {self.version + 1} now")
        self.version = version
        return self.layout()

    async def moves(self) -> dict[str, Any]:
        self._fail()
        counts = {"partitions_total": 2, "partitions_done": 1, "keys": 5, "bytes": 99, "bytes_per_second": 33}
        return {
            "version": self.version,
            "base_version": self.version - 1,
            "step": "copying",
            "running": True,
            "waits_for": "node n2 is down",
            "work": [{"node": "n1", "name": "refill", "percent": 40, "left_ms": 3000}],
            **counts,
            "bytes_total": 200,
            "left_ms": None,
            "bytes_per_second_max": self.bytes_per_second_max,
            "nodes": [{"node": "n1", "up": True, **counts, "surplus": 0, "error": ""}],
        }

    async def limit_rebalancing(self, bytes_per_second: int) -> dict[str, Any]:
        self.orders.append(("limit_rebalancing", bytes_per_second))
        self.bytes_per_second_max = bytes_per_second
        return await self.moves()

    def remove(self, node: str) -> dict[str, Any]:
        self.orders.append(("remove", node))
        self._fail()
        return self.members()

    def hints(self) -> dict[str, Any]:
        self._fail()
        counts = {"stored": 7, "delivered": 3, "expired": 0, "dropped": 0, "bytes": 400}
        return {"owners": [{"owner": "n2", "hints": 4, "bytes": 400, "oldest_ms": 12}], **counts}

    async def wait_hints(self, timeout_ms: int) -> dict[str, Any]:
        self.orders.append(("wait_hints", timeout_ms))
        return self.hints()

    def repair(self, partition: int | None) -> dict[str, Any]:
        self.orders.append(("repair", partition))
        return self.repair_status()

    def repair_status(self) -> dict[str, Any]:
        self._fail()
        counts = {"partitions_total": 2, "partitions_done": 1, "keys_compared": 5, "keys_repaired": 0}
        counts |= {"partitions_unbuilt": 0, "bytes": 99}
        return {"running": True, "peer": "n2", **counts, "errors": ["n2: timed out"], "complete": True}

    def check_leave(self) -> None:
        self._fail()

    async def leave(self) -> dict[str, Any]:
        self.orders.append(("leave",))
        self._fail()
        return self.members()

    def cut_sites(self, sites: list[str]) -> dict[str, Any]:
        self._fail()
        return {"far_ms": 80, "sites": {}, "cut": sites}

    def _fail(self) -> None:
        if self.fault is not None:
            raise self.fault
