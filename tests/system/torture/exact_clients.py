"""Clients of a strongly consistent bucket, each in its own thread, and the checkers of their replies."""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from itertools import count
from math import inf
from pathlib import Path
from typing import Any, Final, NamedTuple

import redis
from redis.backoff import NoBackoff
from redis.lock import Lock
from redis.retry import Retry

from sadik.sim.checkers import Violation
from sadik.study.histories.accesses import Access, by_key
from sadik.study.histories.linearizability import is_linearizable
from tests.system.cluster_harness import ClusterNode

REGISTERS: Final = 4
"""Keys that the clients use at a time."""
ERA_S: Final = 4.0
"""The clients switch to new registers at this interval, because the search grows with a key's writes."""
COUNTERS: Final = 3
PAIRS: Final = 2
_LIVE_NODE_SHARE: Final = 0.9
"""The share of requests that avoid nodes which are down or still starting."""
_PAUSE_S: Final = 0.01
_TIMEOUT_S: Final = 3.0
_SWAP: Final = """
local old = redis.call('GET', KEYS[1])
if old == ARGV[1] then redis.call('SET', KEYS[1], ARGV[2]) end
return old
"""


class Outcome(NamedTuple):
    """One request. ``name`` is done, refused or unknown."""

    name: str
    start: float
    end: float
    reply: Any = None


class Findings:
    """Everything that the clients of a round have observed. The threads only append to its lists.

    Attributes:
        prefix: The prefix of the round's keys.
        accesses: The register operations.
        increments: The outcomes by counter.
        transfers: The outcomes by pair of keys.
        locked: The client of each increment in the file.
    """

    def __init__(self, prefix: str) -> None:
        self.prefix = prefix
        self.began_s = time.monotonic()
        self.outcomes: list[str] = []
        self.accesses: list[Access] = []
        self.increments: dict[str, list[Outcome]] = {f"{prefix}count{index}": [] for index in range(COUNTERS)}
        self.transfers: dict[str, list[Outcome]] = {f"{{{prefix}pair{index}}}": [] for index in range(PAIRS)}
        self.locked: list[str] = []
        self.violations: list[Violation] = []

    def judge(self, in_file: int) -> list[Violation]:
        """All violations, given the last number in the file that the lock guards."""
        found = [*self.violations, *judge_registers(self.accesses)]
        for key, outcomes in (self.increments | self.transfers).items():
            found += judge_counter(key, outcomes)
        if in_file != len(self.locked):
            found.append(Violation("lock", f"{len(self.locked)} increments have left {in_file} in the file"))
        return found


def judge_registers(accesses: Sequence[Access]) -> Iterator[Violation]:
    for key, key_accesses in by_key(accesses).items():
        # A write with an unknown outcome that no read saw can count as not applied. Omit it to speed up the
        # search.
        seen = {None, *(value for access in key_accesses for value in access.seen)}
        verdict = is_linearizable(
            [access for access in key_accesses if access.end < inf or access.value in seen]
        )
        if not verdict:
            text = "is not linearizable" if verdict is False else "is too hard for the search"
            yield Violation("linearizable", f"the history of {key!r} {text}", (), key)


def judge_counter(key: str, outcomes: Sequence[Outcome]) -> Iterator[Violation]:
    """Each increment must return a unique number, in real-time order, and with no unexplained gap."""
    done = sorted(
        (outcome for outcome in outcomes if outcome.name == "done"), key=lambda increment: increment.reply
    )
    unknown = [outcome.start for outcome in outcomes if outcome.name == "unknown"]
    number, latest_start = 0, -inf
    for rank, increment in enumerate(done, 1):
        if increment.reply <= number:
            yield Violation("counter", f"{key} has given {increment.reply} twice")
        elif increment.end < latest_start:
            yield Violation(
                "counter", f"{key} has given {increment.reply} before a smaller number was asked for"
            )
        elif increment.reply > rank + sum(start < increment.end for start in unknown):
            yield Violation("counter", f"{key} has reached {increment.reply} with too few increments")
        else:
            number, latest_start = increment.reply, max(latest_start, increment.start)
            continue
        return


class Client:
    """Sends each request to a random node, and never retries automatically."""

    def __init__(self, name: str, nodes: Sequence[ClusterNode], findings: Findings, seed: str) -> None:
        self.name = name
        self._findings = findings
        self._rng = random.Random(f"{seed}/{name}")
        self._nodes = nodes
        self._serial = count()
        self._last: dict[str, bytes] = {}
        self._links = {
            node.name: redis.Redis(
                node.host,
                node.resp_port,
                socket_timeout=_TIMEOUT_S,
                socket_connect_timeout=1,
                retry=Retry(NoBackoff(), 0),
                protocol=2,
            )
            for node in nodes
        }
        for link in self._links.values():
            link.response_callbacks.pop("SET")

    def close(self) -> None:
        for link in self._links.values():
            link.close()

    def _ask(self, request: Callable[[redis.Redis], Any]) -> Outcome:
        serving = (
            [node for node in self._nodes if node.serves] if self._rng.random() < _LIVE_NODE_SHARE else []
        )
        node = self._rng.choice(serving or self._nodes)
        link, start = self._links[node.name], time.monotonic()
        name, reply = "refused", None
        try:
            link.connection_pool.release(link.connection_pool.get_connection())
            name = "unknown"
            name, reply = "done", request(link)
        except redis.BusyLoadingError:
            name = "refused"
        except (redis.ConnectionError, redis.TimeoutError):
            link.connection_pool.disconnect()
        except redis.ResponseError as error:
            if not any(code in str(error) for code in ("UNAVAILABLE", "BUSY")):
                self._findings.violations.append(Violation("X", f"{node.name} has answered: {error}"))
            elif "may have been applied" not in str(error):
                name = "refused"
        self._findings.outcomes.append(name)
        return Outcome(name, start, time.monotonic(), reply)

    def _unique_value(self) -> bytes:
        return f"{self.name}:{next(self._serial)}".encode()

    # Registers, counters and transactions.

    def work(self, is_over: threading.Event) -> None:
        findings, rng = self._findings, self._rng
        while not is_over.wait(rng.uniform(0, 2 * _PAUSE_S)):
            era = int((time.monotonic() - findings.began_s) / ERA_S)
            choice = rng.random()
            if choice < 0.15:
                self.increment(rng.choice(list(findings.increments)))
            elif choice < 0.3:
                self.transfer(rng.choice(list(findings.transfers)))
            elif choice < 0.35:
                self.read(f"{findings.prefix}{rng.randint(0, era)}:{rng.randrange(REGISTERS)}")
            else:
                use = rng.choice((self.read, self.read, self._write, self._swap, self._swap))
                use(f"{findings.prefix}{era}:{rng.randrange(REGISTERS)}")

    def _note(self, key: str, outcome: Outcome, kind: Any, value: bytes | None, seen: bytes | None) -> None:
        if outcome.name == "done" or (outcome.name == "unknown" and kind != "read"):
            end = outcome.end if outcome.name == "done" else inf
            accesses, shown = self._findings.accesses, () if seen is None else (seen,)
            accesses.append(
                Access(len(accesses), self.name, key.encode(), kind, outcome.start, end, value, shown)
            )
            self._last[key] = (seen if kind == "read" else value) or b""

    def read(self, key: str) -> Outcome:
        outcome = self._ask(lambda link: link.get(key))
        self._note(key, outcome, "read", None, outcome.reply)
        return outcome

    def _write(self, key: str) -> None:
        value = self._unique_value() if self._rng.random() < 0.8 else None
        words = ("DEL", key) if value is None else ("SET", key, value)
        self._note(key, self._ask(lambda link: link.execute_command(*words)), "write", value, None)

    def _swap(self, key: str) -> None:
        """Replace the value that this client has seen last. A swap that fails is a read."""
        expected, value = self._last.get(key) or None, self._unique_value()
        words = (
            ("SET", key, value, "NX", "GET") if expected is None else ("EVAL", _SWAP, 1, key, expected, value)
        )
        outcome = self._ask(lambda link: link.execute_command(*words))
        if outcome.name == "done" and outcome.reply != expected:
            self._note(key, outcome, "read", None, outcome.reply)
        else:
            self._note(key, outcome, "cas", value, expected)

    def increment(self, key: str) -> Outcome:
        outcome = self._ask(lambda link: link.incr(key))
        self._findings.increments[key].append(outcome)
        return outcome

    def transfer(self, pair: str) -> Outcome:
        """Move one unit between two keys in a transaction. Their sum must stay 0."""

        def request(link: redis.Redis) -> int:
            given, taken = link.pipeline().decr(f"{pair}from").incr(f"{pair}to").execute()
            if given + taken:
                self._findings.violations.append(Violation("atomic", f"{pair} holds {given} and {taken}"))
            return int(taken)

        outcome = self._ask(request)
        self._findings.transfers[pair].append(outcome)
        return outcome

    # The lock.

    def count_in_file(self, path: Path, is_over: threading.Event) -> None:
        """Repeatedly increment the number in a file under redis-py's lock.

        The lock has no expiry, because clocks step. So a client releases each lock that has one of its own
        tokens, even after a request with an unknown outcome.
        """
        key, token_prefix = f"{self._findings.prefix}lock", f"{self.name}:".encode()

        def release(link: redis.Redis) -> None:
            if (token := link.get(key)) is not None and token.startswith(token_prefix):
                try:
                    Lock(link, key).do_release(token)
                except redis.exceptions.LockNotOwnedError:
                    # An earlier release has arrived in between.
                    return

        while not is_over.wait(self._rng.uniform(0, 2 * _PAUSE_S)):
            if self._ask(
                lambda link: Lock(link, key).acquire(blocking=False, token=self._unique_value())
            ).reply:
                number = int(path.read_text())
                time.sleep(_PAUSE_S)
                # The file is replaced atomically and is always readable, so a broken lock shows as a lost
                # increment.
                (new := path.with_suffix(f".{self.name}")).write_text(str(number + 1))
                new.replace(path)
                self._findings.locked.append(self.name)
            self._ask(release)
