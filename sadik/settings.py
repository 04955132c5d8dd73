"""The building blocks of options: settings with kind, range and help, addresses, and their dataclasses.

``sadik.config`` is built from them. Nothing here reads a file or the environment.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, fields, replace
from fractions import Fraction
from functools import lru_cache
from typing import Any, ClassVar, Final, Literal, NamedTuple, cast

from sadik.errors import InvalidRequest

_QUOTES: Final = "\"'\ufeff"
# Matches a trailing comment, which an env file leaves in the value.
_COMMENT: Final = re.compile(r"\s#\s.*[^/]$", re.DOTALL)
_HOST_PATTERN: Final = r"[A-Za-z0-9._-]{1,253}"
_SCHEME: Final = re.compile(r"([A-Za-z][A-Za-z0-9+._-]{0,63})://(.*)", re.DOTALL)
# Blanks, commas and semicolons separate the addresses of a list.
_PATH_PATTERN: Final = r"/[^\s,;]{1,254}"
TCP: Final = "tcp"
"""The transport of an address without a scheme."""

NAME_PATTERN: Final = r"[A-Za-z0-9._-]{1,64}"
NAMES_PATTERN: Final = rf"{NAME_PATTERN}(,{NAME_PATTERN}){{0,15}}"
_NAME_TEXT: Final = "1 to 64 letters from A to Z, digits, dots, hyphens and underscores"
_PATTERNS: Final = {
    NAME_PATTERN: _NAME_TEXT,
    NAMES_PATTERN: f"{_NAME_TEXT}; or up to 16 such names, separated by commas",
}

Kind = Literal[
    "address",
    "bytes",
    "choice",
    "count",
    "file",
    "flag",
    "milliseconds",
    "path",
    "peer",
    "peers",
    "secret",
    "text",
]
"""The kinds of options. ``file`` names a file, ``path`` a directory, and ``secret`` is read from a file.

A ``peer`` is an address that may have the scheme of a transport.
"""

UNITLESS: Final[Mapping[str, int]] = {"": 1}
UNITS: Final[Mapping[str, Mapping[str, int]]] = {
    "bytes": {"": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30},
    "milliseconds": {"": 1, "ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000},
}
"""The units that may follow a number, by kind of option, in ascending order."""
_UNIT_SPELLINGS: Final[Mapping[str, Mapping[str, str]]] = {
    "bytes": {"b": "", "byte": "", "ki": "kib", "mi": "mib", "gi": "gib"},
    "milliseconds": {
        **dict.fromkeys(("msec", "millisecond"), "ms"),
        **dict.fromkeys(("sec", "second"), "s"),
        **dict.fromkeys(("min", "minute"), "m"),
        **dict.fromkeys(("hr", "hour"), "h"),
        "day": "d",
    },
}
"""Other spellings of the units. Each may also end in an s."""
_AMBIGUOUS_UNITS: Final[Mapping[str, int]] = {"k": 1, "kb": 1, "m": 2, "mb": 2, "g": 3, "gb": 3}
"""Ambiguous units: some programs read them as powers of 1000, and others as powers of 1024."""


class Address(NamedTuple):
    """A host and a port to listen on or connect to. Port 0 lets the system choose one."""

    host: str
    port: int

    @classmethod
    @lru_cache(maxsize=1024)  # Members and clients read the few addresses of a cluster again and again.
    def parse(cls, text: str, scheme: str = "") -> Address:
        """``HOST:PORT``, with an IPv6 host in brackets: ``[::1]:7379``.

        Args:
            scheme: A URL of this scheme that names a host, a port and nothing else is taken, too.
        Raises:
            InvalidRequest: Anything else; the message says what is wrong.
        """
        if scheme and text.lower().startswith(f"{scheme}://"):
            text = text[len(scheme) + 3 :].removesuffix("/")
        if "@" in text:
            # The message leaves the text out, because it may hold a password.
            raise InvalidRequest("must be HOST:PORT, without a user name or password")
        if "/" in text:
            form = f"HOST:PORT or {scheme}://HOST:PORT" if scheme else "HOST:PORT"
            raise InvalidRequest(f"must be {form}, not {text!r}")
        bracketed = text.startswith("[")
        host, separator, port = text[1:].partition("]:") if bracketed else text.rpartition(":")
        if not separator:
            raise InvalidRequest(f"must be HOST:PORT, not {text!r}")
        if bracketed:
            if not isinstance(_ip(host), ipaddress.IPv6Address):
                raise InvalidRequest(f"has no IPv6 address between its brackets: {text!r}")
        elif ":" in host and _ip(host.partition("%")[0]) is not None:
            raise InvalidRequest(f"needs brackets around an IPv6 address, as in [::1]:7379, not {text!r}")
        elif not re.fullmatch(_HOST_PATTERN, host):
            raise InvalidRequest(f"must be HOST:PORT, not {text!r}")
        if not re.fullmatch(r"[0-9]{1,5}", port) or int(port) > 65535:
            raise InvalidRequest(f"must have a port from 0 to 65535: {text!r}")
        return cls(host, int(port))

    @classmethod
    def parse_peer(cls, text: str) -> Address:
        """The address of a node for other nodes: ``HOST:PORT``, ``SCHEME://HOST:PORT`` or ``SCHEME:///PATH``.

        Raises:
            InvalidRequest: Anything else. The scheme need not be that of an installed transport.
        """
        found = _SCHEME.fullmatch(text)
        if found is None or found[1].lower() == TCP:
            return cls.parse(text, TCP if found else "")
        scheme, rest = found[1].lower(), found[2]
        if not rest.startswith("/"):
            if "@" not in rest and ":" not in rest:
                raise InvalidRequest(f"must be {scheme}://HOST:PORT or {scheme}:///PATH, not {text!r}")
            return SchemeAddress(scheme, *cls.parse(text, scheme))
        if not (re.fullmatch(_PATH_PATTERN, rest) and rest.isprintable()):
            raise InvalidRequest(
                f"needs a path of 2 to 255 characters, without spaces, commas or semicolons: {text!r}"
            )
        return SchemeAddress(scheme, "localhost", 0, rest)

    @property
    def scheme(self) -> str:
        """The name of the transport that reaches it."""
        return TCP

    @property
    def path(self) -> str:
        """The path of ``SCHEME:///PATH``; empty for an address with a host and a port."""
        return ""

    @property
    def is_settled(self) -> bool:
        """False while the system has yet to choose the port."""
        return bool(self.port or self.path)

    def with_port(self, port: int) -> Address:
        """The address with the same scheme and host, and another port."""
        return Address(self.host, port)

    @property
    def is_loopback(self) -> bool:
        """True when only this machine can reach it.

        A host name other than ``localhost`` is not resolved, and counts as reachable from elsewhere.
        """
        ip = _ip(self.host)
        if ip is None:
            return self.host.lower() == "localhost"
        mapped = ip.ipv4_mapped if isinstance(ip, ipaddress.IPv6Address) else None
        return (mapped or ip).is_loopback

    @property
    def is_everywhere(self) -> bool:
        """True for a wildcard host, such as 0.0.0.0.

        A node can listen on such an address, but it cannot be connected to.
        """
        ip = _ip(self.host)
        return ip is not None and ip.is_unspecified

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class SchemeAddress(Address):
    """An address of another transport than TCP. One with a path has the host ``localhost`` and the port 0."""

    _scheme: str
    _path: str

    def __new__(cls, scheme: str, host: str, port: int, path: str = "") -> SchemeAddress:
        address = super().__new__(cls, host, port)
        address._scheme, address._path = scheme, path
        return address

    @property
    def scheme(self) -> str:
        return self._scheme

    @property
    def path(self) -> str:
        return self._path

    def with_port(self, port: int) -> Address:
        return self if self._path else SchemeAddress(self._scheme, self.host, port)

    def __reduce__(self) -> tuple[type[SchemeAddress], tuple[str, str, int, str]]:
        return SchemeAddress, (self._scheme, self.host, self.port, self._path)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, SchemeAddress) and str(self) == str(other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash(str(self))

    def __str__(self) -> str:
        return f"{self._scheme}://{self._path or super().__str__()}"

    def __repr__(self) -> str:
        return f"Address.parse_peer({str(self)!r})"


@lru_cache(64)
def _ip(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


@dataclass(frozen=True, slots=True)
class Setting:
    """The definition of one option: its kind, range, default and help."""

    kind: Kind
    help: str
    """The help text: the option's effect, and the reason for its default."""
    low: int = 0
    """The least number, or the least length of a secret. ``high`` is the greatest."""
    high: int = 0
    choices: tuple[str, ...] = ()
    """The values of a choice, or words that are accepted instead of a number."""
    pattern: str = ""
    default: Any = None
    name: str = ""
    """The option's name with underscores, which is its TOML key. The flag and the variable follow from it."""
    component: str = ""
    """Attribute of ``NodeConfig`` that holds it, or empty for its own fields."""
    field: str = ""
    group: str = ""
    is_memory: bool = False
    """Whether ``512m`` and ``2gb`` are accepted as powers of 1024, as in Docker's memory limits."""

    def check(self, value: object) -> None:
        """Check the type and the range of a value. None is legal only if it is the default.

        Raises:
            InvalidRequest: "must be ...", without the name in front: the caller knows how it was spelled.
        """
        if value is None and self.default is None:
            return
        match self.kind:
            case "bytes" | "milliseconds" | "count":
                legal = (type(value) is int and self.low <= value <= self.high) or value in self.choices
            case "choice":
                legal = value in self.choices
            case "text":
                legal = isinstance(value, str) and re.fullmatch(self.pattern, value) is not None
            case "path" | "file":
                legal = isinstance(value, str) and _is_plain_path(value)
            case "flag":
                legal = type(value) is bool
            case "address":
                legal = isinstance(value, Address) and value.scheme == TCP
            case "peer":
                legal = isinstance(value, Address)
            case "peers":
                legal = isinstance(value, tuple) and all(isinstance(item, Address) for item in value)
            case "secret":
                legal = isinstance(value, bytes) and self.low <= len(value) <= self.high
        if not legal:
            # A secret never appears in a message, not even a wrong one.
            shown = repr(value) if isinstance(value, str) else self.spell(value)
            found = "" if self.kind == "secret" else f", not {shown}"
            raise InvalidRequest(f"must be {self.expected()}{found}")

    def number(self, text: str) -> int:
        """The number that a text spells: ``64KiB``, ``1.5 GiB``, ``10s``, ``10 seconds``.

        Raises:
            InvalidRequest: "must be ...", as ``check``.
        """
        units = {unit.lower(): size for unit, size in UNITS.get(self.kind, UNITLESS).items()}
        found = re.fullmatch(r"([0-9]{1,19})(\.[0-9]{1,9})?\s*([A-Za-z]*)", text.strip())
        unit = found[3].lower() if found else ""
        if self.is_memory and unit in _AMBIGUOUS_UNITS:
            unit = f"{unit[0]}ib"
        elif unit not in units:
            unit = _UNIT_SPELLINGS.get(self.kind, {}).get(unit.removesuffix("s"), unit)
        if found and unit in units:
            value = (int(found[1]) + Fraction(found[2] or 0)) * units[unit]
            if value.denominator == 1 or (self.is_memory and unit):
                return int(value)
        hint = ""
        if found and self.kind == "bytes" and (power := _AMBIGUOUS_UNITS.get(unit)):
            number = found[1] + (found[2] or "")
            binary, decimal = f"{number}{'KMG'[power - 1]}iB", Fraction(number) * 1000**power
            hint = f": write {binary}, or {int(decimal)} for powers of 1000"
        raise InvalidRequest(f"must be {self.expected()}, not {text!r}{hint}")

    def expected(self) -> str:
        """A description of the legal values, for messages and help."""
        match self.kind:
            case "bytes" | "milliseconds" | "count":
                unit = "" if self.kind == "count" else f" ({self.kind})"
                return f"{self.spell(self.low)} to {self.spell(self.high)}{unit}" + "".join(
                    f", or {word}" for word in self.choices
                )
            case "choice":
                return f"one of {', '.join(self.choices)}"
            case "text":
                return "text of " + _PATTERNS.get(self.pattern, f"the form {self.pattern}")
            case "path" | "file":
                return (
                    "a path without surrounding quotes or spaces, a leading $ or a trailing comment (if "
                    "they are part of the name, begin it with ./ or end it with /)"
                )
            case "flag":
                return "true or false"
            case "address" | "peer":
                return "HOST:PORT"
            case "peers":
                return "a list of HOST:PORT"
            case "secret":
                return f"a secret of {self.low} to {self.high} bytes"

    def spell(self, value: object) -> str:
        """Format a value as an operator writes it, with the largest unit that divides a number."""
        if type(value) is not int:
            return str(value)
        units = UNITS.get(self.kind, UNITLESS)
        unit = max(
            (unit for unit in units if value and value % units[unit] == 0), key=units.__getitem__, default=""
        )
        return f"{value // units[unit]}{unit}"


def _is_plain_path(text: str) -> bool:
    """Whether a path is free of quotes, line ends, comments and unexpanded variables.

    An env file leaves these in a value, which would then name another, empty directory.
    """
    return (
        "\0" not in text
        and text.strip().strip(_QUOTES) == text != ""
        and not text.startswith("$")
        and not _COMMENT.search(text)
    )


def unquoted(variable: str) -> str:
    """The value of an environment variable without surrounding quotes and white space.

    ``docker --env-file`` leaves these in the value.
    """
    text = variable.strip()
    is_quoted = len(text) > 1 and text[0] == text[-1] and text[0] in "\"'"
    return text[1:-1].strip() if is_quoted else text


def weakness_of_secret(secret: bytes) -> str:
    """A warning if a secret has quotes or spaces around it, which count as a part of it; or empty."""
    if secret.strip() != secret:
        return "has leading or trailing whitespace"
    return "has quotes around it" if secret[:1] == secret[-1:] and secret[:1] in (b'"', b"'") else ""


def setting[Value](default: Value, kind: Kind, help: str, *, repr: bool = True, **more: Any) -> Value:
    """A dataclass field that is an option; ``more`` are further fields of ``Setting``."""
    option = Setting(kind, help, default=default, **more)
    return field(default=default, repr=repr, metadata={"setting": option})


class Component:
    """Base of every configuration dataclass: its settings are checked when it is made."""

    __slots__ = ()
    PREFIX: ClassVar[str] = ""
    """The prefix of the component's option names, unless a field gives a name of its own."""
    GROUP: ClassVar[str] = ""
    """Heading in ``--help``."""

    def __post_init__(self) -> None:
        for item in settings_of(type(self)):
            try:
                item.check(getattr(self, item.field))
            except InvalidRequest as error:
                raise InvalidRequest(f"{item.name} {error}") from None


def settings_of(component: type[Component], attribute: str = "") -> Iterator[Setting]:
    """Yield a dataclass's named options in order. ``attribute`` is its field in ``NodeConfig``."""
    for item in fields(cast("Any", component)):
        if option := item.metadata.get("setting"):
            name = option.name or f"{component.PREFIX}{item.name}"
            yield replace(option, name=name, component=attribute, field=item.name, group=component.GROUP)
