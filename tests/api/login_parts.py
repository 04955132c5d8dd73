"""``Logins`` for tests: passwords are hashed synchronously, and login delays are skipped."""

from __future__ import annotations

from contextlib import nullcontext

from sadik.api.full_node import FullNode
from sadik.api.logins import Logins
from sadik.env.clock import Clock, SystemClock
from sadik.env.worker import Done, Work
from sadik.features.access.users import UserRegistry
from sadik.metrics.registry import Registry
from sadik.sim.runtime.outside import SeededEntropy
from sadik.storage.memory_engine import MemoryEngine


def logins(
    secret: bytes | None = None,
    node: FullNode | None = None,
    clock: Clock | None = None,
    pauses: list[float] | None = None,
    old_secret: bytes | None = None,
) -> Logins:
    """The logins of a node, or of a bare user registry.

    Args:
        pauses: Collects the delays, in seconds, that would have been imposed.
    """
    users = UserRegistry(MemoryEngine()) if node is None else node.users

    async def durable(ticket: int) -> None:
        """Nothing here outlives the test."""

    async def pause(seconds: float) -> None:
        if pauses is not None:
            pauses.append(seconds)

    return Logins(
        secret,
        users,
        timestamp=lambda: 0,
        durable=durable if node is None else node.sync.durable,
        changing=(lambda table, key: nullcontext()) if node is None else node.members.changing,
        clock=clock or SystemClock(),
        # Seeded by the actor id, which differs per run: a shared seed would give all nodes the same passwords
        # and tokens.
        entropy=SeededEntropy(1 if node is None else node.store.actor),
        compute=_at_once,
        registry=Registry(process=False),
        pause=pause,
        old_secret=old_secret,
    )


def _at_once(work: Work, done: Done) -> None:
    work()
    done(None)
