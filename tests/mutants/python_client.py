"""Bugs of the Python client and of the contexts that it checks. The campaign must find each."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import contextmanager

from sadik.client import contexts, key_requests
from sadik.client.cluster import Cluster
from sadik.client.connection import Lost
from sadik.node import node
from tests.mutants.mutant import overridden, replaced


@contextmanager
def an_expired_key_is_a_stale_read() -> Iterator[None]:
    """A session compares only contexts, as in version 0.6.0."""

    def compare(reply, seen, default_ttl_ms):
        return 0 if contexts.covers(reply.context, seen) else math.inf

    with replaced(key_requests, "stale_until_ms", compare):
        yield


@contextmanager
def a_key_with_a_ttl_is_never_stale() -> Iterator[None]:
    """A session treats any missing version of a key with a TTL as expired."""

    def compare(reply, seen, default_ttl_ms):
        return 0 if seen.has_ttl else contexts.stale_until_ms(reply, seen, default_ttl_ms)

    with replaced(key_requests, "stale_until_ms", compare):
        yield


@contextmanager
def a_context_has_no_cutoff() -> Iterator[None]:
    """A context has no cutoff, which would indicate that versions may have been purged."""
    with overridden(node, "Purges", key_cutoff=lambda *_: 0):
        yield


@contextmanager
def an_unanswered_write_is_sent_again() -> Iterator[None]:
    """The client retries a write whose connection was lost."""
    should_retry = Cluster._should_retry

    def retries(self, operation):
        return isinstance(operation.reply, Lost) or should_retry(self, operation)

    with replaced(Cluster, "_should_retry", retries):
        yield
