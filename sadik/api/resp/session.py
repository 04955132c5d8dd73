"""The session of a client, and the errors that commands answer with."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Protocol

from sadik.errors import SadikError
from sadik.node.options import Options
from sadik.node.rights import OPERATOR, User

if TYPE_CHECKING:
    from sadik.api.resp.cluster_port import ClusterPort
    from sadik.api.resp.slot_map import SlotMap
    from sadik.node.quotas import Allowance


class CommandError(SadikError):
    """An error reply, word and text as Redis gives them, for example ``ERR syntax error``."""


class ClusterSide(Protocol):
    """A connection on the port for clients of Redis Cluster. ``ClusterConnection`` explains the members."""

    port: ClusterPort

    def slot_map(self) -> SlotMap: ...

    def redirect(self, key: bytes) -> None: ...


@dataclass(slots=True)
class Session:
    """The state of one connection that commands read and change.

    Attributes:
        user: Whose rights count, once ``authenticated``.
        protocol: 2 or 3.
        home: The bucket that its log-in has named, which is its only database then; else ``b"0"``.
        bucket: The bucket of its keys: ``home`` at first, another after SELECT or SADIK.USE.
        quorums: Of commands that name none (SADIK.QUORUM); None: as the bucket says.
        last_command_ms: When the last input came, 0 for never.
        unread, unsent: Bytes of input that wait to run, and of replies that the client has not taken, when
            ``RespServer.sessions`` was last asked.
        close_after_reply: Set by QUIT and CLIENT KILL of oneself.
        reply_mode: ``on``, ``off``, ``skip`` (CLIENT REPLY); ``skipping`` while the skipped command runs.
        queue: Commands since MULTI, None outside of it.
        queue_bytes: Memory of the queue, about.
        queue_failed: A command was refused while queueing, so EXEC must abort.
        watched: The state of each watched key at its WATCH, by bucket and key.
        channels, patterns: What it has subscribed to, in order.
        allowance: What its user may do in its bucket; None without limits.
        has_ended: The client sends no more. is_lost: The client gets no more.
        is_gone: Tells whether an HTTP client has closed its connection.
        on_end: Called when the session has ended, while a command waits for an element.
        from_node: It is for one command that another node has forwarded.
        cluster: Its connection, if that is on the port for clients of Redis Cluster.
    """

    id: int
    address: str
    local_address: str
    created_ms: int
    authenticated: bool
    user: User = OPERATOR
    protocol: int = 2
    home: bytes = b"0"
    bucket: bytes = b"0"
    quorums: Options | None = None
    name: bytes = b""
    library_name: bytes = b""
    library_version: bytes = b""
    last_command: bytes = b""
    last_command_ms: int = 0
    unread: int = 0
    unsent: int = 0
    close_after_reply: bool = False
    reply_mode: str = "on"
    queue: list[list[bytes]] | None = None
    queue_bytes: int = 0
    queue_failed: bool = False
    watched: dict[tuple[bytes, ...], object] = field(default_factory=dict)
    channels: dict[bytes, None] = field(default_factory=dict)
    patterns: dict[bytes, None] = field(default_factory=dict)
    allowance: Allowance | None = None
    has_ended: bool = False
    is_lost: bool = False
    is_gone: Callable[[], bool] | None = None
    on_end: Callable[[], None] | None = None
    from_node: bool = False
    cluster: ClusterSide | None = None

    @classmethod
    def of_node(cls, number: int, bucket: bytes, protocol: int, now_ms: int) -> Session:
        """The session of commands between nodes. Commands with the same ``number`` keep their order."""
        return cls(number, "a node", "a node", now_ms, True, protocol=protocol, bucket=bucket, from_node=True)

    def end(self, *, is_lost: bool) -> None:
        """Note that the client has closed its side, or that the connection is closed."""
        self.has_ended, self.is_lost = True, is_lost
        if self.on_end is not None:
            self.on_end()

    @property
    def subscriptions(self) -> int:
        return len(self.channels) + len(self.patterns)

    @property
    def only_listens(self) -> bool:
        """True for a subscriber with RESP2, which cannot tell other replies from messages."""
        return self.protocol == 2 and self.subscriptions > 0


class Recipient(Protocol):
    """A connection, for those that send something to its client."""

    closing: bool
    session: Session

    def send(self, data: bytes) -> None: ...
