"""The limits and timeouts of a client, each with its reason."""

from __future__ import annotations

from dataclasses import dataclass, fields

from sadik.errors import InvalidRequest

MIB = 1 << 20


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """The limits of a client. Sizes are in bytes, times are in milliseconds, and all are positive.

    Attributes:
        timeout_ms: The timeout of one call, over all its attempts. It exceeds a node's default request
            timeout, so that the client learns from the node whether a write was rejected or has an unknown
            outcome.
        attempt_timeout_ms: A read is retried at another node after this much silence. A write is never
            retried then, because it may have been applied. The client also polls for a changed layout
            at this interval.
        connect_timeout_ms: The timeout for opening a connection, including the handshake.
        refresh_interval_ms: The interval at which the layout is fetched again (Dynamo 6.4).
        connections_max: Connections to one node. The gets of one turn share a connection, and so do the
            puts. Other requests take an idle one, because a node answers each connection in order.
        in_flight_max: Unanswered requests to one node; further ones wait.
        unsent_bytes_max: Bytes that one connection buffers for a node that does not read; further requests
            wait.
        session_keys_max: The keys whose contexts a session keeps. It forgets the least recently used key
            first.
        value_bytes_max: The client refuses a longer value. A node would close the connection for it.
        reply_bytes_max: A longer reply ends its connection. All siblings of a key have at most 64 MiB, unless
            the nodes are configured otherwise.
    """

    timeout_ms: int = 10_000
    attempt_timeout_ms: int = 1_000
    connect_timeout_ms: int = 1_000
    refresh_interval_ms: int = 10_000
    connections_max: int = 8
    in_flight_max: int = 1_024
    unsent_bytes_max: int = 4 * MIB
    session_keys_max: int = 10_000
    value_bytes_max: int = 64 * MIB
    reply_bytes_max: int = 128 * MIB

    def __post_init__(self) -> None:
        for item in fields(self):
            value = getattr(self, item.name)
            if type(value) is not int or value < 1:
                raise InvalidRequest(f"{item.name} must be a positive whole number, not {value!r}")
