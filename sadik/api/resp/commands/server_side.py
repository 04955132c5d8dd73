"""The interfaces through which connection and server commands access the RESP server."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Protocol, cast

from sadik.api.full_node import FullNode
from sadik.commands.core.call import Call
from sadik.commands.core.services import Services
from sadik.commands.core.session import Session
from sadik.commands.core.values import Reply

if TYPE_CHECKING:
    from sadik.api.logins import Logins
    from sadik.api.resp.client_budget import ClientBudget
    from sadik.api.resp.cluster.port import ClusterPort
    from sadik.api.resp.cluster.slot_map import SlotMap
    from sadik.api.resp.pubsub.monitors import Monitors
    from sadik.api.resp.pubsub.subscriptions import PubSub
    from sadik.api.resp.pubsub.tracking import TrackingTable
    from sadik.api.resp.sentinel.service import Sentinel
    from sadik.features.access.permissions import User
    from sadik.ids import NodeId


class ServerSide(Services, Protocol):
    """The RESP server as commands see it. ``RespServer`` documents the members."""

    settings: dict[str, str]
    saved_ms: int
    monitors: Monitors
    logins: Logins
    tracking: TrackingTable
    budget: ClientBudget
    pubsub: PubSub
    sentinel: Sentinel

    @property
    def node(self) -> FullNode: ...

    @property
    def password_required(self) -> bool: ...

    async def ask(self, nodes: Iterable[NodeId], *command: bytes) -> dict[NodeId, Reply]: ...

    async def log_in(self, session: Session, name: bytes, password: bytes) -> User | None: ...

    def has_user(self, name: str) -> bool: ...

    def sessions(self) -> list[Session]: ...

    def kill(self, session_id: int) -> None: ...

    def information(self) -> dict[str, dict[str, str | int]]: ...

    def keep_alive(self, seconds: int) -> None: ...

    def reset_statistics(self) -> None: ...


class ClusterPortSide(Protocol):
    """A connection on the Redis Cluster port. ``ClusterConnection`` documents the members."""

    port: ClusterPort

    def slot_map(self) -> SlotMap: ...


def server_of(call: Call) -> ServerSide:
    return cast(ServerSide, call.server)


def other_members(call: Call) -> list[NodeId]:
    """The other nodes and processes to which a cluster-wide command is sent."""
    is_local = call.session.from_node or call.session.cluster is not None
    return [] if is_local else server_of(call).node.members.linked()


def cluster_of(session: Session) -> ClusterPortSide | None:
    """The session's connection if it is on the Redis Cluster port; otherwise None."""
    return cast("ClusterPortSide | None", session.cluster)
