"""The two state machines of the handshake, without a network: which peers are accepted, and which refused."""

from __future__ import annotations

import msgspec
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from sadik.comms.handshake import (
    GreetedPeer,
    InboundHandshake,
    OutboundHandshake,
    keys_of,
    refuse,
)
from sadik.comms.messages import (
    DATA,
    MESSAGE_CHARACTERS_MAX,
    NOT_ADMITTED,
    Challenge,
    Hello,
    Kind,
    Refuse,
    Welcome,
    encode,
)
from sadik.comms.transport import Frame, Identity
from sadik.env.entropy import SystemEntropy
from sadik.errors import ProtocolError
from sadik.ids import NodeId
from tests.comms.worlds import CLUSTER_ID, SECRET, identity, only_frame

US = Identity("c", CLUSTER_ID, NodeId("a"), 11, 12)
THEM = Identity("c", CLUSTER_ID, NodeId("b"), 21, 22)


def sides(
    us: Identity = US,
    them: Identity = THEM,
    *,
    secret: bytes | None = SECRET,
    theirs: bytes | None = SECRET,
    wanted: str = "a",
) -> tuple[InboundHandshake, OutboundHandshake]:
    """Return the inbound side (us) and the outbound side (them)."""
    entropy = SystemEntropy()
    return (
        InboundHandshake(us, keys_of(secret), entropy),
        OutboundHandshake(them, keys_of(theirs), entropy, lane=DATA, wanted=wanted),
    )


@pytest.mark.parametrize("secret", [SECRET, None])
def test_both_sides_learn_each_others_identity(secret: bytes | None) -> None:
    us, them = sides(secret=secret, theirs=secret)
    assert not them.has_greeted
    hello = them.on_challenge(only_frame(us.challenge()))
    assert them.has_greeted
    assert us.on_hello(only_frame(hello)) == GreetedPeer(THEM, DATA, "a")
    assert them.on_answer(only_frame(us.welcome())) == US


@pytest.mark.parametrize(
    ("secret", "theirs"), [(SECRET, b"another secret!!"), (SECRET, None), (None, SECRET)]
)
def test_side_without_the_secret_is_refused(secret: bytes | None, theirs: bytes | None) -> None:
    us, them = sides(secret=secret, theirs=theirs)
    assert isinstance(us.on_hello(only_frame(them.on_challenge(only_frame(us.challenge())))), Refuse)


@pytest.mark.parametrize("secret", [b"another secret!!", None])
def test_dialled_side_must_know_the_secret_too(secret: bytes | None) -> None:
    """Otherwise any process at a node's old address would receive the cluster's writes."""
    us, them = sides()
    hello = only_frame(them.on_challenge(only_frame(us.challenge())))
    us.on_hello(hello)
    impostor, _ = sides(secret=secret)
    impostor._hello_transcript = us._hello_transcript
    answer = them.on_answer(only_frame(impostor.welcome()))
    assert isinstance(answer, Refuse)
    assert "secret" in answer.reason


NEW = b"a newer secret!!"


@pytest.mark.parametrize(
    ("ours", "theirs", "is_accepted"),
    [
        ((SECRET,), (NEW, SECRET), True),
        ((NEW, SECRET), (SECRET,), True),
        ((NEW, SECRET), (NEW, SECRET), True),
        ((NEW,), (NEW, SECRET), True),
        ((NEW, SECRET), (NEW,), True),
        ((NEW,), (SECRET,), False),
        ((NEW, SECRET), (b"yet another one!",), False),
        ((NEW, SECRET), (None,), False),
        ((None,), (NEW, SECRET), False),
    ],
)
def test_nodes_connect_during_a_secret_rotation(
    ours: tuple[bytes | None, ...], theirs: tuple[bytes | None, ...], is_accepted: bool
) -> None:
    """A node knows the old secret, both, or the new one. Nodes at adjacent stages accept each other."""
    entropy = SystemEntropy()
    us = InboundHandshake(US, keys_of(*ours), entropy)
    them = OutboundHandshake(THEM, keys_of(*theirs), entropy, lane=DATA, wanted="a")
    answer = us.on_hello(only_frame(them.on_challenge(only_frame(us.challenge()))))
    assert isinstance(answer, GreetedPeer) == is_accepted
    if is_accepted:
        assert them.on_answer(only_frame(us.welcome())) == US


def test_reflected_proof_is_refused() -> None:
    """Both sides use the same key, so one side's proof must not be valid for the other."""
    us, them = sides()
    hello = msgspec.msgpack.decode(
        only_frame(them.on_challenge(only_frame(us.challenge()))).payload, type=Hello
    )
    echo = Welcome(hello.cluster, hello.cluster_id, "a", hello.actor, hello.directory, hello.proof)
    assert isinstance(them.on_answer(Frame(Kind.WELCOME, 0, encode(echo))), Refuse)


@pytest.mark.parametrize(
    "field", ["nonce", "lane", "wanted", "cluster", "cluster_id", "node", "actor", "directory", "proof"]
)
def test_every_field_of_a_hello_is_authenticated(field: str) -> None:
    """Tampering in transit is detected."""
    us, them = sides(Identity("c", "", NodeId("a"), 1, 2), Identity("c", "", NodeId("b"), 21, 22), wanted="")
    hello = msgspec.msgpack.decode(
        only_frame(them.on_challenge(only_frame(us.challenge()))).payload, type=Hello
    )
    changes = {
        "nonce": bytes(16),
        "lane": 1,
        "wanted": "a",
        "cluster": "",
        "cluster_id": CLUSTER_ID,
        "node": "d",
        "actor": 1,
        "directory": 1,
        "proof": bytes(32),
    }
    forged = msgspec.structs.replace(hello, **{field: changes[field]})
    answer = us.on_hello(Frame(Kind.HELLO, 0, encode(forged)))
    assert isinstance(answer, Refuse)
    assert "same secret" in answer.reason


@pytest.mark.parametrize("field", ["cluster", "cluster_id", "node", "actor", "directory", "proof"])
def test_every_field_of_a_welcome_is_authenticated(field: str) -> None:
    us, them = sides(Identity("c", "", NodeId("a"), 1, 2), Identity("c", "", NodeId("b"), 21, 22), wanted="")
    us.on_hello(only_frame(them.on_challenge(only_frame(us.challenge()))))
    welcome = msgspec.msgpack.decode(only_frame(us.welcome()).payload, type=Welcome)
    changes = {
        "cluster": "",
        "cluster_id": CLUSTER_ID,
        "node": "d",
        "actor": 77,
        "directory": 77,
        "proof": bytes(32),
    }
    forged = msgspec.structs.replace(welcome, **{field: changes[field]})
    answer = them.on_answer(Frame(Kind.WELCOME, 0, encode(forged)))
    assert isinstance(answer, Refuse)
    assert "same secret" in answer.reason


CLUSTERS = [
    (identity("a"), identity("b", cluster="d"), False),
    (identity("a"), identity("b", cluster_id="f" * 32), False),
    (identity("a"), identity("b", cluster_id=""), True),
    (identity("a"), identity("b", cluster="", cluster_id=""), True),
    (identity("a"), identity("b", cluster="d", cluster_id=""), False),
    (identity("a", cluster="", cluster_id=""), identity("b"), True),
]


@pytest.mark.parametrize(("us", "them", "same"), CLUSTERS)
def test_clusters_do_not_mix(us: Identity, them: Identity, same: bool) -> None:
    """A new node has no cluster yet, but may be configured with the name of the one to join."""
    dialled, dialling = sides(us, them)
    answer = dialled.on_hello(only_frame(dialling.on_challenge(only_frame(dialled.challenge()))))
    assert isinstance(answer, GreetedPeer if same else Refuse)


def test_dialling_the_wrong_node_is_refused_with_both_names() -> None:
    us, them = sides(wanted="z")
    answer = us.on_hello(only_frame(them.on_challenge(only_frame(us.challenge()))))
    assert answer == Refuse(NOT_ADMITTED, "this is node a, not z")


@given(payload=st.binary(max_size=100), kind=st.integers(1, 6))
@example(
    payload=only_frame(sides()[1].on_challenge(only_frame(sides()[0].challenge()))).payload, kind=Kind.HELLO
)
def test_arbitrary_frames_crash_neither_side(payload: bytes, kind: int) -> None:
    """The only allowed outcomes are a reply, a refusal and a ProtocolError. No peer is accepted."""
    frame = Frame(kind, 0, payload)
    us, them = sides()
    for handle in (us.on_hello, them.on_challenge, them.on_answer):
        try:
            outcome = handle(frame)
        except ProtocolError:
            continue
        assert isinstance(outcome, bytes if handle == them.on_challenge else Refuse)


BAD_NAMES = ["", "x" * 65, "a b", "a\n", "ä", "../etc"]


@pytest.mark.parametrize("name", BAD_NAMES)
def test_hello_with_an_invalid_node_name_is_a_protocol_error(name: str) -> None:
    """Such names would end up in logs, in metrics and in other nodes' tables."""
    hello = Hello(bytes(16), 0, "", "c", CLUSTER_ID, name, 1, 2, b"")
    us, _ = sides(secret=None)
    with pytest.raises(ProtocolError):
        us.on_hello(Frame(Kind.HELLO, 0, encode(hello)))


def test_longest_handshake_messages_fit_the_size_limit() -> None:
    entropy = SystemEntropy()
    long = Identity("c" * 64, CLUSTER_ID, NodeId("n" * 64), 2**64 - 1, 2**64 - 1)
    us = InboundHandshake(long, keys_of(SECRET), entropy)
    them = OutboundHandshake(long, keys_of(SECRET), entropy, lane=1, wanted="n" * 64)
    hello = only_frame(them.on_challenge(only_frame(us.challenge())))
    assert isinstance(us.on_hello(hello), GreetedPeer)
    assert them.on_answer(only_frame(us.welcome())) == long
    refusal = only_frame(refuse(Refuse(NOT_ADMITTED, "\U0001f600" * 5000)))
    assert isinstance(them.on_answer(refusal), Refuse)
    assert len(msgspec.msgpack.decode(refusal.payload, type=Refuse).reason) == MESSAGE_CHARACTERS_MAX


def test_newer_fields_are_ignored() -> None:
    """New fields are appended, so an older node of the same protocol version can ignore them."""
    us, them = sides(secret=None, theirs=None)
    challenge = only_frame(us.challenge())
    longer = msgspec.msgpack.encode([*msgspec.msgpack.decode(challenge.payload), "new"])
    hello = only_frame(them.on_challenge(Frame(Kind.CHALLENGE, 0, longer)))
    longer = msgspec.msgpack.encode([*msgspec.msgpack.decode(hello.payload), "blake3", {"new": 1}])
    assert us.on_hello(Frame(Kind.HELLO, 0, longer)) == GreetedPeer(THEM, DATA, "a")
    assert msgspec.msgpack.decode(challenge.payload, type=Challenge).nonce


@pytest.mark.parametrize(("ours", "theirs"), [("sha256", "blake3"), ("blake3", "sha256")])
def test_node_with_another_hash_is_refused_naming_both_hashes(ours: str, theirs: str) -> None:
    """A HELLO that names no hash, as in earlier versions, means BLAKE3."""
    us, them = sides(US._replace(hash=ours), THEM._replace(hash=theirs, cluster_id="f" * 32))
    hello = only_frame(them.on_challenge(only_frame(us.challenge())))
    assert b"blake3" not in hello.payload
    assert us.on_hello(hello) == Refuse(
        NOT_ADMITTED, f"node a uses the hash {ours}, but node b uses {theirs}"
    )


@pytest.mark.parametrize("other", [THEM._replace(hash="sha256"), THEM._replace(cluster_id="")])
def test_node_with_the_same_hash_or_without_a_cluster_is_accepted(other: Identity) -> None:
    us, them = sides(US._replace(hash="sha256"), other)
    assert us.on_hello(only_frame(them.on_challenge(only_frame(us.challenge())))).identity == other
    assert them.on_answer(only_frame(us.welcome())) == US._replace(hash="sha256")
