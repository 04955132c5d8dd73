"""PUBLISH and SUBSCRIBE with redis-py, between any two of three nodes."""

from __future__ import annotations

import itertools
from collections.abc import Iterator

import pytest
import redis
from redis.client import PubSub

from tests.system.cluster_harness import Cluster, wait_until

pytestmark = pytest.mark.deep

PROTOCOLS = pytest.mark.parametrize("protocol", [2, 3])


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three nodes for all tests, which leave no subscribers behind."""
    with Cluster.form(tmp_path_factory.mktemp("pubsub"), 3) as cluster:
        yield cluster


@pytest.fixture
def clients(cluster: Cluster, protocol: int) -> Iterator[list[redis.Redis]]:
    """A client for each node. None retries, because a retry would hide errors."""
    clients = [redis.Redis(port=node.resp_port, protocol=protocol, retry=None) for node in cluster.nodes]
    yield clients
    for client in clients:
        client.close()
    wait_until(
        lambda: not any(client.pubsub_channels() or client.pubsub_numpat() for client in clients),
        10,
        "closed connections have no subscriptions",
    )
    for client in clients:
        client.close()


def take(subscriber: PubSub, count: int) -> list[tuple[str, bytes | None, bytes, bytes | int]]:
    """The next messages and confirmations: type, pattern, channel and data."""
    found = []
    for _ in range(count):
        message = subscriber.get_message(timeout=10)
        assert message is not None, f"only {found}"
        found.append((message["type"], message["pattern"], message["channel"], message["data"]))
    return found


@PROTOCOLS
def test_subscriber_gets_what_any_node_publishes(clients: list[redis.Redis]) -> None:
    """Delivery starts with the subscription's confirmation, and keeps the order of each publisher."""
    for publisher, listener in itertools.product(clients, clients):
        with listener.pubsub() as subscriber:
            subscriber.subscribe(b"news\x00\r\n")
            assert take(subscriber, 1) == [("subscribe", None, b"news\x00\r\n", 1)]
            for number in range(100):
                assert publisher.publish(b"news\x00\r\n", number) == int(publisher is listener)
            expected = [("message", None, b"news\x00\r\n", b"%d" % number) for number in range(100)]
            assert take(subscriber, 100) == expected


@PROTOCOLS
def test_pattern_subscriptions_and_unsubscribing(clients: list[redis.Redis]) -> None:
    here, there, _ = clients
    with here.pubsub() as subscriber:
        subscriber.subscribe("a.1", "b")
        subscriber.psubscribe("a.*")
        assert take(subscriber, 3) == [
            ("subscribe", None, b"a.1", 1),
            ("subscribe", None, b"b", 2),
            ("psubscribe", None, b"a.*", 3),
        ]
        assert sorted(here.pubsub_channels()) == [b"a.1", b"b"]
        assert here.pubsub_channels("a*") == [b"a.1"]
        assert here.pubsub_numsub("a.1", "c") == [(b"a.1", 1), (b"c", 0)]
        assert here.pubsub_numpat() == 1
        assert sorted(there.pubsub_channels()) == [b"a.1", b"b"]
        assert there.pubsub_numsub("a.1", "c") == [(b"a.1", 1), (b"c", 0)]
        assert there.pubsub_numpat() == 1
        assert here.publish("a.1", "x") == 2
        assert take(subscriber, 2) == [("message", None, b"a.1", b"x"), ("pmessage", b"a.*", b"a.1", b"x")]
        subscriber.unsubscribe("a.1")
        assert take(subscriber, 1) == [("unsubscribe", None, b"a.1", 2)]
        there.publish("a.1", "y")
        there.publish("b", "z")
        assert take(subscriber, 2) == [("pmessage", b"a.*", b"a.1", b"y"), ("message", None, b"b", b"z")]
        subscriber.punsubscribe()
        subscriber.unsubscribe()
        assert take(subscriber, 2) == [("punsubscribe", None, b"a.*", 1), ("unsubscribe", None, b"b", 0)]
        assert here.publish("b", "nobody") == 0


@PROTOCOLS
def test_message_published_in_a_transaction_arrives_after_its_earlier_writes(
    clients: list[redis.Redis],
) -> None:
    """Result backends store a value and publish it in one EXEC; the subscriber then reads the value."""
    here, _, _ = clients
    with here.pubsub() as subscriber:
        subscriber.subscribe("done")
        take(subscriber, 1)
        for number in range(20):
            with here.pipeline() as pipeline:
                pipeline.setex("result", 60, number).publish("done", number).get("result")
                assert pipeline.execute() == [True, 1, b"%d" % number]
            assert take(subscriber, 1)[0][3] == here.get("result") == b"%d" % number


@PROTOCOLS
def test_no_message_overtakes_a_subscription_at_a_busy_node(
    cluster: Cluster, clients: list[redis.Redis]
) -> None:
    """The resumed node finds both the SUBSCRIBE and the message, and the message's socket was ready first."""
    here, there, _ = clients
    with here.pubsub() as subscriber:
        subscriber.subscribe("first")
        take(subscriber, 1)
        cluster[0].pause()
        try:
            there.publish("other", "unheard")
            there.ping()
            subscriber.subscribe("task")
            there.publish("task", "done")
            there.ping()
        finally:
            cluster[0].resume()
        assert take(subscriber, 2) == [("subscribe", None, b"task", 2), ("message", None, b"task", b"done")]


@PROTOCOLS
def test_subscription_outlives_the_restart_of_another_node(
    cluster: Cluster, clients: list[redis.Redis]
) -> None:
    """A restarted node learns the existing subscriptions, although no client subscribes again."""
    with clients[0].pubsub() as subscriber:
        subscriber.subscribe("c")
        take(subscriber, 1)
        cluster[2].kill()
        assert clients[1].pubsub_numsub("c") == [(b"c", 1)]
        cluster[2].start()

        def arrives() -> object:
            clients[2].publish("c", "back")
            return subscriber.get_message(timeout=0.2)

        assert wait_until(arrives, 30, "a message from the restarted node")["data"] == b"back"
