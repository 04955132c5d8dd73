"""Test clusters for applications that use Sadik, and conformance suites for plug-ins.

The pytest fixture ``sadik_cluster`` gives a new cluster of real nodes to each test. ``Cluster`` is for
everything else: another number of nodes, their options, or one cluster for many tests.

A suite is imported when a test names it, because only the suites need pytest.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING

from sadik.testing.cluster import Cluster, ClusterError, Node

if TYPE_CHECKING:
    from sadik.testing.suites.engine import EngineSuite as EngineSuite
    from sadik.testing.suites.hash import HashSuite as HashSuite
    from sadik.testing.suites.placement import PlacementSuite as PlacementSuite
    from sadik.testing.suites.resolver import ResolverSuite as ResolverSuite
    from sadik.testing.suites.transport import TransportSuite as TransportSuite

__all__ = ["Cluster", "ClusterError", "Node"]

_SUITES = {
    "EngineSuite": "engine",
    "PlacementSuite": "placement",
    "ResolverSuite": "resolver",
    "HashSuite": "hash",
    "TransportSuite": "transport",
}
"""The module of each suite in ``suites/``."""


def __getattr__(name: str) -> object:
    if name not in _SUITES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(importlib.import_module(f"{__name__}.suites.{_SUITES[name]}"), name)
