"""Cluster-wide quotas on the requests per second and the stored bytes of a user or a bucket.

Distributed rate limiting: each node enforces a local share of every rate limit with a token bucket, so no
request waits for another node. A request is counted only by the node that its client is connected to, so a
forwarded request counts once. Once per second each node sends all others a ``UsageMessage`` with its demand
(its request rates, including rejected requests) and its stored bytes. This is called an exchange here, and is
unrelated to anti-entropy. From these messages each node computes its max-min fair share of each rate limit,
and the cluster's total of stored bytes. ``docs/security.md`` says how accurate that is.

The client interfaces call ``Quotas.allowance`` to get the ``Allowance`` of a user in a bucket, and check a
client's batch against it once for all its operations. A client without limits has no ``Allowance``.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterable, Sequence
from typing import Final

import msgspec

from sadik.comms.messages import Kind, Packed, Unsigned, encode
from sadik.comms.transport import Frame
from sadik.decoding import DECODE_ERRORS
from sadik.env.clock import Clock
from sadik.env.listeners import Listeners
from sadik.errors import QuotaReached, TooManyRequests
from sadik.features.access.permissions import Permission
from sadik.features.access.users import UserRegistry
from sadik.ids import NodeId
from sadik.metrics.registry import Registry
from sadik.node.background import BackgroundJob
from sadik.node.buckets.properties import evicts_only_volatile
from sadik.node.buckets.registry import ELEMENTS, BucketProperties
from sadik.node.node import Node
from sadik.node.throttle import Throttle

log = logging.getLogger("sadik.quotas")

_VOLATILE_SLACK: Final = 1.25
"""A cache that evicts only keys with a TTL is full at this multiple of its limit: it has run out of them."""
EXCHANGE_S: Final = 1.0
"""The interval between two usage messages to the other nodes."""
_TIME_SHARE_MIN: Final = 0.5
"""The minimum share of time for the usage exchange. It is high, because limits matter most under load."""
_REFILL_S: Final = 0.1
"""An exhausted quota refills for this long before requests pass again, because tiny batches are costly."""
_DEMAND_EXPIRY_NS: Final = 5_000_000_000
"""The last reported demand of a node that has stopped reporting expires after this time."""
_FULL_REPORT_EVERY: Final = 10
"""One in this many messages has all byte counts, because a message with only the changes may be lost."""
_REQUESTS_UNLIMITED: Final = 1 << 30
_ALLOWANCES_MAX: Final = 1 << 16


class UsageMessage(Packed, frozen=True):
    """USE: a node's request rates and stored bytes. Keys are ``u`` + user or ``b`` + bucket.

    Attributes:
        wanted: The demand in requests per second, including rejected ones. A missing key stands for 0.
        held: Stored bytes, divided by the number of replicas. Most messages have only changed entries.
    """

    wanted: dict[bytes, Unsigned]
    held: dict[bytes, Unsigned]


_DECODER: Final = msgspec.msgpack.Decoder(UsageMessage)


def fair_share(limit: float, other_demands: Iterable[float]) -> float:
    """Return this node's max-min fair share of a limit, given the demands of the other nodes.

    The share is all that the others leave, and at least an equal part. If all nodes know the same demands,
    they together admit no more of those than the limit, and all of it if there is enough demand. The shares
    themselves may add up to more, because a node with little demand does not use its whole share.
    """
    remaining, others = limit, sorted(other_demands)
    for number, demand in enumerate(others):
        equal = remaining / (len(others) - number + 1)
        if demand >= equal:
            return equal
        remaining -= demand
    return remaining


def _slack_of(properties: BucketProperties) -> float:
    """Return a bucket's ``Quota.slack``."""
    if evicts_only_volatile(properties):
        return _VOLATILE_SLACK
    return math.inf if properties.evict else 1.0


class Quota:
    """The limits of one user or bucket at this node: a token bucket for requests, and a count of bytes.

    Attributes:
        key: The quota's key in a ``UsageMessage``.
        what: ``user`` or ``bucket``.
        requests_max: The limit on requests per second in the whole cluster, 0 for no limit.
        bytes_max: The limit on stored bytes in the whole cluster, 0 for no limit.
        slack: The quota is full at this multiple of ``bytes_max``. It is infinite for a cache that may evict
            any key, which is therefore never full.
        buckets: The buckets whose bytes count: all that the user may write, or the bucket itself.
        share: The requests per second that this node allows, which is the refill rate of the token bucket.
        asked: The number of requests at this node since the last usage exchange, including rejected ones.
        wanted: This node's demand in requests per second, as of the last usage exchange.
        held: The stored bytes in the whole cluster, as of the last usage exchange.
    """

    __slots__ = (
        "_is_exhausted",
        "_refilled_ns",
        "_tokens",
        "asked",
        "buckets",
        "bytes_max",
        "held",
        "key",
        "name",
        "requests_max",
        "share",
        "slack",
        "wanted",
        "what",
    )

    def __init__(self, key: bytes, now_ns: int) -> None:
        self.key = key
        self.what = "user" if key.startswith(b"u") else "bucket"
        # User names are ASCII (`check_account`), and bucket names are arbitrary bytes.
        self.name = key[1:].decode("latin-1")
        self.requests_max = self.bytes_max = 0
        self.slack = 1.0
        self.buckets: dict[bytes, None] = {}
        self.share = self.wanted = 0.0
        self.asked = self.held = 0
        # The token bucket starts full, because `left` caps this at its capacity.
        self._tokens = math.inf
        self._refilled_ns = now_ns
        # Set when the tokens run out. Requests are then rejected until `_REFILL_S` worth of them is back.
        self._is_exhausted = False

    @property
    def is_full(self) -> bool:
        return self.bytes_max > 0 and self.bytes_max * self.slack <= self.held

    def left(self, now_ns: int) -> float:
        """Refill the token bucket, and return its tokens; 0 if there are too few for a request."""
        # Even a share below one request per second must be able to save up for one request.
        capacity = max(self.share, 1.0)
        self._tokens = min(self._tokens + (now_ns - self._refilled_ns) / 1e9 * self.share, capacity)
        self._refilled_ns = now_ns
        if self._tokens < self._tokens_needed:
            return 0.0
        self._is_exhausted = False
        return self._tokens

    @property
    def _tokens_needed(self) -> float:
        """The number of tokens that must be available before a request passes."""
        return max(self.share * _REFILL_S, 1.0) if self._is_exhausted else 1.0

    def charge(self, count: int) -> None:
        """Charge ``count`` requests to the token bucket, whose balance may become negative."""
        self.asked += count
        self._tokens -= count
        self._is_exhausted |= self._tokens < 1.0

    def full_error(self) -> QuotaReached:
        """Return the error for a write that is rejected because the limit on bytes is reached."""
        text = f"{self.what} '{self.name}' holds {self.held} of {self.bytes_max} bytes"
        return QuotaReached(f"{text}; delete keys to free space")

    def rate_error(self) -> TooManyRequests:
        """Return the error for a rate-limited request, with the time after which to retry."""
        # The tokens may have been refilled since the check that failed.
        wait_ms = max(math.ceil((self._tokens_needed - self._tokens) / self.share * 1000), 1)
        text = f"{self.what} '{self.name}' may make {self.requests_max} requests per second"
        return TooManyRequests(f"{text}; try again in {wait_ms} ms", retry_after_ms=wait_ms)


class Allowance:
    """The quotas that apply to one user in one bucket: the user's, the bucket's, or both.

    Attributes:
        limits_requests: One of the quotas limits the request rate.
    """

    __slots__ = ("_clock", "_count", "_quotas", "_rate_limited", "limits_requests")

    def __init__(
        self, quotas: Sequence[Quota], clock: Clock, count: Callable[[Quota, str, int], None]
    ) -> None:
        self._quotas = quotas
        self._rate_limited = [quota for quota in quotas if quota.requests_max]
        self._clock = clock
        self._count = count
        self.limits_requests = bool(self._rate_limited)

    @property
    def is_full(self) -> bool:
        """True if a limit on bytes is reached, so that writes that add data are refused."""
        return any(quota.is_full for quota in self._quotas)

    def requests_left(self) -> int:
        """Return the number of requests that the token buckets admit now."""
        now_ns = self._clock.monotonic_ns()
        return max(
            0, int(min((quota.left(now_ns) for quota in self._rate_limited), default=_REQUESTS_UNLIMITED))
        )

    def take(self, count: int = 1, *, grows: bool = False) -> None:
        """Admit ``count`` requests and charge them to the quotas. Raises the same errors as ``check``."""
        self.check(count, grows=grows)
        self.charge(count)

    def check(self, count: int = 1, *, grows: bool = False) -> None:
        """Admit a group of requests, or reject all of them. This does not charge them.

        The whole group is admitted if there is a token for one request. The excess counts against later
        requests.

        Args:
            grows: At least one of the requests may increase the stored bytes.
        Raises:
            QuotaReached, TooManyRequests: All of the requests are rejected.
        """
        full = next((quota for quota in self._quotas if quota.is_full), None) if grows else None
        if full is not None:
            self._count(full, "bytes", count)
            raise full.full_error()
        if not self.requests_left():
            raise self.refuse(count)

    def charge(self, count: int) -> None:
        """Charge admitted requests to the quotas."""
        for quota in self._rate_limited:
            quota.charge(count)

    def refuse(self, count: int) -> TooManyRequests:
        """Record rate-limited requests in the demand and in the metrics, and return their error."""
        for quota in self._rate_limited:
            quota.asked += count
        now_ns = self._clock.monotonic_ns()
        exhausted = min(self._rate_limited, key=lambda quota: quota.left(now_ns))
        self._count(exhausted, "requests", count)
        return exhausted.rate_error()


class Quotas:
    """The quotas of all users and buckets, at one node.

    Attributes:
        on_change: Called when a limit changes, or a quota becomes full or stops being full.
    """

    def __init__(self, node: Node, users: UserRegistry, registry: Registry) -> None:
        self.on_change: Listeners[[]] = Listeners()
        self._node, self._users = node, users
        self._me = NodeId(node.identity.node_id)
        self._clock = node.clock
        self._refusals = registry.counter(
            "sadik_quota_refusals_total",
            "Requests rejected by a quota, by its subject (of: user or bucket) and kind "
            "(limit: requests or bytes).",
            labels=("of", "limit"),
        )
        self._quotas: dict[bytes, Quota] = {}
        self._allowances: dict[tuple[str, bytes], Allowance | None] = {}
        # The sequence number of the last change of the user table and of the bucket table that was applied.
        self._users_seen = self._buckets_seen = 0
        # The demands that each other node last reported, with the time at which they arrived.
        self._demands: dict[NodeId, tuple[int, dict[bytes, int]]] = {}
        # The stored bytes of each node, including this one, by quota key.
        self._stored_bytes: dict[NodeId, dict[bytes, int]] = {}
        self._exchanges = 0
        self._exchanged_ns = node.clock.monotonic_ns()
        node.peers.on_batch(Kind.USE, self._on_use)
        self._apply_limits()

    @property
    def exist(self) -> bool:
        """True if any user or bucket has a limit."""
        return bool(self._quotas)

    def full_quotas(self) -> list[Quota]:
        """Return the quotas whose limit on bytes is reached."""
        return [quota for quota in self._quotas.values() if quota.is_full]

    def allowance(self, user: str, bucket: bytes) -> Allowance | None:
        """Return the quotas of a user in a bucket, or None if there is no limit."""
        if not self._quotas:
            return None
        cache_key = user, bucket
        if cache_key not in self._allowances:
            if len(self._allowances) >= _ALLOWANCES_MAX:
                self._allowances.clear()
            candidates = [self._quotas.get(key) for key in (b"u" + user.encode(), b"b" + bucket)]
            applicable = [quota for quota in candidates if quota is not None]
            self._allowances[cache_key] = (
                Allowance(applicable, self._clock, self._count) if applicable else None
            )
        return self._allowances[cache_key]

    def usage(self, key: bytes) -> dict[str, dict[str, int]]:
        """Return the usage of a user or bucket as of the last usage exchange, for its JSON document."""
        quota = self._quotas.get(key)
        if quota is None:
            return {}
        use = {}
        if quota.requests_max:
            use["requests_per_second"] = round(quota.wanted + sum(self._remote_demands(key)))
        if quota.bytes_max:
            use["bytes"] = quota.held
        return {"use": use}

    def bucket_usage(self, bucket: bytes, user: str) -> dict[str, dict[str, int]]:
        """Return the usage of a bucket, plus the bytes that remain in the quota of the requesting user."""
        document, quota = self.usage(b"b" + bucket), self._quotas.get(b"u" + user.encode())
        if quota is not None and quota.bytes_max:
            document.setdefault("use", {})["user_bytes_left"] = max(0, quota.bytes_max - quota.held)
        return document

    def start(self) -> None:
        """Start the job that exchanges usage with the other nodes."""
        throttle = Throttle(self._node.throttle_controller, share_min=_TIME_SHARE_MIN)
        self._node.background.start(BackgroundJob("quotas", self.exchange, EXCHANGE_S, throttle))

    def exchange(self) -> bool:
        """Send this node's usage to the others, and recompute its shares.

        This is the step of a background job. It returns False, so that the job then waits ``EXCHANGE_S``.
        """
        changed = self._apply_limits()
        if self._quotas:
            now_ns = self._clock.monotonic_ns()
            seconds = max((now_ns - self._exchanged_ns) / 1e9, EXCHANGE_S / 10)
            self._exchanged_ns = now_ns
            self._exchanges += 1
            self._measure(seconds)
            changed |= self._compute_shares()
        if changed:
            self.on_change()
        return False

    # Limits.

    def _apply_limits(self) -> bool:
        """Apply the limits that have changed since the last call; returns True if there were any."""
        buckets, users = self._node.buckets, self._users
        names = list(buckets.summary.since(self._buckets_seen))
        user_names = list(users.summary.since(self._users_seen))
        self._buckets_seen, self._users_seen = buckets.summary.number, users.summary.number
        changed = False
        for name in names:
            properties = buckets.get(name).properties
            bytes_max = properties.bytes_max or 0
            changed |= self._set(b"b" + name, properties.requests_per_second or 0, bytes_max)
            if bytes_max:
                quota, slack = self._quotas[b"b" + name], _slack_of(properties)
                changed |= quota.slack != slack
                quota.slack = slack
                quota.buckets[name] = None
        # A new bucket may match the patterns of a user whose own record has not changed.
        for quota in self._quotas.values():
            if quota.what == "user" and quota.bytes_max:
                self._add_buckets(quota, names)
        for key in user_names:
            account = users.account(key.decode())
            requests_max, bytes_max = (account.requests_per_second, account.bytes_max) if account else (0, 0)
            changed |= self._set(b"u" + key, requests_max, bytes_max)
            if bytes_max:
                self._quotas[b"u" + key].buckets.clear()
                self._add_buckets(self._quotas[b"u" + key], buckets.names())
        return changed

    def _set(self, key: bytes, requests_max: int, bytes_max: int) -> bool:
        """Create, update or remove the quota with this key. Returns True if its limits changed."""
        quota = self._quotas.get(key)
        known = (quota.requests_max, quota.bytes_max) if quota is not None else (0, 0)
        if known == (requests_max, bytes_max):
            return False
        self._allowances.clear()
        if not (requests_max or bytes_max):
            del self._quotas[key]
            return True
        if quota is None:
            quota = self._quotas[key] = Quota(key, self._clock.monotonic_ns())
        # The node has the whole rate until `_compute_shares` divides it.
        quota.requests_max, quota.bytes_max, quota.share = requests_max, bytes_max, float(requests_max)
        return True

    def _add_buckets(self, quota: Quota, names: Iterable[bytes]) -> None:
        """Add those of the named buckets that a user may write to the user's quota."""
        user = self._users.user(quota.name)
        if user is not None:
            quota.buckets.update(dict.fromkeys(name for name in names if user.may(Permission.WRITE, name)))

    # Usage.

    def _measure(self, seconds: float) -> None:
        """Measure this node's usage since the last exchange, and send it to the other nodes."""
        wanted: dict[bytes, int] = {}
        held: dict[bytes, int] = {}
        bytes_here: dict[bytes, int] = {}
        for key, quota in self._quotas.items():
            if quota.requests_max:
                # Let the demand decay, so that a short pause does not give the share to other nodes.
                quota.wanted = max(quota.asked / seconds, quota.wanted / 2)
                quota.asked = 0
                if quota.wanted >= 0.01:
                    wanted[key] = math.ceil(quota.wanted)
            if quota.bytes_max:
                for name in quota.buckets:
                    if name not in bytes_here:
                        bytes_here[name] = self._bytes_of(name)
                held[key] = sum(map(bytes_here.__getitem__, quota.buckets))
        is_full_report = self._exchanges % _FULL_REPORT_EVERY == 0
        reported = {} if is_full_report else self._stored_bytes.get(self._me, {})
        changed = {key: count for key, count in held.items() if reported.get(key) != count}
        self._stored_bytes[self._me] = held
        if wanted or changed:
            payload = encode(UsageMessage(wanted, changed))
            for node in sorted(self._node.members.present() - {self._me}):
                # The message is lost if the connection breaks. A later message makes up for it.
                self._node.peers.send(node, Kind.USE, self._node.peers.next_request(), (payload,))

    def _bytes_of(self, name: bytes) -> int:
        """The bytes of a bucket on this node, divided by the number of replicas."""
        bucket = self._node.buckets.get(name)
        stored = sum(
            self._node.engine.count_bytes(space) for space in (bucket.space, bucket.space | ELEMENTS)
        )
        return stored // max(self._node.members.view.targets(bucket.properties.n, name).n, 1)

    def _compute_shares(self) -> bool:
        """Recompute the rate shares and byte totals. Returns True if any ``is_full`` changed."""
        view, changed = self._node.members.view, False
        # Leave out new replicas during rebalancing, because they have only a part of their data.
        holders = {view.nodes[number]: number for number in view.holders}
        # Forget the reports of nodes that no longer hold data, whose bytes now count at other nodes.
        for node in self._stored_bytes.keys() - {*holders, self._me}:
            del self._stored_bytes[node]
        for key, quota in self._quotas.items():
            if quota.requests_max:
                quota.share = fair_share(quota.requests_max, self._remote_demands(key))
            if quota.bytes_max:
                was_full = quota.is_full
                known = [node for node in holders if key in self._stored_bytes.get(node, ())]
                quota.held = sum(self._stored_bytes[node][key] for node in known)
                if quota.held and len(known) < len(holders):
                    # Some nodes have not reported yet, so extrapolate from the nodes that have.
                    quota.held = round(
                        quota.held / self._replica_fraction_of(quota, [holders[node] for node in known])
                    )
                changed |= quota.is_full != was_full
        return changed

    def _replica_fraction_of(self, quota: Quota, numbers: Sequence[int]) -> float:
        """Return the largest fraction of any key's replicas that is on the nodes ``numbers``; 1 if none.

        An average would overstate the usage of buckets that live on these nodes, and reject their writes.
        """
        view = self._node.members.view
        fraction = 0.0
        # Buckets with equal properties are taken together, so this ignores a change of N in progress.
        for properties in {self._node.buckets.get(name).properties for name in quota.buckets}:
            targets = view.targets(properties.n)
            counts = targets.primaries_among(numbers)
            replica_count = (
                counts[(properties.partition or 0) % len(counts)] if properties.together else counts.max()
            )
            fraction = max(fraction, int(replica_count) / max(1, targets.n))
        return fraction or 1.0

    def _remote_demands(self, key: bytes) -> list[int]:
        """Return the recently reported demands of the other nodes for one quota."""
        since_ns = self._clock.monotonic_ns() - _DEMAND_EXPIRY_NS
        return [wanted[key] for at_ns, wanted in self._demands.values() if at_ns > since_ns and key in wanted]

    def _on_use(self, messages: Sequence[tuple[NodeId, Frame]]) -> None:
        now_ns = self._clock.monotonic_ns()
        for node, frame in messages:
            try:
                use = _DECODER.decode(frame.payload)
            except DECODE_ERRORS as error:
                log.warning("node %s sent a malformed quota usage report: %s", node, error)
                continue
            self._demands[node] = now_ns, use.wanted
            self._stored_bytes.setdefault(node, {}).update(use.held)

    def _count(self, quota: Quota, limit: str, count: int) -> None:
        self._refusals.labels(quota.what, limit).value += count
