"""Each decision of a policy changes the run, and the base policy changes nothing."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from sadik.errors import InvalidRequest
from sadik.sim.latency import Constant
from sadik.sim.load import Mixed
from sadik.sim.measurements import Load
from sadik.sim.policy import Policy
from sadik.sim.testbed import Testbed, measure, steady


class CustomPolicy(Policy):
    def choose(self, replicas: Sequence[str]) -> str:
        return "n2"

    def resolves(self, siblings: object) -> bool:
        return True

    def hedge_ms(self, node: str, usual_ms: float) -> float:
        return float("inf")

    def gathers(self) -> bool:
        return False

    def repairs(self) -> bool:
        return False


def test_base_policy_is_the_default_and_a_custom_one_can_disable_gathering() -> None:
    async def scenario(bed: Testbed) -> list[float]:
        return (await bed.load(Mixed(reads=1), per_s=300, seconds=0.5, clients=60)).reads.times_ms

    none, plain, other = (
        measure(scenario, steady(nodes=3), link=Constant(5), policy=policy)
        for policy in (None, Policy(), CustomPolicy())
    )
    assert none == plain
    assert sorted(other)[len(other) // 2] == pytest.approx(20, abs=0.1)
    assert sorted(plain)[len(plain) // 2] > 21


def test_a_client_asks_the_replica_that_its_policy_chooses() -> None:
    async def scenario(bed: Testbed) -> Load:
        return await bed.load(Mixed(), per_s=50, seconds=1, clients=2, through="layout")

    assert list(measure(scenario, steady(nodes=3), policy=CustomPolicy()).reads.by_node()) == ["n2"]
    with pytest.raises(InvalidRequest, match="the policy chose 'n2', which is not one of"):
        measure(scenario, steady(nodes=5), policy=CustomPolicy())


def test_the_base_class_returns_a_replica_but_only_an_override_replaces_the_clients_choice() -> None:
    class Delegating(Policy):
        def choose(self, replicas: Sequence[str]) -> str | None:
            return super().choose(replicas)

    class Abstaining(Policy):
        def choose(self, replicas: Sequence[str]) -> None:
            return None

    async def scenario(bed: Testbed) -> list[str]:
        load = await bed.load(Mixed(reads=1, keys=1), per_s=100, seconds=0.3, clients=6, through="layout")
        return list(load.reads.by_node())

    assert Delegating().choose(["b", "a"]) == "b"
    none, base, abstaining, delegating = (
        measure(scenario, steady(nodes=3), policy=policy)
        for policy in (None, Policy(), Abstaining(), Delegating())
    )
    assert none == base == abstaining
    assert len(none) > len(delegating) == 1


@pytest.mark.parametrize(("policy", "behind"), [(Policy(), 0), (CustomPolicy(), 1)])
def test_reads_repair_if_the_policy_says_so(policy: Policy, behind: int) -> None:
    async def scenario(bed: Testbed) -> int:
        client = bed.client(node=0)
        bed.nodes[2].kill()
        await client.set(b"cart")
        await bed.sleep(10)
        await bed.start(bed.nodes[2])
        await bed.sleep(3)
        assert bed.differing([b"cart"])
        await client.get(b"cart")
        await bed.sleep(0.1)
        return len(bed.differing([b"cart"]))

    shape = steady(nodes=3, hint_age_ms=1000, exchange_interval_ms=86_400_000)
    assert measure(scenario, shape, policy=policy) == behind


@pytest.mark.parametrize(
    ("policy", "siblings", "writes"), [(Policy(), {3: 3}, 3), (CustomPolicy(), {3: 1, 1: 2}, 4)]
)
def test_a_reader_resolves_siblings_if_the_policy_says_so(
    policy: Policy, siblings: dict[int, int], writes: int
) -> None:
    async def scenario(bed: Testbed) -> Load:
        client = bed.client(load := Load())
        for _ in range(3):
            await client.put(b"cart", b"")
        for _ in range(3):
            await client.read(b"cart")
        return load

    load = measure(scenario, steady(nodes=3), policy=policy)
    assert (load.reads.siblings, load.writes.count) == (siblings, writes)


def test_reads_are_hedged_if_the_policy_says_so() -> None:
    async def scenario(bed: Testbed) -> float:
        async def pause_briefly() -> None:
            await bed.sleep(1)
            bed.nodes[0].pause()
            await bed.sleep(0.5)
            bed.nodes[0].resume()

        bed.meanwhile(pause_briefly())
        await bed.load(Mixed(reads=1), per_s=500, seconds=1.5, clients=40)
        return sum(node.node.instruments.hedged.value for node in bed.nodes)

    plain, other = (
        measure(scenario, steady(nodes=5), policy=policy) for policy in (Policy(), CustomPolicy())
    )
    assert plain > 0 == other
