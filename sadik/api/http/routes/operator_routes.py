"""Operator commands over HTTP: members, layout, rebalancing, hints and repair, as JSON documents.

``application.py`` dispatches to this module. The routes work even before the node is ready to serve data.

A body must be declared as JSON, which prevents cross-site request forgery: any web page can make a browser
send other content types to this node, but JSON requires a CORS preflight request.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal, TypeVar

import msgspec

from sadik.api.http.protocol.bodies import decode_document
from sadik.api.http.protocol.paths import Route
from sadik.api.http.protocol.problems import ProblemError
from sadik.api.http.routes import whole_node
from sadik.config import VNODES_MAX
from sadik.errors import InvalidRequest
from sadik.features.access.permissions import Permission, User
from sadik.features.operations.stop_check import UnsafeStop

if TYPE_CHECKING:
    from sadik.api.overview.overview import OverviewService
    from sadik.features.operations.administration import Administration

WAIT_MS_DEFAULT: Final = 60_000
WAIT_MS_MAX: Final = 24 * 3600 * 1000


class RequestBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A posted document; unknown members are refused, because they would be ignored otherwise."""


class Change(RequestBody, frozen=True):
    """A change of the layout to plan.

    Attributes:
        node: Every action but ``placement`` needs it.
        with: The node that takes the place of ``node``.
        placement: For the action ``placement``: its name. Without it, only the vnodes change.
    """

    action: Literal["join", "leave", "weight", "replace", "placement"]
    node: Annotated[str, msgspec.Meta(min_length=1)] | None = None
    capacity: Annotated[int, msgspec.Meta(ge=1)] | None = None
    with_: str | None = msgspec.field(name="with", default=None)
    placement: Annotated[str, msgspec.Meta(min_length=1, max_length=64)] | None = None
    vnodes: Annotated[int, msgspec.Meta(ge=1, le=VNODES_MAX)] | None = None

    def __post_init__(self) -> None:
        if self.node is None and self.action != "placement":
            raise ValueError("Object missing required field `node`")


class CommitOrder(RequestBody, frozen=True):
    """A request to commit the planned layout.

    Attributes:
        plan: Name of the plan that the operator has seen. The order is refused if the plan has changed.
    """

    version: Annotated[int, msgspec.Meta(ge=1)]
    force: bool = False
    plan: str = ""


class Removal(RequestBody, frozen=True):
    """A request to remove a member."""

    node: Annotated[str, msgspec.Meta(min_length=1)]


class MovesOrder(RequestBody, frozen=True):
    """A request to limit the copying rate of every node; 0 is no limit."""

    bytes_per_second_max: Annotated[int, msgspec.Meta(ge=0)]


class WaitOrder(RequestBody, frozen=True):
    """A request to wait for the delivery of hints."""

    timeout_ms: Annotated[int, msgspec.Meta(ge=1, le=WAIT_MS_MAX)] = WAIT_MS_DEFAULT


class RepairOrder(RequestBody, frozen=True):
    """A request to repair one partition, or with null all partitions of this node."""

    partition: Annotated[int, msgspec.Meta(ge=0)] | None = None


class LinksOrder(RequestBody, frozen=True):
    """A request to cut some sites of a demo off, and to heal all others."""

    cut: list[str]


class Nothing(RequestBody, frozen=True):
    """A request body without members."""


_BodyT = TypeVar("_BodyT", bound=RequestBody)


async def answer(
    administration: Administration | None,
    overview: OverviewService | None,
    route: Route,
    method: str,
    body: bytes,
    user: User,
    query: bytes = b"",
) -> Mapping[str, Any]:
    """Run the request for an operator route, and return the JSON response.

    Raises:
        ProblemError: 404 without an administration, 409 for a command that the state of the cluster forbids.
        InvalidRequest: A body that the route does not take.
    """
    if administration is None:
        raise _no_cluster()
    run_at_first_process = partial(whole_node.run_at_first_process, administration)
    match route:
        case Route.OVERVIEW | Route.HISTORY:
            if overview is None:
                raise _no_cluster()
            return await overview.shared() if route is Route.OVERVIEW else overview.history.document()
        case Route.MEMBERS:
            return await run_at_first_process("members")
        case Route.REMOVE:
            removal = decode(body, Removal)
            with conflicts():
                return await run_at_first_process("remove", removal.node)
        case Route.LAYOUT:
            return await run_at_first_process("layout")
        case Route.TOKENS:
            return await administration.tokens()
        case Route.PLAN:
            return await run_at_first_process("plan", user.may(Permission.READ_ALL))
        case Route.STAGE if query and (method, query) != ("DELETE", b"force=1"):
            raise InvalidRequest(f"{route.template} takes no query parameters, except force=1 with DELETE")
        case Route.STAGE if method == "DELETE":
            with conflicts():
                return await run_at_first_process("revert", bool(query))
        case Route.STAGE:
            return await run_at_first_process("stage", msgspec.to_builtins(decode(body, Change)))
        case Route.COMMIT:
            order = decode(body, CommitOrder)
            with conflicts():
                return await run_at_first_process("commit", order.version, order.force, order.plan)
        case Route.MOVES if method == "POST":
            return await run_at_first_process("limit_moves", decode(body, MovesOrder).bytes_per_second_max)
        case Route.MOVES:
            return await run_at_first_process("moves")
        case Route.HINTS:
            return await whole_node.hints(administration)
        case Route.HINTS_WAIT:
            return await whole_node.wait_hints(administration, decode(body, WaitOrder).timeout_ms)
        case Route.REPAIR if method == "POST":
            return await whole_node.repair(administration, decode(body, RepairOrder).partition)
        case Route.REPAIR:
            return await whole_node.repair_status(administration)
        case Route.LINKS:
            sites = decode(body, LinksOrder).cut
            with conflicts():
                return administration.cut_sites(sites)
        case Route.LEAVE:
            decode(body, Nothing)
            with conflicts():
                return await whole_node.leave(administration)
    raise AssertionError(f"{route} is no operator route")


async def can_stop(
    administration: Administration | None,
    overview: OverviewService | None,
    query: Sequence[tuple[str, str]],
    user: User,
) -> Mapping[str, Any]:
    """Answer whether the node in the query may stop now. The default is this node.

    Raises:
        ProblemError: 503 if the node must not stop now, 403 if the user may not announce a stop, and 404
            without an administration.
        InvalidRequest: The query is invalid, or names no member.
    """
    if administration is None or overview is None:
        raise _no_cluster()
    names = [text for name, text in query if name == "node"]
    is_terminating = ("terminating", "1") in query
    if len(names) + is_terminating != len(query) or len(names) > 1:
        raise InvalidRequest(f"{Route.CAN_STOP.template} takes node=NAME and terminating=1, and nothing else")
    node, document = "".join(names), await overview.shared()
    if is_terminating:
        if not user.may(Permission.OPERATE):
            raise ProblemError(403, "NOPERM", user.refusal(Permission.OPERATE, b""))
        if node not in ("", document["node"]):
            raise InvalidRequest(f"this is {document['node']}: ask {node} itself when it is terminating")
        overview.note_terminating()
    try:
        return await administration.can_stop(
            node, document, user.may(Permission.READ_ALL), is_terminating=is_terminating
        )
    except UnsafeStop as error:
        members = {"outcome": "refused", "permanent": error.is_permanent}
        raise ProblemError(503, error.code, str(error), members=members) from None


def _no_cluster() -> ProblemError:
    return ProblemError(404, "NOCLUSTER", "this server knows nothing of a cluster")


def decode(body: bytes, kind: type[_BodyT]) -> _BodyT:
    return decode_document(body or b"{}", kind, "this is not what is taken here")


@contextmanager
def conflicts() -> Iterator[None]:
    """Turn ``InvalidRequest`` into 409: the command is well-formed, but the cluster's state forbids it."""
    try:
        yield
    except InvalidRequest as refused:
        raise ProblemError(409, "CONFLICT", str(refused), members={"outcome": "refused"}) from refused
