"""The session of a client, and the errors that commands answer with.

This module is compiled (``session.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from sadik.errors import SadikError
from sadik.features.access.rights import OPERATOR, User
from sadik.node.quorums.options import RequestOptions

if TYPE_CHECKING:
    from sadik.features.access.quotas import Allowance
    from sadik.features.transactions.calls import CallOrigin


class CommandError(SadikError):
    """An error reply, word and text as Redis gives them, for example ``ERR syntax error``."""


class ClusterSide(Protocol):
    """A connection on the port for clients of Redis Cluster."""

    def serves(self, slot: int) -> bool:
        """Return True if CLUSTER SLOTS names this node as the master of the slot."""

    def redirect(self, arguments: list[bytes], positions: Sequence[int]) -> None:
        """Raise MOVED if the client should send a command to another node. Its keys are at ``positions``."""


class CacheSide(Protocol):
    """The tracking of a connection whose client caches keys. It sees the jobs of each pipeline."""

    @property
    def takes_batches(self) -> bool: ...

    def begin(self, bucket: bytes, jobs: Sequence[Any]) -> None: ...

    def end(self, jobs: Sequence[Any]) -> None: ...


class Session:
    """The state of one connection that commands read and change.

    Attributes:
        user: The user whose rights apply, once ``authenticated``.
        protocol: 2 or 3.
        home: The bucket that its log-in has named, which is its only database then; else ``b"0"``.
        bucket: The bucket of its keys: ``home`` at first, another after SELECT or SADIK.USE.
        quorums: The default quorums from SADIK.QUORUM; None takes those of the bucket.
        last_command_ms: When the last input came, 0 for never.
        unread, unsent: Bytes of input that wait to run, and of replies that the client has not taken, when
            ``RespServer.sessions`` was last asked.
        close_after_reply: Set by QUIT and CLIENT KILL of oneself.
        reply_mode: ``on``, ``off``, ``skip`` (CLIENT REPLY); ``skipping`` while the skipped command runs.
        queue: Commands since MULTI, None outside of it.
        queue_bytes: The approximate memory of the queue.
        queue_failed: A WATCH has failed, or a command was refused while queueing, so EXEC must abort.
        failed_settings: By setting, the command that has failed to change it (``admission.py``).
        watched: The state of each watched key at its WATCH, by bucket and key.
        channels, patterns, shard_channels: The subscriptions, in order.
        no_evict: ``maxmemory-clients`` does not count it.
        is_monitor: It has sent MONITOR. is_monitored: A monitor sees its commands.
        allowance: The quota of its user in its bucket; None without limits.
        has_ended: The client sends no more. is_lost: The client gets no more.
        is_gone: Tells whether an HTTP client has closed its connection.
        on_end: Called when the session has ended, while a command waits for an element.
        tracker: None without CLIENT TRACKING.
        origin: Travels with its commands to the node that commits them.
        from_node: It is for commands that another node has forwarded.
        cluster: Its connection, if that is on the port for clients of Redis Cluster.
    """

    def __init__(
        self,
        id: int,
        address: str,
        local_address: str,
        created_ms: int,
        authenticated: bool,
        user: User = OPERATOR,
        protocol: int = 2,
        bucket: bytes = b"0",
    ) -> None:
        self.id, self.address, self.local_address, self.created_ms = id, address, local_address, created_ms
        self.authenticated, self.user, self.protocol = authenticated, user, protocol
        self.home, self.bucket = b"0", bucket
        self.quorums: RequestOptions | None = None
        self.name = self.library_name = self.library_version = self.last_command = b""
        self.last_command_ms = self.unread = self.unsent = self.queue_bytes = 0
        self.reply_mode = "on"
        self.queue: list[list[bytes]] | None = None
        self.watched: dict[tuple[bytes, bytes], str] = {}
        self.failed_settings: dict[str, str] = {}
        self.channels: dict[bytes, None] = {}
        self.patterns: dict[bytes, None] = {}
        self.shard_channels: dict[bytes, None] = {}
        self.is_monitor = self.is_monitored = self.no_evict = False
        self.allowance: Allowance | None = None
        self.close_after_reply = self.queue_failed = self.has_ended = self.is_lost = self.from_node = False
        self.tracker: CacheSide | None = None
        self.origin: CallOrigin | None = None
        self.is_gone: Callable[[], bool] | None = None
        self.on_end: Callable[[], None] | None = None
        self.cluster: ClusterSide | None = None

    @staticmethod
    def of_node(
        bucket: bytes,
        protocol: int,
        quorums: RequestOptions | None = None,
        origin: CallOrigin | None = None,
        is_monitored: bool = False,
    ) -> Session:
        """The session of commands between nodes."""
        session = Session(0, "a node", "a node", 0, True, OPERATOR, protocol, bucket)
        session.from_node, session.quorums, session.origin = True, quorums, origin
        session.is_monitored = is_monitored
        return session

    @classmethod
    def of_http(cls, bucket: bytes) -> Session:
        """The session of the commands of an HTTP request, whose rights are checked already."""
        return cls(0, "an HTTP client", "an HTTP client", 0, True, protocol=3, bucket=bucket)

    def for_parts(self, protocol: int = 3) -> Session:
        """A session for the parts of a command. The client's later commands may have begun a MULTI."""
        copy = Session(
            self.id, self.address, self.local_address, self.created_ms, True, self.user, protocol, self.bucket
        )
        copy.home, copy.name, copy.quorums, copy.cluster = self.home, self.name, self.quorums, self.cluster
        copy.from_node, copy.origin, copy.is_monitored = self.from_node, self.origin, self.is_monitored
        return copy

    def end(self, *, is_lost: bool) -> None:
        """Note that the client has closed its side, or that the connection is closed."""
        self.has_ended, self.is_lost = True, is_lost
        if self.on_end is not None:
            self.on_end()

    @property
    def subscriptions(self) -> int:
        return len(self.channels) + len(self.patterns) + len(self.shard_channels)

    @property
    def gets_pushes(self) -> bool:
        """True if the client may get messages that answer no request."""
        return self.is_monitor or self.subscriptions > 0

    @property
    def only_listens(self) -> bool:
        """True for a subscriber with RESP2, which cannot tell other replies from messages."""
        return self.protocol == 2 and self.subscriptions > 0


class Recipient(Protocol):
    """A client's connection, as the senders of push messages see it."""

    closing: bool
    session: Session

    def push(self, message: bytes) -> None: ...
