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


def test_get_prints_the_value_verbatim(scripted, capsysbinary):
    """Bytes in, bytes out: a shell's redirection must get exactly what was stored."""
    scripted.on("GET", "/v1/kv/0/key", values(b"\x00\xff\r\nend"))
    assert main(["--node", scripted.address, "get", "key"]) == 0
    assert capsysbinary.readouterr() == (b"\x00\xff\r\nend", b"context: CTX\n")


def test_get_can_write_a_file(sadik, scripted, tmp_path):
    scripted.on("GET", "/v1/kv/0/key", values(b"\x00\xff"))
    file = tmp_path / "value"
    result = sadik("get", "key", "--file", str(file))
    assert (result.code, result.out, file.read_bytes()) == (0, "", b"\x00\xff")


def test_siblings_are_a_table_with_their_context(on_terminal, scripted):
    """A terminal shows all siblings, and the context that a write must send to replace them."""
    scripted.on("GET", "/v1/kv/0/key", values(b"one", b"\x1b[31mtwo\n", context="BOTH"))
    result = on_terminal("get", "key")
    assert result.code == 0
    assert result.out.startswith("2 siblings")
    assert "one" in result.out
    assert "\\x1b[31mtwo\\n" in result.out
    assert result.err == "context: BOTH\n"


def test_program_gets_one_value_or_an_error(sadik, scripted, tmp_path):
    """Regression: v=$(sadik get key) captured a table of siblings. Now an error says how to choose one."""
    scripted.on("GET", "/v1/kv/0/key", values(b"one", b"two"))
    for more in ([], ["--file", str(tmp_path / "value")], ["--file", "-"]):
        result = sadik("get", "key", *more)
        assert (result.code, result.out, list(tmp_path.iterdir())) == (1, "", [])
        context, error = result.err.splitlines()
        assert context == "context: CTX"
        assert error.startswith("sadik: key has 2 siblings: use --sibling 1 for the newest")


def test_sibling_is_chosen_by_its_number(sadik, scripted, tmp_path):
    """The numbers are those of the table. 1 also works if there is only one value."""
    scripted.on("GET", "/v1/kv/0/key", values(b"one", b"\x00two"))
    assert sadik("get", "key", "--sibling", "1").out == "one"
    file = tmp_path / "value"
    assert sadik("get", "key", "--sibling", "2", "--file", str(file)).code == 0
    assert file.read_bytes() == b"\x00two"
    result = sadik("get", "key", "--sibling", "3")
    assert (result.code, result.out, result.err) == (
        1,
        "",
        "sadik: sibling 3 is out of range: key has only 2 values\n",
    )
    assert sadik("get", "key", "--sibling", "1", "--json").code == 2
    scripted.on("GET", "/v1/kv/0/key", values(b"one"))
    assert sadik("get", "key", "--sibling", "1") == (0, "one", "context: CTX\n")


def test_newline_is_appended_only_on_a_terminal(on_terminal, scripted):
    scripted.on("GET", "/v1/kv/0/key", values(b"one"))
    assert on_terminal("get", "key").out == "one\n"
    assert on_terminal("get", "key", "--file", "-").out == "one"


def test_control_characters_are_escaped_on_a_terminal(on_terminal, scripted):
    """A stored escape sequence could rename the window or hide lines; programs get every byte."""
    scripted.on("GET", "/v1/kv/0/key", values("5\xa0é\t1\n\x1b[2J\r".encode()))
    assert on_terminal("get", "key").out == "5\xa0é\t1\n\\x1b[2J\\r\n"
    assert on_terminal("get", "key", "--file", "-").out == "5\xa0é\t1\n\x1b[2J\r"


def test_success_status_from_another_server_is_not_an_acknowledgement(sadik, scripted):
    """A web server that takes every PUT has not stored the value in the cluster."""
    scripted.on("PUT", "/v1/kv/0/key", Answer(201, body=b"Created"))
    result = sadik("put", "key", "value")
    assert (result.code, result.out) == (3, "")
    assert "answers 201, unlike a Sadik node; is it the HTTP address of a node" in result.err


def test_get_in_json_always_has_a_list_of_siblings(sadik, scripted):
    scripted.on("GET", "/v1/kv/0/key", values(b"one"))
    document = json.loads(sadik("get", "key", "--json").out)
    assert [base64.b64decode(item["value"]) for item in document["siblings"]] == [b"one"]
    assert scripted.asked[0].headers["accept"] == "application/json"


def test_key_without_value_is_code_1_with_its_context(sadik, scripted):
    """The next write should send the context of the deleted key."""
    scripted.on(
        "GET",
        "/v1/kv/0/key",
        problem(404, "NOTFOUND", "the key has no value", context="TOMB", siblings=[]),
    )
    assert sadik("get", "key") == (1, "", "context: TOMB\nsadik: the key has no value\n")
    assert json.loads(sadik("get", "key", "--json").out)["context"] == "TOMB"


def test_put_prints_only_the_context(sadik, scripted):
    """A shell can then capture it: C=$(sadik put key value)."""
    scripted.on("PUT", "/v1/kv/0/key", done("NEW"))
    assert sadik("put", "key", "value", "--context", "OLD") == (0, "NEW\n", "")
    (request,) = scripted.asked
    assert (request.headers["x-sadik-context"], request.body) == ("OLD", b"value")
    assert json.loads(sadik("put", "key", "value", "--json").out) == {"context": "NEW"}


def test_put_that_creates_a_sibling_prints_no_context(sadik, scripted):
    """A context that covered values the client never saw would lose them (Dynamo 4.4)."""
    scripted.on("PUT", "/v1/kv/0/key", done(""))
    result = sadik("put", "key", "value")
    assert (result.code, result.out) == (0, "")
    assert result.err.startswith("stored as a sibling of other values. To replace all of them, give")
    assert json.loads(sadik("put", "key", "value", "--json").out) == {"context": None}


def test_delete_that_deleted_nothing_is_code_1(sadik, scripted):
    """Regression: without a context, it printed "done" and returned 0 although the value remained."""
    scripted.on("DELETE", "/v1/kv/0/key", done(""))
    result = sadik("delete", "key")
    assert (result.code, result.out) == (1, "")
    assert result.err.startswith("nothing was deleted. To delete the values, give the --context that")
    result = sadik("delete", "key", "--context", "OLD")
    assert (result.code, "has concurrent values that this delete did not cover" in result.err) == (0, True)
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
    assert [request.body == payload for request in scripted.asked] == [True, True]
    assert scripted.asked[0].headers["content-type"] == "image/png"


def test_names_are_any_bytes(sadik, scripted):
    """Shell arguments are bytes, so slashes and invalid UTF-8 reach the node unchanged."""
    scripted.on("PUT", "/v1/kv/a%2Fb/%FF%20%2F", done())
    assert sadik("put", os.fsdecode(b"\xff /"), os.fsdecode(b"\xfe"), "--bucket", "a/b").code == 0
    assert scripted.asked[0].body == b"\xfe"


def test_request_options_are_sent_under_their_api_names(sadik, scripted):
    scripted.on("PUT", "/v1/kv/0/key", done())
    scripted.on("GET", "/v1/kv/0/key", values(b""))
    scripted.on("DELETE", "/v1/kv/0/key", done())
    given = ["-w", "3", "--pw", "2", "--timeout-ms", "50", "--ttl-ms", "9"]
    assert sadik("put", "key", "", *given).code == 0
    assert sadik("get", "key", "-r", "1", "--pr", "1").code == 0
    assert sadik("delete", "key", "-w", "2", "-c", "CTX").code == 0
    assert [request.path.partition("?")[2] for request in scripted.asked] == [
        "w=3&pw=2&timeout_ms=50&ttl_ms=9",
        "r=1&pr=1",
        "w=2",
    ]
    assert scripted.asked[2].headers["x-sadik-context"] == "CTX"


def test_inapplicable_option_is_refused(sadik):
    """A read has no W."""
    assert sadik("get", "key", "-w", "2").code == 2


def test_explain_shows_which_replica_is_behind(sadik, scripted):
    """Each replica is compared with the merge of all. An empty one is behind; one that is down has no
    verdict."""
    scripted.on("GET", "/v1/kv/0/greeting", EXPLANATION)
    result = sadik("explain", "greeting")
    lines = [line.split()[:5] for line in result.out.splitlines()[2:]]
    assert lines == [
        ["n1", "primary", "yes", "stored", "current"],
        ["n2", "primary", "yes", "absent", "behind"],
        ["n3", "primary", "no", "error", "-"],
    ]
    assert result.out.startswith("partition 4, digest 0123456789abcdef0123456789abcdef; N=3 R=2 W=2")
    assert scripted.asked[0].path.endswith("?explain=1")


def test_expiry_is_shown_where_there_is_one(on_terminal, scripted):
    document = {"context": "C", "siblings": [sibling(b"a"), sibling(b"b", expires_at_ms=1)]}
    scripted.on("GET", "/v1/kv/0/key", Answer(300, document))
    out = on_terminal("get", "key").out
    assert "never" in out
    assert "0ms" in out


def test_get_shows_a_collection(sadik, scripted, tmp_path):
    """It prints one line per element, across pages. The type and size go to standard error."""

    def b64(text):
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
        {"fields": {b64(b"a"): b64(b"\xff")}, "cursor": "7"},
        {"fields": {b64(b"b"): b64(b"2")}, "cursor": None},
    )
    file = tmp_path / "fields"
    assert sadik("get", "key", "--file", str(file)) == (0, "", "key is a hash of 2 elements\n")
    assert file.read_bytes() == b"a\t\xff\nb\t2\n"
    assert "cursor=7" in scripted.asked[-1].path
    serve("/v1/sets/0/key", "set", {"members": [b64(b"a"), b64(b"b")], "cursor": None})
    assert sadik("get", "key") == (0, "a\nb\n", "key is a set of 2 elements\n")
    assert json.loads(sadik("get", "key", "--json").out)["members"] == [b64(b"a"), b64(b"b")]
    members = [{"member": b64(b"a"), "score": "-inf"}, {"member": b64(b"b"), "score": 1.5}]
    serve("/v1/sorted-sets/0/key", "zset", {"members": members, "cursor": None})
    assert sadik("get", "key").out == "a\t-inf\nb\t1.5\n"
    assert sadik("get", "key", "--sibling", "1").err == "sadik: the key holds a zset\n"


def test_put_does_not_replace_a_collection(sadik, scripted):
    """That would destroy data that the user has not seen. The error says what to do instead."""
    refused = problem(409, "WRONGTYPE", "the key holds a hash", holds="hash", path="/v1/hashes/0/key")
    scripted.on("PUT", "/v1/kv/0/key", refused)
    result = sadik("put", "key", "value")
    assert (result.code, result.out) == (1, "")
    assert "Read it with `sadik get key`, or delete it with `sadik delete key`" in result.err
