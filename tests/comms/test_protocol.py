"""The bytes, table and limits in ``docs/inside/protocol.md`` match the code."""

from __future__ import annotations

import re
from pathlib import Path

import msgspec
import pytest

from sadik.comms.failure import encode_failure
from sadik.comms.handshake import (
    GREETING_BYTES_MAX,
    GreetedPeer,
    InboundHandshake,
    OutboundHandshake,
    keys_of,
    refuse,
)
from sadik.comms.links import HANDSHAKES_MAX
from sadik.comms.messages import (
    DATA,
    LINKED,
    MESSAGE_CHARACTERS_MAX,
    PROTOCOL_VERSION,
    REPLY,
    Kind,
    Refuse,
)
from sadik.comms.transport import Frame, Identity
from sadik.errors import Unavailable
from sadik.ids import NodeId
from sadik.kernels import frames
from tests.comms.worlds import only_frame

TEXT = (Path(__file__).resolve().parents[2] / "docs" / "inside" / "protocol.md").read_text()
CLUSTER_ID = "00112233445566778899aabbccddeeff"
N1 = Identity("sadik", CLUSTER_ID, NodeId("n1"), 0x1111111111111111, 0x2222222222222222)
N2 = Identity("sadik", CLUSTER_ID, NodeId("n2"), 0x3333333333333333, 0x4444444444444444)
KEYS = keys_of(b"0123456789abcdef")


class FixedEntropy:
    """Returns the same byte every time."""

    def __init__(self, byte: int) -> None:
        self.byte = byte

    def random_bytes(self, count: int) -> bytes:
        return bytes([self.byte]) * count


def example(title: str) -> bytes:
    """The bytes of an example in the document."""
    block = TEXT.split("## Examples")[1].split("```")[1]
    found = re.search(rf"^{re.escape(title)}.*\n((?:[0-9a-f]+\n)+)", block, re.MULTILINE)
    assert found, title
    return bytes.fromhex(found[1].replace("\n", ""))


def test_handshake_matches_the_document() -> None:
    """A node that is one version older or newer must complete a handshake with this one."""
    dialled = InboundHandshake(N1, KEYS, FixedEntropy(0xAA))
    dialling = OutboundHandshake(N2, KEYS, FixedEntropy(0xBB), lane=DATA, wanted="n1")
    assert (example("key"),) == KEYS
    assert dialled.challenge() == example("CHALLENGE")
    assert dialling.on_challenge(only_frame(example("CHALLENGE"))) == example("HELLO")
    dialled.on_hello(only_frame(example("HELLO")))
    assert dialled.welcome() == example("WELCOME")
    assert dialling.on_answer(only_frame(example("WELCOME"))) == N1


def test_hello_of_earlier_versions_has_no_second_proof() -> None:
    """An earlier version sends the same array without its last field."""
    dialled = InboundHandshake(N1, KEYS, FixedEntropy(0xAA))
    dialled.challenge()
    fields = msgspec.msgpack.decode(only_frame(example("HELLO")).payload)
    hello = msgspec.msgpack.encode(fields[:9])
    assert dialled.on_hello(Frame(Kind.HELLO, 0, hello)) == GreetedPeer(N2, DATA, "n1")


def test_other_frames_match_the_document() -> None:
    assert refuse(Refuse(LINKED, "no", "n1")) == example("REFUSE")
    assert frames.encode(Kind.PING, 1, ()) == example("PING")
    assert frames.encode(Kind.PONG, 1, ()) == example("PONG")
    writer = frames.Writer(100)
    assert writer.add(Kind.PING, 1, (), 100)
    assert writer.add(Kind.PONG, 1, (), 100)
    assert writer.take() == example("both in one frame")
    error = encode_failure(Unavailable("no", maybe_applied=True))
    assert frames.encode(Kind.ERROR, 9, (error,)) == example("ERROR")


def test_table_names_every_kind() -> None:
    table = TEXT.split("## Kinds")[1].split("## Examples")[0]
    rows = re.findall(r"^\| (\d+) \| ([A-Z_]+) \|", table, re.MULTILINE)
    assert [(int(number), name) for number, name in rows] == [(kind.value, kind.name) for kind in Kind]


def test_kinds_do_not_collide_with_reply_kinds() -> None:
    """A reply's kind is the request's with the REPLY bit set. No reply may look like a link control frame."""
    assert all(0 < kind < REPLY for kind in Kind)
    assert {kind for kind in Kind if kind <= frames.CONTROL_KINDS_MAX} == {
        *(Kind.CHALLENGE, Kind.HELLO, Kind.WELCOME, Kind.REFUSE, Kind.PING, Kind.PONG, Kind.COMPRESSED)
    }


@pytest.mark.parametrize(
    ("number", "words"),
    [
        (PROTOCOL_VERSION, "Protocol version {}"),
        (frames.HEADER_BYTES + frames.MESSAGE_HEAD_BYTES, "first {} bytes are there"),
        (GREETING_BYTES_MAX, "at most {} bytes"),
        (HANDSHAKES_MAX, "At most {} handshakes"),
        (MESSAGE_CHARACTERS_MAX, "at most {} characters"),
        (REPLY, "plus {}"),
        (frames.JOINED_BYTES_MAX, "at most {} bytes then"),
    ],
)
def test_limits_match_the_document(number: int, words: str) -> None:
    assert words.format(number) in " ".join(TEXT.split())


def test_kernel_and_protocol_have_the_same_version() -> None:
    assert frames.VERSION == PROTOCOL_VERSION
