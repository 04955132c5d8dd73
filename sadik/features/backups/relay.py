"""Relays the steps of a backup or a restore to any member, over the internode connections.

An operator's machine may reach only one address of the cluster, such as a load balancer or a forwarded port.
Each HTTP request then names the process that it is meant for, and whichever node receives it forwards the
step in a BACKUP request. The relay accepts names of members and never addresses, so it cannot be used as a
proxy.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final, TypeAlias

import msgspec

from sadik.comms.endpoint import Endpoint
from sadik.comms.messages import BULK, Kind, Packed, Unsigned
from sadik.comms.peers import Peers
from sadik.errors import InvalidRequest
from sadik.features.backups.checkpoints import Checkpoints
from sadik.features.backups.restoring import RestoreService
from sadik.ids import NodeId

_TIMEOUT_MS: Final = 110_000
"""Long, because a checkpoint waits for fsync. The timeout of ``sadik backup`` is a little longer."""


class MakeCheckpoint(Packed, frozen=True, tag=0):
    """Calls ``Checkpoints.begin``."""

    log: str


class AwaitCheckpoint(Packed, frozen=True, tag=1):
    """Calls ``Checkpoints.wait``."""

    checkpoint: str


class ReadCheckpoint(Packed, frozen=True, tag=2):
    """Calls ``Checkpoints.read``."""

    checkpoint: str
    file: str
    offset: Unsigned


class ReleaseCheckpoint(Packed, frozen=True, tag=3):
    """Calls ``Checkpoints.release``."""

    checkpoint: str


class BeginRestore(Packed, frozen=True, tag=4):
    """Calls ``RestoreService.begin``."""

    cluster_id: str
    made_ms: Unsigned


BackupStep: TypeAlias = MakeCheckpoint | AwaitCheckpoint | ReadCheckpoint | ReleaseCheckpoint | BeginRestore


class BackupRequest(Packed, frozen=True):
    """BACKUP: one step. The reply is the body of its HTTP response."""

    step: BackupStep


class BackupRelay:
    """Forwards steps to other members, and runs the steps that are meant for this process.

    Args:
        members: Returns the names of all processes of the cluster.
    """

    def __init__(
        self,
        peers: Peers,
        members: Callable[[], Collection[NodeId]],
        checkpoints: Checkpoints,
        restoring: RestoreService,
    ) -> None:
        self._me, self._members = peers.node, members
        self._checkpoints, self._restoring = checkpoints, restoring
        # Allow two round trips, because the receiver of ``BeginRestore`` queries all other nodes.
        self._endpoint = Endpoint(
            peers, Kind.BACKUP, BackupRequest, bytes, self._answer, timeout_ms=_TIMEOUT_MS, round_trips=2
        )

    async def run(self, process: str, step: BackupStep) -> bytes:
        """Run a step on a process, or on this one if the name is empty. Returns JSON, or a piece of a file.

        Raises:
            InvalidRequest: The process is not a member, or runs an older version.
            Unavailable: There is no connection to the process.
            SadikError: The error of the step.
        """
        if process in ("", self._me):
            return await self._answer(self._me, BackupRequest(step))
        if process not in self._members():
            raise InvalidRequest(f"{process[:64]!r} is not a member of this cluster")
        try:
            return await self._endpoint.call(NodeId(process), BackupRequest(step), lane=BULK)
        except InvalidRequest as error:
            # This is the text with which `Peers` refuses an unknown kind, in all releases.
            if f"no request of kind {Kind.BACKUP}" not in str(error):
                raise
            raise InvalidRequest(
                f"node {process} does not support backup requests: it runs an older version or has HTTP "
                "disabled"
            ) from None

    async def _answer(self, sender: NodeId, request: BackupRequest) -> bytes:
        match request.step:
            case MakeCheckpoint(log):
                return msgspec.json.encode(await self._checkpoints.begin(log))
            case AwaitCheckpoint(checkpoint):
                return msgspec.json.encode(await self._checkpoints.wait(checkpoint))
            case ReadCheckpoint(checkpoint, file, offset):
                return await self._checkpoints.read(checkpoint, file, offset)
            case ReleaseCheckpoint(checkpoint):
                self._checkpoints.release(checkpoint)
                return b""
            case BeginRestore(cluster_id, made_ms):
                return msgspec.json.encode(await self._restoring.begin(cluster_id, made_ms))
