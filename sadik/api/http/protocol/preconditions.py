"""Entity tags (ETags) and conditional requests with ``If-Match`` and ``If-None-Match`` (RFC 9110, 13)."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from aiohttp import web

from sadik.api.http.protocol.bodies import CONTEXT_HEADER, READ_HEADER, entity_tag
from sadik.api.http.protocol.problems import ProblemError
from sadik.commands.execution.sibling_values import ReadOutcome
from sadik.errors import ConditionFailed, InvalidRequest
from sadik.features.transactions.conditions import ANY, Condition

_TAG_HEADERS: Final = ("If-Match", "If-None-Match")
_HEADERS: Final = (*_TAG_HEADERS, "If-Modified-Since", "If-Unmodified-Since")
_TAG: Final = re.compile(r'(?:W/)?"[^"]*"')
_VERSION_TAG: Final = re.compile(r'"([0-9a-f]{32})(?:-json)?"')


def version_tag(version: bytes, form: str = "one") -> str:
    """Return the ETag of a value in a strongly consistent bucket. Writes accept the tag of either form."""
    return f'"{version.hex()}{"-json" if form == "json" else ""}"'


def tag_of(outcome: ReadOutcome, form: str, *, is_strong: bool) -> str:
    """The entity tag of the values that a read has found."""
    if is_strong:
        return version_tag(outcome.version, form)
    return entity_tag(outcome.siblings, form, outcome.version + (outcome.context if form == "json" else b""))


def is_unchanged(request: web.BaseRequest, headers: Mapping[str, str]) -> bool:
    """Whether a read is answered with 304. Only entity tags are compared, never times.

    Args:
        headers: The headers of the answer, with its ``ETag``.
    Raises:
        ProblemError: 412, because ``If-Match`` names another tag.
    """
    tag = headers["ETag"]
    # If-Match compares strongly: a weak tag matches nothing.
    if "If-Match" in request.headers and not {"*", tag} & _tags(request, "If-Match"):
        kept = {name: headers[name] for name in ("ETag", READ_HEADER) if name in headers}
        raise ProblemError(
            412, ConditionFailed.code, f"If-Match failed: the current ETag is {tag}", headers=kept
        )
    return "If-None-Match" in request.headers and bool(
        {"*", tag, f"W/{tag}"} & _tags(request, "If-None-Match")
    )


def check_write(request: web.BaseRequest, *, is_value: bool, is_strong: bool) -> None:
    """Raise ``InvalidRequest`` if a write has a precondition that cannot be guaranteed."""
    headers = request.headers
    for name in _HEADERS:
        if name not in headers or (is_strong and name in _TAG_HEADERS):
            continue
        instead = f"; send {CONTEXT_HEADER} instead" if is_value else ""
        if is_strong:
            instead = "; send If-Match instead"
        elif is_value and name in _TAG_HEADERS:
            instead += ", or use a strongly consistent bucket"
        raise InvalidRequest(f"{name} is not supported for this write{instead}")


def condition_of(request: web.BaseRequest) -> Condition | None:
    """The condition of a write. Raises ``InvalidRequest`` for a header that lists no entity tags."""
    if "If-Match" not in request.headers and "If-None-Match" not in request.headers:
        return None
    present = [name for name in _TAG_HEADERS if name in request.headers]
    for name in present:
        # A misspelt If-None-Match would match nothing, and the write would replace any value.
        text = _text(request, name)
        if text != "*" and (not _TAG.search(text) or _TAG.sub("", text).strip(", \t")):
            raise InvalidRequest(f"{name} must be * or a list of entity tags, each in double quotes")
    none_of = {tag.removeprefix("W/") for tag in _tags(request, "If-None-Match")}
    one_of = _versions(_tags(request, "If-Match")) if "If-Match" in present else None
    return Condition(one_of, _versions(none_of))


def _text(request: web.BaseRequest, name: str) -> str:
    return ",".join(request.headers.getall(name, [])).strip()


def _tags(request: web.BaseRequest, name: str) -> set[str]:
    """The tags that a condition lists, or ``*``."""
    text = _text(request, name)
    return {"*"} if text == "*" else set(_TAG.findall(text))


def _versions(tags: set[str]) -> tuple[bytes, ...]:
    """Return the versions that the ETags encode. Weak tags and tags of another format are ignored."""
    if "*" in tags:
        return (ANY,)
    return tuple(bytes.fromhex(match[1]) for tag in sorted(tags) if (match := _VERSION_TAG.fullmatch(tag)))
