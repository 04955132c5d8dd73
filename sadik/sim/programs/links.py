"""The links between the machines of a simulated program: latency, jitter, loss, bandwidth and partitions.

A *name* is that of a machine or of a site. Settings and partitions hold for names, so they also apply to
machines that start later.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection
from dataclasses import replace
from functools import partial
from itertools import product
from typing import Final, NamedTuple

from sadik.errors import InvalidRequest
from sadik.sim.history import Fault, FaultKind
from sadik.sim.programs.hosting import ProgramMachine
from sadik.sim.programs.machines import Machines
from sadik.sim.programs.network import ProgramNetwork
from sadik.sim.runtime.bottlenecks import Bottleneck, BottleneckLatency

Names = frozenset[str]

JITTER_MS: Final = 0.25
"""The mean of the random part of each one-way latency. Within a site there is no other part."""


class _Quality(NamedTuple):
    """A setting of ``World.set_link``, apart from its bottlenecks."""

    jitter_ms: float
    faults: list[Fault]


class _Partition(NamedTuple):
    """A network partition between ``names`` and ``others``. Without any others, all the rest is meant."""

    names: Names
    others: Names
    is_one_way: bool
    faults: list[Fault]

    def separates(self, names: Names, others: Names) -> bool:
        return self[:2] == (names, others) or (self[:2] == (others, names) and not self.is_one_way)


class Links:
    """Draws the latency of each message, and opens and closes the network's paths.

    Attributes:
        default_rtt_ms: The round-trip time between two sites without a setting of their own.
        has_crossed_sites: A message has had that round-trip time.
        configured: The names in all settings so far.
    """

    def __init__(
        self,
        network: ProgramNetwork,
        machines: Machines,
        rng: random.Random,
        rtt_ms: float,
    ) -> None:
        self.has_crossed_sites = False
        self.configured: set[str] = set()
        self._network, self._machines, self._rng, self.default_rtt_ms = network, machines, rng, rtt_ms
        self._rtts_ms: dict[Names, float] = {}
        self._qualities: dict[Names, _Quality] = {}
        self._bottlenecks: dict[tuple[str, str], Bottleneck] = {}
        """The bottleneck from one name to another, which all their machines share."""
        self._partitions: list[_Partition] = []
        self._closed: set[tuple[str, str]] = set()
        network.draws_of, machines.on_change = self._latency_sampler, self._apply_partitions

    # Latency, loss and bandwidth.

    def set_rtt(self, one: str, other: str, rtt_ms: float) -> None:
        self.configured |= {one, other}
        self._rtts_ms[frozenset((one, other))] = rtt_ms

    def set_quality(self, one: str, other: str, jitter_ms: float, bottleneck: Bottleneck) -> None:
        self.configured |= {one, other}
        if (before := self._qualities.pop(names := frozenset((one, other)), None)) is not None:
            self._end_faults(before.faults)
        if jitter_ms != JITTER_MS or bottleneck != Bottleneck():
            faults = self._begin_faults(
                "slow", self._machines.matching([one]), self._machines.matching([other]), is_one_way=False
            )
            self._qualities[names] = _Quality(jitter_ms, faults)
            self._bottlenecks[one, other], self._bottlenecks[other, one] = (
                replace(bottleneck),
                replace(bottleneck),
            )

    def _latency_sampler(self, sender: str, receiver: str) -> Callable[[], float]:
        """Make the ``NetworkPath.draw_s`` of a path, which follows later changes of settings and sites."""
        path, unlimited = self._network.path(sender, receiver), Bottleneck()
        latency_s = partial(self._latency_s, sender, receiver)
        draw = BottleneckLatency(path, unlimited, latency_s, self._network.loop.time, self._rng)

        def draw_s() -> float:
            names = self._setting_for(sender, receiver, self._qualities)
            draw.bottleneck = unlimited if names is None else self._bottlenecks[names]
            return draw()

        return draw_s

    def _latency_s(self, sender: str, receiver: str) -> float:
        rtt_ms, jitter_ms = 0.0, JITTER_MS
        sites = {
            self._machines.by_host[host].site for host in (sender, receiver) if host in self._machines.by_host
        } - {""}
        if names := self._setting_for(sender, receiver, self._rtts_ms):
            rtt_ms = self._rtts_ms[frozenset(names)]
        elif len(sites) > 1:
            rtt_ms, self.has_crossed_sites = self.default_rtt_ms, True
        if names := self._setting_for(sender, receiver, self._qualities):
            jitter_ms = self._qualities[frozenset(names)].jitter_ms
        return (rtt_ms / 2 + jitter_ms * self._rng.expovariate(1)) / 1000

    def _setting_for(self, sender: str, receiver: str, settings: Collection[Names]) -> tuple[str, str] | None:
        """The two names whose setting applies to a path. A machine's name takes precedence over its site."""
        one, other = self._machines.by_host.get(sender), self._machines.by_host.get(receiver)
        if not settings or one is None or other is None or one is other:
            return None
        pairs = product((one.name, one.site), (other.name, other.site))
        return next((names for names in pairs if frozenset(names) in settings), None)

    # Network partitions.

    def split(self, names: Names, others: Names, *, is_one_way: bool) -> None:
        first, second = self._sides(names, others)
        # The timeline has no row for a story that is only part of the rest.
        shown = [machine for machine in second if others or machine is not self._machines.story] or second
        faults = self._begin_faults("split", first, shown, is_one_way=is_one_way)
        self._partitions.append(_Partition(names, others, is_one_way, faults))
        self._apply_partitions()

    def heal(self, names: Names, others: Names) -> None:
        """End the oldest partition of these sides, or without any names all partitions."""
        ending = self._partitions[:]
        if names and not (ending := [known for known in ending if known.separates(names, others)][:1]):
            raise InvalidRequest(
                "no active cut has these sides; heal() without arguments ends all network partitions"
            )
        for partition in ending:
            self._partitions.remove(partition)
            self._end_faults(partition.faults)
        self._apply_partitions()

    def _apply_partitions(self) -> None:
        """Close and open paths to match the partitions."""
        closed = set()
        for partition in self._partitions:
            for sender, receiver in product(*self._sides(partition.names, partition.others)):
                closed.add((sender.host, receiver.host))
                if not partition.is_one_way:
                    closed.add((receiver.host, sender.host))
        for hosts in sorted(closed ^ self._closed):
            (self._network.close_path if hosts in closed else self._network.open_path)(*hosts)
        self._closed = closed

    def _sides(self, names: Names, others: Names) -> tuple[list[ProgramMachine], list[ProgramMachine]]:
        side, rest = (
            self._machines.matching(names),
            self._machines.matching(others) if others else self._machines.by_host.values(),
        )
        return side, [machine for machine in rest if machine not in side]

    # The records of faults.

    def _begin_faults(
        self, kind: FaultKind, one: list[ProgramMachine], other: list[ProgramMachine], *, is_one_way: bool
    ) -> list[Fault]:
        first, second = (tuple(machine.name for machine in side) for side in (one, other))
        directions = [(first, second)] if is_one_way else dict.fromkeys([(first, second), (second, first)])
        now_ms = self._network.recorder.now_ms()
        faults = [
            Fault(kind, now_ms, nodes=nodes, others=others)
            for nodes, others in directions
            if nodes and others
        ]
        self._network.history.faults += faults
        return faults

    def _end_faults(self, faults: list[Fault]) -> None:
        for fault in faults:
            fault.end_ms = self._network.recorder.now_ms()
