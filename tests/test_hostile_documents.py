"""Fuzzing of the parsers of documents, replies and files from users, clients and other programs.

Any input is either parsed, or rejected with one of the parser's documented errors.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from typing import Any, NamedTuple

import msgspec
import pytest
import zstandard

from sadik.backup.directory import FILE_NAME, BackupRecord, NodeCopy, read_record
from sadik.causality import VectorClock
from sadik.causality.context import (
    decode_cleared_at,
    decode_context,
    decode_hint,
    encode_context,
    from_text,
    mac,
    to_text,
)
from sadik.cli.options import from_environment, from_toml, read_secret
from sadik.cli.remote import RemoteError
from sadik.cli.transfer.json_lines import bodies_of
from sadik.client import replies
from sadik.client.routes import Routes
from sadik.commands.core.replies import encode as encode_reply
from sadik.commands.handlers.lua.interpreter import Interpreter
from sadik.comms.compression import unpacked
from sadik.comms.handshake import InboundHandshake, OutboundHandshake
from sadik.comms.messages import DATA, Kind, Refuse, encode
from sadik.comms.transport import Identity
from sadik.config import build
from sadik.env.certificates import Certificates
from sadik.env.entropy import SystemEntropy
from sadik.errors import InvalidRequest, LimitReached, ProtocolError, SadikError, WrongFormat
from sadik.ids import NodeId
from sadik.kernels import frames, hyperloglog, typed, versions
from sadik.sim.profiles.drawing import draw_plan
from sadik.sim.profiles.run_plan import decode_plan, encode_plan
from sadik.sim.runtime.files import SimFiles
from sadik.sim.scenarios.scenario import ScenarioError, parse
from sadik.study.round_trips import read_round_trips
from tests import hostile
from tests.certificates import Authority, Files
from tests.node.cluster import Cluster, run

ROOT = Path(__file__).resolve().parent.parent
DIGEST, KEY = bytes(16), bytes(32)
compress = zstandard.ZstdCompressor().compress


class Parser(NamedTuple):
    """Valid inputs, the function that parses them, and the errors that it may raise."""

    inputs: Callable[[], Sequence[bytes]]
    read: Callable[[bytes], Any]
    errors: tuple[type[Exception], ...]


def in_file(read: Callable[[str], Any]) -> Callable[[bytes], Any]:
    """Adapt a function that reads a path, so that it takes bytes."""

    def through(data: bytes) -> Any:
        path = Path(directory().name, "file")
        path.write_bytes(data)
        return read(str(path))

    return through


@cache
def directory() -> TemporaryDirectory[str]:
    return TemporaryDirectory(prefix="sadik-")


@cache
def layout() -> bytes:
    """The layout document that a node sends to clients."""

    async def scenario() -> bytes:
        async with Cluster(2) as cluster:
            reply = await cluster.connect("n1").call(b"SADIK.LAYOUT")
            return reply.partition(b"\r\n")[2][:-2]

    return run(scenario())


def read_layout(data: bytes) -> None:
    routes = Routes.decode(data)
    for first in range(256):
        routes.primaries(bytes((first,)) + bytes(15))


def read_replies(data: bytes) -> None:
    parser = replies.Parser(1 << 20)
    for at in range(0, len(data), 7):
        parser.feed(data[at : at + 7])


def read_context(data: bytes) -> None:
    """Decode fuzzed context bytes, after adding a valid MAC so that they pass authentication."""
    text = to_text(data + mac(data, DIGEST, KEY))
    decode_hint(text)
    entries = decode_context(text, DIGEST, KEY)
    decode_cleared_at(text)
    versions.event(b"", entries, 1, 1 << 63, payload=b"x")


def context(**more: int) -> bytes:
    return from_text(encode_context([(1, 5), (7, 9)], DIGEST, KEY, **more))[: -len(mac(b"", DIGEST, KEY))]


def sets() -> list[bytes]:
    """Version sets of a plain value, siblings, a counter, and a collection with an expiry."""
    plain = versions.event(b"", None, 1, 8, payload=b"value", metadata=b"m")
    head = (9).to_bytes(8, "little") * 2 + b"\2"
    return [
        plain,
        versions.merge(plain, versions.event(b"", None, 2, 9, payload=b"other")),
        typed.increment(plain, 0, 3, 10, 5 * 10**17),
        versions.encode([(4, 10)], [versions.Value(4, 10, 0, typed.HEAD, 1 << 40, b"", head)]),
    ]


def read_set(data: bytes) -> None:
    versions.validate(data)
    typed.look(data, 5, 1 << 39)
    typed.look(data, 5, 1 << 39, True)
    versions.newest(data, 0, 0)
    for other in sets():
        assert versions.merge(data, other) == versions.merge(other, data)
    versions.validate(versions.forget(versions.prune(data, 9), 9))
    typed.increment(data, 0, 9, (1 << 64) - 1, 1)


def identity(name: str) -> Identity:
    return Identity("c", "0" * 32, NodeId(name), 1, 2)


def shake_hands(data: bytes) -> None:
    """Both sides receive these bytes in place of each message that they wait for."""
    dialling = OutboundHandshake(identity("a"), (), SystemEntropy(), lane=DATA, wanted="")
    (challenge,) = frames.Reader(1 << 16).feed(
        InboundHandshake(identity("b"), (), SystemEntropy()).challenge()
    )
    dialling.on_challenge(challenge)
    dialled = InboundHandshake(identity("b"), (), SystemEntropy())
    for read, kinds in (
        (dialled.on_hello, [Kind.HELLO]),
        (dialling.on_answer, [Kind.WELCOME, Kind.REFUSE]),
        (dialling.on_challenge, [Kind.CHALLENGE]),
    ):
        for kind in kinds:
            with suppress(ProtocolError):
                read(frames.Frame(kind, 0, data))


def handshake_messages() -> list[bytes]:
    dialled = InboundHandshake(identity("b"), (), SystemEntropy())
    dialling = OutboundHandshake(identity("a"), (), SystemEntropy(), lane=DATA, wanted="b")
    (challenge,) = frames.Reader(1 << 16).feed(dialled.challenge())
    (hello,) = frames.Reader(1 << 16).feed(dialling.on_challenge(challenge))
    dialled.on_hello(hello)
    (welcome,) = frames.Reader(1 << 16).feed(dialled.welcome())
    return [challenge.payload, hello.payload, welcome.payload, encode(Refuse(0, "why", "b"))]


def frames_of_one_turn() -> bytes:
    """The frames that a node sends in one turn of its event loop."""
    return b"".join(frames.encode(Kind.SETS, number, (b"text" * 99,)) for number in range(9))


def uncompress(data: bytes) -> None:
    unpacked(frames.Frame(Kind.COMPRESSED, 0, data), 1 << 20)


def read_environment(data: bytes) -> None:
    pairs = (line.partition("=") for line in data.decode(errors="replace").split("\n"))
    build(from_environment({name: value for name, _, value in pairs}))


def read_backup(data: bytes) -> None:
    files = SimFiles()
    files.make_directory("/backup")
    file = files.open(f"/backup/{FILE_NAME}", create=True)
    file.write_at(data, 0)
    file.close()
    read_record(files, "/backup")


def backup() -> bytes:
    copies = [NodeCopy(name, name, {"log": "0" * 32, "hints": "1" * 32}) for name in ("n1", "n2")]
    return msgspec.json.encode(BackupRecord(1, "sadik", "0" * 32, 5, copies))


@cache
def authority() -> tuple[Files, Files]:
    ca = Authority(Path(directory().name))
    return ca.files, ca.issue()


def read_certificates(data: bytes) -> None:
    """Reload these bytes as a TLS file of a running node. If they are invalid, the old files stay in use."""
    ca, own = authority()
    paths = [own.cert, own.key, ca.cert]
    index = len(data) % 3
    path = Path(directory().name, "new.pem")
    path.write_bytes(Path(paths[index]).read_bytes())
    paths[index] = str(path)
    certificates = Certificates(*paths, "no")
    path.write_bytes(data)
    certificates.refresh()
    certificates.refresh()
    assert certificates.contexts.dialling.check_hostname


SCRIPTS = (
    b"return cjson.encode(cjson.decode(ARGV[1]))",
    b"return cmsgpack.pack(cmsgpack.unpack(ARGV[1]))",
    b"return {struct.unpack(string.sub(ARGV[1], 1, 4), ARGV[1])}",
    b"return string.match(ARGV[1], string.sub(ARGV[1], 1, 9))",
)


@cache
def interpreter() -> Interpreter:
    instance = Interpreter("7.0.15", 200, 16 << 20, time.monotonic_ns)
    for script in SCRIPTS:
        assert instance.compile(script, script) is None
    return instance


HOST: Any = SimpleNamespace(
    call=lambda *_: None, may=lambda _: None, seed=lambda: 1, log=lambda *_: None, keep_alive=lambda: None
)


def run_scripts(data: bytes) -> None:
    """Use these bytes as a script argument, and as a script."""
    for script in SCRIPTS:
        reply, _ = interpreter().run(script, [], [data], HOST, 3)
        assert encode_reply(reply, 3).endswith(b"\r\n")
    if interpreter().compile(b"given", data) is None:
        interpreter().run(b"given", [], [], HOST, 2)
        interpreter().forget(b"given")


PARSERS = {
    "replies": Parser(
        lambda: [
            b"*2\r\n$3\r\nabc\r\n:5\r\n-ERR no\r\n",
            b"%1\r\n+a\r\n~2\r\n,1.5\r\n#t\r\n_\r\n(123\r\n=7\r\ntxt:abc\r\n",
        ],
        read_replies,
        (ProtocolError,),
    ),
    "layout": Parser(lambda: [layout()], read_layout, (ProtocolError,)),
    "context": Parser(lambda: [context(), context(hint=5, floor=6)], read_context, (InvalidRequest,)),
    "version sets": Parser(sets, read_set, (SadikError,)),
    "vector clock": Parser(
        lambda: [VectorClock({"a": 1, "b": 1 << 40}).encode()],
        lambda data: VectorClock.decode(data).increment("a").encode(),
        (SadikError,),
    ),
    "handshake": Parser(handshake_messages, shake_hands, ()),
    "compressed frames": Parser(lambda: [compress(frames_of_one_turn())], uncompress, (ProtocolError,)),
    "frames in compressed ones": Parser(
        lambda: [frames_of_one_turn()], lambda data: uncompress(compress(data)), (ProtocolError,)
    ),
    "hyperloglog": Parser(
        lambda: [
            hyperloglog.union([], [b"%d" % number for number in range(count)])[0] for count in (5, 9000)
        ],
        lambda data: hyperloglog.count([data, hyperloglog.union([data], [b"x"])[0]]),
        (SadikError,),
    ),
    "options in a file": Parser(
        lambda: [b'resp = "127.0.0.1:7379"\nengine = "log"\nvalue_bytes_max = "1MiB"\npartitions = 64\n'],
        in_file(lambda path: build(from_toml(path))),
        (InvalidRequest,),
    ),
    "options in the environment": Parser(
        lambda: [b"SADIK_RESP=127.0.0.1:7379\nSADIK_SEED_NODE=a:1,b:2\nSADIK_HORIZON_MS=10d"],
        read_environment,
        (InvalidRequest,),
    ),
    "secret": Parser(lambda: [b"a long secret\n"], in_file(read_secret), (InvalidRequest,)),
    "certificates": Parser(
        lambda: [Path(path).read_bytes() for files in authority() for path in (files.cert, files.key)],
        read_certificates,
        (),
    ),
    "backup": Parser(lambda: [backup()], read_backup, (WrongFormat,)),
    "lines of an import": Parser(
        lambda: [
            b'{"bucket":"b","key":"k","value":"v"}\n{"encoding":"base64","bucket":"YQ==","key":"aw==","set":["YQ=="]}\n'
        ],
        lambda data: [list(body.lines) for body in bodies_of(data.splitlines(keepends=True), None)],
        (RemoteError,),
    ),
    "plan of a simulation": Parser(
        lambda: [encode_plan(draw_plan(seed)) for seed in (1, 2)], decode_plan, (ValueError,)
    ),
    "scenario": Parser(
        lambda: [path.read_bytes() for path in sorted((ROOT / "docs/scenarios").glob("*.txt"))],
        lambda data: parse(data.decode(errors="replace")),
        (ScenarioError,),
    ),
    "round trips": Parser(lambda: [b",ams,fra\nams,0,9.5\nfra,9.5,0\n"], read_round_trips, (InvalidRequest,)),
    "scripts": Parser(
        lambda: [b'{"a":[1,2.5,"b",null]}', b"\x92\x01\xa1a", b"return {1, redis.sha1hex('a'), KEYS[1]}"],
        run_scripts,
        (LimitReached,),
    ),
}


@pytest.mark.parametrize("name", sorted(set(PARSERS) - {"certificates"}))
def test_deeply_nested_input_raises_only_documented_errors(name: str) -> None:
    """Also inside fields that the parser skips, because later versions may send more fields."""
    inputs, read, errors = PARSERS[name]
    for valid_input in inputs():
        for at in range(0, len(valid_input) + 1, 1 + len(valid_input) // 20):
            for opening in (b"[", b'{"a":', b"\x91"):
                with suppress(*errors):
                    read(valid_input[:at] + 5000 * opening + valid_input[at:])


@pytest.mark.parametrize("name", PARSERS)
@hostile.lengths
def test_mutated_input_is_parsed_or_refused(
    seconds: int, name: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """Each parser gets an equal share of the time."""
    inputs, read, errors = PARSERS[name]
    valid = inputs()
    for valid_input in valid:
        read(valid_input)

    def case(rng: random.Random) -> None:
        data = hostile.changed(rng, rng.choice(valid), valid)
        try:
            read(data)
        except errors:
            pass
        except Exception as error:
            error.add_note(f"by {data!r:.2000}")
            raise

    hostile.run_cases(case, seconds // len(PARSERS), capsys, few=100)
