"""Computes each node's share of the replicas, and a partition's bounds for each host and zone.

Replicas of a partition are spread as far as labels allow. If there are enough hosts, each has at most one
replica. Otherwise every host has one before any has two. The same then holds for zones. So each group has a
least and a greatest number of replicas of one partition. Multiplied by the number of partitions, these are
the bounds of the group's share. Within the bounds, all nodes get the same number of replicas for a unit of
capacity.

All numbers are integers, because every node must get the same result.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np
import numpy.typing as npt

from sadik.hashing.digest import BLAKE3
from sadik.members.layout_node import LayoutNode

_FRACTION_BITS: Final = 40
"""Shares are fixed-point numbers with this many fractional bits."""


@dataclass(frozen=True, slots=True, eq=False)
class SpreadBounds:
    """Groups of nodes, with the least and greatest number of replicas of one partition in each.

    All arrays are small.

    Attributes:
        width: Replicas of a partition.
        host_of, zone_of: Group of each node (intp). A host is a label within a zone.
        zone_of_host: Zone of each host group (intp).
        zone_hosts: 1 for each host and its zone, else 0: shape (hosts, zones), int64.
        host_low, host_high, zone_low, zone_high: Replicas of one partition in each group (int64).
    """

    width: int
    host_of: npt.NDArray[np.intp]
    zone_of: npt.NDArray[np.intp]
    zone_of_host: npt.NDArray[np.intp]
    zone_hosts: npt.NDArray[np.int64]
    host_low: npt.NDArray[np.int64]
    host_high: npt.NDArray[np.int64]
    zone_low: npt.NDArray[np.int64]
    zone_high: npt.NDArray[np.int64]

    @classmethod
    def of(cls, nodes: Sequence[LayoutNode], width: int) -> SpreadBounds:
        """Bounds for ``width`` replicas on distinct nodes. There must be at least as many nodes."""
        zones = {zone: number for number, zone in enumerate(dict.fromkeys(node.zone for node in nodes))}
        # A node without a label is a host of its own, whatever the labels of others.
        names = [(node.zone, node.host, "" if node.host else node.node) for node in nodes]
        hosts = {name: number for number, name in enumerate(dict.fromkeys(names))}
        host_of = np.array([hosts[name] for name in names], dtype=np.intp)
        zone_of = np.array([zones[node.zone] for node in nodes], dtype=np.intp)
        zone_of_host = np.array([zones[name[0]] for name in hosts], dtype=np.intp)
        zone_hosts = np.zeros((len(hosts), len(zones)), dtype=np.int64)
        zone_hosts[np.arange(len(hosts)), zone_of_host] = 1
        sizes = np.bincount(host_of, minlength=len(hosts))
        host_low, host_high = _spread(np.zeros_like(sizes), sizes, width)
        zone_low, zone_high = _spread(host_low @ zone_hosts, host_high @ zone_hosts, width)
        return cls(
            *(width, host_of, zone_of, zone_of_host, zone_hosts),
            *(host_low, host_high, zone_low, zone_high),
        )

    def lacking(self, hosts: npt.NDArray[np.int64]) -> tuple[npt.NDArray[np.int64], npt.NDArray[np.int64]]:
        """The replicas that each host lacks for its lower bound, and their sums by zone."""
        lacking = np.maximum(self.host_low - hosts, 0)
        if not self.host_low.any():
            # The usual case. The product is slow for many hosts and zones.
            return lacking, np.zeros((*hosts.shape[:-1], len(self.zone_low)), dtype=np.int64)
        return lacking, lacking @ self.zone_hosts

    def addable(
        self, hosts: npt.NDArray[np.int64], zones: npt.NDArray[np.int64], free: int
    ) -> npt.NDArray[np.bool_]:
        """Return the nodes whose host and zone may take a free slot, so that the rest can be filled.

        Args:
            hosts, zones: Replicas in each group so far: of one partition, or a row for each of several.
        """
        lacking, by_hosts = self.lacking(hosts)
        needed = np.maximum(by_hosts, self.zone_low - zones)
        # A zone reserves slots for those of its hosts that must still get a replica.
        for_zone = zones + by_hosts < self.zone_high
        # All free slots may be needed for the lower bounds of a zone, or of certain hosts in it.
        for_zone &= (needed.sum(axis=-1, keepdims=True) < free) | (needed > by_hosts)
        for_host = (lacking > 0) | for_zone[..., self.zone_of_host]
        allowed: npt.NDArray[np.bool_] = ((hosts < self.host_high) & for_host)[..., self.host_of]
        return allowed


def _spread(
    low: npt.NDArray[np.int64], high: npt.NDArray[np.int64], width: int
) -> tuple[npt.NDArray[np.int64], npt.NDArray[np.int64]]:
    """The tightest bounds for ``width`` replicas, if each group takes ``low`` to ``high``.

    Groups get equal numbers as far as possible.
    """
    level = 0
    while int(np.maximum(low, np.minimum(high, level)).sum()) < width:
        level += 1
    return np.maximum(low, np.minimum(high, max(level - 1, 0))), np.maximum(low, np.minimum(high, level))


@dataclass(frozen=True, slots=True)
class _FailureDomain:
    """A vertex of the tree whose levels are the cluster, its zones, their hosts, and the nodes.

    Attributes:
        least, most: Bounds of its number of replicas, over all partitions.
        held: Number of replicas that it has now.
        capacity: Capacity of a node, or of all members of a group.
        node: Number of a node, -1 for a group.
        name: Breaks ties.
    """

    least: int
    most: int
    held: int
    capacity: int = 0
    node: int = -1
    name: str = ""
    members: tuple[_FailureDomain, ...] = ()

    @classmethod
    def of(cls, least: int, most: int, members: Sequence[_FailureDomain]) -> _FailureDomain:
        held = sum(member.held for member in members)
        return cls(least, most, held, name=members[0].name, members=tuple(members))

    def share(self, level: int) -> int:
        """The share of this group at ``level`` replicas for each unit of capacity, both in fixed point."""
        asked = sum(member.share(level) for member in self.members) if self.members else level * self.capacity
        return min(max(asked, self.least << _FRACTION_BITS), self.most << _FRACTION_BITS)


def fair_shares(
    nodes: Sequence[LayoutNode], partitions: int, bounds: SpreadBounds, held: Sequence[int]
) -> list[int]:
    """Number of replicas that each node should hold. The sum is the number of replicas of all partitions.

    Shares are rounded within each host, then those of hosts within each zone, then those of zones, so a share
    is off by less than three replicas. Nodes that already hold the greater number are rounded up first,
    because this moves the least data.

    Args:
        held: Number of replicas that each node holds now.
    """
    by_host: list[list[_FailureDomain]] = [[] for _ in bounds.host_low]
    for number, node in enumerate(nodes):
        by_host[bounds.host_of[number]].append(
            _FailureDomain(0, partitions, held[number], node.capacity, number, node.node)
        )
    by_zone: list[list[_FailureDomain]] = [[] for _ in bounds.zone_low]
    for zone, low, high, members in zip(
        bounds.zone_of_host, bounds.host_low, bounds.host_high, by_host, strict=True
    ):
        by_zone[zone].append(_FailureDomain.of(int(low) * partitions, int(high) * partitions, members))
    zones = [
        _FailureDomain.of(int(low) * partitions, int(high) * partitions, members)
        for low, high, members in zip(bounds.zone_low, bounds.zone_high, by_zone, strict=True)
    ]
    total = bounds.width * partitions
    shares = [0] * len(nodes)
    _divide(_FailureDomain.of(total, total, zones), total, shares)
    return shares


def _divide(group: _FailureDomain, total: int, shares: list[int]) -> None:
    """Give ``total`` replicas to the members of a group, within their bounds."""
    if not group.members:
        shares[group.node] = total
        return
    # Find the highest level at which the members together ask for no more than ``total``. At the upper limit
    # every node asks for all partitions.
    low, limit = 0, (group.most + 1) << _FRACTION_BITS
    while limit - low > 1:
        middle = (low + limit) // 2
        if sum(member.share(middle) for member in group.members) <= total << _FRACTION_BITS:
            low = middle
        else:
            limit = middle
    asked = [member.share(low) for member in group.members]
    given = [share >> _FRACTION_BITS for share in asked]
    # One step of the level is far less than a replica, so the rest is less than the sum of all fractions plus
    # one. So only members with a fraction are rounded up. Their bounds are whole numbers, and still hold.
    fractions = [share - (whole << _FRACTION_BITS) for share, whole in zip(asked, given, strict=True)]
    upward = sorted(
        (index for index, fraction in enumerate(fractions) if fraction),
        key=lambda index: (
            group.members[index].held <= given[index],
            -fractions[index],
            BLAKE3.digest(group.members[index].name.encode()),
        ),
    )
    for index in upward[: total - sum(given)]:
        given[index] += 1
    for member, part in zip(group.members, given, strict=True):
        _divide(member, part, shares)
