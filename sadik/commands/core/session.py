"""Per-connection state (``Session``), and the exception that handlers raise for an error reply.

This module is compiled (``session.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from sadik.errors import SadikError
from sadik.features.access.permissions import OPERATOR, User
from sadik.node.quorums.options import RequestOptions

if TYPE_CHECKING:
    from sadik.features.access.quotas import Allowance
    from sadik.features.transactions.calls import CallOrigin


class CommandError(SadikError):
    """An error reply, with the code and text that Redis uses, for example ``ERR syntax error``."""


class SlotRouting(Protocol):
    """The slot routing of a connection on the port for Redis Cluster clients."""

    def serves(self, slot: int) -> bool:
        """Return True if CLUSTER SLOTS names this node as the master of the slot."""

    def redirect(self, arguments: list[bytes], positions: Sequence[int]) -> None:
        """Raise MOVED if the client should send a command to another node. Its keys are at ``positions``."""


class CacheTracking(Protocol):
    """The CLIENT TRACKING state of a connection with a client-side cache. It sees each pipeline's jobs."""

    @property
    def takes_batches(self) -> bool: ...

    def begin(self, bucket: bytes, jobs: Sequence[Any]) -> None: ...

    def end(self, jobs: Sequence[Any]) -> None: ...


class Session:
    """The state of one connection that commands read and change.

    Attributes:
        user: The user whose permissions apply, once ``authenticated``.
        protocol: The RESP version, 2 or 3.
        home: The bucket named at login, which is then the connection's only database; otherwise ``b"0"``.
        bucket: The current bucket: ``home`` at first, another after SELECT or SADIK.USE.
        quorums: The default quorums from SADIK.QUORUM; None uses those of the bucket.
        last_command_ms: When the last input arrived; 0 for never.
        unread, unsent: Bytes of input that wait to run, and of replies that the client has not read, as of
            the last call of ``RespServer.sessions``.
        close_after_reply: Set by QUIT, and by a CLIENT KILL of this connection.
        reply_mode: ``on``, ``off``, ``skip`` (CLIENT REPLY); ``skipping`` while the skipped command runs.
        queue: The commands queued since MULTI; None outside of MULTI.
        queue_bytes: The approximate memory of the queue.
        queue_failed: A WATCH has failed, or a command was rejected while queueing, so EXEC must abort.
        failed_settings: For each setting, the command that has failed to change it (``admission.py``).
        watched: The mark (``watching.py``) that each watched key had at its WATCH, by bucket and key.
        channels, patterns, shard_channels: The subscriptions, in order.
        no_evict: The connection is exempt from ``maxmemory-clients``.
        is_monitor: The client has sent MONITOR.
        is_monitored: A monitor sees this connection's commands.
        allowance: The quota of the user in the current bucket; None without limits.
        has_ended: The client sends no more input, but may still read replies.
        is_lost: The client can no longer receive replies.
        is_gone: For HTTP, a callback that checks whether the client has closed its connection.
        on_end: Called when the session ends. A command sets it while it waits for an element or runs in
            parts.
        tracker: None without CLIENT TRACKING.
        origin: Metadata for events and invalidations. It travels with the commands to the committing node.
        from_node: The session runs commands that another node has forwarded.
        cluster: Set if the connection is on the port for Redis Cluster clients.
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
        self.tracker: CacheTracking | None = None
        self.origin: CallOrigin | None = None
        self.is_gone: Callable[[], bool] | None = None
        self.on_end: Callable[[], None] | None = None
        self.cluster: SlotRouting | None = None

    @staticmethod
    def of_node(
        bucket: bytes,
        protocol: int,
        quorums: RequestOptions | None = None,
        origin: CallOrigin | None = None,
        is_monitored: bool = False,
    ) -> Session:
        """Create a session for commands that come from a node, with all permissions."""
        session = Session(0, "a node", "a node", 0, True, OPERATOR, protocol, bucket)
        session.from_node, session.quorums, session.origin = True, quorums, origin
        session.is_monitored = is_monitored
        return session

    @classmethod
    def of_http(cls, bucket: bytes) -> Session:
        """Create the session for an HTTP request, whose permissions have already been checked."""
        return cls(0, "an HTTP client", "an HTTP client", 0, True, OPERATOR, 3, bucket)

    def for_parts(self, protocol: int = 3) -> Session:
        """Copy the session for subcommands, because the client's later commands may have begun a MULTI."""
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
        """True if the client may receive out-of-band push messages."""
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
