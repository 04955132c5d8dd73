"""Loads for the Python client and for redis-py, and for HTTP and an aiohttp server that does nothing."""

from __future__ import annotations

import asyncio
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import redis.asyncio
import uvloop

from benchmarks.compare.contexts import TASKS, VALUE, concurrent
from benchmarks.compare.servers import CONNECTIONS, LoadFailed
from sadik.client import Client, SyncClient

OTHER = f"redis-py {redis.__version__} {'with' if redis.utils.HIREDIS_AVAILABLE else 'without'} hiredis"
BARE_SERVER = f"""
import uvloop
from aiohttp import web
async def handle(request):
    return web.Response(status=204) if await request.read() else web.Response(body={VALUE!r})
loop = uvloop.new_event_loop()
server = loop.run_until_complete(loop.create_server(web.Server(handle, loop=loop), "127.0.0.1", 0))
print(server.sockets[0].getsockname()[1], flush=True)
loop.run_forever()
"""
WRK_SCRIPT = f"""
local requests, index = {{}}, 0
function init(arguments)
  local body = arguments[1] == "PUT" and "{VALUE.decode()}" or nil
  for key = 1, 2000 do requests[key] = wrk.format(arguments[1], wrk.path .. key, nil, body) end
end
function request() index = index % #requests + 1 return requests[index] end
"""

Load = Callable[[], int]
"""Sends requests, and returns their number."""


class RedisStore:
    """redis-py with the method names of Sadik's clients. It ignores contexts."""

    def __init__(self, client: redis.Redis | redis.asyncio.Redis) -> None:
        self.get, self._set = client.get, client.set

    def put(self, key: bytes, value: bytes, context: object = None) -> object:
        return self._set(key, value)


@contextmanager
def python_loads(port: int, count: int) -> Iterator[dict[str, list[dict[str, Load]]]]:
    """For each way of calling, the loads "put" and "get" of Sadik's client and then those of redis-py."""
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner, ExitStack() as stack:

        def in_tasks(store: Client | RedisStore, name: bytes) -> dict[str, Load]:
            get, put = concurrent(store, [b"%b:%d" % (name, number) for number in range(count)])
            return {"put": lambda: runner.run(put()) or count, "get": lambda: runner.run(get()) or count}

        def blocking(store: SyncClient | RedisStore, name: bytes) -> dict[str, Load]:
            keys = [b"%b:%d" % (name, number) for number in range(count // 4)]
            return {
                "put": lambda: len([store.put(key, VALUE) for key in keys]),
                "get": lambda: len([store.get(key) for key in keys]),
            }

        addresses = [f"127.0.0.1:{port}"]
        ours, theirs = Client(addresses), redis.asyncio.Redis(host="127.0.0.1", port=port)
        for client in ours, theirs:
            runner.run(client.__aenter__())
            stack.callback(runner.run, client.__aexit__(None, None, None))
        yield {
            f"asyncio, {TASKS} tasks": [in_tasks(ours, b"a"), in_tasks(RedisStore(theirs), b"b")],
            "blocking": [
                blocking(stack.enter_context(SyncClient(addresses)), b"c"),
                blocking(RedisStore(stack.enter_context(redis.Redis("127.0.0.1", port))), b"d"),
            ],
        }


@contextmanager
def bare_aiohttp() -> Iterator[tuple[int, int]]:
    """Start the server that does nothing. Gives its port and its process."""
    with subprocess.Popen([sys.executable, "-c", BARE_SERVER], stdout=subprocess.PIPE) as server:
        try:
            yield int(server.stdout.readline()), server.pid
        finally:
            server.terminate()


def http_loads(directory: str, port: int, seconds: float) -> dict[str, Load]:
    """The loads "put" and "get" of wrk, which runs for whole seconds."""
    script = Path(directory, "requests.lua")
    script.write_text(WRK_SCRIPT)
    command = ["wrk", "-t1", f"-c{CONNECTIONS}", f"-d{max(1, round(seconds))}s", "-s", str(script)]

    def run(method: str) -> int:
        report = subprocess.check_output([*command, f"http://127.0.0.1:{port}/v1/kv/0/key", "--", method])
        if b"Non-2xx" in report or b"Socket errors" in report:
            raise LoadFailed(report.decode())
        return int(re.search(rb"(\d+) requests in", report)[1])

    return {"put": partial(run, "PUT"), "get": partial(run, "GET")}
