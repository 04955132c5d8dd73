"""Hooks with which an experiment overrides decisions of nodes and clients, without code changes."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from copy import deepcopy

from sadik.client.answers import Sibling
from sadik.env import policy_guard
from sadik.node.policies import Policies, ReadRepair, Repair, ReplicaSelection


class Policy:
    """The default decisions, which are Sadik's own. A subclass overrides those that it changes.

    Each client and each run of a node gets its own copy, so a policy may keep state.
    """

    def choose(self, replicas: Sequence[str]) -> str | None:
        """Choose the replica that a routed client asks first. None leaves the choice to the client.

        The client also makes its own choice if this method is not overridden.
        """
        return replicas[0]

    def answered(self, node: str, time_ms: float) -> None:
        """Called when a client gets a node's reply, or gives up on it."""

    def resolves(self, siblings: Sequence[Sibling]) -> bool:
        """Return True to have the client replace the siblings that it has just read by one value."""
        return False

    def hedge_ms(self, node: str, usual_ms: float) -> float:
        """How long a node waits for another one's answer to a read, before it asks further replicas.

        Args:
            usual_ms: The time that Sadik would wait.
        """
        return usual_ms

    def gathers(self) -> bool:
        """Whether a node may wait for more requests to batch before it begins a turn."""
        return True

    def repairs(self) -> bool:
        """Whether a node runs read repair on the replicas that a batch of reads has found out of date."""
        return True


def overrides(policy: Policy, method: str) -> bool:
    """Whether the policy's class or the instance replaces a method of ``Policy``."""
    return getattr(getattr(policy, method), "__func__", None) is not getattr(Policy, method)


class _Hedging(ReplicaSelection):
    def __init__(self, policy: Policy) -> None:
        self._policy = policy

    def hedge_ms(self, node: str, usual_ms: float) -> float:
        return max(self._policy.hedge_ms(node, usual_ms), 0)


class _Repairing(ReadRepair):
    def __init__(self, policy: Policy) -> None:
        self._policy = policy

    def select(self, repairs: Sequence[Repair]) -> Sequence[Repair]:
        return repairs if self._policy.repairs() else ()


def node_policies(policies: Policies, policy: Policy | None) -> tuple[Policies, Callable[[], bool] | None]:
    """Copy the policies for one run of a node. Returns ``policies`` and ``may_gather`` for ``assemble``.

    Raises:
        InvalidRequest: ``policy`` overrides a decision that one of ``policies`` makes.
    """
    policies, policy = deepcopy((policies, policy))
    if policy is None:
        return policies, None
    if overrides(policy, "hedge_ms"):
        policies = policies.adding(replica_selection=_Hedging(policy))
    if overrides(policy, "repairs"):
        policies = policies.adding(read_repair=_Repairing(policy))
    return policies, policy.gathers


@contextmanager
def raising_policy_errors() -> Iterator[None]:
    """Raise the first error of a policy after the block.

    Nodes fall back to the default after such an error, so the block has not measured the policy.
    """
    errors: list[BaseException] = []

    def collect(record: logging.LogRecord) -> bool:
        if record.exc_info and record.exc_info[1] is not None:
            errors.append(record.exc_info[1])
        return False

    log, level = policy_guard.log, policy_guard.log.level
    log.setLevel(logging.ERROR)
    log.addFilter(collect)
    try:
        yield
    finally:
        log.removeFilter(collect)
        log.setLevel(level)
    if errors:
        raise errors[0]
