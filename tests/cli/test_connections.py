"""The command line reuses connections, and retries the requests that are safe to repeat."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from copy import copy

import pytest

from sadik.cli import connections
from sadik.cli import remote as remote_module
from sadik.cli.remote import Remote, RemoteError
from sadik.env.backoff import Backoff
from sadik.settings import Address
from tests.cli.scripted_node import Answer, problem

LOSSES = {
    "dropped": Answer(cut=True),
    "cut in the status line": Answer(raw=b"HTTP/1.1 2"),
    "cut in the head": Answer(raw=b"HTTP/1.1 200 OK\r\nServer: sadik\r\n"),
    "cut in the body": Answer(raw=b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nwh"),
    "cut in a chunk": Answer(raw=b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nwh"),
    **{str(status): Answer(status, body=b"<html>") for status in (502, 503, 504)},
}
WHOLE = Answer(body=b"whole")
BUSY = problem(503, "UNAVAILABLE", "too few replicas are up", outcome="refused")
DOWN = Address("127.0.0.1", 1)


@pytest.fixture
def remote(scripted, monkeypatch):
    """A ``Remote`` that has had one keep-alive response from the node, and retries without backoff."""
    monkeypatch.setattr(remote_module, "_PAUSES", Backoff(1, 1))
    scripted.keeps_alive = True
    scripted.on("GET", "/health", {})
    remote = Remote(Address.parse(scripted.address))
    remote.get("/health")
    return remote


def connection_count(scripted):
    return len({request.client_port for request in scripted.asked})


def test_reads_and_idempotent_writes_share_one_connection(scripted, remote):
    scripted.on("POST", "/job", WHOLE)
    with pytest.raises(RemoteError):
        remote.get("/absent")
    remote.at(remote.address).get("/health")
    remote.ask("POST", "/job", body=b"1", idempotent=True)
    assert (len(scripted.asked), connection_count(scripted)) == (4, 1)


def test_threads_get_their_own_answers_on_few_connections(scripted, remote):
    scripted.answers["GET", "/echo"] = lambda request: Answer(body=request.path.encode())
    paths = [f"/echo?{number}" for number in range(200)]
    with ThreadPoolExecutor(4) as threads:
        assert list(threads.map(lambda path: copy(remote).ask("GET", path).body.decode(), paths)) == paths
    assert connection_count(scripted) <= 4


def test_connections_are_closed_with_the_last_copy_of_the_remote(scripted, remote):
    other = Remote(remote.address)
    other.at(other.address).get("/health")
    del other
    assert scripted.closed.acquire(timeout=10)


def test_write_never_uses_a_connection_that_the_server_is_closing(scripted, remote):
    """The server closes each idle connection just when its next request arrives."""
    old = scripted.asked[0].client_port
    scripted.answers["POST", "/once"] = lambda request: Answer(document={}, cut=request.client_port == old)
    assert remote.post("/once", {}) == {}


def test_connection_that_the_server_has_closed_costs_no_attempt(scripted, remote):
    scripted.on("GET", "/last", Answer(raw=b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}"))
    scripted.on("POST", "/job", problem(400, "ERR", "no"))
    remote.get("/last")
    assert scripted.closed.acquire(timeout=10)
    with pytest.raises(RemoteError, match=r"^no$") as refusal:
        remote.ask("POST", "/job", body=b"1", idempotent=True)
    assert not refusal.value.maybe_applied


def test_connection_is_not_reused_after_a_long_idle_time(scripted, remote, monkeypatch):
    monkeypatch.setattr(connections, "_IDLE_NS_MAX", 0)
    remote.get("/health")
    assert connection_count(scripted) == 2


@pytest.mark.parametrize("loss", LOSSES)
def test_only_reads_and_idempotent_writes_are_retried_after_a_lost_response(scripted, remote, loss):
    scripted.on("GET", "/job", LOSSES[loss], WHOLE)
    assert remote.ask("GET", "/job").body == b"whole"
    scripted.on("POST", "/job", *[LOSSES[loss]] * 10, WHOLE)
    assert remote.ask("POST", "/job", body=b"1", idempotent=True).body == b"whole"
    scripted.on("POST", "/job", LOSSES[loss], WHOLE)
    with pytest.raises(RemoteError) as lost:
        remote.ask("POST", "/job", body=b"1")
    assert lost.value.maybe_applied


@pytest.mark.parametrize(("answer", "attempts"), [(LOSSES["502"], 4), (BUSY, 1)])
def test_interactive_read_fails_fast(scripted, remote, answer, attempts):
    scripted.on("GET", "/job", answer)
    with pytest.raises(RemoteError):
        remote.get("/job")
    assert len(scripted.asked) == 1 + attempts


def test_job_fails_fast_if_no_node_has_ever_answered(scripted):
    with pytest.raises(RemoteError, match="cannot be reached"):
        Remote(DOWN).ask("GET", "/job", idempotent=True)
    scripted.on("GET", "/job", LOSSES["502"])
    with pytest.raises(RemoteError, match="a proxy has no connection to the node"):
        Remote(Address.parse(scripted.address)).ask("GET", "/job", idempotent=True)
    assert len(scripted.asked) == 4


def test_job_outlasts_nodes_that_are_down_busy_or_rate_limited(scripted, remote):
    limited = problem(429, "LIMIT", "too many requests", retry_after_ms=1)
    scripted.on("POST", "/job", BUSY, limited, problem(503, "LOADING", "starting"), WHOLE)
    assert remote.at(DOWN, remote.address).ask("POST", "/job", idempotent=True).body == b"whole"


def test_retries_end_after_their_timeout(scripted, remote, monkeypatch):
    monkeypatch.setattr(remote_module, "RETRY_S", 0.05)
    scripted.on("POST", "/job", BUSY)
    with pytest.raises(RemoteError, match=r"^too few replicas are up$"):
        remote.ask("POST", "/job", idempotent=True)


@pytest.mark.parametrize("address_count", [1, 2])
def test_refusal_after_a_lost_attempt_leaves_the_outcome_unknown(scripted, remote, address_count):
    scripted.on("POST", "/job", Answer(cut=True), problem(403, "NOPERM", "no"))
    with pytest.raises(RemoteError, match="no; it may have been applied") as refusal:
        remote.at(*[remote.address] * address_count).ask("POST", "/job", idempotent=True)
    assert (refusal.value.status, refusal.value.maybe_applied) == (403, True)


def test_retries_in_another_thread_can_be_stopped(scripted, remote, monkeypatch):
    monkeypatch.setattr(remote_module, "_PAUSES", Backoff(30_000, 30_000))
    request = threading.Event()
    scripted.answers["POST", "/job"] = lambda _: request.set() or BUSY
    with ThreadPoolExecutor(1) as threads:
        job = threads.submit(copy(remote).ask, "POST", "/job", idempotent=True)
        assert request.wait(10)
        remote.stop_retrying()
        assert isinstance(job.exception(10), RemoteError)
