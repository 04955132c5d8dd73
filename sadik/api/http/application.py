"""The steps that all HTTP requests share, around the handler of their endpoint (``endpoints.py``).

``Application.handle`` resolves the path, authorizes the user, applies the route's ``Policy``, reads the body
of a POST, calls the handler, and sends the response. Any error on the way becomes a problem document.

``/health``, ``/ready`` and the dashboard's files are public. If the node has a secret, all other routes, even
``/metrics``, need that secret (``Authorization: Bearer secret``, or Basic with any name), a user's name and
password, or a user's token (Bearer).
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Awaitable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec
from aiohttp import HttpVersion10, HttpVersion11, web

from sadik.api.audit import audited
from sadik.api.http.endpoints import Route
from sadik.api.http.instruments import HttpInstruments
from sadik.api.http.protocol import preconditions, problems
from sadik.api.http.protocol.connection import HttpConnection
from sadik.api.http.protocol.problems import ProblemError
from sadik.api.http.protocol.response import Response
from sadik.api.http.protocol.transfers import ByteBudget, Reservation, drain, read_body, send
from sadik.api.http.routes.endpoint import Endpoint, Request
from sadik.api.http.routes.node_routes import is_browser
from sadik.api.http.routes.services import Services
from sadik.api.http.routing import Target, resolve
from sadik.errors import InvalidRequest, SadikError
from sadik.features.access.permissions import OPERATOR, Level, Permission, User, refuse_spare
from sadik.node.buckets.bucket import SPARE_PREFIX

if TYPE_CHECKING:
    from sadik.features.access.quotas import Allowance

_SPARE_REQUESTS: Final = (("GET", Route.LINES), ("DELETE", Route.BUCKET))
"""The only requests that may name a conversion's internal bucket (``SPARE_PREFIX``): export and removal."""


class Application:
    """The request handler of all connections.

    Attributes:
        budget: The bytes of bodies that may be in transfer at once.
    """

    def __init__(self, services: Services, instruments: HttpInstruments) -> None:
        self.services = services
        self.budget = ByteBudget(services.limits.transfer_bytes_max)
        self._instruments = instruments
        self._clock, self._limits, self._logins = services.clock, services.limits, services.logins
        self._was_ready = False

    async def handle(self, request: web.BaseRequest) -> bool:
        """Answer a request, and return whether its connection may take another. Errors become problems."""
        connection: HttpConnection = request.protocol  # type: ignore[assignment]
        connection.on_request_start()
        method, started_ns, reservation = request.method, self._clock.monotonic_ns(), Reservation(self.budget)
        route: Route | None = None
        try:
            try:
                _check_framing(request)
                target = resolve(request.raw_path.encode("utf-8", "surrogateescape"))
                route, is_write = target.route, method not in ("GET", "HEAD")
                serves_keys = route.policy.serves_keys
                is_cancellable = serves_keys and (is_write or route is not Route.KEYS)
                await connection.admit(is_write=is_write, is_cancellable=is_cancellable)
                user = OPERATOR
                if self._logins.is_required or target.bucket.startswith(SPARE_PREFIX):
                    user = await self._authorize(request, target)
                self._check_request(request, target)
                self._charge_quota(request, target, user)
                response = await self._answer(request, target, reservation, user)
                if serves_keys and method == "GET" and not reservation.take(len(response.body)):
                    raise problems.busy("too many request and response bodies in flight; try again")
            except Exception as error:  # noqa: BLE001  Whatever a request meets, its client gets an answer.
                problem = problems.handle_error(error, method)
                self._instruments.count_problem(problem, route, method)
                response = problems.render(problem)
            # A client that got no "100 Continue" may or may not send its body, so no request can follow.
            if not request.keep_alive or ("Expect" in request.headers and request.can_read_body):
                response.close = True
            self._instruments.count(route, method, response, (self._clock.monotonic_ns() - started_ns) / 1e9)
            is_sent = send(request, response, self._clock.wall_ms())
            if is_sent and connection.writing_paused:
                is_sent = await drain(request, len(response.body), self._limits)
            if not is_sent:
                self._instruments.cut_off.add()
            return is_sent and not response.close
        finally:
            reservation.release()
            connection.on_request_end()

    async def _authorize(self, request: web.BaseRequest, target: Target) -> User:
        """Authenticate and authorize a request, and return its user. Raises ``ProblemError`` (401, 403)."""
        # ``_check_request`` refuses methods that the route does not take.
        needed = target.route.methods.get(request.method, Permission.AUTHENTICATED)
        if target.bucket.startswith(SPARE_PREFIX):
            # An operator may export and remove a spare bucket that a restore has created.
            needed = Permission.OPERATE
            if (request.method, target.route) not in _SPARE_REQUESTS:
                refuse_spare(target.bucket)
        is_open = needed is Permission.PUBLIC or (target.route is Route.INDEX and is_browser(request))
        if is_open or not self._logins.is_required:
            return OPERATOR
        user = await self._log_in(request)
        if user is None:
            challenge = {"WWW-Authenticate": 'Bearer realm="sadik", Basic realm="sadik"'}
            detail = (
                "authentication required: send the cluster secret, a token, or a user's name and password"
            )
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
        route, method = target.route, request.method
        if method not in route.methods:
            allowed = ", ".join(route.methods)
            detail = f"{route.template} allows only the methods {allowed}"
            raise ProblemError(405, "METHOD", detail, headers={"Allow": allowed}, close=request.can_read_body)
        if route.policy.needs_ready and not self._was_ready:
            # Checked only until the node was ready once. Later a missed quorum fails just that request.
            self._was_ready = self.services.node.readiness.was_ready()
            if not self._was_ready:
                raise problems.loading()
        if method not in ("GET", "HEAD"):
            is_value = route is Route.VALUE
            is_strong = is_value and self.services.node.buckets.is_strong(target.bucket)
            preconditions.check_write(request, is_value=is_value, is_strong=is_strong)
        if target.query and route.policy.query == "refused":
            raise InvalidRequest(f"{route.template} takes no query parameters")

    def _charge_quota(self, request: web.BaseRequest, target: Target, user: User) -> None:
        """Charge a data request to the quotas of its user and bucket, before it runs.

        A POST is counted later, by its body (``Body.cost``).

        Raises:
            ProblemError: The request exceeds a limit.
        """
        allowance = self._allowance(target.bucket, user) if target.route.policy.has_quota else None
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

    def _allowance(self, bucket: bytes, user: User) -> Allowance | None:
        quotas = self.services.quotas
        return None if quotas is None else quotas.allowance(user.name, bucket)

    def _answer(
        self, http: web.BaseRequest, target: Target, reservation: Reservation, user: User
    ) -> Awaitable[Response]:
        """Run the endpoint's handler, and write administrative changes to the audit log."""
        route, bucket, key, query = target.route, target.bucket, target.key, target.query
        endpoint, read = route.endpoints[http.method], partial(self._read_body, http, reservation)
        request = Request(http, self.services, user, route.template, bucket, key, query, endpoint.takes, read)
        # A restore is left out, because it takes one request for each packet of keys.
        if endpoint.method == "GET" or endpoint.permission.level < Level.ADMIN or route is Route.RESTORE:
            return self._run_handler(endpoint, request)
        return self._run_audited(endpoint, request)

    async def _run_audited(self, endpoint: Endpoint[Any, Any], request: Request[Any]) -> Response:
        http, arguments = request.http, partial(_audited_arguments, request)
        with audited(request.user.name, client_address(http), f"{http.method} {http.raw_path}", arguments):
            return await self._run_handler(endpoint, request)

    async def _run_handler(self, endpoint: Endpoint[Any, Any], request: Request[Any]) -> Response:
        if endpoint.method == "POST":
            await self._receive_post(request)
        return endpoint.returns.render(await endpoint.handler(request))

    async def _receive_post(self, request: Request[Any]) -> None:
        """Check the content type of a POST, read its body, and charge the body to the quotas."""
        http, takes = request.http, request.takes
        if http.content_type != takes.media_type or "Content-Type" not in http.headers:
            detail = f"this POST requires Content-Type: {takes.media_type}"
            raise ProblemError(415, "ERR", detail, close=http.can_read_body)
        request.body = body = await request.read_body(takes.bytes_max(self.services))
        if takes.is_audited:
            request.audited = body
        if takes.cost is not None and body:
            allowance = self._allowance(request.bucket, request.user)
            if allowance is not None:
                count, grows = takes.cost(body)
                allowance.take(count, grows=grows)

    async def _read_body(self, request: web.BaseRequest, reservation: Reservation, bytes_max: int) -> bytes:
        body = await read_body(request, bytes_max, reservation, self._limits)
        self._instruments.received_bytes.add(len(body))
        return body


def _audited_arguments(request: Request[Any]) -> dict[str, object]:
    """The arguments of an administrative change, without secrets."""
    arguments = msgspec.json.decode(request.audited or b"{}")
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
        # ``send`` answers in the request's version, and the refusal must be HTTP/1.1.
        request._version = HttpVersion11
        raise ProblemError(505, "ERR", "this server supports only HTTP/1.0 and HTTP/1.1", close=True)
    if "Transfer-Encoding" not in request.headers:
        return
    if request.headers["Transfer-Encoding"].strip().lower() != "chunked":
        raise ProblemError(501, "ENCODING", "the only supported Transfer-Encoding is chunked", close=True)
    if request._version == HttpVersion10:
        raise ProblemError(
            400, "ERR", "HTTP/1.0 does not support Transfer-Encoding: use Content-Length", close=True
        )
