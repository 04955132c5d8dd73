"""The decisions of a node that a user may replace. ``docs/study/policies.md`` describes them."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any, Final

from sadik import parts
from sadik.comms.failure_detection import FailureDetector
from sadik.config import HOUR, NodeConfig
from sadik.errors import InvalidRequest
from sadik.node.coordinator.reads.read_repair import ReadRepair, Repair
from sadik.node.quorums.selection_policy import ReplicaSelection

__all__ = ["FailureDetector", "Policies", "ReadRepair", "Repair", "ReplicaSelection"]

KINDS: Final[dict[str, type]] = {
    "replica_selection": ReplicaSelection,
    "failure_detector": FailureDetector,
    "read_repair": ReadRepair,
}
"""The base class of each policy, by its name in ``Policies``, ``config.peers`` and ``Setting``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Policies:
    """The policies of one node. None selects the built-in behaviour.

    Raises:
        InvalidRequest: A value is not a policy of its kind.
    """

    replica_selection: ReplicaSelection | None = None
    failure_detector: FailureDetector | None = None
    read_repair: ReadRepair | None = None

    def __post_init__(self) -> None:
        for kind, base in KINDS.items():
            if (policy := getattr(self, kind)) is not None and not isinstance(policy, base):
                raise InvalidRequest(
                    f"{kind} must be an instance of {__name__}.{base.__name__}, not {policy!r}"
                )
        interval_ms = getattr(self.failure_detector, "heartbeat_ms", None)
        if interval_ms is not None and not (
            isinstance(interval_ms, int | float) and 1 <= interval_ms <= HOUR
        ):
            raise InvalidRequest(f"heartbeat_ms must be None or 1 to {HOUR:,}, not {interval_ms!r}")

    def with_installed(self, config: NodeConfig) -> Policies:
        """Add the installed policies that a node's options name. Raises like ``load_policy``."""
        names = {kind: name for kind in KINDS if (name := getattr(config.peers, kind))}
        return self.adding(**{kind: load_policy(kind, name) for kind, name in names.items()})

    def adding(self, **policies: Any) -> Policies:
        """Return a copy with further policies. Raises InvalidRequest if a kind is already set."""
        for kind in policies:
            if getattr(self, kind) is not None:
                raise InvalidRequest(f"a node can have only one {kind} policy, but two were given")
        return replace(self, **policies)


def load_policy(kind: str, name: str) -> Any:
    """Instantiate an installed policy.

    Raises:
        InvalidRequest: It is not installed, is of another kind, or cannot be imported or instantiated.
    """
    policy_class, base = parts.POLICIES.load(name), KINDS[kind]
    if not (isinstance(policy_class, type) and issubclass(policy_class, base)):
        raise InvalidRequest(f"{kind} {name!r} must be a subclass of {__name__}.{base.__name__}")
    try:
        return policy_class()
    except Exception as error:
        raise InvalidRequest(
            f"{kind} {name!r} cannot be instantiated: {type(error).__name__}: {error}"
        ) from error
