"""Reads a node's options. Flags override ``SADIK_*`` variables, and these override a TOML file.

``--resp``, ``SADIK_RESP`` and ``resp = "..."`` are one option of ``sadik.config``. An unknown name is refused
in every source, because a misspelt limit would otherwise have no effect.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from sadik.config import SETTINGS
from sadik.decoding import UTF16_MARKS, text_of
from sadik.errors import InvalidRequest
from sadik.settings import Address, Setting, unquoted

_PATH: Final = Setting("path", "")
_TRUE: Final = ("true", "yes", "on", "1")
_FALSE: Final = ("false", "no", "off", "0")

_NOT_OPTIONS: Final = frozenset(
    {"SADIK_BUILD", "SADIK_DEBUG", "SADIK_KERNELS", "SADIK_NODE", "SADIK_TLS_NAME", "SADIK_USER"}
)
"""The ``SADIK_*`` variables that are no options of a node."""

_NEVER_SUGGESTED: Final = "insecure"
"""An option that is never suggested for a misspelt name, because it turns the secret off."""
_COMMON_WORDS: Final = ("bytes", "max", "ms", "port")
"""Parts of option names that are too common to base a suggestion on."""

# Kubernetes gives every container such variables for a service that is called sadik or sadik-something.
_SERVICE_NAME: Final = re.compile(
    r"SADIK_(\w+_)?(SERVICE_(HOST|PORT(_\w+)?)|PORT_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)"
)
_SERVICE_PORT_NAME: Final = re.compile(r"SADIK_(\w+_)?PORT")
_SERVICE_PORT_VALUE: Final = re.compile(r"(tcp|udp|sctp)://")


def flag_of(name: str) -> str:
    """The flag of an option, such as ``--resp-connections-max``."""
    return "--" + name.replace("_", "-")


def variable_of(name: str) -> str:
    """The environment variable of an option, such as ``SADIK_RESP_CONNECTIONS_MAX``."""
    return "SADIK_" + name.upper()


def parse(option: Setting, text: str) -> object:
    """Parse the text of a flag or variable into the option's value.

    Bytes and milliseconds may carry a unit: ``16MiB``, ``10s``. A secret is read from the file named.

    Raises:
        InvalidRequest: "must be ...", without the option's name.
    """
    if option.kind not in ("file", "path", "secret"):
        text = text.strip()
    match option.kind:
        case _ if text.lower() in option.choices:
            return text.lower()
        case "bytes" | "milliseconds" | "count":
            return option.number(text)
        case "flag":
            if text.lower() not in _TRUE + _FALSE:
                raise InvalidRequest(f"must be true or false, not {text!r}")
            return text.lower() in _TRUE
        case "address":
            return Address.parse(text)
        case "peer":
            return Address.parse_peer(text)
        case "peers":
            return tuple(Address.parse_peer(item) for item in re.split(r"[\s,;]+", text) if item)
        case "path" | "file":
            return os.path.expanduser(text)
        case "secret":
            return read_secret(text)
        case _:
            return text


def read_secret(path: str) -> bytes:
    """Read a secret from a file. Text becomes UTF-8 without trailing line ends, and other bytes stay.

    Raises:
        InvalidRequest: There is no such file; or it is no path.
    """
    _PATH.check(path)
    try:
        with open(os.path.expanduser(path), "rb") as file:
            data = file.read(1 << 16)
    except OSError as error:
        raise InvalidRequest(f"names a file that cannot be read: {path}: {error.strerror}") from None
    try:
        text = text_of(data)
    except InvalidRequest:
        text = "\0"
    # A binary secret that begins with a byte order mark would nearly always pass for UTF-16 text.
    if text.strip().isprintable() and (text.isascii() or data[:2] not in UTF16_MARKS):
        return re.sub(r"([\r\n][ \t]*)+$", "", text).encode()
    return data.removesuffix(b"\n").removesuffix(b"\r")


def collect(flags: Mapping[str, Any], environment: Mapping[str, str], file: str | None) -> dict[str, object]:
    """Values by option name, each from the first source that gives it.

    Args:
        flags: Text, list of texts (addresses) or bool by option name; only what was given.
        file: Path of the TOML file, or None.
    Raises:
        InvalidRequest: An unknown name or an illegal value; one line that says where it stands.
    """
    values: dict[str, object] = {}
    if file is not None:
        values |= from_toml(file)
    values |= from_environment(environment)
    for name, value in flags.items():
        text = ",".join(value) if isinstance(value, list | tuple) else value
        values[name] = _value(SETTINGS[name], text, flag_of(name))
    _check_shared(flags, environment, values)
    return values


def _check_shared(
    flags: Mapping[str, Any], environment: Mapping[str, str], values: Mapping[str, object]
) -> None:
    """Refuse variables of the `sadik` command that a node would take for its own."""
    if environment.get("SADIK_USER") and environment.get("SADIK_SECRET_FILE") and "secret_file" not in flags:
        raise InvalidRequest(
            "SADIK_SECRET_FILE holds the password of SADIK_USER, but a node needs the cluster secret: "
            "give --secret-file, or unset SADIK_USER"
        )
    if environment.get("SADIK_TLS_CA") and "tls_ca" not in flags and not values.get("tls_cert"):
        raise InvalidRequest(
            "SADIK_TLS_CA is set, but this node has no certificate: set --tls-cert, or unset SADIK_TLS_CA "
            "to run without TLS"
        )


def from_environment(environment: Mapping[str, str]) -> dict[str, object]:
    """Values from ``SADIK_*`` variables; an empty one counts as not set."""
    values: dict[str, object] = {}
    known = {variable_of(name): option for name, option in SETTINGS.items()}
    for variable, text in sorted(environment.items()):
        if not variable.startswith("SADIK_") or variable in _NOT_OPTIONS or variable == "SADIK_CONFIG":
            continue
        if variable in known:
            if text := unquoted(text):
                values[known[variable].name] = _value(known[variable], text, variable)
        elif not _is_service(variable, text):
            raise InvalidRequest(f"unknown environment variable {variable}{nearest(variable, known)}")
    return values


def from_toml(path: str) -> dict[str, object]:
    """Values from a TOML file: keys with underscores or hyphens, also under headings such as ``[node]``."""
    import tomllib  # Late, because it stays in the memory of a node.

    try:
        _PATH.check(path)
    except InvalidRequest as error:
        raise InvalidRequest(f"--config {error}") from None
    try:
        with open(path, "rb") as file:
            data = file.read()
        document = tomllib.loads(text_of(data))
    except OSError as error:
        raise InvalidRequest(f"--config: cannot read {path}: {error.strerror}") from None
    except (tomllib.TOMLDecodeError, RecursionError) as error:
        raise InvalidRequest(
            f"--config: {path} is not valid TOML: {error}{_missing_quotes(error, data)}"
        ) from None
    except InvalidRequest as error:
        raise InvalidRequest(f"--config: {path} {error}") from None
    if not data.strip() and os.path.isfile(path):
        # A full disk may leave an empty file. That must not start a new node in the default directory.
        raise InvalidRequest(f"--config: {path} is empty; omit --config to use the defaults")
    values: dict[str, object] = {}
    for heading, key, raw in _entries(document):
        known = _options_under(heading)
        name = key.replace("-", "_")
        location = f"{path}, [{heading}]" if heading else path
        if name not in known:
            raise InvalidRequest(f"unknown key {key!r} in {location}{nearest(name, known)}")
        if known[name].name in values:
            raise InvalidRequest(f"key {key!r} appears twice in {path}")
        values[known[name].name] = _value(known[name], raw, f"{key} in {location}")
    return values


def _missing_quotes(error: Exception, data: bytes) -> str:
    """A hint about missing quotes, for a TOML line such as ``data = /var/lib/sadik``; or empty."""
    line_match = re.search(r"at line (\d+)", str(error))
    line = text_of(data).split("\n")[int(line_match[1]) - 1] if line_match else ""
    return (
        "; a value that is not a number needs quotes" if re.match(r"\s*[\w-]+\s*=\s*[\w./:~$]", line) else ""
    )


def _entries(document: Mapping[str, Any]) -> Iterator[tuple[str, str, Any]]:
    """Heading, key and value of each entry of a TOML file; the heading of the first ones is empty."""
    for key, value in document.items():
        if isinstance(value, dict) and _options_under(key):
            yield from ((key, inner, more) for inner, more in value.items())
        else:
            yield "", key, value


def _options_under(heading: str) -> Mapping[str, Setting]:
    """The options allowed under a TOML heading, by key. Empty for an unknown heading.

    ``[node]`` accepts every option. A component's heading accepts that component's options, with or without
    their prefix: ``request_timeout_ms`` under ``[http]`` is ``http_request_timeout_ms``.
    """
    if heading in ("", "node", "sadik"):
        return SETTINGS
    own = [
        setting
        for setting in SETTINGS.values()
        if setting.component and heading in (setting.component, setting.group.lower())
    ]
    return {setting.name: setting for setting in own} | {setting.field: setting for setting in own}


def _value(option: Setting, raw: object, origin: str) -> object:
    """Check an option's value. Text is parsed first, and anything else must have the right type."""
    try:
        if isinstance(raw, list) and option.kind == "peers":
            raw = ",".join(str(item) for item in raw)
        value = parse(option, raw) if isinstance(raw, str) else raw
        option.check(value)
    except InvalidRequest as error:
        raise InvalidRequest(f"{origin} {error}") from None
    return value


def _is_service(variable: str, text: str) -> bool:
    if _SERVICE_NAME.fullmatch(variable):
        return True
    # The value is checked too, or the likely mistake SADIK_RESP_PORT=7000 would be ignored.
    return bool(_SERVICE_PORT_NAME.fullmatch(variable) and _SERVICE_PORT_VALUE.match(text))


def nearest(name: str, known: Iterable[str]) -> str:
    """A suggestion for an unknown name, as the end of an error message; or empty."""
    from difflib import get_close_matches  # Late, because it stays in the memory of a node.

    bare = {_option_name(item): item for item in known if _option_name(item) != _NEVER_SUGGESTED}
    wanted = _option_name(name)
    # A whole word in common says more than single letters do.
    alike = [item for item in bare if _words(item) & _words(wanted)]
    near = get_close_matches(wanted, alike, n=1, cutoff=0)
    near = near or get_close_matches(wanted, bare, n=1, cutoff=0.65)
    return f"; did you mean {bare[near[0]]}?" if near else ""


def _words(name: str) -> set[str]:
    return {word.removesuffix("s") for word in name.split("_") if word not in _COMMON_WORDS}


def _option_name(name: str) -> str:
    """The option name in a flag, a variable or a TOML key."""
    return name.lower().removeprefix("sadik_").lstrip("-").replace("-", "_")
