"""Operator commands and the overview of the cluster in the OpenAPI document."""

from __future__ import annotations

from typing import Final

from sadik.api.http.openapi.parts import BODY_ERRORS, JSON, Json, get_and_head, problems, reference, responses
from sadik.api.http.protocol.paths import Route

_TEXT: Final[Json] = {"type": "string"}
_READ_ERRORS: Final = ("400", "401", "404", "405", "500", "503")
_WRITE_ERRORS: Final = (*_READ_ERRORS, *BODY_ERRORS)


def paths() -> Json:
    """Operator routes by path."""
    layout = _read("readLayout", "Which node holds what, and the planned changes", "Layout")
    commit = _post_operation(
        "commitLayout",
        "Make the plan the layout",
        "CommitOrder",
        "Layout",
        "409",
        description="`version` names the plan that the operator has seen. A commit needs a majority of the "
        "current layout's nodes, or `force`. It answers before the data has moved. `/v1/moves` shows the "
        "progress.",
    )
    revert: Json = {
        "operationId": "revertLayout",
        "summary": "Drop the planned changes, or take back the last commit",
        "description": "If no change is planned, and the data of the last commit is still being copied, the "
        "layout before it counts again. Nothing is lost.",
        "parameters": [
            {
                "name": "force",
                "in": "query",
                "schema": {"type": "integer", "enum": [1]},
                "description": "Also ends the rebalancing, without the nodes that are down and without a "
                "majority. If reads have switched already, the new layout is completed instead.",
            }
        ],
        "responses": responses("The plan without it.", "Plan", *_READ_ERRORS, "409"),
    }
    wait = _post_operation(
        "waitForHints",
        "Wait until the hints of now are delivered",
        "WaitOrder",
        "Hints",
        description="503 when the time is over and some are not.",
    )
    can_stop: Json = {
        "summary": "Whether a node may be stopped now",
        "description": "200: no bucket loses a quorum of any partition. 503: one would, and `detail` says "
        "which, and why; try again later, unless `permanent` is true.",
        "parameters": [
            {
                "name": "node",
                "in": "query",
                "schema": _TEXT,
                "description": "Which one; without it the node that answers.",
            },
            {
                "name": "terminating",
                "in": "query",
                "schema": {"type": "integer", "enum": [1]},
                "description": "Announces for 15 seconds that the node that answers will be stopped anyway. "
                "Once all running nodes have announced that, a refusal is permanent. After a 200 or a "
                "permanent refusal, all checks count the node as stopping for 60 seconds. Needs the "
                "permission to administer the cluster.",
            },
        ],
        "responses": responses("It may be stopped.", "CanStop", *_READ_ERRORS),
    }
    overview = _read(
        "readOverview",
        "The whole cluster: a report of every node",
        "Overview",
        description="The node asks all others, and answers within about a second. A node that takes longer "
        "counts as one that does not answer. Requests within a second of each other get the same answer.",
    )
    history = _read(
        "readHistory",
        "The last hour of the whole cluster, in steps of ten seconds",
        "History",
        description="Every node keeps it. Lists have a value for each step, the oldest first, and null for "
        "an unknown value.",
    )
    return {
        Route.OVERVIEW.template: overview,
        Route.HISTORY.template: history,
        Route.CAN_STOP.template: get_and_head("canStop", can_stop),
        Route.MEMBERS.template: _read("readMembers", "Everybody the cluster knows of", "Members"),
        Route.REMOVE.template: {
            "post": _post_operation(
                "removeMember",
                "End the membership of a node that will not come back",
                "Removal",
                "Members",
                "409",
                description="Neither may the layout have it, nor may it be up.",
            )
        },
        Route.LAYOUT.template: layout,
        Route.TOKENS.template: _read("readTokens", "The tokens of all nodes on the ring", "Tokens"),
        Route.PLAN.template: _read("readPlan", "What a commit would do now", "Plan"),
        Route.STAGE.template: {
            "post": _post_operation("stageChange", "Plan a change of the layout", "Change", "Plan"),
            "delete": revert,
        },
        Route.LINKS.template: {
            "post": _post_operation("cutSites", "Split or heal a demo", "LinksOrder", "Links", "409")
        },
        Route.COMMIT.template: {"post": commit},
        Route.MOVES.template: {
            **_read("readMoves", "How far the data has moved to where the layout wants it", "Moves"),
            "post": _post_operation(
                "limitMoves",
                "Limit what each node copies in a second, from now on",
                "MovesOrder",
                "Moves",
                description="Holds on every node that is up, until its process ends. 0: no limit.",
            ),
        },
        Route.HINTS.template: _read("readHints", "Hints that this node keeps for others", "Hints"),
        Route.HINTS_WAIT.template: {"post": wait},
        Route.REPAIR.template: {
            **_read("readRepair", "How far the comparison with other replicas is", "RepairStatus"),
            "post": _post_operation(
                "repair", "Compare with the other replicas now, and repair", "RepairOrder", "RepairStatus"
            ),
        },
        Route.TRACE.template: _trace(),
        Route.LEAVE.template: {
            "post": _post_operation(
                "leave",
                "Leave the cluster for good",
                "Nothing",
                "Members",
                "409",
                description="The layout must not have this node any more.",
            )
        },
    }


def _trace() -> Json:
    name = {
        "name": "trace",
        "in": "query",
        "required": True,
        "schema": _TEXT,
        "description": "From the POST.",
    }
    offset = {
        **name,
        "name": "offset",
        "schema": {"type": "integer", "minimum": 0},
        "description": "The bytes of lines that were read before. The node drops them.",
    }
    # No other node is asked, so there is no 503.
    errors = ("400", "401", "404", "405", "500")
    read: Json = {
        "summary": "The next lines of a trace",
        "parameters": [name, offset],
        "responses": responses("Its state and its lines.", "TracePiece", *errors),
    }
    return {
        **get_and_head("readTrace", read),
        "post": _post_operation(
            "beginTrace",
            "Record the requests that this process gets, with hashed keys",
            "TraceOrder",
            "TracePiece",
            responses=responses("It has begun.", "TracePiece", *errors, "409", *BODY_ERRORS),
            description="A process has one trace at a time. It drops a trace that nobody reads for 30 s.",
        ),
        "delete": {
            "operationId": "dropTrace",
            "summary": "End a trace, and drop its lines",
            "parameters": [name],
            "responses": {"204": {"description": "Done, or done before."}, **problems(*errors)},
        },
    }


def _read(operation: str, summary: str, schema: str, **details: object) -> Json:
    read = {"summary": summary, "responses": responses(summary, schema, *_READ_ERRORS), **details}
    return get_and_head(operation, read)


def _post_operation(
    operation: str, summary: str, taken: str, schema: str, *more_errors: str, **details: object
) -> Json:
    return {
        "operationId": operation,
        "summary": summary,
        "requestBody": {"content": {JSON: {"schema": reference(taken)}}},
        "responses": responses(summary, schema, *_WRITE_ERRORS, *more_errors),
        **details,
    }
