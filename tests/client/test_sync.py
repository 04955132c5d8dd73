"""The blocking client: the same calls as the async one, from any thread."""

from __future__ import annotations

import inspect
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from sadik.client import Client, Limits, Session, SyncClient, SyncSession
from sadik.errors import InvalidRequest, Unavailable
from tests.client.fake_nodes import (
    SILENCE,
    FakeNode,
    answer_by_key,
    context_of,
    running_in_thread,
)

ROOT = Path(__file__).resolve().parent.parent.parent


def test_blocking_and_async_clients_have_the_same_methods():
    """Their names, parameters and defaults match."""
    for sync_class, async_class in ((SyncSession, Session), (SyncClient, Client)):
        for name, method in inspect.getmembers(async_class, inspect.isfunction):
            if not name.startswith("_"):
                own = inspect.signature(getattr(sync_class, name)).parameters
                assert list(own.values()) == list(inspect.signature(method).parameters.values()), name
    assert set(inspect.signature(Client).parameters) - set(inspect.signature(SyncClient).parameters) == {
        "entropy"
    }


def test_get_and_put_send_all_their_options():
    """These two do not go through the methods of ``Session``."""
    node = FakeNode(answer_by_key)
    with running_in_thread(node), SyncClient([node.address]) as client:
        client.get("key", r=3, pr=2)
        client.put("key", "text", context=b"", only="new", ttl_ms=9, w=3, pw=1)
    assert [b" ".join(command) for command in node.commands] == [
        b"SADIK.GET key R 3 PR 2",
        b"SADIK.PUT key  text W 3 PW 1 TTL_MS 9 ONLY NEW",
    ]


def test_calls_wait_for_their_answers():
    """Each method is called once, and one also through a separate session."""
    node = FakeNode(answer_by_key)
    with running_in_thread(node), SyncClient([node.address]) as client:
        context = context_of(b"key", (1, 5))
        assert client.get("key").value == b"value of key"
        assert client.put("key", b"x") == context
        assert client.delete("key") == context
        assert client.get_many(["a", "b"])["b"].value == b"value of b"
        assert client.put_many({"a": b"1"}) == {"a": context_of(b"a", (1, 5))}
        client.forget("key")
        assert client.session().put("key", b"x") == context
        assert [command[2] for command in node.commands if command[0] != b"SADIK.GET"] == [
            context,
            context,
            context_of(b"a", (1, 5)),
            b"",
        ]
        assert client.statistics().requests == 7


def test_threads_share_a_client():
    """Their calls run concurrently: the node answers only when all eight threads have asked."""

    def answer_eight_at_once(command):
        return b"" if len(node.commands) % 8 else b"".join(map(answer_by_key, node.commands[-8:]))

    node = FakeNode(answer_eight_at_once)
    with (
        running_in_thread(node),
        SyncClient([node.address], limits=Limits(connections_max=1)) as client,
        ThreadPoolExecutor(8) as threads,
    ):
        found = list(threads.map(lambda number: client.session().get(f"k{number}").value, range(200)))
        assert found == [b"value of k%d" % number for number in range(200)]


def test_closing_ends_the_calls_of_other_threads():
    """The calls raise ``Unavailable``, and the event loop's thread exits."""
    before = set(threading.enumerate())
    node = FakeNode(lambda _: SILENCE)
    with running_in_thread(node) as wait_for, ThreadPoolExecutor(1) as threads:
        client = SyncClient([node.address]).open()
        waiting = threads.submit(client.put, "key", b"x")
        wait_for(lambda: bool(node.commands))
        client.close()
        with pytest.raises(Unavailable, match="may have been applied"):
            waiting.result(20)
        left = set(threading.enumerate()) - before
        assert "sadik-client" not in [thread.name for thread in left]
        with pytest.raises(InvalidRequest, match="not open"):
            client.get("key")
        client.close()


def test_client_imports_no_server_code():
    """It is a standalone library."""
    code = "from sadik.client import Client, SyncClient\nimport sys\nprint('\\n'.join(sys.modules))"
    result = subprocess.run(
        [sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, timeout=60, check=True
    )
    loaded = set(result.stdout.split())
    servers = {
        f"sadik.{name}" for name in ("comms", "storage", "members", "metrics", "node", "api", "sim", "cli")
    }
    assert not loaded & (servers | {"aiohttp", "uvloop", "prometheus_client", "click", "rich"})
