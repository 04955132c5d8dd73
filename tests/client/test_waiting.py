"""An event loop in a thread: it begins and ends with its client, and outlives no fork."""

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
    """A second opening while it is open would lose the first one's thread."""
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
    """The thread of its loop is not there: a call would wait for ever, and so would the end of ``with``."""
    node = FakeNode(answer_by_key)
    with running_in_thread(node), SyncClient([node.address]) as client:
        process = os.fork()
        if not process:
            # The one of the tests' own time limit would go on with the whole run, twice.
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


def test_failed_opening_leaves_no_thread():
    """Nobody would end it."""
    before = set(threading.enumerate())
    node = FakeNode(answer_by_key)
    with running_in_thread(node):
        pass
    with pytest.raises(Unavailable):
        SyncClient([node.address], limits=Limits(timeout_ms=50)).open()
    assert [one.name for one in set(threading.enumerate()) - before if one.name == "sadik-client"] == []


def test_threads_that_open_at_once_leave_no_thread():
    """One of them is refused; after closing, no loop runs on."""
    before = set(threading.enumerate())
    node = FakeNode(nothing)
    with running_in_thread(node), ThreadPoolExecutor(2) as threads:
        for _ in range(100):
            waiting = SyncClient([node.address])
            barrier = threading.Barrier(2)

            def open_it(waiting: SyncClient = waiting, barrier: threading.Barrier = barrier) -> None:
                barrier.wait()
                with suppress(InvalidRequest):
                    waiting.open()

            for done in [threads.submit(open_it) for _ in range(2)]:
                done.result(20)
            waiting.close()
        left = [one.name for one in set(threading.enumerate()) - before if one.name == "sadik-client"]
        assert left == []
