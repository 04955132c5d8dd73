"""The HTTP request handler: routing, authentication, quotas, and dispatch to the ``*_routes`` modules.

Behaviour that clients can rely on:

* ``/health``, ``/ready`` and the dashboard's files are public. If the node has a secret, all other routes,
  even ``/metrics``, need that secret (``Authorization: Bearer secret``, or Basic with any name), a user's
  name and password, or a user's token (Bearer). Each route declares the permission that it requires.
* ``Accept: application/json`` always returns JSON, for one value as for siblings. Without it, one value is a
  200 with its own type, and several are a 300 ``multipart/mixed``. A key without a value is a 404, whose
  problem document (``problems.py``) also has ``siblings: []`` and the ``context`` of any tombstone.
* Reads honour ``If-Match`` and ``If-None-Match``, and so do writes of values in strongly consistent buckets.
  Other writes reject preconditions, because an eventually consistent bucket cannot guarantee them.
* Unknown query parameters are rejected, except on ``/health``, ``/ready`` and ``/metrics``, whose callers add
  their own.
"""

from __future__ import annotations

import base64
import binascii
from contextlib import AbstractContextManager
from email.utils import formatdate
from functools import partial
from typing import TYPE_CHECKING, Final, cast

import msgspec
from aiohttp import HttpVersion10, HttpVersion11, web

from sadik import __version__
from sadik.api.audit import audited
from sadik.api.http import page
from sadik.api.http.instruments import HttpInstruments
from sadik.api.http.protocol import bodies, preconditions, problems
from sadik.api.http.protocol.connection import HttpConnection
from sadik.api.http.protocol.limits import METADATA_BYTES_MAX, HttpLimits
from sadik.api.http.protocol.paths import DATA_ROUTES, Route, Target, escape, parse_query, resolve
from sadik.api.http.protocol.problems import ProblemError
from sadik.api.http.protocol.transfers import ByteBudget, Reservation, body_bytes, read_body, send
from sadik.api.http.routes import (
    backup_routes,
    explanations,
    key_pages,
    operator_routes,
    trace_routes,
    typed_routes,
    user_routes,
    whole_node,
)
from sadik.api.logins import Logins
from sadik.api.traces import Note, Tracer, overriding_method
from sadik.commands.execution.sibling_values import SiblingValues
from sadik.env.clock import Clock
from sadik.errors import InvalidContext, InvalidRequest, LimitReached, SadikError, WrongType
from sadik.features.access.permissions import OPERATOR, Level, Permission, User, refuse_spare
from sadik.features.conversions.service import Conversions
from sadik.features.keyspace.bucket_requests import BucketRequests
from sadik.features.operations.bucket_changes import BucketChanges
from sadik.features.operations.status_documents import StatusDocuments
from sadik.metrics import Registry
from sadik.node.buckets.bucket import SPARE_PREFIX
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.coordinator.readiness import Readiness
from sadik.node.keyspace.listing import BucketLister
from sadik.node.quorums.options import RequestOptions, parse_options

if TYPE_CHECKING:
    from sadik.api.overview.overview import OverviewService
    from sadik.features.access.quotas import Allowance, Quotas
    from sadik.features.operations.administration import Administration
    from sadik.kernels import versions

_JSON: Final = "application/json"
_ROUTES_IGNORING_QUERY: Final = (Route.HEALTH, Route.READY, Route.METRICS)
_ROUTES_PARSING_QUERY: Final = (Route.CAN_STOP, Route.STAGE, Route.TRACE, *backup_routes.ROUTES)
_KEY_ROUTES: Final = (Route.VALUE, Route.KEYS, *typed_routes.TYPES)
_NEEDS_READY: Final = (*_KEY_ROUTES, Route.BUCKETS, Route.BUCKET, Route.LINES)
# Routes whose GET responses count against the budget of bytes in transfer.
_LARGE_ANSWERS: Final = _KEY_ROUTES
_SPARE_REQUESTS: Final = (("GET", Route.LINES), ("DELETE", Route.BUCKET))
"""The only requests that may name a spare bucket (see ``SPARE_PREFIX``): export and removal."""
_FALSE: Final = ("0", "false")
_TRUE: Final = ("", "1", "true")


class Application:
    """The request handler of all connections. Its only state is the budget of bytes in transfer."""

    def __init__(
        self,
        about: StatusDocuments,
        bucket_changes: BucketChanges,
        buckets: BucketRegistry,
        conversions: Conversions,
        keyspace: BucketRequests,
        listing: BucketLister,
        readiness: Readiness,
        administration: Administration | None,
        overview: OverviewService | None,
        *,
        registry: Registry,
        instruments: HttpInstruments,
        clock: Clock,
        limits: HttpLimits,
        logins: Logins,
        run: typed_routes.CommandRunner,
        values: SiblingValues,
        backups: backup_routes.Backups | None = None,
        quotas: Quotas | None = None,
        tracer: Tracer | None = None,
    ) -> None:
        self._tracer = tracer
        self._quotas = quotas
        self._backups = backups
        self._about = about
        self._bucket_changes = bucket_changes
        self._buckets = buckets
        self._conversions = conversions
        self._keyspace = keyspace
        self._listing = listing
        self._readiness = readiness
        self._administration, self._overview = administration, overview
        self._registry = registry
        self._instruments = instruments
        self._clock = clock
        self._limits = limits
        self._logins = logins
        self._run = run
        self._values = values
        self._served = False
        self.budget = ByteBudget(limits.transfer_bytes_max)

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Handle one request. Every error becomes a problem response. Called by aiohttp."""
        connection = cast(HttpConnection, request.protocol)
        connection.on_request_start()
        started_ns = self._clock.monotonic_ns()
        route: Route | None = None
        try:
            with Reservation(self.budget) as reservation:
                try:
                    _check_framing(request)
                    target = resolve(request.raw_path.encode(errors="surrogateescape"))
                    route = target.route
                    is_write = request.method not in ("GET", "HEAD")
                    is_cancellable = route in _KEY_ROUTES and (is_write or route is not Route.KEYS)
                    await connection.admit(is_write=is_write, is_cancellable=is_cancellable)
                    user = await self._authorize(request, target)
                    self._check_request(request, target)
                    self._charge_quota(request, target, user)
                    response = await self._answer_and_audit(request, target, reservation, user)
                    large = request.method == "GET" and route in _LARGE_ANSWERS
                    if large and not reservation.take(body_bytes(response)):
                        raise problems.busy("too many bytes of bodies are in transfer; try again")
                except Exception as error:  # noqa: BLE001  Whatever a request meets, its client gets an answer.
                    problem = problems.handle_error(error, request.method)
                    self._instruments.count_problem(problem, route, request.method)
                    response = problems.render(problem)
                if "Expect" in request.headers and request.can_read_body:
                    # The client got no "100 Continue". Its body may or may not come, so no request can
                    # follow.
                    response.force_close()
                response.headers["Server"] = "sadik"
                # All times in an answer come from this node's clock.
                response.headers["Date"] = formatdate(self._clock.wall_ms() / 1000, usegmt=True)
                response.headers["X-Content-Type-Options"] = "nosniff"
                seconds = (self._clock.monotonic_ns() - started_ns) / 1e9
                self._instruments.count(route, request.method, response, seconds)
                if not await send(request, response, self._limits):
                    self._instruments.cut_off.add()
        finally:
            connection.on_request_end()
        return response

    async def _authorize(self, request: web.BaseRequest, target: Target) -> User:
        """Authenticate and authorize a request, and return its user. Raises ``ProblemError`` (401, 403)."""
        # ``_check_request`` refuses methods that the route does not take.
        needed = target.route.methods.get(request.method, Permission.ANYONE)
        if target.bucket.startswith(SPARE_PREFIX):
            # An operator may export and remove a spare bucket that a restore has created.
            needed = Permission.OPERATE
            if (request.method, target.route) not in _SPARE_REQUESTS:
                refuse_spare(target.bucket)
        is_open = needed is Permission.STRANGER or (target.route is Route.INDEX and _is_browser(request))
        if is_open or not self._logins.is_required:
            return OPERATOR
        user = await self._log_in(request)
        if user is None:
            challenge = {"WWW-Authenticate": 'Bearer realm="sadik", Basic realm="sadik"'}
            detail = "this node wants its secret, or a user's name and password"
            raise ProblemError(401, "NOAUTH", detail, headers=challenge, close=True)
        if not user.may(needed, target.bucket):
            raise ProblemError(
                403, "NOPERM", user.refusal(needed, target.bucket), close=request.can_read_body
            )
        return user

    async def _log_in(self, request: web.BaseRequest) -> User | None:
        offered = request.headers.getall("Authorization", [])
        if len(offered) != 1:
            return None
        scheme, _, credentials = offered[0].strip().partition(" ")
        secret = credentials.strip().encode(errors="surrogateescape")
        if scheme.lower() == "bearer":
            return self._logins.by_token(secret)
        if scheme.lower() != "basic":
            return None
        try:
            name, _, password = base64.b64decode(secret, validate=True).partition(b":")
        except binascii.Error:
            return None
        if not name or self._logins.is_secret(password):
            # The dashboard sends a token in this form.
            return self._logins.by_token(password)
        return await self._logins.log_in(name, password, client_address(request))

    def _check_request(self, request: web.BaseRequest, target: Target) -> None:
        """Raise an error if the method or the parameters are wrong, or if the node is not ready."""
        route = target.route
        if request.method not in route.methods:
            allowed = ", ".join(route.methods)
            detail = f"{route.template} takes {allowed}"
            raise ProblemError(405, "METHOD", detail, headers={"Allow": allowed}, close=request.can_read_body)
        if route in _NEEDS_READY and not self._served:
            # Checked only until the node was ready once. Later a missed quorum fails just that request.
            self._served = self._readiness.was_ready()
            if not self._served:
                raise problems.loading()
        if request.method not in ("GET", "HEAD"):
            is_value = route is Route.VALUE
            is_strong = is_value and self._buckets.is_strong(target.bucket)
            preconditions.check_write(request, is_value=is_value, is_strong=is_strong)
        if route not in (*_ROUTES_IGNORING_QUERY, *_ROUTES_PARSING_QUERY, *_KEY_ROUTES) and target.query:
            raise InvalidRequest(f"{route.template} takes no query parameters")

    def _charge_quota(self, request: web.BaseRequest, target: Target, user: User) -> None:
        """Charge a data request to the quotas of its user and bucket, before it runs.

        A POST is counted later, by its body (``_charge_body``).

        Raises:
            ProblemError: The request exceeds a limit.
        """
        allowance = self._allowance(target, user)
        if allowance is None:
            return
        try:
            allowance.check(grows=request.method == "PUT")
        except SadikError as error:
            problem = problems.from_error(error, writing=False)
            problem.close = request.can_read_body
            raise problem from None
        if request.method != "POST":
            allowance.charge(1)

    def _charge_body(self, target: Target, user: User, body: bytes) -> None:
        """Charge each line or element of a POST body to the quotas. Raises like ``Allowance.take``."""
        allowance = self._allowance(target, user)
        if allowance is None or not body:
            return
        if target.route is Route.LINES:
            allowance.take(body.count(b"\n") + 1, grows=True)
        else:
            elements, grows = typed_routes.cost_of_change(body)
            allowance.take(elements, grows=grows)

    def _allowance(self, target: Target, user: User) -> Allowance | None:
        if self._quotas is None or target.route not in DATA_ROUTES:
            return None
        return self._quotas.allowance(user.name, target.bucket)

    async def _answer_and_audit(
        self, request: web.BaseRequest, target: Target, reservation: Reservation, user: User
    ) -> web.Response:
        """Answer a request, and write administrative changes to the audit log."""
        needed = target.route.methods[request.method]
        if needed.level < Level.ADMIN or request.method in ("GET", "HEAD") or target.route is Route.RESTORE:
            return await self._answer(request, target, reservation, user)
        change = f"{request.method} {request.raw_path}"
        with audited(user.name, client_address(request), change, partial(_audited_arguments, reservation)):
            return await self._answer(request, target, reservation, user)

    async def _answer(
        self, request: web.BaseRequest, target: Target, reservation: Reservation, user: User
    ) -> web.Response:
        match target.route:
            case Route.VALUE:
                try:
                    return await self._value(request, target, reservation)
                except WrongType:
                    raise await typed_routes.wrong_type(self._run, target) from None
            case Route.KEYS:
                return _json(await key_pages.answer(self._listing, self._run, target))
            case route if route in typed_routes.TYPES:
                body = await self._json_body(request, self._limits.value_bytes_max, reservation)
                self._charge_body(target, user, body)
                is_gone = partial(self._must_stop_waiting, request, target, user)
                document = await typed_routes.answer(self._run, target, request.method, body, is_gone)
                return _json(document) if document is not None else web.Response(status=204)
            case route if route in backup_routes.ROUTES:
                body = await self._backup_body(request, route, reservation)
                self._charge_body(target, user, body)
                response = await backup_routes.answer(self._backups, target, request.method, body)
                # The audit log gets the names of restored users, and not the hashes in the request.
                reservation.document = cast(bytes, response.body) if route is Route.RESTORE_CONFIG else b""
                return response
            case Route.TRACE:
                body = await self._json_body(request, self._limits.document_bytes_max, reservation)
                trace_chunk = trace_routes.answer(self._tracer, target, request.method, body)
                return _json(trace_chunk) if trace_chunk is not None else web.Response(status=204)
            case Route.BUCKETS:
                readable = [name for name in self._buckets.listed() if user.may(Permission.READ, name)]
                return _json({"buckets": [escape(name) for name in readable]})
            case Route.USERS if request.method == "POST":
                body = await self._json_body(request, self._limits.document_bytes_max, reservation)
                return _json(await user_routes.answer(self._logins, body))
            case Route.USERS:
                return _json(user_routes.list_users(self._logins, self._quotas))
            case Route.BUCKET:
                return await self._bucket(request, target, reservation, user)
            case Route.CONVERSION:
                if not await self._conversions.cancel(target.bucket):
                    raise ProblemError(404, "NOTFOUND", "the bucket is not being converted")
                return web.Response(status=204)
            case Route.STATUS:
                return _json(await whole_node.status(self._administration, self._about))
            case Route.HEALTH:
                return _json({"status": "ok"})
            case Route.READY:
                if not self._readiness.ready():
                    raise problems.loading(self._readiness.write_error)
                reason = self._readiness.write_error
                return _json({"status": "ready"} | ({"trouble": reason} if reason else {}))
            case Route.METRICS:
                accepted = ",".join(request.headers.getall("Accept", []))
                body, content_type = await whole_node.metrics(self._administration, self._registry, accepted)
                return web.Response(body=body, headers={"Content-Type": content_type})
            case Route.OPENAPI:
                # Imported on demand, because it stays in the node's memory.
                from sadik.api.http.openapi.document import encoded

                return web.Response(body=encoded(self._limits), headers={"Content-Type": _JSON})
            case Route.INDEX if _is_browser(request):
                return _file(request, page.PAGE)
            case Route.INDEX:
                ready, status = self._readiness.ready(), self._about.status()
                body = page.render_text(__version__, ready, status, request.headers.get("Host"))
                headers = {"Content-Type": "text/plain; charset=utf-8", "Vary": "Accept"}
                return web.Response(body=body, headers=headers)
            case Route.DASHBOARD:
                return _file(request, target.key.decode(errors="replace"))
            case Route.CAN_STOP:
                query = parse_query(target.query)
                return _json(
                    await operator_routes.can_stop(self._administration, self._overview, query, user)
                )
            case route:
                return await self._operator_route(request, route, target.query, reservation, user)

    def _must_stop_waiting(self, request: web.BaseRequest, target: Target, user: User) -> bool:
        """Whether a blocking pop must end, because its client has left or lost write permission."""
        current = user if user is OPERATOR else self._logins.users.user(user.name)
        return (
            request.transport is None or current is None or not current.may(Permission.WRITE, target.bucket)
        )

    async def _body(self, request: web.BaseRequest, bytes_max: int, reservation: Reservation) -> bytes:
        body = await read_body(request, bytes_max, reservation, self._limits)
        self._instruments.received_bytes.add(len(body))
        if bytes_max == self._limits.document_bytes_max:
            reservation.document = body
        return body

    async def _json_body(self, request: web.BaseRequest, bytes_max: int, reservation: Reservation) -> bytes:
        """The JSON body of a POST; empty for other methods."""
        if request.method != "POST":
            return b""
        if request.content_type != _JSON:
            raise ProblemError(415, "ERR", f"POST takes Content-Type: {_JSON}", close=request.can_read_body)
        return await self._body(request, bytes_max, reservation)

    async def _backup_body(self, request: web.BaseRequest, route: Route, reservation: Reservation) -> bytes:
        """Read the body of a POST to a backup route, which need not be JSON. Empty for other methods."""
        if request.method != "POST":
            return b""
        backup_routes.check_type(request, route)
        bytes_max = self._limits.transfer_bytes_max
        if route is Route.LINES and self._backups is not None:
            bytes_max = self._backups.lines_bytes_max(bytes_max)
        return await self._body(request, bytes_max, reservation)

    async def _value(
        self, request: web.BaseRequest, target: Target, reservation: Reservation
    ) -> web.Response:
        pairs = parse_query(target.query)
        explain = _flag([value for name, value in pairs if name.lower() == "explain"], "explain")
        options = parse_options(pair for pair in pairs if pair[0].lower() != "explain")
        if request.method in ("GET", "HEAD"):
            if explain:
                return _json(explanations.document(await self._keyspace.explain(target.bucket, target.key)))
            return await self._read(request, target, options)
        if explain:
            raise InvalidRequest("explain goes with GET")
        address = target.bucket, target.key
        context, condition = _context(request), preconditions.condition_of(request)
        if request.method == "PUT":
            metadata = _metadata(request)
            payload = await self._body(request, self._limits.value_bytes_max, reservation)
            written = await self._values.write(
                *address, payload, context=context, metadata=metadata, options=options, condition=condition
            )
        else:
            written = await self._values.delete(
                *address, context=context, options=options, condition=condition
            )
        response = web.Response(status=204)
        if written.context:
            response.headers[bodies.CONTEXT_HEADER] = written.context.decode("ascii")
        if written.version:
            response.headers["ETag"] = preconditions.version_tag(written.version)
        return response

    def tap(self, note: Note) -> AbstractContextManager[None]:
        """Report value requests to a trace. Typed routes run commands, which the executor traces."""
        value = self._value

        async def noted(request: web.BaseRequest, target: Target, reservation: Reservation) -> web.Response:
            arrived_ns, response = self._clock.monotonic_ns(), None
            try:
                response = await value(request, target, reservation)
                return response
            finally:
                note(trace_routes.traced_request(request, target, response, arrived_ns))

        return overriding_method(self, "_value", noted)

    async def _read(self, request: web.BaseRequest, target: Target, options: RequestOptions) -> web.Response:
        is_strong = self._buckets.is_strong(target.bucket)
        result = await self._values.read(target.bucket, target.key, options)
        siblings, context = result.siblings, result.context
        headers = {"Vary": "Accept", "Cache-Control": "no-cache"}
        if is_strong:
            headers[bodies.READ_HEADER] = "may-be-old" if options.r == 1 else "exact"
        if context:
            headers[bodies.CONTEXT_HEADER] = context.decode("ascii")
        if not siblings:
            members = {"context": context.decode("ascii"), "siblings": []}
            raise ProblemError(404, "NOTFOUND", "the key has no value", members=members, headers=headers)
        form = "json" if _wants_json(request) else "one" if len(siblings) == 1 else "multipart"
        headers["ETag"] = preconditions.tag_of(result, form, is_strong=is_strong)
        # Conditions only apply to answers that would be 200 (RFC 9110, 13.2.1), so siblings are always sent.
        if len(siblings) == 1 and preconditions.is_unchanged(request, headers):
            return web.Response(status=304, headers=headers)
        # A browser must not run a stored value as a script with the origin of this node's dashboard.
        headers["Content-Security-Policy"] = "sandbox"
        body, described = _represent(siblings, context, form)
        return web.Response(
            status=200 if len(siblings) == 1 else 300, body=body, headers={**headers, **described}
        )

    async def _bucket(
        self, request: web.BaseRequest, target: Target, reservation: Reservation, user: User
    ) -> web.Response:
        if request.method == "DELETE":
            if not await self._bucket_changes.remove(target.bucket):
                raise ProblemError(404, "NOTFOUND", "there is no such bucket")
            return web.Response(status=204)
        is_change = request.method in ("PUT", "PATCH")
        if is_change:
            body = await self._body(request, self._limits.document_bytes_max, reservation)
            if request.method == "PUT":
                await self._bucket_changes.set_properties(target.bucket, bodies.decode_properties(body))
            else:
                only_unset = bodies.is_only_unset(request.headers)
                await self._bucket_changes.change(
                    target.bucket, bodies.decode_changes(body), only_unset=only_unset
                )
        document = bodies.properties_document(self._buckets.properties(target.bucket))
        if not is_change and self._quotas is not None:
            document |= self._quotas.bucket_use(target.bucket, user.name)
        return _json(document)

    async def _operator_route(
        self, request: web.BaseRequest, route: Route, query: bytes, reservation: Reservation, user: User
    ) -> web.Response:
        body = await self._json_body(request, self._limits.document_bytes_max, reservation)
        document = await operator_routes.answer(
            self._administration, self._overview, route, request.method, body, user, query
        )
        return _json(document)


def _audited_arguments(reservation: Reservation) -> dict[str, object]:
    """The document that was sent with a request, for the audit log."""
    arguments = msgspec.json.decode(reservation.document or b"{}")
    return {name: value for name, value in arguments.items() if name not in ("password", "salt")}


def client_address(request: web.BaseRequest) -> str:
    """The client's address as ``HOST:PORT``."""
    transport = request.transport
    peer = transport.get_extra_info("peername") if transport is not None else None
    return f"{peer[0]}:{peer[1]}" if isinstance(peer, tuple) else ""


def _check_framing(request: web.BaseRequest) -> None:
    """Refuse the HTTP versions and transfer codings that aiohttp parses and this server does not support.

    HTTP/0.9 has no status line, and HTTP/2 is binary. aiohttp would pass an encoded body on without decoding
    it.
    """
    if request._version not in (HttpVersion10, HttpVersion11):
        # aiohttp answers in the request's version, which it reads from here: the refusal must be HTTP/1.1.
        request._version = HttpVersion11
        raise ProblemError(505, "ERR", "this server speaks HTTP/1.0 and HTTP/1.1", close=True)
    coding = request.headers.get("Transfer-Encoding")
    if coding is not None and coding.strip().lower() != "chunked":
        raise ProblemError(501, "ENCODING", "the only Transfer-Encoding known is chunked", close=True)
    if coding is not None and request._version == HttpVersion10:
        raise ProblemError(400, "ERR", "HTTP/1.0 has no Transfer-Encoding: send a Content-Length", close=True)


def _is_browser(request: web.BaseRequest) -> bool:
    return "text/html" in ",".join(request.headers.getall("Accept", [])).lower()


def _file(request: web.BaseRequest, name: str) -> web.Response:
    """Serve a file of the dashboard. Browsers must revalidate it on every use."""
    file = page.FILES.get(name)
    if file is None:
        raise ProblemError(404, "NOROUTE", f"the dashboard has no file {name!r}")
    headers = {
        "Content-Security-Policy": page.POLICY,
        "Cache-Control": "no-cache",
        "ETag": file.tag,
        "Vary": "Accept",
    }
    if preconditions.is_unchanged(request, headers):
        return web.Response(status=304, headers=headers)
    return web.Response(body=file.body, headers={**headers, "Content-Type": file.content_type})


def _json(document: object) -> web.Response:
    body = msgspec.json.encode(document)
    return web.Response(body=body, headers={"Content-Type": _JSON, "Cache-Control": "no-cache"})


def _represent(siblings: list[versions.Value], context: bytes, form: str) -> tuple[bytes, dict[str, str]]:
    """Return the response body and its headers in the given ``form``: "json", "one" or "multipart"."""
    if form == "json":
        return bodies.siblings_json(siblings, context), {"Content-Type": _JSON}
    if form == "one":
        return siblings[0].payload, bodies.value_headers(siblings[0])
    body, boundary = bodies.siblings_multipart(siblings)
    return body, {"Content-Type": f"multipart/mixed; boundary={boundary}"}


def _context(request: web.BaseRequest) -> bytes | None:
    values = request.headers.getall(bodies.CONTEXT_HEADER, [])
    if len(values) > 1:
        raise InvalidRequest(f"{bodies.CONTEXT_HEADER} is given twice")
    if not values:
        return None
    if not values[0].isascii():
        raise InvalidContext("a context is ASCII text as an answer gave it")
    return values[0].encode("ascii")


def _metadata(request: web.BaseRequest) -> bytes:
    prefix = bodies.METADATA_PREFIX.lower()
    fields = [
        (name[len(prefix) :], text)
        for name, text in request.headers.items()
        if len(name) >= len(prefix) and name[: len(prefix)].lower() == prefix
    ]
    # The size is checked before encoding, so oversized metadata is never copied.
    if sum(len(name) + len(text) for name, text in fields) > 2 * METADATA_BYTES_MAX:
        raise LimitReached(f"content type and metadata take at most {METADATA_BYTES_MAX} bytes")
    return bodies.encode_metadata(request.headers.get("Content-Type"), fields)


def _flag(values: list[str], name: str) -> bool:
    if len(values) > 1 or (values and values[0].lower() not in (*_TRUE, *_FALSE)):
        raise InvalidRequest(f"{name} is 1 or 0, and given once")
    return bool(values) and values[0].lower() in _TRUE


def _wants_json(request: web.BaseRequest) -> bool:
    """True where ``Accept`` names JSON and does not prefer multipart to it."""
    weights = {_JSON: 0.0, "multipart/mixed": 0.0}
    for media_range in ",".join(request.headers.getall("Accept", [])).split(","):
        kind, *parameters = (part.strip().lower() for part in media_range.split(";"))
        if kind in weights:
            texts = [parameter[2:] for parameter in parameters if parameter.startswith("q=")]
            try:
                weights[kind] = min(1.0, float(texts[0])) if texts else 1.0
            except ValueError:
                weights[kind] = 0.0
    return weights[_JSON] > 0.0 and weights[_JSON] >= weights["multipart/mixed"]
