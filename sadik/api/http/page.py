"""The node's start page. Browsers get the dashboard, and other clients get the status and links as text."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from hashlib import blake2b
from pathlib import Path
from typing import Final, NamedTuple

POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'; trusted-types 'none'"
)
"""Content-Security-Policy of the dashboard: its own files and this node's routes, and no markup from text."""

_TYPES: Final = {
    ".html": "text/html; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}


class StaticFile(NamedTuple):
    """A file of the dashboard; ``tag`` is its entity tag."""

    body: bytes
    content_type: str
    tag: str


def _files() -> dict[str, StaticFile]:
    files = {}
    for path in Path(__file__).with_name("dashboard").iterdir():
        kind = _TYPES.get(path.name[path.name.rfind(".") :])
        if kind is not None:
            body = path.read_bytes()
            files[path.name] = StaticFile(body, kind, f'"{blake2b(body, digest_size=8).hexdigest()}"')
    return files


FILES: Final = _files()
"""The dashboard's files by name. They contain no data, so they are served without a log-in."""
PAGE: Final = "index.html"

_LINKS: Final = (
    "/v1/status",
    "/v1/members",
    "/v1/layout",
    "/v1/moves",
    "/v1/buckets",
    "/metrics",
    "/openapi.json",
)
_AUTHORITY: Final = re.compile(r"[\w.:\[\]-]{1,255}\Z", re.ASCII)


def render_text(version: str, ready: bool, status: Mapping[str, object], host: str | None) -> bytes:
    """The start page as text for a terminal. ``host`` is the address that the client has used."""
    # Replace control characters, because names come from other users and a terminal would execute them.
    status_lines = "".join(
        "".join(c if c.isprintable() else "?" for c in f"{name}: {text}") + "\n"
        for name, text in _flatten(status)
    )
    links = "".join(f"  {path}\n" for path in _LINKS)
    title, examples = _title(version, ready), _example_commands(host)
    return f"{title}\n\nTry:\n{examples}\n\nSee also:\n{links}\n{status_lines}".encode(errors="replace")


def _title(version: str, ready: bool) -> str:
    return f"Sadik {version}: this node is {'ready' if ready else 'starting'}"


def _example_commands(host: str | None) -> str:
    address = f"http://{host if host and _AUTHORITY.match(host) else 'HOST:PORT'}/v1/kv/demo/greeting"
    return f"  curl -X PUT --data-binary hello {address}\n  curl -i {address}"


def _flatten(document: Mapping[str, object], prefix: str = "") -> Iterator[tuple[str, str]]:
    for name, value in document.items():
        if isinstance(value, Mapping):
            yield from _flatten(value, f"{prefix}{name}.")
        else:
            yield f"{prefix}{name}", str(value)
