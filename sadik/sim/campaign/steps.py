"""Recognizes protocol steps in the simulator's traffic, so that a fault can be aimed at one.

A step lasts about a millisecond, so a fault at a random time almost never hits it. The first word of a step's
name is its protocol. Most names derive from the message types, so a new step is covered automatically.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final, NamedTuple, get_args

from sadik.comms.messages import REPLY, Kind, decoded
from sadik.errors import ProtocolError
from sadik.features.caches.messages import (
    AccessReport,
    DeleteKeys,
    EvictionHistory,
    EvictRequest,
    Exclusion,
    Notice,
    PreparePurge,
    Purge,
)
from sadik.features.conversions.messages import Action, ConvertMessage, ConvertRequest, Step
from sadik.ids import NodeId, node_of
from sadik.node.barrier import Probe
from sadik.node.purging.messages import ProofRequest, ProofStep
from sadik.node.takeover.messages import ReportedView
from sadik.sim.nodes.node import SimNode
from sadik.sim.records.trace import EventLog
from sadik.sim.records.words import FrameReader

_BY_KIND: Final[dict[int, str]] = {
    Kind.CALLS: "update forward",
    Kind.FORWARD: "update forward",
    Kind.READS: "update read",
    Kind.NEWS: "update read",
    Kind.SETS: "update write",
    Kind.SPREAD: "update write",
    Kind.EXACT: "update write",
    Kind.CONFLICTS: "takeover conflicts",
    Kind.PAUSE: "barrier pause",
    Kind.ANNOUNCED: "expiry announce",
    Kind.EXCHANGE: "refill compare",
    Kind.COPY: "refill copy",
    Kind.REPAIRS: "refill push",
}


def _named(protocol: str, names: Iterable[str]) -> list[str]:
    return [f"{protocol} {name.lower()}" for name in names]


_EVICTION_STEPS: Final[dict[type, str]] = {
    DeleteKeys: "bury",
    PreparePurge: "settle",
    Exclusion: "exclusion",
    Purge: "forget",
}
"""The names by which plans refer to the messages of the eviction protocol."""
_EVICTION_NOTICES: Final = _EVICTION_STEPS | {AccessReport: "used", EvictionHistory: "past"}
STEPS: Final = (
    *dict.fromkeys(_BY_KIND.values()),
    *_named("takeover", ("demote", "demoted", "return")),
    *_named("conversion", (action.name for action in Action if action is not Action.CANCEL)),
    *_named("conversion", (order.__name__ for order in get_args(ConvertMessage) if order is not Step)),
    *_named("eviction", _EVICTION_STEPS.values()),
    *_named("proof", (step.name for step in ProofStep)),
    "barrier probe",
    "expiry confirm",
)
_MOMENTS: Final = ("", "", "", "write", "sync", "reply")
"""A fault strikes as the step's message leaves, or at the receiver's next disk write, sync or reply."""
_MOMENT_TIMEOUT_S: Final = 0.2


def step_of(sender: str, kind: int, payload: bytes) -> str:
    """The step that a message belongs to, or an empty string."""
    match kind:
        case Kind.PING if payload:
            terms = decoded(payload, ReportedView).state
            if terms.is_demoted(NodeId(sender)):
                return "takeover demoted"
            return "takeover demote" if any(map(terms.is_demoted, terms.epochs)) else "takeover return"
        case Kind.CONVERT:
            order = decoded(payload, ConvertRequest).order
            name = order.action.name if isinstance(order, Step) else type(order).__name__
            return f"conversion {name.lower()}"
        case Kind.EVICT:
            order_type = type(decoded(payload, EvictRequest).message)
            return "barrier probe" if order_type is Probe else f"eviction {_EVICTION_STEPS[order_type]}"
        case Kind.CACHE:
            return f"eviction {_EVICTION_NOTICES[type(decoded(payload, Notice).message)]}"
        case Kind.PROOF:
            return f"proof {decoded(payload, ProofRequest).step.name.lower()}"
    return _BY_KIND.get(kind, "")


class _Event(NamedTuple):
    """A step, a reply or a disk operation of a process."""

    name: str
    process: str
    receiver: str = ""
    request: int = 0


class StepWatcher:
    """Wakes a task at the virtual instant of a step. Messages are decoded only while a task waits."""

    def __init__(self, trace: EventLog) -> None:
        self._waiting: dict[asyncio.Future[_Event], Callable[[_Event], bool]] = {}
        trace.on_frames = self._on_frames
        trace.on_disk = lambda process, operation: self._see(_Event(operation, process))

    def watch_expiry(self, node: SimNode) -> None:
        """Observe a started node's confirmations of expiry, which look like any other read on the wire."""
        confirmer = node.node.expiry_confirmer
        confirm: Callable[..., object] = confirmer.confirm

        def observed(*arguments: object) -> object:
            self._see(_Event("expiry confirm", node.name))
            return confirm(*arguments)

        vars(confirmer)["confirm"] = observed

    async def wait_step(self, step: str, rng: random.Random, timeout_s: float) -> str:
        """Wait for a step, and return the node that sends or receives it. Empty after the timeout."""
        # Updates are frequent, and the first ones after a pause of the clients are always alike.
        skips = iter(range(rng.randrange(16) if step.startswith("update") else rng.choice((0, 0, 1))))
        observed = await self._wait(lambda event: event.name == step and next(skips, None) is None, timeout_s)
        if observed is None:
            return ""
        if observed.receiver and (moment := rng.choice(_MOMENTS)):
            awaited = _Event(moment, observed.receiver, request=observed.request if moment == "reply" else 0)
            await self._wait(lambda event: event == awaited, _MOMENT_TIMEOUT_S)
            return node_of(rng.choice((observed.process, observed.receiver, observed.receiver)))
        return node_of(observed.process if rng.random() < 0.8 else observed.receiver or observed.process)

    async def _wait(self, matches: Callable[[_Event], bool], timeout_s: float) -> _Event | None:
        future: asyncio.Future[_Event] = asyncio.get_running_loop().create_future()
        self._waiting[future] = matches
        await asyncio.wait([future], timeout=timeout_s)
        del self._waiting[future]
        return future.result() if future.done() else None

    def _on_frames(self, sender: str, receiver: str, data: bytes) -> None:
        if not self._waiting:
            return
        # A long frame may be written in pieces, which are skipped.
        with suppress(ProtocolError):
            for frame in FrameReader().feed(data):
                if frame.kind & REPLY:
                    self._see(_Event("reply", sender, request=frame.request))
                elif step := step_of(sender, frame.kind, bytes(frame.payload)):
                    self._see(_Event(step, sender, receiver, frame.request))

    def _see(self, event: _Event) -> None:
        for future, matches in self._waiting.items():
            if not future.done() and matches(event):
                future.set_result(event)
