"""Handlers for operator commands: members, layout, rebalancing, hints and repair.

They work even before the node is ready to serve data. ``Administration`` and ``OverviewService`` build their
documents as plain dicts, some in another process of the node (``whole_node.py``). So the handlers cast them,
and tests check their members against the OpenAPI document.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal, cast

import msgspec

from sadik.api.http.documents.cluster import CanStop, Hints, Members, Moves, RepairStatus
from sadik.api.http.documents.layout import Layout, Plan, Tokens
from sadik.api.http.documents.overview import History, Links, Overview
from sadik.api.http.protocol.paths import parse_query
from sadik.api.http.protocol.problems import ProblemError
from sadik.api.http.routes import whole_node
from sadik.api.http.routes.endpoint import Request, RequestBody
from sadik.api.http.routes.whole_node import run_at_first_process
from sadik.config import VNODES_MAX
from sadik.errors import InvalidRequest
from sadik.features.access.permissions import Permission
from sadik.features.operations.stop_check import UnsafeStop

if TYPE_CHECKING:
    from sadik.api.overview.overview import OverviewService
    from sadik.features.operations.administration import Administration

WAIT_MS_DEFAULT: Final = 60_000
WAIT_MS_MAX: Final = 24 * 3600 * 1000


class Change(RequestBody, frozen=True):
    """A change of the layout to plan.

    Attributes:
        node: Every action but ``placement`` needs it.
        with: The node that replaces ``node``.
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
        plan: Name of the plan that the operator has seen. The request is rejected if the plan has changed.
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


# The overview.


async def overview(request: Request[None]) -> Overview:
    """A cluster overview with each node's report.

    The node queries all others, and responds within about a second. Slower nodes are reported as
    unresponsive. The response is cached for a second.
    """
    return cast(Overview, await _overview(request).shared())


async def history(request: Request[None]) -> History:
    """Cluster statistics for the last hour, in ten-second steps.

    Every node stores this history. Lists have a value for each step, the oldest first, and null for an
    unknown value.
    """
    return cast(History, _overview(request).history.document())


async def can_stop(request: Request[None]) -> CanStop:
    """Whether a node may be stopped now.

    Returns 200 if every partition of every bucket would keep its quorum. Otherwise returns 503 with the
    bucket and the reason in ``detail``. Try again later, unless ``permanent`` is true.
    """
    query, user = parse_query(request.query), request.user
    administration, overview = _administration(request), _overview(request)
    names = [text for name, text in query if name == "node"]
    is_terminating = ("terminating", "1") in query
    if len(names) + is_terminating != len(query) or len(names) > 1:
        raise InvalidRequest(f"{request.template} takes only the parameters node=NAME and terminating=1")
    node, document = "".join(names), await overview.shared()
    if is_terminating:
        if not user.may(Permission.OPERATE):
            raise ProblemError(403, "NOPERM", user.refusal(Permission.OPERATE, b""))
        if node not in ("", document["node"]):
            raise InvalidRequest(
                f"terminating=1 must be sent to node {node}, but this node is {document['node']}"
            )
        overview.note_terminating()
    try:
        verdict = await administration.can_stop(
            node, document, user.may(Permission.READ_ALL), is_terminating=is_terminating
        )
    except UnsafeStop as error:
        members = {"outcome": "refused", "permanent": error.is_permanent}
        raise ProblemError(503, error.code, str(error), members=members) from None
    return cast(CanStop, verdict)


# Members.


async def members(request: Request[None]) -> Members:
    """List the cluster's members."""
    return cast(Members, await run_at_first_process(_administration(request), "members"))


async def remove_member(request: Request[Removal]) -> Members:
    """Remove a node that is permanently down.

    The node must be down, and no longer in the layout.
    """
    administration, removal = _administration(request), request.document()
    with conflicts():
        return cast(Members, await run_at_first_process(administration, "remove", removal.node))


async def leave(request: Request[Nothing]) -> Members:
    """Leave the cluster permanently.

    This node must no longer be in the layout.
    """
    administration = _administration(request)
    request.document()
    with conflicts():
        return cast(Members, await whole_node.leave(administration))


async def cut_sites(request: Request[LinksOrder]) -> Links:
    """Create or heal a network partition in a demo."""
    administration, order = _administration(request), request.document()
    with conflicts():
        return cast(Links, administration.cut_sites(order.cut))


# The layout and rebalancing.


async def layout(request: Request[None]) -> Layout:
    """The assignment of partitions to nodes, and the planned changes."""
    return cast(Layout, await run_at_first_process(_administration(request), "layout"))


async def tokens(request: Request[None]) -> Tokens:
    """The tokens of all nodes on the ring."""
    return cast(Tokens, await _administration(request).tokens())


async def plan(request: Request[None]) -> Plan:
    """Preview the effects of a commit."""
    may_see_buckets = request.user.may(Permission.READ_ALL)
    return cast(Plan, await run_at_first_process(_administration(request), "plan", may_see_buckets))


async def stage(request: Request[Change]) -> Plan:
    """Plan a change of the layout."""
    administration = _administration(request)
    if request.query:
        raise _bad_stage_query(request)
    change = msgspec.to_builtins(request.document())
    return cast(Plan, await run_at_first_process(administration, "stage", change))


async def revert(request: Request[None]) -> Plan:
    """Discard the planned changes, or revert the last commit.

    If no change is planned, and the data of the last commit is still being copied, the previous layout is
    restored without data loss.
    """
    administration = _administration(request)
    if request.query not in (b"", b"force=1"):
        raise _bad_stage_query(request)
    with conflicts():
        return cast(Plan, await run_at_first_process(administration, "revert", bool(request.query)))


async def commit(request: Request[CommitOrder]) -> Layout:
    """Commit the planned layout.

    ``version`` names the plan that the operator has seen. A commit needs a majority of the current layout's
    nodes, or ``force``. The response does not wait for rebalancing. ``/v1/moves`` shows the progress.
    """
    administration, order = _administration(request), request.document()
    with conflicts():
        result = await run_at_first_process(administration, "commit", order.version, order.force, order.plan)
    return cast(Layout, result)


async def moves(request: Request[None]) -> Moves:
    """The progress of rebalancing."""
    return cast(Moves, await run_at_first_process(_administration(request), "moves"))


async def limit_moves(request: Request[MovesOrder]) -> Moves:
    """Set each node's rate limit for rebalancing.

    The limit applies to all live nodes until they restart. 0 means no limit.
    """
    administration, order = _administration(request), request.document()
    return cast(Moves, await run_at_first_process(administration, "limit_moves", order.bytes_per_second_max))


# Hints and repair.


async def hints(request: Request[None]) -> Hints:
    """The hints that this node stores for other nodes."""
    return cast(Hints, await whole_node.hints(_administration(request)))


async def wait_for_hints(request: Request[WaitOrder]) -> Hints:
    """Wait until the current hints are delivered.

    Returns 503 if some are undelivered at the timeout.
    """
    return cast(Hints, await whole_node.wait_hints(_administration(request), request.document().timeout_ms))


async def repair_status(request: Request[None]) -> RepairStatus:
    """The progress of anti-entropy."""
    return cast(RepairStatus, await whole_node.repair_status(_administration(request)))


async def repair(request: Request[RepairOrder]) -> RepairStatus:
    """Start a round of anti-entropy."""
    return cast(RepairStatus, await whole_node.repair(_administration(request), request.document().partition))


def _administration(request: Request[Any]) -> Administration:
    if request.services.administration is None:
        raise _no_cluster()
    return request.services.administration


def _overview(request: Request[None]) -> OverviewService:
    if request.services.administration is None or request.services.overview is None:
        raise _no_cluster()
    return request.services.overview


def _bad_stage_query(request: Request[Any]) -> InvalidRequest:
    return InvalidRequest(f"{request.template} takes no query parameters, except force=1 with DELETE")


def _no_cluster() -> ProblemError:
    return ProblemError(404, "NOCLUSTER", "this server does not provide cluster administration")


@contextmanager
def conflicts() -> Iterator[None]:
    """Turn ``InvalidRequest`` into 409: the command is well-formed, but the cluster's state forbids it."""
    try:
        yield
    except InvalidRequest as refused:
        raise ProblemError(409, "CONFLICT", str(refused), members={"outcome": "refused"}) from refused
