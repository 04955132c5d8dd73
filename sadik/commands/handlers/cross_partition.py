"""Transactions whose keys span partitions: the switch to a single coordinator, and the CROSSSLOT error.

If every node holds all keys of a bucket, one node can coordinate the whole bucket and isolate such a
transaction (``features/keyspace/one_coordinator.py``). The router and scripts trigger this switch.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sadik.commands.core.job import Job, Pipeline
from sadik.commands.core.services import Services
from sadik.commands.core.session import CommandError
from sadik.features.keyspace.scattering import together_command

if TYPE_CHECKING:
    from sadik.commands.core.call import Call

CROSS_SLOT: Final = "CROSSSLOT"
_RENAMES: Final = frozenset({"rename", "renamenx"})


def needs_isolation(job: Job) -> bool:
    """Return True if a command may write one of its keys based on what it has read from another."""
    command = job.command
    return job.inner is not None or command.is_script or command.moves or command.name in _RENAMES


async def switch(server: Services, pipeline: Pipeline) -> None:
    """Switch a bucket to a single coordinator. A forwarded command may then be forwarded again, to it."""
    server.node.one_coordinator.switch(pipeline.bucket)
    pipeline.is_sent, pipeline.deadline_ns = False, 0


def cross_slot_error(call: Call, keys: str, then: str = "") -> CommandError:
    """The error for a command whose keys cannot change in one commit. ``keys`` describes them."""
    name = call.session.bucket
    properties = call.server.node.buckets.properties(name)
    where = "" if properties.slots or properties.tags else " in a bucket with tags=true or slots=true"
    if properties.consistent:
        fault = f"in a strongly consistent bucket, {keys} must be in one partition"
    else:
        fault = f"{keys} must be in one partition, because not every node holds all keys"
    return CommandError(
        f"CROSSSLOT {fault}: run `{together_command(name)}`, or give them the same {{tag}}{where}{then}"
    )
