"""Every transcript gets its expected replies: in both kinds of bucket, at each node, and however it is
sent."""

from __future__ import annotations

import pytest

from tests.commands.nodes import OK, Error, serving
from tests.commands.transcript import Play, Transcript, fits, read, read_all
from tests.node.cluster import run


async def differences(transcript: Transcript, bucket: str) -> list[str]:
    async with serving(3, bucket) as nodes:
        plays = [Play(nodes, here, way) for way in transcript.ways for here in range(3)]
        return [found for play in plays if (found := await play.first_difference(transcript))]


@pytest.mark.parametrize(
    ("transcript", "bucket"),
    [
        pytest.param(
            transcript, bucket, id=f"{transcript.file.removesuffix('.txt')}: {transcript.title}-{bucket}"
        )
        for transcript in read_all()
        for bucket in transcript.buckets
    ],
)
@pytest.mark.usefixtures("spread_owners")
def test_transcript(transcript: Transcript, bucket: str) -> None:
    assert transcript.steps
    found = run(differences(transcript, bucket))
    assert not found, "\n" + "\n".join(found)


@pytest.mark.parametrize(
    ("expected", "right", "wrong"),
    [
        ("1", 1, "1"),
        ("OK", OK, "OK"),
        ("nil", None, []),
        ('["a", nil]', ["a", None], ["a"]),
        ('{"a", "b"}', ["b", "a"], ["a", "b", "b"]),
        ('{"f": "1", "g": "2"}', ["g", "2", "f", "1"], ["f", "2", "g", "1"]),
        ('error("ERR no")', Error("ERR no such key"), Error("WRONGTYPE")),
        ("between(1, 3)", 3, 4),
    ],
)
def test_notation_distinguishes_replies(expected: str, right: object, wrong: object) -> None:
    assert fits(expected, right)
    assert not fits(expected, wrong)


def test_a_wrong_reply_is_reported_by_every_play() -> None:
    (transcript,) = read("wrong.txt", '== wrong\nSET $k a -> OK\nGET $k -> "b"')
    found = run(differences(transcript, "plain"))
    assert len(found) == 12
    assert found[0] == """wrong.txt:3: @here GET $k -> 'a', not "b" (alone, here is n1)"""


@pytest.mark.parametrize("words", [("SET", "k", "v"), ("RPUSH", "k", "v")])
def test_a_node_that_has_missed_writes_stays_behind(words: tuple[str, ...]) -> None:
    """Otherwise the transcripts with this fault would test healthy nodes."""

    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            await nodes.cut_off("n1")
            assert not isinstance(await nodes.caller("n2")(*words), Error)
            await nodes.heal_behind("n1")
            await nodes.pass_s(5)
            assert nodes.local_replica("n2").keys() - nodes.local_replica("n1").keys()

    run(scenario())
