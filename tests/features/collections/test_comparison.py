"""Two replicas check whether they have the same contents of a collection. The tests use two stores and a fake
link."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from types import SimpleNamespace
from typing import Any

import pytest

from sadik.comms.messages import REPLY, Kind
from sadik.comms.peers import Peers
from sadik.comms.transport import Frame
from sadik.features.collections.collection_cache import CacheEntry
from sadik.features.collections.comparison import CollectionComparer, CollectionComparison, is_element
from sadik.features.collections.remote_copies import ReadOutcome
from sadik.ids import NodeId
from sadik.kernels import digest, typed
from sadik.node.data.items import HashedKey
from sadik.node.data.store import Store
from sadik.sim.runtime.loop import run
from tests.clocks import HandClock
from tests.node.store import BUCKET, add, record_of, store_of


class Wire(Peers):
    """One node's end of the link. Messages pass through ``distort`` and reach ``other`` in the next turn."""

    def __init__(self, name: str) -> None:
        self.name = NodeId(name)
        self.other = self
        self.handlers: dict[int, Callable[[list[tuple[NodeId, Frame]]], None]] = {}
        self.distort: Callable[[bytes], bytes | None] = lambda payload: payload
        self.down: Callable[[NodeId, str], None] = lambda node, reason: None
        self.sent = 0
        self.limits = SimpleNamespace(extra_ms_to=lambda node: 0)

    def on_batch(self, kind: int, handler: Callable[[list[tuple[NodeId, Frame]]], None]) -> None:
        self.handlers[int(kind)] = handler

    def watch(self, up: object, down: Callable[[NodeId, str], None]) -> None:
        self.down = down

    def next_request(self) -> int:
        return self.sent + 1

    def send(self, node: NodeId, kind: int, request: int, parts: Sequence[bytes], lane: int = 0) -> bool:
        self.sent += 1
        payload = self.distort(b"".join(parts))
        if payload is not None:
            message = [(self.name, Frame(int(kind), request, payload))]
            asyncio.get_running_loop().call_soon(self.other.handlers[int(kind)], message)
        return True


class Pair:
    """Two nodes that both have the same hash of two fields in their collection caches."""

    def __init__(self) -> None:
        self.wires = Wire("here"), Wire("there")
        self.wires[0].other, self.wires[1].other = self.wires[1], self.wires[0]
        self.nodes = store_of(HandClock()), store_of(HandClock())
        self.nodes[1].actor += 2
        self.comparisons = [
            CollectionComparer(node, node.observer, wire)  # type: ignore[arg-type]
            for node, wire in zip(self.nodes, self.wires, strict=True)
        ]
        add(self.nodes[0], b"k", typed.HASH, {b"a": b"1", b"b": b"2"})
        self.copy(0, 1)
        for node in self.nodes:
            *_, (whole, _) = node.observer.read(self.key, typed.HASH, 0)
            assert whole.is_whole

    @property
    def key(self) -> HashedKey:
        return HashedKey.of(self.nodes[0].buckets.get(BUCKET), b"k")

    def copy(self, source: int, target: int) -> None:
        """Merge all records of one node into the other."""
        entries = self.nodes[source].engine.scan(b"", b"\xff" * 16, 100)
        self.nodes[target].merge_items(
            [(entry.digest, entry.name, entry.value) for entry in entries if entry.value]
        )

    def kept(self, number: int) -> CacheEntry:
        found = self.nodes[number].observer.current(self.key, typed.HASH, 0)
        assert found is not None
        return found

    def begin(self, count: int = 1, need: int = 1) -> list[asyncio.Future[bool | None]]:
        """Start ``count`` concurrent comparisons of the first node with the second."""
        ends = [asyncio.get_running_loop().create_future() for _ in range(count)]
        whole = self.key.digest, typed.HASH, 0

        def comparison(end: asyncio.Future[bool | None]) -> CollectionComparison:
            def done(whole: object, outcome: ReadOutcome | None = None) -> None:
                end.set_result(None if outcome is None else outcome is ReadOutcome.UNCHANGED)

            return CollectionComparison(whole, self.kept(0), (self.wires[1].name,), need, False, done, done)

        self.comparisons[0].ask(self.wires[1].name, list(map(comparison, ends)))
        return ends

    async def ask(self, need: int = 1) -> bool:
        """Return True if the first node has all writes that the second one has."""
        (end,) = self.begin(need=need)
        await asyncio.wait([end], timeout=1)
        self.comparisons[0].on_tick(1 << 62)
        return end.result() is not None


def run_scenario(scenario: Callable[[Pair], Coroutine[Any, Any, None]]) -> None:
    async def main() -> None:
        await scenario(Pair())

    run(main())


def fields(node: Store) -> set[bytes]:
    elements = (bytes((typed.HASH,)) + name for name in (b"a", b"b", b"c", b"d"))
    return {element[1:] for element in elements if record_of(node, b"k", element).exists}


def test_concurrent_comparisons_of_equal_collections_share_one_round_trip() -> None:
    async def scenario(pair: Pair) -> None:
        assert await asyncio.gather(*pair.begin(50)) == [True] * 50
        assert (pair.wires[0].sent, pair.wires[1].sent) == (1, 1)
        assert not await pair.ask(need=2)

    run_scenario(scenario)


def test_the_reply_carries_the_writes_that_only_the_other_node_has() -> None:
    async def scenario(pair: Pair) -> None:
        assert await pair.ask()
        add(pair.nodes[1], b"k", typed.HASH, {b"c": b"3"})
        assert await pair.begin()[0] is False
        assert fields(pair.nodes[0]) == {b"a", b"b", b"c"}
        assert len(pair.kept(0).collection) == 3

    run_scenario(scenario)


def test_second_comparison_fails_if_the_other_node_still_lacks_a_write() -> None:
    """The first time, the write may still be in flight. After the second, a comparison by parts repairs
    it."""

    async def scenario(pair: Pair) -> None:
        assert await pair.ask()
        add(pair.nodes[0], b"k", typed.HASH, {b"d": b"4"})
        assert [await pair.ask(), await pair.ask()] == [True, False]
        pair.copy(0, 1)
        assert await pair.ask()

    run_scenario(scenario)


@pytest.mark.parametrize(
    "answer", [None, b"", b"\x91\x90", b"\x91\x91\x94\x02\x01\x01\x91\x93\xc4\x00\xc4\x00\xc4\x00"]
)
def test_missing_or_malformed_reply_does_not_count_as_agreement(answer: bytes | None) -> None:
    async def scenario(pair: Pair) -> None:
        pair.wires[1].distort = lambda payload: answer
        assert not await pair.ask()
        assert fields(pair.nodes[0]) == {b"a", b"b"}

    run_scenario(scenario)


def test_broken_link_ends_the_wait_at_once() -> None:
    async def scenario(pair: Pair) -> None:
        pair.wires[0].distort = lambda payload: None
        asked = asyncio.ensure_future(pair.ask())
        for _ in range(3):
            await asyncio.sleep(0)
        assert pair.wires[0].sent == 1
        pair.wires[0].down(pair.wires[1].name, "gone")
        began = asyncio.get_running_loop().time()
        assert not await asked
        assert asyncio.get_running_loop().time() == began

    run_scenario(scenario)


def test_malformed_request_is_logged_and_not_answered(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(pair: Pair) -> None:
        handler = pair.wires[1].handlers[int(Kind.NEWS)]
        handler([(NodeId("bad"), Frame(Kind.NEWS, 1, b"\xc1"))])
        assert (pair.wires[1].sent, Kind.NEWS | REPLY in pair.wires[0].handlers) == (0, True)
        assert "node bad sent a malformed request" in caplog.text
        assert await pair.ask()

    run_scenario(scenario)


def test_is_element_rejects_another_key_and_a_wrong_digest() -> None:
    key, element = digest.address_name(BUCKET, b"k"), digest.address_name(BUCKET, b"k") + b"\x02a"
    element_digest = digest.name_digest(element)
    assert is_element(key, element_digest, element, None)
    assert not is_element(digest.address_name(BUCKET, b"j"), element_digest, element, None)
    assert not is_element(key, element_digest, element + b"b", None)
