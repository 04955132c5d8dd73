"""``sadik get``, ``put``, ``delete`` and ``explain``: bytes, contexts, siblings."""

from __future__ import annotations

import base64
import io
import json
import os
import sys

from sadik.cli.main import main
from tests.cli.scripted_node import EXPLANATION, Answer, problem, sibling, values


def done(context="NEW"):
    return Answer(204, headers={"X-Sadik-Context": context} if context else {})


def test_get_gives_the_value_as_it_is(scripted, capsysbinary):
    """Bytes in, bytes out: a shell's redirection must get exactly what was stored."""
    scripted.on("GET", "/v1/kv/0/key", values(b"\x00\xff\r\nend"))
    assert main(["--node", scripted.address, "get", "key"]) == 0
    assert capsysbinary.readouterr() == (b"\x00\xff\r\nend", b"context: CTX\n")


def test_get_can_write_a_file(sadik, scripted, tmp_path):
    scripted.on("GET", "/v1/kv/0/key", values(b"\x00\xff"))
    file = tmp_path / "value"
    ran = sadik("get", "key", "--file", str(file))
    assert (ran.code, ran.out, file.read_bytes()) == (0, "", b"\x00\xff")


def test_siblings_are_a_table_with_their_context(on_terminal, scripted):
    """On a terminal all of them are shown, and what a write must give back to replace them."""
    scripted.on("GET", "/v1/kv/0/key", values(b"one", b"\x1b[31mtwo\n", context="BOTH"))
    ran = on_terminal("get", "key")
    assert ran.code == 0
    assert ran.out.startswith("2 siblings")
    assert "one" in ran.out
    assert "\\x1b[31mtwo\\n" in ran.out
    assert ran.err == "context: BOTH\n"


def test_program_gets_one_value_or_an_error(sadik, scripted, tmp_path):
    """Cause: v=$(sadik get key) took a table of siblings for the value. Cure: an error says how to choose."""
    scripted.on("GET", "/v1/kv/0/key", values(b"one", b"two"))
    for more in ([], ["--file", str(tmp_path / "value")], ["--file", "-"]):
        ran = sadik("get", "key", *more)
        assert (ran.code, ran.out, list(tmp_path.iterdir())) == (1, "", [])
        context, error = ran.err.splitlines()
        assert context == "context: CTX"
        assert error.startswith("sadik: key has 2 siblings: use --sibling 1 for the newest")


def test_sibling_is_chosen_by_its_number(sadik, scripted, tmp_path):
    """As the table has them; 1 also where there is one value alone."""
    scripted.on("GET", "/v1/kv/0/key", values(b"one", b"\x00two"))
    assert sadik("get", "key", "--sibling", "1").out == "one"
    file = tmp_path / "value"
    assert sadik("get", "key", "--sibling", "2", "--file", str(file)).code == 0
    assert file.read_bytes() == b"\x00two"
    ran = sadik("get", "key", "--sibling", "3")
    assert (ran.code, ran.out, ran.err) == (
        1,
        "",
        "sadik: sibling 3 is out of range: key has only 2 values\n",
    )
    assert sadik("get", "key", "--sibling", "1", "--json").code == 2
    scripted.on("GET", "/v1/kv/0/key", values(b"one"))
    assert sadik("get", "key", "--sibling", "1") == (0, "one", "context: CTX\n")


def test_value_ends_its_line_on_a_terminal_only(on_terminal, scripted):
    scripted.on("GET", "/v1/kv/0/key", values(b"one"))
    assert on_terminal("get", "key").out == "one\n"
    assert on_terminal("get", "key", "--file", "-").out == "one"


def test_value_gives_a_terminal_no_orders(on_terminal, scripted):
    """A stored escape sequence could rename the window or hide lines; programs get every byte."""
    scripted.on("GET", "/v1/kv/0/key", values("5\xa0é\t1\n\x1b[2J\r".encode()))
    assert on_terminal("get", "key").out == "5\xa0é\t1\n\\x1b[2J\\r\n"
    assert on_terminal("get", "key", "--file", "-").out == "5\xa0é\t1\n\x1b[2J\r"


def test_success_of_something_else_is_no_acknowledgement(sadik, scripted):
    """A web server that takes every PUT has not stored the value in the cluster."""
    scripted.on("PUT", "/v1/kv/0/key", Answer(201, body=b"Created"))
    ran = sadik("put", "key", "value")
    assert (ran.code, ran.out) == (3, "")
    assert "answers 201, unlike a Sadik node; is it the HTTP address of a node" in ran.err


def test_get_in_json_is_the_documents_own_shape(sadik, scripted):
    """One value or many, a program sees the same."""
    scripted.on("GET", "/v1/kv/0/key", values(b"one"))
    document = json.loads(sadik("get", "key", "--json").out)
    assert [base64.b64decode(item["value"]) for item in document["siblings"]] == [b"one"]
    assert scripted.asked[0].headers["accept"] == "application/json"


def test_key_without_value_is_code_1_with_its_context(sadik, scripted):
    """A deleted key's context is what the next write gives back."""
    scripted.on(
        "GET",
        "/v1/kv/0/key",
        problem(404, "NOTFOUND", "the key has no value", context="TOMB", siblings=[]),
    )
    assert sadik("get", "key") == (1, "", "context: TOMB\nsadik: the key has no value\n")
    assert json.loads(sadik("get", "key", "--json").out)["context"] == "TOMB"


def test_put_prints_the_context_alone(sadik, scripted):
    """So that a shell can keep it: C=$(sadik put key value)."""
    scripted.on("PUT", "/v1/kv/0/key", done("NEW"))
    assert sadik("put", "key", "value", "--context", "OLD") == (0, "NEW\n", "")
    (asked,) = scripted.asked
    assert (asked.headers["x-sadik-context"], asked.body) == ("OLD", b"value")
    assert json.loads(sadik("put", "key", "value", "--json").out) == {"context": "NEW"}


def test_put_beside_siblings_prints_no_context(sadik, scripted):
    """A context that covered values nobody saw would lose them (Dynamo 4.4)."""
    scripted.on("PUT", "/v1/kv/0/key", done(""))
    ran = sadik("put", "key", "value")
    assert (ran.code, ran.out) == (0, "")
    assert ran.err.startswith("stored as a sibling of other values. To replace all of them, give")
    assert json.loads(sadik("put", "key", "value", "--json").out) == {"context": None}


def test_delete_that_deleted_nothing_is_code_1(sadik, scripted):
    """Cause: without a context it said "done" and returned 0, and the value was still there."""
    scripted.on("DELETE", "/v1/kv/0/key", done(""))
    ran = sadik("delete", "key")
    assert (ran.code, ran.out) == (1, "")
    assert ran.err.startswith("nothing was deleted. To delete the values, give the --context that")
    ran = sadik("delete", "key", "--context", "OLD")
    assert (ran.code, "has concurrent values that this delete did not cover" in ran.err) == (0, True)
    scripted.on("DELETE", "/v1/kv/0/key", done("NEW"))
    assert sadik("delete", "key") == (0, "NEW\n", "")


def test_put_takes_a_file_or_standard_input(sadik, scripted, tmp_path, monkeypatch):
    """Values are any bytes, and may be long."""
    scripted.on("PUT", "/v1/kv/0/key", done())
    payload = bytes(range(256)) * 5000
    file = tmp_path / "value"
    file.write_bytes(payload)
    assert sadik("put", "key", "--file", str(file), "--type", "image/png").code == 0
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(payload)))
    assert sadik("put", "key", "--file", "-").code == 0
    assert [asked.body == payload for asked in scripted.asked] == [True, True]
    assert scripted.asked[0].headers["content-type"] == "image/png"


def test_names_are_any_bytes(sadik, scripted):
    """What a shell gives is bytes; slashes and what is no UTF-8 arrive as they are."""
    scripted.on("PUT", "/v1/kv/a%2Fb/%FF%20%2F", done())
    assert sadik("put", os.fsdecode(b"\xff /"), os.fsdecode(b"\xfe"), "--bucket", "a/b").code == 0
    assert scripted.asked[0].body == b"\xfe"


def test_options_of_a_request_go_along(sadik, scripted):
    """By the names that the node knows them by."""
    scripted.on("PUT", "/v1/kv/0/key", done())
    scripted.on("GET", "/v1/kv/0/key", values(b""))
    scripted.on("DELETE", "/v1/kv/0/key", done())
    given = ["-w", "3", "--pw", "2", "--timeout-ms", "50", "--ttl-ms", "9"]
    assert sadik("put", "key", "", *given).code == 0
    assert sadik("get", "key", "-r", "1", "--pr", "1").code == 0
    assert sadik("delete", "key", "-w", "2", "-c", "CTX").code == 0
    assert [asked.path.partition("?")[2] for asked in scripted.asked] == [
        "w=3&pw=2&timeout_ms=50&ttl_ms=9",
        "r=1&pr=1",
        "w=2",
    ]
    assert scripted.asked[2].headers["x-sadik-context"] == "CTX"


def test_option_that_means_nothing_here_is_refused(sadik):
    """A read has no W."""
    assert sadik("get", "key", "-w", "2").code == 2


def test_explain_tells_who_is_behind(sadik, scripted):
    """Against all that any replica knows: one that has nothing is behind, one that is down is not judged."""
    scripted.on("GET", "/v1/kv/0/greeting", EXPLANATION)
    ran = sadik("explain", "greeting")
    lines = [line.split()[:5] for line in ran.out.splitlines()[2:]]
    assert lines == [
        ["n1", "primary", "yes", "stored", "current"],
        ["n2", "primary", "yes", "absent", "behind"],
        ["n3", "primary", "no", "error", "-"],
    ]
    assert ran.out.startswith("partition 4, digest 0123456789abcdef0123456789abcdef; N=3 R=2 W=2")
    assert scripted.asked[0].path.endswith("?explain=1")


def test_expiry_is_shown_where_there_is_one(on_terminal, scripted):
    document = {"context": "C", "siblings": [sibling(b"a"), sibling(b"b", expires_at_ms=1)]}
    scripted.on("GET", "/v1/kv/0/key", Answer(300, document))
    out = on_terminal("get", "key").out
    assert "never" in out
    assert "0ms" in out


def test_get_shows_a_collection(sadik, scripted, tmp_path):
    """A line for each element, page after page; what it is stands on standard error."""

    def code(text):
        return base64.b64encode(text).decode()

    def serve(path, holds, *pages):
        scripted.on(
            "GET",
            "/v1/kv/0/key",
            problem(409, "WRONGTYPE", f"the key holds a {holds}", holds=holds, path=path),
        )
        size = {"size": 2, "expires_at_ms": None}
        scripted.on("GET", path, *(page | size for page in pages))

    serve(
        *("/v1/hashes/0/key", "hash"),
        {"fields": {code(b"a"): code(b"\xff")}, "cursor": "7"},
        {"fields": {code(b"b"): code(b"2")}, "cursor": None},
    )
    file = tmp_path / "fields"
    assert sadik("get", "key", "--file", str(file)) == (0, "", "key is a hash of 2 elements\n")
    assert file.read_bytes() == b"a\t\xff\nb\t2\n"
    assert "cursor=7" in scripted.asked[-1].path
    serve("/v1/sets/0/key", "set", {"members": [code(b"a"), code(b"b")], "cursor": None})
    assert sadik("get", "key") == (0, "a\nb\n", "key is a set of 2 elements\n")
    assert json.loads(sadik("get", "key", "--json").out)["members"] == [code(b"a"), code(b"b")]
    members = [{"member": code(b"a"), "score": "-inf"}, {"member": code(b"b"), "score": 1.5}]
    serve("/v1/sorted-sets/0/key", "zset", {"members": members, "cursor": None})
    assert sadik("get", "key").out == "a\t-inf\nb\t1.5\n"
    assert sadik("get", "key", "--sibling", "1").err == "sadik: the key holds a zset\n"


def test_put_does_not_replace_a_collection(sadik, scripted):
    """It would end what nobody has looked at; the error says what to do."""
    refused = problem(409, "WRONGTYPE", "the key holds a hash", holds="hash", path="/v1/hashes/0/key")
    scripted.on("PUT", "/v1/kv/0/key", refused)
    ran = sadik("put", "key", "value")
    assert (ran.code, ran.out) == (1, "")
    assert "Read it with `sadik get key`, or delete it with `sadik delete key`" in ran.err
