"""A mock node with scripted responses: an HTTP server in a thread, and the documents of a small cluster."""

from __future__ import annotations

import base64
import json
import socket
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any


@dataclass
class RecordedRequest:
    """A request as the node received it."""

    method: str
    path: str
    headers: dict[str, str]
    body: bytes
    client_port: int = 0

    def json(self) -> Any:
        return json.loads(self.body)


@dataclass
class Answer:
    """A scripted response: a JSON document, or a body with headers.

    ``cut`` closes the connection without a response. ``raw`` is sent instead of a response, and then the
    connection is closed.
    """

    status: int = 200
    document: Any = None
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes = b""
    cut: bool = False
    raw: bytes = b""


Script = Callable[[RecordedRequest], Answer]


class ScriptedNode:
    """Responds by method and path, ignoring the query. Responses are used in order, and the last one
    repeats."""

    def __init__(self) -> None:
        self.asked: list[RecordedRequest] = []
        self.answers: dict[tuple[str, str], list[Answer] | Script] = {}
        self.keeps_alive = False
        self.closed = threading.Semaphore(0)
        """Released for each connection that has been closed."""
        node = self

        class Handler(BaseHTTPRequestHandler):
            def setup(self) -> None:
                super().setup()
                if node.keeps_alive:
                    self.protocol_version = "HTTP/1.1"
                    self.connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

            def handle_any(self) -> None:
                length = int(self.headers.get("Content-Length", 0))
                headers = {name.lower(): value for name, value in self.headers.items()}
                request = RecordedRequest(
                    self.command, self.path, headers, self.rfile.read(length), self.client_address[1]
                )
                node.asked.append(request)
                answer = node.answer(request)
                if answer.cut or answer.raw:
                    self.close_connection = True
                    self.wfile.write(answer.raw)
                    return
                body = answer.body if answer.document is None else json.dumps(answer.document).encode()
                self.send_response(answer.status)
                for name, value in answer.headers.items():
                    self.send_header(name, value)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            do_GET = do_PUT = do_PATCH = do_POST = do_DELETE = handle_any

            def log_message(self, format: str, *arguments: object) -> None:
                """Suppress the request log."""

        class Server(ThreadingHTTPServer):
            def close_request(self, request: Any) -> None:
                super().close_request(request)
                node.closed.release()

        self._server = Server(("127.0.0.1", 0), Handler)
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.01,))
        self._thread.start()

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self._server.server_address[1]}"

    def on(self, method: str, path: str, *answers: Answer | Any) -> None:
        """Script the responses for a path. Anything that is not an ``Answer`` is sent as a JSON document."""
        self.answers[method, path] = [
            answer if isinstance(answer, Answer) else Answer(document=answer) for answer in answers
        ]

    def answer(self, asked: RecordedRequest) -> Answer:
        script = self.answers.get((asked.method, asked.path.partition("?")[0]))
        if script is None:
            return problem(404, "NOROUTE", "nothing lives at this path")
        if callable(script):
            return script(asked)
        return script.pop(0) if len(script) > 1 else script[0]

    def close(self) -> None:
        self._server.shutdown()
        self._thread.join()
        self._server.server_close()


def problem(status: int, code: str, detail: str, **members: Any) -> Answer:
    """A problem document as a node sends it."""
    document = {"type": "about:blank", "title": "?", "status": status, "detail": detail, "code": code}
    return Answer(status, {**document, **members}, {"Content-Type": "application/problem+json"})


NOW_MS = 1_760_000_000_000


def member(number: int, **other: Any) -> dict[str, Any]:
    port = 7379 + 10 * number
    return {
        "node": f"n{number + 1}",
        "state": "alive",
        "in_layout": True,
        "incarnation": 1,
        "actor": f"{number:016x}",
        "peer": f"127.0.0.1:{port + 2}",
        "resp": f"127.0.0.1:{port}",
        "http": f"127.0.0.1:{port + 1}",
        "zone": "default",
        "host": f"n{number + 1}",
        "capacity": 100,
        "since_ms": NOW_MS - 200_000,
        "round_trip_ms": 0.213,
        **other,
    }


MEMBERS = {
    "members": [
        member(0, round_trip_ms=0),
        member(1),
        member(2, state="dead", in_layout=False, resp="10.0.0.3:7379", since_ms=None, round_trip_ms=None),
    ]
}

LAYOUT = {
    "version": 2,
    "partitions": 4,
    "replicas": 3,
    "width": 2,
    "nodes": [
        {**member(0), "up": True, "partitions": 3, "first": 2, "share": 0.375},
        {**member(1, capacity=200), "up": True, "partitions": 4, "first": 1, "share": 0.5},
        {**member(2), "up": False, "partitions": 1, "first": 1, "share": 0.125},
    ],
    "assignment": base64.b64encode(
        b"".join(node.to_bytes(2, "little") for node in (0, 1, 0, 1, 1, 0, 2, 1))
    ).decode(),
    "staged": [{"action": "weight", "node": "n1", "capacity": 50}],
}

PLAN = {
    "version": 3,
    "base_version": 2,
    "changes": [{"action": "join", "node": "n4"}, {"action": "replace", "node": "n3", "with": "n5"}],
    "nodes": [
        {"node": "n1", "before": 3, "after": 2, "receives": 0, "bytes": 0},
        {"node": "n2", "before": 4, "after": 2, "receives": 0, "bytes": 0},
        {"node": "n4", "before": 0, "after": 4, "receives": 4, "bytes": 3 << 20},
    ],
    "moves": 4,
    "bytes": 3 << 20,
    "violations": ["2 replicas of a partition may be on only 1 zones, of 2 there are"],
    "refusal": None,
}

EMPTY_PLAN = {
    **PLAN,
    "changes": [],
    "nodes": [],
    "moves": 0,
    "bytes": 0,
    "violations": [],
}

MOVES = {
    "version": 3,
    "base_version": 2,
    "step": "copying",
    "running": True,
    "waits_for": "",
    "work": [],
    "partitions_total": 16_000,
    "partitions_done": 4_000,
    "keys": 1_234_567_890,
    "bytes": 250 << 30,
    "bytes_total": 1000 << 30,
    "bytes_per_second": 100 << 20,
    "left_ms": 7_680_000,
    "bytes_per_second_max": 0,
    "nodes": [
        {
            "node": "n1",
            "up": True,
            "partitions_total": 0,
            "partitions_done": 0,
            "keys": 0,
            "bytes": 0,
            "bytes_per_second": 0,
            "surplus": 0,
            "error": "",
        },
        {
            "node": "n4",
            "up": True,
            "partitions_total": 16_000,
            "partitions_done": 4_000,
            "keys": 1_234_567_890,
            "bytes": 250 << 30,
            "bytes_per_second": 100 << 20,
            "surplus": 0,
            "error": "",
        },
    ],
}

MOVED = {
    **MOVES,
    "step": "settled",
    "running": False,
    "partitions_done": 16_000,
    "bytes": 1000 << 30,
    "bytes_per_second": 0,
    "left_ms": None,
    "nodes": [],
}

HINTS = {
    "owners": [{"owner": "n3", "hints": 1200, "bytes": 345_678, "oldest_ms": NOW_MS - 61_000}],
    "stored": 1500,
    "delivered": 299,
    "expired": 1,
    "dropped": 0,
    "bytes": 345_678,
}

REPAIRED = {
    "running": False,
    "partitions_total": 1024,
    "partitions_done": 1024,
    "keys_compared": 1_000_000,
    "keys_repaired": 17,
    "bytes": 65_000,
    "errors": [],
}

EXPLANATION = {
    "bucket": "0",
    "key": "greeting",
    "digest": "0123456789abcdef0123456789abcdef",
    "token": "0123456789abcdef",
    "partition": 4,
    "n": 3,
    "r": 2,
    "w": 2,
    "replicas": [
        {
            "node": "n1",
            "role": "primary",
            "up": True,
            "state": "stored",
            "entries": [{"actor": "00000000000000aa", "stamp": f"{NOW_MS << 16:016x}"}],
            "siblings": 1,
            "bytes": 87,
        },
        {
            "node": "n2",
            "role": "primary",
            "up": True,
            "state": "absent",
            "entries": [],
            "siblings": 0,
            "bytes": 0,
        },
        {
            "node": "n3",
            "role": "primary",
            "up": False,
            "state": "error",
            "entries": [],
            "siblings": 0,
            "bytes": 0,
        },
    ],
}


def sibling(value: bytes, **other: Any) -> dict[str, Any]:
    return {
        "value": base64.b64encode(value).decode(),
        "content_type": "application/octet-stream",
        "stamp_ms": NOW_MS - 5000,
        "expires_at_ms": None,
        **other,
    }


def values(*payloads: bytes, context: str = "CTX") -> Answer:
    """Return the response to a read."""
    document = {"context": context, "siblings": [sibling(payload) for payload in payloads]}
    return Answer(200 if len(payloads) == 1 else 300, document, {"X-Sadik-Context": context})


def is_one_line(text):
    return text.startswith("sadik: ") and text.count("\n") == 1


def rows(text):
    """Split text into lines, and each line into words."""
    return [line.split() for line in text.splitlines()]
