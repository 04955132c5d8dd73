"""What is meant to happen in a run, as plain data: so it can be drawn from a seed, kept, and made smaller."""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Literal

import msgspec

from sadik.decoding import DECODE_ERRORS
from sadik.sim.changes import ChangeVerb
from sadik.sim.exact.steps import ExactStep
from sadik.sim.history import FaultKind
from sadik.sim.network import Weather
from sadik.sim.queues import QueueVerb
from sadik.sim.shape import Shape

_Read = Literal["read", "get", "mget"]
_Write = Literal["put", "rmw", "forge", "delete", "set", "mset", "multi", "del", "flush"]
_Update = Literal["extend", "getset", "setnx", "expire"]
Verb = _Read | _Write | _Update | ChangeVerb | QueueVerb
"""What a client does:

``read`` all values with their context, ``get`` and ``mget`` the newest; ``put`` and ``delete`` with the
context that this client received last, ``rmw`` with one that it reads first, ``forge`` with none; ``set``,
``mset``, ``multi`` (SET of each key between MULTI and EXEC), ``del`` blindly; ``setnx`` only where nothing
is; ``extend`` adds to what is there (APPEND, SETRANGE), ``getset`` replaces and shows
it, ``expire`` sets its expiry; ``flush`` empties the bucket; ``add``, ``remove``, ``reset`` and ``look`` are
of counters and collections (``changes.py``); ``push``, ``pop``, ``wait`` and ``browse`` of queues
(``queues.py``).
"""


@dataclass(frozen=True, slots=True)
class Step:
    """One request of a client, or a read and a write.

    Attributes:
        pause_s: Before it.
        keys: Numbers of keys.
        node: Which node is asked, by number, where the client may choose.
        ttl_ms: Of what is written; 0 for none.
        size: Bytes of a value, at least.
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
        """How many it is, at most."""
        return 2 if self.verb == "rmw" else len(self.keys)


@dataclass(frozen=True, slots=True)
class Disturbance:
    """One fault.

    Attributes:
        kind: As in the history.
        at_s: Since the begin of the first phase. lasts_s: Until it is over.
        nodes, others: By number, counted from 0.
        amount: Whatever the kind needs: a seed, milliseconds of a clock, bytes of a disk.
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
        at_s: Since the begin of the first phase.
        action: As ``Administration`` names it. ``revert`` takes back what is staged, or still being copied.
            ``resize`` gives the exact bucket so many ``copies``. ``placement`` changes to ``placement`` with
            ``vnodes``, 0 for its default.
        node: Which it is about, by number; ``other`` takes its place (``replace``). -1 for none.
        capacity: Of who joins or whose weight changes; 0 for the usual one.
        asked: Through which node, by number; the next one that serves where this one does not.
        commits: False: it is staged alone, for whoever commits next.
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
    """A run.

    Attributes:
        seed: Of all that is not said here: delays, turns, dots.
        profile: Where it comes from.
        clients: How many.
        horizon_s: Length of the first phase.
        sync_s: Mean time that a sync takes.
        skew_ms: No clock is further off.
        sessions: So many clients, the first ones, use the Python client's sessions.
        http: So many clients, the last ones, use HTTP where a context matters.
        night_s: Since the begin of the first phase: from then on all wall clocks go so fast that a night
            passes, and deletes are forgotten; 0 for never.
        rhythms: By node, how many steps of the night pass from one collection of old deletes to the next;
            empty: all nodes collect in each step.
        lost: Nodes, by number, that never come back when all else is healed.
        rearrangements: What operators change of the layout meanwhile.
        exact_steps: What further clients send to the exact bucket, if the shape has one.
        proof_pause_s: The pause of proofs that deletes may be forgotten; 0 for that of real nodes.
    """

    seed: int
    profile: str
    shape: Shape
    weather: Weather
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
    exact_steps: tuple[ExactStep, ...] = ()
    proof_pause_s: float = 0.0


def encode_plan(plan: Plan) -> bytes:
    """A plan as JSON, to keep one that is not drawn from a seed any more.

    Each step, disturbance and rearrangement is a line, so that differences can be read.
    """
    lines = []
    for field in fields(plan):
        value = getattr(plan, field.name)
        text = msgspec.json.encode(value).decode()
        if value and field.name in ("steps", "disturbances", "rearrangements", "exact_steps"):
            text = "[\n  " + ",\n  ".join(msgspec.json.encode(one).decode() for one in value) + "\n ]"
        lines.append(f' "{field.name}": {text}')
    return ("{\n" + ",\n".join(lines) + "\n}\n").encode()


def decode_plan(data: bytes) -> Plan:
    """A plan from its JSON, however that is spaced; what it does not name is as by default.

    Raises:
        ValueError: These are not the bytes of a plan.
    """
    try:
        return msgspec.json.decode(data, type=Plan)
    except DECODE_ERRORS as error:
        raise ValueError(str(error)) from None
