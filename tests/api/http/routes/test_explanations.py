"""``explain`` shows the leader of a strongly consistent key, over HTTP, RESP and on the command line."""

from __future__ import annotations

from rich.console import Console

from sadik.cli.output import tables
from sadik.client.replies import Parser
from tests.api.http.socketless import ask, fits
from tests.features.consistent.harness import at_rest, call, replicas_of, strong_cluster, term_of
from tests.node.cluster import run


async def explained(cluster, name, bucket="0"):
    document = (await ask(cluster, name, "GET", f"/v1/kv/{bucket}/k?explain=1")).json()
    assert fits(document, "Explanation")
    return document


def printed(document):
    console = Console(width=120)
    with console.capture() as capture:
        console.print(*tables.explain(document, 0))
    return " ".join(capture.get().split())


def test_explanation_follows_leader_changes():
    async def scenario():
        async with strong_cluster(4) as cluster:
            first, second, third = replicas = replicas_of(cluster, b"k")
            (other,) = {*cluster.names} - {*replicas}
            await call(cluster, other, "SET", "k", "v")
            await at_rest(cluster)
            position = term_of(cluster, b"k").cursor
            ballot = {"number": position.ballot.number, "node": first}
            explanation = await explained(cluster, other)
            assert explanation["exact"] == {"owner": first, "ballot": ballot, "voters": [sorted(replicas)]}
            assert (explanation["n"], explanation["r"], explanation["w"]) == (3, 2, 2)
            state = {"promised": ballot, "condition": "sound", "is_voter": True}
            state["position"] = {"ballot": ballot, "stamp": f"{position.stamp:016x}"}
            assert {replica["node"]: replica["exact"] for replica in explanation["replicas"]} == {
                name: state | {"role": "owner" if name == first else "follower"} for name in replicas
            }
            at = f"{position.ballot.number} of {first}"
            assert (
                f"strongly consistent: leader {first}; ballot {at}; voters {', '.join(sorted(replicas))}"
                in printed(explanation)
            )
            assert f"{second} follower sound yes {at} {at} at {position.stamp:016x}" in printed(explanation)

            cluster.crash(first)
            await at_rest(cluster)
            explanation = await explained(cluster, other)
            assert explanation["exact"]["owner"] == second
            assert explanation["exact"]["ballot"]["number"] > ballot["number"]
            assert "exact" not in explanation["replicas"][0]
            assert f"{first} unknown" in printed(explanation)

            await cluster.kill(second)
            explanation = await explained(cluster, third)
            assert (explanation["exact"]["owner"], explanation["exact"]["ballot"]["node"]) == (None, second)
            assert "strongly consistent: no leader" in printed(explanation)

            plain = await explained(cluster, third, "plain")
            assert not any("exact" in section for section in (plain, *plain["replicas"]))

    run(scenario())


def test_resp_shows_the_same():
    async def scenario():
        async with strong_cluster(3) as cluster:
            explanation, client = await explained(cluster, "n1"), cluster.connect("n1")
            await client.call(b"HELLO", b"3")
            (reply,) = Parser(1 << 20).feed(await client.call(b"SADIK.EXPLAIN", b"k"))
            leader = explanation["exact"]["owner"].encode()
            ballot = {b"number": explanation["exact"]["ballot"]["number"], b"node": leader}
            assert reply[b"exact"] == {
                b"owner": leader,
                b"ballot": ballot,
                b"voters": [[b"n1", b"n2", b"n3"]],
            }
            timestamp = int(explanation["replicas"][0]["exact"]["position"]["stamp"], 16)
            assert reply[b"replicas"][0][b"exact"] == {
                b"role": b"owner",
                b"promised": ballot,
                b"position": {b"ballot": ballot, b"stamp": timestamp},
                b"condition": b"sound",
                b"is_voter": 1,
            }

    run(scenario())
