"""Fakes for testing one node's takeover service, with scripted peers."""

from __future__ import annotations

import asyncio
from functools import wraps
from types import SimpleNamespace

from sadik.errors import Unavailable
from tests.network import run

MS = 1_000_000


def in_virtual_time(test):
    @wraps(test)
    def wrapper(**arguments):
        run(test(**arguments))

    return wrapper


def now_ns() -> int:
    return round(asyncio.get_running_loop().time() * 1e6) * 1000


def view_of(nodes, down=(), mark=1):
    """The view of node ``a``."""
    return SimpleNamespace(
        nodes=tuple(nodes),
        up=tuple(node not in down for node in nodes),
        me=nodes.index("a") if "a" in nodes else -1,
        alone=tuple(nodes) == ("a",),
        sites=(0,) * len(nodes),
        site_names=("default",),
        layout=SimpleNamespace(mark=mark, is_settled=False),
    )


class FakePeers:
    """Records calls until the test answers them."""

    def __init__(self, up=()):
        self.up, self.calls, self.deliveries = set(up), [], 0

    def is_up(self, node):
        return node in self.up

    def watch(self, on_up, on_down):
        self.on_up, self.on_down = on_up, on_down

    def serve(self, kind, handler):
        self.handler = handler

    def before_next_messages(self, step):
        self.before_next = step

    def deliver(self):
        self.deliveries += 1

    def ask(self, node, kind, payload, timeout_ms, done):
        if node not in self.up:
            raise Unavailable("no link")
        self.calls.append(SimpleNamespace(node=node, payload=payload, timeout_ms=timeout_ms, done=done))

    def answer(self, node, outcome=b""):
        call = next(call for call in self.calls if call.node == node)
        self.calls.remove(call)
        call.done(outcome)


class FakePendingBatch:
    """A batch that lacks its quorum."""

    def __init__(self, routes, batch, *, is_strong=False):
        self.routes, self.batch, self.held_runs = routes, batch, None
        self.tally = SimpleNamespace(waiting=1)
        self.bucket = lambda i: SimpleNamespace(
            name=b"0", is_strong=is_strong, properties=SimpleNamespace(n=3)
        )
