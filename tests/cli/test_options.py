"""Where options come from, and what is refused."""

from __future__ import annotations

import dataclasses
import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.cli import session
from sadik.cli.options import (
    _NOT_OPTIONS,
    collect,
    flag_of,
    from_environment,
    from_toml,
    parse,
    read_secret,
    variable_of,
)
from sadik.config import SETTINGS, NodeConfig, RespConfig, StorageConfig, build
from sadik.errors import InvalidRequest
from sadik.settings import Address


def test_flag_beats_variable_beats_file_beats_default(tmp_path):
    file = tmp_path / "sadik.toml"
    file.write_text('sync = "never"\nsync_interval_ms = 30\nresp = "127.0.0.1:1"\n')
    environment = {"SADIK_SYNC": "always", "SADIK_SYNC_INTERVAL_MS": "20"}
    config = build(collect({"sync_interval_ms": "10"}, environment, str(file)))
    assert config.storage.sync_interval_ms == 10
    assert config.storage.sync == "always"
    assert config.resp.listen == Address("127.0.0.1", 1)
    assert config.http.listen == Address("127.0.0.1", 7380)


@pytest.mark.parametrize("name", sorted(SETTINGS))
def test_every_option_is_read_from_each_source(name, tmp_path):
    """All sources share one set of names, and parse a setting to the same value."""
    option = SETTINGS[name]
    secret = tmp_path / "secret"
    secret.write_text("0123456789abcdef\n")
    text = {
        "address": "[::1]:5",
        "peer": "[::1]:5",
        "peers": "a:1,[::1]:2",
        "choice": option.choices[-1] if option.choices else "",
        "file": "/somewhere/file",
        "flag": "true",
        "path": "/somewhere",
        "secret": str(secret),
        "text": "name.1",
    }.get(option.kind) or str(option.high // 2)
    file = tmp_path / "sadik.toml"
    file.write_text(f"{name} = '{text}'\n")
    expected = parse(option, text)
    option.check(expected)
    assert expected != option.default
    assert from_toml(str(file)) == {name: expected}
    assert from_environment({variable_of(name): text}) == {name: expected}
    assert collect({name: text}, {}, None) == {name: expected}
    part = NodeConfig() if not option.component else getattr(NodeConfig(), option.component)
    assert option.field in {field.name for field in dataclasses.fields(part)}


def test_toml_takes_native_types_and_hyphens(tmp_path):
    """A file may use bare numbers, booleans and lists. Keys may have hyphens, as flags do."""
    file = tmp_path / "sadik.toml"
    file.write_text('sync-interval-ms = 16\ninsecure = true\nseed-node = ["a:1", "b:2"]\n')
    assert from_toml(str(file)) == {
        "sync_interval_ms": 16,
        "insecure": True,
        "seed_node": (Address("a", 1), Address("b", 2)),
    }


def test_toml_may_have_a_section_for_each_component(tmp_path):
    """A key in a section refers to the option of that component."""
    file = tmp_path / "sadik.toml"
    file.write_text(
        'sync = "never"\n[node]\nnode_id = "n1"\nresp-connections-max = 7\n[http]\nlisten = "a:1"\n'
        'request_timeout_ms = "2s"\n[cluster]\ncapacity = 50\n[tls]\ncert = "a.pem"\ntls_ca = "ca.pem"\n'
    )
    assert from_toml(str(file)) == {
        "sync": "never",
        "node_id": "n1",
        "resp_connections_max": 7,
        "http": Address("a", 1),
        "http_request_timeout_ms": 2000,
        "capacity": 50,
        "tls_cert": "a.pem",
        "tls_ca": "ca.pem",
    }


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('rsep = "127.0.0.1:1"\n', "unknown key 'rsep' in FILE; did you mean resp?"),
        ('secret = "x"\n', "unknown key 'secret' in FILE; did you mean secret_file?"),
        ('sync_interval_ms = "soon"\n', "sync_interval_ms in FILE must be 1 to 1h"),
        ("sync_interval_ms = 1.5\n", "sync_interval_ms in FILE must be 1 to 1h"),
        ("sync_interval_ms = true\n", "sync_interval_ms in FILE must be 1 to 1h"),
        ("node_id = 7\n", "node_id in FILE must be text"),
        ("resp = 7379\n", "resp in FILE must be HOST:PORT, not 7379"),
        ("insecure = 1\n", "insecure in FILE must be true or false"),
        ("[htpp]\nlisten = 'a:1'\n", "unknown key 'htpp' in FILE; did you mean http?"),
        ("[storage]\nsnyc = 'never'\n", "unknown key 'snyc' in FILE, [storage]; did you mean sync?"),
        ("[resp]\nrequest_timeout_ms = 5\n", "unknown key 'request_timeout_ms' in FILE, [resp]"),
        ("sync = 'never'\n[storage]\nsync = 'always'\n", "key 'sync' appears twice in FILE"),
        ("[tls]\ntls_cert = 'a'\ncert = 'b'\n", "key 'cert' appears twice in FILE"),
        ("sync_interval_ms = 1\nsync-interval-ms = 2\n", "key 'sync-interval-ms' appears twice in FILE"),
        ("sync = \n", "--config: FILE is not valid TOML: Invalid value (at line 1, column 8)"),
        ("seed_node = [7]\n", "seed_node in FILE must be HOST:PORT, not '7'"),
    ],
)
def test_toml_error_names_the_file_and_key(tmp_path, text, message):
    file = tmp_path / "sadik.toml"
    file.write_text(text)
    with pytest.raises(InvalidRequest) as caught:
        from_toml(str(file))
    assert str(caught.value).startswith(message.replace("FILE", str(file)))
    assert "\n" not in str(caught.value)


@pytest.mark.parametrize(
    "line", ["data = /srv", "resp = 0.0.0.0:7379", "horizon_ms = 10d", "insecure = True", "node-id=n1"]
)
def test_unquoted_value_gets_a_specific_error(tmp_path, line):
    """Environment files need no quotes, so they are often forgotten."""
    file = tmp_path / "sadik.toml"
    file.write_text(f"sync = 'never'\n{line}\n")
    with pytest.raises(InvalidRequest, match=r"at line 2, .*; a value that is not a number needs quotes$"):
        from_toml(str(file))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_toml_with_a_bom_and_crlf_is_accepted(tmp_path, encoding):
    """PowerShell and Notepad put a byte order mark first, and end lines with CR LF."""
    file = tmp_path / "sadik.toml"
    file.write_bytes('sync = "never"\r\ndata = "/données"\r\n'.encode(encoding))
    assert from_toml(str(file)) == {"sync": "never", "data": "/données"}


@pytest.mark.parametrize("name", sorted(SETTINGS))
@pytest.mark.parametrize("form", ["{}\r", ' "{}" ', "'{}'\r"])
def test_quotes_and_whitespace_around_an_environment_value_are_stripped(name, form, tmp_path):
    """Docker passes each line of an env file verbatim, including quotes and a Windows CR."""
    option = SETTINGS[name]
    text = {
        "address": "[::1]:5",
        "peer": "[::1]:5",
        "peers": "a:1,[::1]:2",
        "choice": option.choices[-1] if option.choices else "",
        "flag": "true",
        "text": "name.1",
        "path": "/somewhere",
        "file": "/somewhere",
        "secret": str(tmp_path / "secret"),
    }.get(option.kind) or str(option.high // 2)
    (tmp_path / "secret").write_text("0123456789abcdef")
    assert from_environment({variable_of(name): form.format(text)}) == {name: parse(option, text)}


def test_toml_that_is_not_utf8_is_refused_with_the_line_number(tmp_path):
    file = tmp_path / "sadik.toml"
    file.write_bytes('sync = "never"\ndata = "/données"\n'.encode("cp1252"))
    with pytest.raises(InvalidRequest, match=r"sadik\.toml is not valid UTF-8 \(line 2\)$"):
        from_toml(str(file))


def test_empty_config_file_is_refused(tmp_path):
    """A full disk can leave an empty file, which must not start a new node in the default directory."""
    file = tmp_path / "sadik.toml"
    file.write_bytes(b"\n")
    with pytest.raises(InvalidRequest, match=r"sadik\.toml is empty"):
        from_toml(str(file))
    file.write_text("# sync = 'never'\n")
    assert from_toml(str(file)) == from_toml("/dev/null") == {}


def test_missing_file_is_refused():
    """A missing file must not fall back to the default configuration."""
    with pytest.raises(InvalidRequest, match=r"--config: cannot read /nowhere/sadik\.toml: No such file"):
        from_toml("/nowhere/sadik.toml")


@pytest.mark.parametrize(
    ("variable", "hint"),
    [
        ("SADIK_RSEP", "; did you mean SADIK_RESP?"),
        ("SADIK_RESP_PORT", "; did you mean SADIK_RESP?"),
        ("SADIK_CONNECTIONS_MAX", "; did you mean SADIK_RESP_CONNECTIONS_MAX?"),
        ("SADIK_SECRET", "; did you mean SADIK_SECRET_FILE?"),
        ("SADIK_SEEDS", "; did you mean SADIK_SEED_NODE?"),
        ("SADIK_SECURE", ""),
        ("SADIK_HOURGLASS", ""),
    ],
)
def test_unknown_variable_is_refused_with_the_nearest_name(variable, hint):
    """A misspelt limit must not be silently ignored."""
    with pytest.raises(InvalidRequest) as caught:
        from_environment({variable: "7000"})
    assert str(caught.value) == f"unknown environment variable {variable}{hint}"


def test_unrelated_variables_are_ignored():
    """The build's own variables, and those Kubernetes sets for services called sadik and sadik-resp."""
    environment = {
        "PATH": "/bin",
        "SADIK_KERNELS": "reference",
        "SADIK_DEBUG": "1",
        "SADIK_CONFIG": "x.toml",
        "SADIK_SERVICE_HOST": "10.0.0.1",
        "SADIK_SERVICE_PORT": "7379",
        "SADIK_SERVICE_PORT_RESP": "7379",
        "SADIK_PORT": "tcp://10.0.0.1:7379",
        "SADIK_RESP_PORT": "tcp://10.0.0.1:7379",
        "SADIK_PORT_7379_TCP": "tcp://10.0.0.1:7379",
        "SADIK_PORT_7379_TCP_ADDR": "10.0.0.1",
        "SADIK_RESP_PORT_7379_TCP_PROTO": "tcp",
    }
    assert from_environment(environment) == {}


def test_empty_variable_is_not_set():
    """Shells and compose files pass unset variables on as empty ones."""
    assert from_environment({"SADIK_SYNC": ""}) == {}


@pytest.mark.parametrize(
    ("name", "text", "value"),
    [
        ("value_bytes_max", "4096", 4096),
        ("value_bytes_max", "64KiB", 65536),
        ("value_bytes_max", "1mib", 1 << 20),
        ("horizon_ms", "10d", 864_000_000),
        ("sync_interval_ms", "250ms", 250),
        ("sync_interval_ms", "2s", 2000),
        ("sync_interval_ms", "10 s", 10_000),
        ("sync_interval_ms", "1.5 seconds", 1500),
        ("sync_interval_ms", "1 min", 60_000),
        ("horizon_ms", "10 Days", 864_000_000),
        ("value_bytes_max", "1.5MiB", 3 << 19),
        ("value_bytes_max", "32 mib", 32 << 20),
        ("value_bytes_max", "4096 bytes", 4096),
        ("seed_node", "a:1,b:2", (Address("a", 1), Address("b", 2))),
        ("seed_node", " a:1 [::1]:2;b:3, ", (Address("a", 1), Address("::1", 2), Address("b", 3))),
        ("insecure", "no", False),
        ("insecure", "TRUE", True),
    ],
)
def test_sizes_and_durations_are_parsed_with_units(name, text, value):
    assert parse(SETTINGS[name], text) == value


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("value_bytes_max", "1MB"),
        ("value_bytes_max", "-1"),
        ("value_bytes_max", "1.5"),
        ("value_bytes_max", "1,5MiB"),
        ("value_bytes_max", "1.0000001KiB"),
        ("sync_interval_ms", "1h30m"),
        ("sync_interval_ms", "5 ss"),
        ("sync_interval_ms", "5 bytes"),
        ("resp_connections_max", "5 b"),
        ("value_bytes_max", ""),
        ("value_bytes_max", "9" * 5000),
        ("value_bytes_max", "0x10"),
        ("value_bytes_max", "10s"),
        ("resp_connections_max", "10KiB"),
        ("insecure", "maybe"),
        ("resp", "7379"),
    ],
)
def test_text_that_is_not_a_value_is_refused(name, text):
    with pytest.raises(InvalidRequest):
        parse(SETTINGS[name], text)


@pytest.mark.parametrize("text", ["32 MB", "32mb", "32M"])
def test_ambiguous_size_unit_is_refused_with_both_alternatives(text):
    with pytest.raises(InvalidRequest, match=r"write 32MiB, or 32000000 for powers of 1000$"):
        parse(SETTINGS["value_bytes_max"], text)


@given(st.sampled_from(sorted(SETTINGS)), st.data())
def test_formatted_numbers_parse_back(name, data):
    """The defaults shown in --help are valid input."""
    option = SETTINGS[name]
    if option.kind in ("bytes", "milliseconds", "count"):
        value = data.draw(st.integers(option.low, option.high))
        assert parse(option, option.spell(value)) == value


@pytest.mark.parametrize(
    ("content", "secret"),
    [
        ("correct horse battery\r\n".encode("utf-8-sig"), b"correct horse battery"),
        ("correct horse battery\r\n".encode("utf-16"), b"correct horse battery"),
        (b"correct horse battery\n\n  \n", b"correct horse battery"),
        (b"correct horse battery ", b"correct horse battery "),
        ("pferd für pferd\n".encode("cp1252"), "pferd für pferd".encode("cp1252")),
        (b"\xff\xfe" + bytes(range(20)) + b"\n\n", b"\xff\xfe" + bytes(range(20)) + b"\n"),
    ],
)
def test_secret_is_the_same_whatever_editor_saved_it(tmp_path, content, secret):
    """Regression: a byte order mark or an empty line in one node's file gave it a different secret.

    Both are now ignored in a text file. Any other bytes are taken verbatim.
    """
    file = tmp_path / "secret"
    file.write_bytes(content)
    assert read_secret(str(file)) == secret


@pytest.mark.parametrize("path", ['"/etc/secret"', "/etc/secret\r", "$HOME/secret"])
@pytest.mark.parametrize("source", ["flag", "file"])
def test_every_path_is_checked_by_one_rule(tmp_path, path, source):
    """The rule applies in every source and to every path: data, secret and configuration."""
    file = tmp_path / "sadik.toml"
    file.write_text("".join(f"{name} = {json.dumps(path)}\n" for name in ("secret_file", "data")))
    calls = {
        "flag": lambda: collect({"secret_file": path}, {}, None),
        "file": lambda: from_toml(str(file)),
    }
    for call in (calls[source], lambda: from_toml(path)):
        with pytest.raises(InvalidRequest, match="must be a path without surrounding quotes or spaces"):
            call()


def test_secret_loses_its_line_ending_and_is_never_printed(tmp_path):
    """Editors add a line ending. A secret must not leak into a log or an error message."""
    file = tmp_path / "secret"
    file.write_bytes(b"correct horse battery\r\n")
    config = build(collect({"secret_file": str(file)}, {}, None))
    assert config.secret == b"correct horse battery"
    assert "horse" not in repr(config)
    file.write_bytes(b"horse")
    with pytest.raises(InvalidRequest, match="--secret-file must be a secret of 16 to 1024 bytes") as caught:
        collect({"secret_file": str(file)}, {}, None)
    assert "horse" not in str(caught.value)
    with pytest.raises(InvalidRequest, match="--secret-file names a file that cannot be read: /nowhere"):
        collect({"secret_file": "/nowhere"}, {}, None)


def test_flag_names_follow_from_option_names():
    assert flag_of("resp_connections_max") == "--resp-connections-max"
    assert variable_of("resp_connections_max") == "SADIK_RESP_CONNECTIONS_MAX"
    assert RespConfig().connections_max == SETTINGS["resp_connections_max"].default
    assert StorageConfig().sync == SETTINGS["sync"].default


def test_variables_of_the_sadik_cli_are_ignored_or_refused_with_a_reason(tmp_path):
    """Both programs run in one shell. A user's password is not the secret, and a CA alone encrypts
    nothing."""
    for option in session.options(first=True):
        if option.envvar:
            assert option.envvar in _NOT_OPTIONS or option.envvar in map(variable_of, SETTINGS)
    assert collect({}, {"SADIK_USER": "ann", "SADIK_NODE": "db1:7380,db2:7380"}, None) == {}
    secret = tmp_path / "secret"
    secret.write_text("correct horse battery")
    both = {"SADIK_USER": "ann", "SADIK_SECRET_FILE": str(secret)}
    with pytest.raises(InvalidRequest, match="SADIK_SECRET_FILE holds the password of SADIK_USER"):
        collect({}, both, None)
    assert collect({"secret_file": str(secret)}, both, None)
    with pytest.raises(InvalidRequest, match="SADIK_TLS_CA is set, but this node has no certificate"):
        collect({}, {"SADIK_TLS_CA": "ca.pem"}, None)
    assert len(collect({"tls_cert": "node.pem"}, {"SADIK_TLS_CA": "ca.pem"}, None)) == 2


@pytest.mark.parametrize(("text", "value"), [("4", 4), ("auto", "auto"), (" AUTO ", "auto")])
def test_processes_are_a_number_or_auto(text, value):
    assert build(collect({}, {"SADIK_PROCESSES": text}, None)).processes == value


@pytest.mark.parametrize("text", ["0", "65", "all"])
def test_other_numbers_of_processes_are_refused(text):
    with pytest.raises(InvalidRequest, match="--processes must be 1 to 64, or auto, not "):
        collect({"processes": text}, {}, None)
