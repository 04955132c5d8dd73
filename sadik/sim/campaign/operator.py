"""A simulated operator, who manages a trial's cluster through the HTTP API as the manual says.

An *obstacle* is a text that says why a condition does not hold yet. It is empty once the condition holds.
"""

from __future__ import annotations

import asyncio
import random
import re
from collections.abc import Awaitable, Callable, Mapping
from itertools import chain
from typing import Any, Final

from sadik.backup.merging import Merged, hinted_packets
from sadik.ids import node_of
from sadik.sim.campaign.clients import Response, over_http
from sadik.sim.campaign.machines import Backup
from sadik.sim.campaign.trial import Trial

_POLL_BEATS: Final = 0.4
_TIMEOUT_BEATS: Final = 100
_CONVERSION_BEATS: Final = 20
_ATTEMPTS: Final = 5


class Operator:
    """Changes the cluster, and waits for it. Each method gives up after some time."""

    def __init__(self, trial: Trial) -> None:
        self._trial = trial
        self._rng = random.Random(f"{trial.plan.seed}/operator")

    async def ask(
        self, method: str, path: str, body: object = None, node: str = "", beats: float = 3
    ) -> Response:
        """Send a request to a node, by default a random one."""
        node = node or self._rng.choice(list(self._trial.ports))
        response = await over_http(self._trial, node, method, path, body, beats=beats)
        if method != "GET":
            shown = f"{len(body)} bytes" if isinstance(body, bytes) else body
            self._trial.note(f"{method} {path} {shown} at {node}: {response.status} {response.body[:200]!r}")
        return response

    async def wait_for(self, obstacle: Callable[[], Awaitable[str]], beats: float = _TIMEOUT_BEATS) -> str:
        """Poll until ``obstacle`` returns an empty text, or the timeout passes. Returns its last text."""
        loop = asyncio.get_running_loop()
        until_s, pause = loop.time() + beats * self._trial.plan.beat_s, _POLL_BEATS / 4
        while (text := await obstacle()) and loop.time() < until_s:
            await self._trial.wait(pause)
            pause = min(1.5 * pause, 4 * _POLL_BEATS)
        return text

    async def wait_ready(self, node: str, beats: float = 10) -> bool:
        """Wait until a node answers ``/ready`` with 200."""
        return not await self.wait_for(lambda: self._refusal(node, "/ready"), beats)

    async def wait_can_stop(self, node: str) -> bool:
        """Wait until ``sadik can-stop`` allows to stop a node."""
        return not await self.wait_for(lambda: self._refusal(node, "/v1/can-stop"), 15)

    async def _refusal(self, node: str, path: str) -> str:
        response = await self.ask("GET", path, node=node)
        return "" if response.ok else f"{node} answers {path} with {response.status} {response.body[:300]!r}"

    async def wait_recovered(self) -> str:
        """Wait until all nodes serve, and rebalancing and hints are done. Returns the remaining obstacle."""
        copied, hand_overs = 0, self._trial.plan.sites
        # With one key per page and slow links, even the copy of a single partition can take minutes.
        stalls = _ATTEMPTS if self._trial.plan.pages else 0
        while obstacle := await self.wait_for(self._obstacle):
            # Sites may return one after another, and each failback waits for a round of anti-entropy.
            if obstacle == "a failback has not finished" and (hand_overs := hand_overs - 1) > 0:
                continue
            rebalancing = await self.ask("GET", "/v1/moves")
            if not rebalancing.ok or rebalancing.document["step"] != "copying":
                break
            # The cluster is not stuck as long as the copy makes progress.
            if rebalancing.document["partitions_done"] > copied:
                copied = rebalancing.document["partitions_done"]
            elif (stalls := stalls - 1) < 0:
                break
        return obstacle

    async def _obstacle(self) -> str:
        versions = set()
        for node in list(self._trial.ports):
            if text := await self._refusal(node, "/ready"):
                return text
            status, layout = [await self.ask("GET", path, node=node) for path in ("/v1/status", "/v1/layout")]
            if not (status.ok and layout.ok):
                return f"{node} does not respond"
            if layout.document["step"] != "settled":
                return (
                    f"{node} is still rebalancing: "
                    f"{(await self.ask('GET', '/v1/moves', node=node)).body[:300]!r}"
                )
            if down := [entry["node"] for entry in layout.document["nodes"] if not entry["up"]]:
                return f"{node} considers {down[0]} down"
            if status.document["hints"]:
                return f"{node} still has undelivered hints"
            versions.add(layout.document["version"])
        rebalancing = await self.ask("GET", "/v1/moves", node=node)
        for work in rebalancing.document["work"] if rebalancing.ok else ():
            if work["name"] in ("conversion", "failback"):
                return f"a {work['name']} has not finished"
        return "" if len(versions) == 1 else f"the nodes have different layout versions: {sorted(versions)}"

    async def repair(self) -> str:
        """Let all nodes repair at once. Returns the obstacle that remains."""
        return max(await asyncio.gather(*map(self._repair_by, self._trial.ports)))

    async def _repair_by(self, node: str) -> str:
        async def begin() -> str:
            response = await self.ask("POST", "/v1/repair", {}, node)
            return "" if response.ok else f"{node} did not start a repair: {response.body[:300]!r}"

        async def is_running() -> str:
            response = await self.ask("GET", "/v1/repair", node=node)
            is_over = response.ok and not response.document["running"]
            if is_over and not response.document.get("complete", True):
                return await begin() or f"{node} is still missing data"
            return "" if is_over else f"the repair on {node} has not finished"

        if obstacle := await self.wait_for(begin):
            return obstacle
        copied = 0
        for _ in range(_ATTEMPTS):
            if not (obstacle := await self.wait_for(is_running)):
                break
            # A repair may copy pages as slowly as rebalancing does.
            status = await self.ask("GET", "/v1/repair", node=node)
            if not status.ok or status.document["bytes"] == copied:
                break
            copied = status.document["bytes"]
        return obstacle

    async def layout_nodes(self) -> list[str] | None:
        """The nodes of the layout, once it has settled everywhere; None if it does not."""
        layouts: set[tuple[str, ...]] = set()

        async def is_moving() -> str:
            layouts.clear()
            for node in list(self._trial.ports):
                if (response := await self.ask("GET", "/v1/layout", node=node)).ok:
                    if response.document["step"] != "settled":
                        return "data moves"
                    layouts.add(
                        tuple(sorted({node_of(entry["node"]) for entry in response.document["nodes"]}))
                    )
            return "" if len(layouts) == 1 else "the layouts differ"

        return None if await self.wait_for(is_moving, _TIMEOUT_BEATS / 3) else list(layouts.pop())

    async def change_layout(self, change: Mapping[str, Any]) -> bool:
        """Plan and commit one change. Returns whether the commit was acknowledged."""
        for _ in range(_ATTEMPTS):
            node = self._rng.choice(list(self._trial.ports))
            if (plan := await self.ask("POST", "/v1/layout/stage", change, node)).ok:
                order = {"version": plan.document["version"]}
                if (commit := await self.ask("POST", "/v1/layout/commit", order, node)).ok:
                    return True
                if advice := re.search(rb"sadik bucket set (\S+) together=true", commit.body):
                    await self.set_properties(advice[1].decode(), {"together": True})
            await self._trial.wait(0.5)
        return False

    async def set_properties(self, bucket: str, properties: Mapping[str, Any]) -> bool:
        """Change or convert a bucket. Returns whether the change was acknowledged."""
        return (await self.ask("PATCH", f"/v1/buckets/{bucket}", properties, beats=_CONVERSION_BEATS)).ok

    async def restore(self, backup: Backup, made_ms: float) -> None:
        """Merge a backup's eventually consistent buckets into the cluster, as ``sadik restore`` does.

        Strongly consistent buckets are left out. They keep no tombstones, so restoring them is meant to bring
        deleted keys back.
        """
        if not (status := await self.ask("GET", "/v1/status")).ok:
            return
        with backup.opened() as (logs, hints):
            merged = Merged(logs)
            packets = list(chain(merged.packets(), *(hinted_packets(hint_log, merged) for hint_log in hints)))
        path = f"/v1/restore?cluster_id={status.document['cluster_id']}&made_ms={int(made_ms)}"
        for _, packet in packets:
            await self.ask("POST", path, packet)
