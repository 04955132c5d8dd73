"""The columns of the table in ``endpoints.py``, and the ``Request`` that a handler gets.

``Endpoint``, ``Body`` and ``Reply`` are generic, so that mypy checks each row: the handler must take the
request body and return the document that the row declares, which are also those of the OpenAPI document.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal, NamedTuple

import msgspec
from aiohttp import web

from sadik.api.http.openapi.schemas import JsonObject, reference
from sadik.api.http.protocol.bodies import JSON, decode_document
from sadik.api.http.protocol.paths import parse_query
from sadik.api.http.protocol.response import Response
from sadik.api.http.routes.services import Services
from sadik.errors import InvalidRequest
from sadik.features.access.permissions import Permission, User


class Policy(NamedTuple):
    """The steps that ``Application`` applies to all requests for a path, before and after their handler.

    Attributes:
        query: A query string is refused with 400, is ignored, or is parsed by the handler.
        needs_ready: Requests get 503 until the node has been ready once.
        has_quota: Requests count against the quotas of their user and bucket.
        serves_keys: Responses to GET count against the budget of bytes in transfer, and a request is
            cancellable (``HttpConnection.admit``).
    """

    query: Literal["refused", "ignored", "parsed"] = "refused"
    needs_ready: bool = False
    has_quota: bool = False
    serves_keys: bool = False


@dataclass(frozen=True)
class Body[BodyT]:
    """The request body that an endpoint takes.

    ``Application`` reads the body of a POST, and checks its content type. That prevents cross-site request
    forgery: without a CORS preflight, a web page can make a browser POST only forms and plain text. PUT and
    PATCH always need a preflight, so they take any content type, and their handlers read the body.

    Attributes:
        document: The type of a JSON body; None for other bytes.
        media_type: Empty if the endpoint takes no body.
        bytes_max: Returns the size limit of a POST.
        cost: Returns the number of requests that a POST is charged as, and whether it may add data.
        is_audited: The audit log records the body of a POST that is an administrative change.
        is_required, description: For the OpenAPI document. The description may name ``{limits}``.
    """

    document: type[BodyT] | None
    media_type: str = JSON
    bytes_max: Callable[[Services], int] = lambda services: services.limits.document_bytes_max
    cost: Callable[[bytes], tuple[int, bool]] | None = None
    is_audited: bool = True
    is_required: bool = False
    description: str = ""


NO_BODY: Final[Body[None]] = Body(None, "")


class RequestBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A posted document; unknown members are refused, because they would be ignored otherwise."""


class Request[BodyT](msgspec.Struct):
    """An authorized request, as its handler gets it. The type argument is the type of its JSON body.

    Attributes:
        http: The request as aiohttp has parsed it.
        template: The path template of the route, for error messages.
        bucket, key, query: As in ``routing.Target``.
        read_body: Reads the body, up to a size limit.
        body: The body, once it has been read.
        audited: The JSON object that the audit log records for an administrative change.
    """

    http: web.BaseRequest
    services: Services
    user: User
    template: str
    bucket: bytes
    key: bytes
    query: bytes
    takes: Body[BodyT]
    read_body: Callable[[int], Awaitable[bytes]]
    body: bytes = b""
    audited: bytes = b""

    def document(self, fault: str = "invalid request body") -> BodyT:
        """Decode the body of a POST. Raises ``InvalidRequest``, whose message begins with ``fault``."""
        assert self.takes.document is not None
        return decode_document(self.body or b"{}", self.takes.document, fault)

    def parameters(self, *names: str, optional: str = "") -> dict[str, str]:
        """Parse the query, which must have exactly the parameters ``names``, and may have ``optional``."""
        defaults = {optional: ""} if optional else {}
        given = defaults | dict(parse_query(self.query))
        if set(given) != {*names, *defaults}:
            raise InvalidRequest(f"{self.template} takes {', '.join(names) or 'no parameters'} here")
        return given


class Reply[ResultT]:
    """The result type of a handler, and its conversion to a response.

    Attributes:
        responses: The OpenAPI response for each status of success. Its description defaults to the summary.
        documents: The types whose schemas ``responses`` refers to.
    """

    def __init__(self, responses: Mapping[int, JsonObject], documents: Sequence[type] = ()) -> None:
        self.responses, self.documents = responses, documents

    def render(self, result: ResultT) -> Response:
        raise NotImplementedError


class Json[ResultT](Reply[ResultT]):
    """The handler returns a document, which is sent as JSON, by default with ``Cache-Control: no-cache``."""

    def __init__(self, document: type[ResultT], description: str = "", *, no_cache: bool = True) -> None:
        super().__init__(_json_responses(document, description), [document])
        self._no_cache = no_cache

    def render(self, result: ResultT) -> Response:
        return json_response(msgspec.json.encode(result), no_cache=self._no_cache)


class NoContent(Reply[None]):
    """The handler returns None, and the response is a 204."""

    def __init__(self, description: str) -> None:
        super().__init__({204: {"description": description}})

    def render(self, result: None) -> Response:
        return Response(204, {})


class Raw(Reply[Response]):
    """The handler builds the response itself, so only tests check it against ``responses``."""

    def render(self, result: Response) -> Response:
        return result


class RawJson(Raw):
    """The handler builds a JSON response itself, such as one that another process has encoded."""

    def __init__(self, document: type, description: str = "") -> None:
        super().__init__(_json_responses(document, description), [document])


@dataclass(frozen=True, slots=True)
class Endpoint[BodyT, ResultT]:
    """One method of a route. A GET endpoint also serves HEAD.

    Attributes:
        operation_id: The endpoint's name in the OpenAPI document, and so in generated clients.
        errors: The error statuses of the handler. ``openapi/document.py`` adds those of the general checks.
        parameters: Its query and header parameters, from ``openapi/parameters.py``.
    """

    method: Literal["GET", "PUT", "PATCH", "POST", "DELETE"]
    permission: Permission
    takes: Body[BodyT]
    returns: Reply[ResultT]
    handler: Callable[[Request[BodyT]], Awaitable[ResultT]]
    operation_id: str
    errors: Sequence[int] = ()
    parameters: Sequence[JsonObject] | None = None

    @property
    def documents(self) -> list[type[Any]]:
        """The types of the JSON documents that the endpoint takes and returns."""
        return [kind for kind in (self.takes.document, *self.returns.documents) if kind is not None]


def json_response(body: bytes, *, no_cache: bool = True) -> Response:
    """A 200 response with an encoded JSON document."""
    headers = {"Content-Type": JSON, "Cache-Control": "no-cache"} if no_cache else {"Content-Type": JSON}
    return Response(200, headers, body)


def _json_responses(document: type, description: str) -> dict[int, JsonObject]:
    content = {"content": {JSON: {"schema": reference(document)}}}
    return {200: {"description": description, **content} if description else content}
