"""Runs the ``sadik`` program against a cluster in virtual time.

The program is not part of the simulation. It runs in its own thread, and sends one request at a time. Each
request is served in one step of the simulation, during which the program waits.
"""

from __future__ import annotations

import io
import json
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import redirect_stderr, redirect_stdout
from queue import SimpleQueue
from typing import Any
from unittest.mock import patch

from sadik.cli.main import main
from sadik.cli.remote import HttpReply, Remote
from tests.api.http.socketless import ask
from tests.cli.conftest import CliResult
from tests.node.cluster import Cluster

_LATENCY_S = 0.02
"""The time that a request takes to reach its node, so that the cluster advances while the program polls."""
Step = Callable[[Awaitable[Any]], Any]
"""The function that ``in_steps`` yields."""


def sadik(
    step: Step,
    nodes: Cluster,
    *arguments: str,
    before: Callable[..., None] | None = None,
    balancer: Callable[[], str] | None = None,
    body_bytes_max: int | None = None,
) -> CliResult:
    """Run the program, which contacts n1 first.

    Args:
        before: Called with the node, method and target before each request.
        balancer: Picks the node for each request. The program then reaches no other address.
        body_bytes_max: A proxy refuses larger bodies with 413.
    """
    requests: SimpleQueue[Any] = SimpleQueue()

    def exchange(remote: Remote, request: Any) -> HttpReply:
        method, target, headers, body, *_ = request
        if remote.address.host not in (["balancer"] if balancer else nodes.running):
            raise remote._failure("UNREACHABLE", "cannot be reached", None)
        if body_bytes_max and len(body or b"") > body_bytes_max:
            raise remote._problem(413, b"<html>", method)
        future: Future[HttpReply] = Future()
        node = balancer() if balancer else remote.address.host
        requests.put((future, node, method, target, {**remote._headers, **headers}, body))
        answer = future.result()
        remote._pool.answered.add(remote.address)
        if answer.status >= 400:
            raise remote._problem(answer.status, answer.body, method)
        return answer

    out, err = io.StringIO(), io.StringIO()
    with (
        patch.object(Remote, "_ask", exchange),
        patch("asyncio.to_thread", _in_this_thread),
        redirect_stdout(out),
        redirect_stderr(err),
        ThreadPoolExecutor(1) as pool,
    ):
        program = pool.submit(main, ["--node", "balancer:80" if balancer else "n1:80", *arguments])
        program.add_done_callback(lambda _: requests.put(None))
        while (request := requests.get()) is not None:
            future, *fields = request
            try:
                if before is not None:
                    before(*fields[:3])
                future.set_result(step(_answer(nodes, *fields)))
            except Exception as error:  # noqa: BLE001  The program's thread raises it, and so ends.
                future.set_exception(error)
        return CliResult(program.result(), out.getvalue(), err.getvalue())


async def _in_this_thread(function: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
    return function(*arguments, **named)


async def _answer(nodes: Cluster, name: str, method: str, target: str, headers: Any, body: Any) -> HttpReply:
    await nodes.pass_s(_LATENCY_S)
    answer = await ask(nodes, name, method, target, headers, body)
    if target != "/v1/members":
        return HttpReply(answer.status, answer.headers, answer.body)
    # These nodes have no HTTP ports.
    members = [{**member, "http": f"{member['node']}:80"} for member in answer.json()["members"]]
    return HttpReply(
        answer.status, answer.headers, json.dumps({**answer.json(), "members": members}).encode()
    )
