"""Randomly generates the steps of the strongly consistent bucket's clients, and dense fault chains."""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import count
from typing import Final

from sadik.sim.exact.model import keys_of
from sadik.sim.exact.steps import KEYS, StrongStep, Way, key_of
from sadik.sim.history import FaultKind
from sadik.sim.profiles.operators import draw_rearrangements
from sadik.sim.profiles.run_plan import Disturbance, Plan, Rearrangement

Moment = tuple[float, int]
"""The time at which a fault begins or ends, and the node that it hits."""

CLIENTS: Final = 12
LOSSES: Final[tuple[FaultKind, ...]] = ("wiped", "restored", "flip", "eio")
"""The faults after which a replica may lack data."""
_SILENT_DAMAGE: Final[tuple[FaultKind, ...]] = ("flip", "eio")
"""The faults whose damage only a read finds, so the time of the repair is unknown."""
_VOTERS_FOR_LOSSES: Final = 3
_BURST_WIDTHS_S: Final = (0.003, 0.02, 0.1)

# A key's letter follows "@". "V" is a new value, "T" a time to live, and "E" one of three elements.
_STRINGS: Final = (
    *("GET @a", "GET @a", "GET @a", "GET @b", "SET @a V", "SET @a V", "SET @b V", "SET @a V NX", "DEL @a"),
    *("DELEX @a IFEQ SEEN", "APPEND @a V", "APPEND @b V", "GETDEL @a", "GETSET @a V"),
)
_EXPIRING: Final = (
    *("SET @a V PX T", "SET @a V PX T", "SET @a V NX PX T", "PEXPIRE @a T", "APPEND @a V"),
    *("GET @a", "GET @a", "GET @a", "GET @a", "EXISTS @a"),
)
_COUNTER: Final = ("INCR @n", "INCR @n", "INCR @n", "INCRBY @n 100", "GET @n", "GET @n")
_TWO_KEYS: Final = ("MSET @a V @b V", "MGET @a @b", "MGET @a @b", "DEL @a @b", "RENAME @a @b", "RENAME @b @a")
_HASH: Final = (
    *("HSET @h E V", "HSET @h E V f V", "HINCRBY @h n 1", "HDEL @h E", "HGET @h E", "HGETALL @h"),
    *("HGETALL @h", "HLEN @h", "DEL @h", "PEXPIRE @h T"),
)
_SET: Final = ("SADD @s E", "SADD @s E V", "SREM @s E", "SISMEMBER @s E", "SMEMBERS @s", "DEL @s")
_LISTS: Final = (
    *("RPUSH @l V", "RPUSH @l V", "LPUSH @l V", "LPOP @l", "BLPOP @l 0.05", "LMOVE @l @m LEFT RIGHT"),
    *("LRANGE @l 0 -1", "LRANGE @m 0 -1", "LLEN @l", "LPOP @m"),
)
_COMMAND_FAMILIES: Final = (
    _STRINGS,
    _STRINGS + _TWO_KEYS,
    _EXPIRING,
    _EXPIRING + _TWO_KEYS,
    _COUNTER,
    _HASH,
    _SET,
    _LISTS,
)
_NOT_IN_SCRIPTS: Final = ("BLPOP", "RENAME", "HGETALL", "SMEMBERS")
"""Commands that scripts leave out, because Lua changes the form of their replies."""
_WAY_WEIGHTS: Final[dict[Way, float]] = {
    "pipeline": 14,
    "multi": 2,
    "watch": 1.5,
    "script": 1.5,
    "http": 2,
    "flush": 0.1,
}


def with_strong(plan: Plan, rng: random.Random, kinds: Sequence[FaultKind], steps: int) -> Plan:
    """Add steps for the strongly consistent bucket, faults of ``kinds`` and layout changes to a plan.

    Data is lost only where each partition has three voters or more at all times.
    """
    shape = plan.shape
    sizes = [rng.choice((1, 2, 3, 3, 4, 5)) for _ in range(rng.choice((0, 0, 0, 1, 2)))]
    may_lose = min(shape.nodes, shape.exact_n, *sizes) >= _VOTERS_FOR_LOSSES
    kinds = [kind for kind in kinds if may_lose or kind not in LOSSES]
    lost = plan.lost if may_lose else ()
    lossy_node = None
    if lost or any(kind in _SILENT_DAMAGE for kind in kinds):
        lossy_node = lost[0] if lost else rng.randrange(shape.nodes)
    faults = tuple(sorted(_draw_faults(rng, kinds, plan, lossy_node), key=lambda fault: fault.at_s))
    changes = [Rearrangement(rng.uniform(0.1, 0.8) * plan.horizon_s, "resize", copies=n) for n in sizes]
    if rng.random() < 0.4:
        changes += draw_rearrangements(rng, 3, shape, plan.horizon_s, faults)
    moments = [
        moment for fault in faults for moment in _critical_moments(fault, shape.peer_timeout_ms / 1000)
    ]
    return replace(
        plan,
        disturbances=faults,
        rearrangements=tuple(changes),
        lost=lost,
        sync_s=plan.sync_s * rng.choice((1, 4)),
        skew_ms=100 if "clock" in kinds else 0,
        exact_steps=tuple(_draw_steps(rng, steps, plan, moments)),
    )


def _draw_faults(
    rng: random.Random, kinds: Sequence[FaultKind], plan: Plan, lossy_node: int | None
) -> Iterator[Disturbance]:
    """Draw a chain of faults.

    Most begin near the start or end of the previous one, or during the election that follows.

    Args:
        lossy_node: The only node that may lose data; None if any node may.
    """
    all_nodes = tuple(range(len(plan.shape.names)))
    at_s = rng.uniform(0.1, 0.8)
    while kinds and at_s < 0.9 * plan.horizon_s:
        kind = rng.choice(kinds)
        lasts_s = rng.choice((0.03, 0.3, 1.0, 1.5, 3.0)) * rng.uniform(0.5, 1.5)
        lasts_s = min(lasts_s, 1.1 * plan.horizon_s - at_s)
        node = rng.choice(all_nodes) if rng.random() < 0.3 else rng.randrange(plan.shape.nodes)
        fault = Disturbance(kind, at_s, lasts_s, (node,), (), rng.getrandbits(30))
        if kind in ("split", "slow", "clog", "reset"):
            others = tuple(other for other in all_nodes if other != node)
            if rng.random() < 0.5:
                others = tuple(rng.sample(others, rng.randint(1, len(others))))
            outbound, inbound = replace(fault, others=others), replace(fault, nodes=others, others=(node,))
            if kind == "split" and rng.random() < 0.3:
                # The links heal one by one, so an old leader reaches a voter before the new leader.
                for other in all_nodes:
                    if other != node:
                        yield from _two_way_split(node, (other,), at_s, rng.uniform(0.8, 2.2))
            else:
                yield from rng.choice(((outbound,), (inbound,), (outbound, inbound), (outbound, inbound)))
        elif kind == "clock":
            yield replace(fault, amount=rng.choice((-1, 1)) * rng.randint(1, rng.choice((100, 400, 2000))))
        elif kind == "power_cut" and rng.random() < 0.4:
            yield replace(fault, nodes=all_nodes, lasts_s=min(lasts_s, 0.5))
        elif kind == "pause" and rng.random() < 0.5:
            # The machine is frozen, so it does not notice at once that its links were closed.
            yield fault
            yield from _two_way_split(
                node, tuple(other for other in all_nodes if other != node), at_s, lasts_s + 0.2
            )
        elif kind in LOSSES:
            fault = fault if lossy_node is None else replace(fault, nodes=(lossy_node,))
            if rng.random() < 0.5:
                yield from _draw_loss_of_majority(rng, fault, plan)
                lasts_s = 2.5
            else:
                yield fault
        else:
            yield fault
        soon_s = rng.expovariate(1 / rng.choice((0.003, 0.03, 0.5)))
        close = rng.choice((soon_s, rng.uniform(0, lasts_s), max(0, lasts_s - soon_s), lasts_s + soon_s))
        # Some faults wait until the partitions serve again, because only then are there writes to lose.
        at_s += close if rng.random() < 0.6 else lasts_s + rng.uniform(0.4, 0.9)


def _two_way_split(node: int, others: tuple[int, ...], at_s: float, lasts_s: float) -> Iterator[Disturbance]:
    yield Disturbance("split", at_s, lasts_s, (node,), others)
    yield Disturbance("split", at_s, lasts_s, others, (node,))


def _draw_loss_of_majority(rng: random.Random, loss: Disturbance, plan: Plan) -> Iterator[Disturbance]:
    """Draw three faults: one node misses writes, a second loses them, and a third crashes holding them."""
    all_nodes = range(len(plan.shape.names))
    behind, away = rng.sample([node for node in range(plan.shape.nodes) if node not in loss.nodes], 2)
    missed_s = rng.uniform(0.7, 1.2)
    yield from _two_way_split(
        behind, tuple(node for node in all_nodes if node != behind), loss.at_s, missed_s
    )
    yield replace(loss, at_s=loss.at_s + missed_s, lasts_s=1.0 if loss.kind == "eio" else 0.03)
    yield Disturbance("crash", loss.at_s + missed_s, 1.5, (away,), (), 1)


def _critical_moments(fault: Disturbance, silence_s: float) -> list[Moment]:
    """The times around a fault at which requests are most likely to expose a bug, each with its node."""
    node, end_s = min(fault.nodes, fault.others or fault.nodes, key=len)[0], fault.at_s + fault.lasts_s
    moments = [(fault.at_s, node), (end_s, node)]
    if fault.kind in ("split", "pause") and fault.lasts_s > silence_s:
        # The other nodes elect a new leader now, and the old leader may not know it.
        moments.append((fault.at_s + silence_s, node))
    # Only the writes right before a power cut wait for a sync.
    return moments + [(fault.at_s - 0.005, node)] * (4 if fault.kind == "power_cut" else 0)


def _draw_steps(
    rng: random.Random, total: int, plan: Plan, moments: Sequence[Moment]
) -> Iterator[StrongStep]:
    """Draw the steps: half at random times, and half in bursts around the moments of faults."""
    families = [rng.choice(_COMMAND_FAMILIES) for _ in range(rng.choice((2, 4, 7)))]
    values, nodes = count(), len(plan.shape.names)
    anywhere = [(rng.uniform(0, plan.horizon_s), rng.randrange(nodes)) for _ in range(4 + total // 2)]
    bursts = rng.choices([*moments, *anywhere[:4]], k=total - total // 2)
    times = [(max(0, at_s + rng.gauss(-0.002, rng.choice(_BURST_WIDTHS_S))), node) for at_s, node in bursts]

    def filled(word: str, slot: int) -> str:
        match word:
            case "V":
                return f"v{next(values)}"
            case "T":
                return str(rng.randint(20, rng.choice((200, 1500))))
            case "E":
                return f"e{rng.randrange(3)}"
        return key_of(slot, word[1]) if word[0] == "@" else word

    for at_s, struck in sorted(times + anywhere[4:]):
        slot, node = rng.randrange(len(families)), rng.choice((struck, rng.randrange(nodes)))
        # Each client sticks to one node, so its connection is open, and a hung node delays no other client.
        client = rng.choice(range(node % CLIENTS, CLIENTS, nodes))
        (way,) = rng.choices(list(_WAY_WEIGHTS), list(_WAY_WEIGHTS.values()))
        way, forms = _draw_templates(rng, way, families[slot])
        commands = [" ".join(filled(word, slot) for word in form.split()) for form in forms]
        if way == "flush":
            commands = [
                f"UNLINK {key_of(index, letter)}" for index in range(len(families)) for letter in KEYS
            ]
        yield StrongStep(client, round(at_s, 5), node, way, tuple(commands))


def _draw_templates(rng: random.Random, way: Way, family: Sequence[str]) -> tuple[Way, list[str]]:
    """Draw the command templates of a step. Returns a way of sending that fits them, and the templates."""
    has_strings = "GET @a" in family
    if way == "http" and has_strings:
        return way, [rng.choice(("GET @a", "GET @a", "SET @a V", "SET @a V", "UNLINK @a"))]
    if way == "watch" and (has_strings or family is _COUNTER):
        return way, [
            rng.choice(("SET @a V", "APPEND @a V")) if has_strings else "INCR @n",
            rng.choice(family),
        ]
    if way in ("multi", "watch", "script"):
        fitting = [
            template for template in family if way != "script" or not template.startswith(_NOT_IN_SCRIPTS)
        ]
        return "multi" if way == "watch" else way, rng.choices((*fitting, "INCR @n"), k=rng.randint(2, 3))
    return "flush" if way == "flush" else "pipeline", rng.choices(family, k=rng.choice((1, 1, 1, 1, 2, 4)))


def keys_in(steps: Sequence[StrongStep]) -> list[str]:
    """The keys that some steps use, apart from flushes."""
    commands = (command for step in steps if step.way != "flush" for command in step.commands)
    return sorted({key for command in commands for key in keys_of(command.split())})
