"""The requests of simulated clients to queues: they push at the right of a list, and pop at the left."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final, Literal

from sadik.sim.clients.changes import PREFIX

QueueVerb = Literal["push", "pop", "wait", "browse"]

QUEUES: Final = 2
_WAIT_S: Final = b"0.2"


@dataclass(slots=True)
class QueueRequest:
    """One request about a queue.

    Attributes:
        verb: ``push`` is RPUSH, ``pop`` LPOP, ``wait`` BLPOP, and ``browse`` LRANGE.
        jobs: The job that is pushed, or the jobs of the answer. Each job is pushed once.
    """

    client: int
    node: str
    start_ms: float
    key: bytes
    verb: QueueVerb
    jobs: tuple[bytes, ...] = ()
    end_ms: float = -1
    outcome: Literal["done", "refused", "unknown"] = "unknown"
    reason: str = ""

    def command(self) -> list[bytes]:
        match self.verb:
            case "push":
                return [b"RPUSH", self.key, *self.jobs]
            case "pop":
                return [b"LPOP", self.key]
            case "wait":
                return [b"BLPOP", self.key, _WAIT_S]
        return [b"LRANGE", self.key, b"0", b"-1"]

    def take_reply(self, reply: Any) -> None:
        """Copy the jobs of a successful reply into the request."""
        if self.verb == "pop":
            self.jobs = () if reply is None else (reply,)
        elif self.verb != "push":
            self.jobs = tuple(reply or ())[self.verb == "wait" :]


def draw_request(
    client: int, node: str, now_ms: float, verb: QueueVerb, target: int, number: int
) -> QueueRequest:
    """Make the request for a step of the plan. ``number`` is unique in the run, and names a new job."""
    jobs = (b"j%d" % number,) if verb == "push" else ()
    return QueueRequest(client, node, now_ms, PREFIX + b"q%d" % (target % QUEUES), verb, jobs)
