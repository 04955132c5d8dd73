"""The plan of a run as plain data, so that it can be drawn from a seed, saved and shrunk."""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Any, Literal

import msgspec

from sadik.decoding import DECODE_ERRORS
from sadik.sim.clients.changes import ChangeVerb
from sadik.sim.clients.queues import QueueVerb
from sadik.sim.exact.steps import StrongStep
from sadik.sim.fault_names import known_name
from sadik.sim.history import FAULT_KINDS, FaultKind
from sadik.sim.runtime.path import LinkConditions
from sadik.sim.shape import Shape

_Read = Literal["read", "get", "mget"]
_Write = Literal["put", "rmw", "forge", "delete", "set", "mset", "multi", "del", "flush"]
_Update = Literal["extend", "getset", "setnx", "expire"]
Verb = _Read | _Write | _Update | ChangeVerb | QueueVerb
"""The action of a step.

- ``read`` gets all values and their context. ``get`` and ``mget`` get the newest value.
- ``put`` and ``delete`` pass the client's last context. ``rmw`` reads one first, and ``forge`` passes none.
- ``set``, ``mset``, ``multi`` (SETs in a transaction) and ``del`` are blind writes.
- ``extend`` (APPEND or SETRANGE), ``getset``, ``setnx`` and ``expire`` depend on the stored value.
- ``flush`` empties the bucket.
- ``changes.py`` has the verbs of counters and collections, and ``queues.py`` those of queues.
"""


@dataclass(frozen=True, slots=True)
class Step:
    """One request of a client, or a read and a write.

    Attributes:
        pause_s: The pause before the step.
        keys: The numbers of the keys.
        node: The number of the node to ask. A session chooses its own node.
        ttl_ms: The time to live of written values; 0 for none.
        size: The least size of a written value, in bytes.
    """

    client: int
    pause_s: float
    verb: Verb
    keys: tuple[int, ...]
    node: int = 0
    ttl_ms: int = 0
    size: int = 0

    @property
    def operations(self) -> int:
        """The most operations that the step adds to the history."""
        return 2 if self.verb == "rmw" else len(self.keys)


@dataclass(frozen=True, slots=True)
class Disturbance:
    """A planned fault.

    Attributes:
        kind: The kind, as in ``history.Fault``.
        at_s: The start, in seconds since the first phase began.
        lasts_s: The duration.
        nodes, others: The nodes as in ``history.Fault``, but by their numbers from 0.
        amount: For ``clock``, the offset in milliseconds. For other kinds, a seed for their details.
    """

    kind: FaultKind
    at_s: float
    lasts_s: float
    nodes: tuple[int, ...]
    others: tuple[int, ...] = ()
    amount: int = 0


Rearranging = Literal["join", "leave", "weight", "replace", "revert", "resize", "placement"]


@dataclass(frozen=True, slots=True)
class Rearrangement:
    """One change of the layout that an operator asks for.

    Attributes:
        at_s: Seconds since the first phase began.
        action: As ``Administration`` names it. ``revert`` cancels what is staged, or still being copied.
            ``resize`` sets N of the strongly consistent bucket to ``copies``. ``placement`` changes to
            ``placement`` with ``vnodes``, 0 for its default.
        node: The number of the node that changes; -1 for none.
        other: The number of the node that replaces it; -1 for none.
        capacity: The capacity for ``join`` and ``weight``; 0 for the default.
        asked: The number of the node to ask. If it is down, the next one is asked.
        commits: False only stages the change, and the next commit includes it.
    """

    at_s: float
    action: Rearranging
    node: int = -1
    other: int = -1
    capacity: int = 0
    asked: int = 0
    commits: bool = True
    copies: int = 0
    placement: str = ""
    vnodes: int = 0


@dataclass(frozen=True, slots=True)
class Plan:
    """The cluster, steps and faults of one run.

    Attributes:
        seed: Decides all that the plan leaves open: delays, the order of turns, and actors.
        profile: The name of the profile that the plan was drawn from.
        weather: The link conditions of the network. The field's name is stored in saved plans.
        clients: The number of clients.
        horizon_s: The length of the first phase, in which clients work and faults strike.
        sync_s: The mean time of a sync.
        skew_ms: The largest initial error of a clock.
        sessions: The number of clients, from the first one, that use sessions of the Python client.
        http: The number of clients, from the last one, that use HTTP for requests with contexts.
        night_s: The time at which a *night* begins: wall clocks fast-forward by eight hours, so that
            tombstones are purged. 0 for never.
        rhythms: For each node, the steps of the night between two garbage collections; empty for every step.
        lost: The numbers of the nodes that never come back.
        rearrangements: The changes of the layout.
        exact_steps: The steps of the strongly consistent bucket's clients.
        proof_pause_s: The pause of the proofs that tombstones may be purged; 0 for the default.
    """

    seed: int
    profile: str
    shape: Shape
    weather: LinkConditions
    steps: tuple[Step, ...]
    disturbances: tuple[Disturbance, ...]
    clients: int = 5
    horizon_s: float = 3.0
    sync_s: float = 0.002
    skew_ms: int = 0
    sessions: int = 0
    http: int = 0
    night_s: float = 0.0
    rhythms: tuple[int, ...] = ()
    lost: tuple[int, ...] = ()
    rearrangements: tuple[Rearrangement, ...] = ()
    exact_steps: tuple[StrongStep, ...] = ()
    proof_pause_s: float = 0.0


def encode_plan(plan: Plan) -> bytes:
    """Encode a plan as JSON.

    Each step, fault and layout change has its own line, so that diffs are readable.
    """
    lines = []
    for field in fields(plan):
        value = getattr(plan, field.name)
        text = msgspec.json.encode(value).decode()
        if value and field.name in ("steps", "disturbances", "rearrangements", "exact_steps"):
            text = "[\n  " + ",\n  ".join(msgspec.json.encode(entry).decode() for entry in value) + "\n ]"
        lines.append(f' "{field.name}": {text}')
    return ("{\n" + ",\n".join(lines) + "\n}\n").encode()


def decode_plan(data: bytes) -> Plan:
    """Decode a plan from JSON. Missing fields get their defaults.

    Raises:
        ValueError: These are not the bytes of a plan.
    """
    try:
        document = msgspec.json.decode(data, type=dict[str, Any])
        for fault in msgspec.convert(document.get("disturbances", []), list[Any]):
            if isinstance(fault, dict) and isinstance(kind := fault.get("kind"), str):
                fault["kind"] = known_name(kind, FAULT_KINDS)
        return msgspec.json.decode(msgspec.json.encode(document), type=Plan)
    except DECODE_ERRORS as error:
        raise ValueError(str(error)) from None
