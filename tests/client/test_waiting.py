"""The event loop thread of ``SyncClient``: it starts and stops with its client, and does not survive a
fork."""

from __future__ import annotations

import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from sadik.client import Limits, SyncClient
from sadik.errors import InvalidRequest, Unavailable
from tests.client.fake_nodes import FakeNode, answer_by_key, nothing, running_in_thread


def test_client_opens_once_and_may_open_again():
    """A second ``open`` while the client is open would leak the first thread."""
    node = FakeNode(answer_by_key)
    with running_in_thread(node):
        client = SyncClient([node.address])
        with pytest.raises(InvalidRequest, match="not open"):
            client.get("key")
        for _ in range(2):
            with client:
                assert client.get("key").value
                with pytest.raises(InvalidRequest, match="already open"):
                    client.open()


def test_copy_of_a_client_in_a_forked_process_does_not_hang():
    """The child has no event loop thread, so a call would wait forever, and so would leaving ``with``."""
    node = FakeNode(answer_by_key)
    with running_in_thread(node), SyncClient([node.address]) as client:
        process = os.fork()
        if not process:
            # With the inherited SIGALRM handler of the test timeout, the child would continue the whole test
            # run.
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            signal.alarm(20)
            refused = 0
            for call in (lambda: client.get("key"), client.session().forget, client.open):
                try:
                    call()
                except InvalidRequest as error:
                    refused += "before a fork" in str(error)
            client.close()
            os._exit(refused)
        assert os.waitstatus_to_exitcode(os.waitpid(process, 0)[1]) == 3
        assert client.get("key").value == b"value of key"


def test_failed_open_leaks_no_thread():
    before = set(threading.enumerate())
    node = FakeNode(answer_by_key)
    with running_in_thread(node):
        pass
    with pytest.raises(Unavailable):
        SyncClient([node.address], limits=Limits(timeout_ms=50)).open()
    assert [
        thread.name for thread in set(threading.enumerate()) - before if thread.name == "sadik-client"
    ] == []


def test_concurrent_opens_leak_no_thread():
    """One of them is refused, and no event loop keeps running after the close."""
    before = set(threading.enumerate())
    node = FakeNode(nothing)
    with running_in_thread(node), ThreadPoolExecutor(2) as threads:
        for _ in range(100):
            client = SyncClient([node.address])
            barrier = threading.Barrier(2)

            def open_it(client: SyncClient = client, barrier: threading.Barrier = barrier) -> None:
                barrier.wait()
                with suppress(InvalidRequest):
                    client.open()

            for done in [threads.submit(open_it) for _ in range(2)]:
                done.result(20)
            client.close()
        left = [
            thread.name for thread in set(threading.enumerate()) - before if thread.name == "sadik-client"
        ]
        assert left == []
