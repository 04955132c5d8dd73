"""The table of all HTTP endpoints. Routing, authorization, metrics and the OpenAPI document follow from it.

A *route* is a path with a ``Policy``, and an *endpoint* is one method of a route. An endpoint's row gives its
method, permission, request body, response and handler. The rest is only for the OpenAPI document: the
operation id, the handler's error statuses and the parameters. ``routes/endpoint.py`` defines the columns.

To add an endpoint:

1. Declare its response as a ``TypedDict`` in ``documents/``, and its request body as a ``RequestBody``.
2. Write its handler in ``routes/``. The docstring becomes the summary and description in OpenAPI.
3. Add its row here. mypy then checks the handler against the row's types.
4. Add a case for each of its statuses to ``tests/api/http/openapi/test_document.py``.

ARCHITECTURE.md has an example, and names the other tests that list all endpoints.
"""

from __future__ import annotations

from enum import Enum
from typing import Any, Final

from sadik.api.http.documents import cluster, keys, layout, overview, typed
from sadik.api.http.documents.backups import Checkpoint, Imported, Restored
from sadik.api.http.documents.base import Facts, State
from sadik.api.http.documents.users import User, Users
from sadik.api.http.openapi import parameters, responses
from sadik.api.http.routes import (
    backup_routes,
    bucket_routes,
    key_pages,
    node_routes,
    trace_routes,
    typed_routes,
    user_routes,
    value_routes,
)
from sadik.api.http.routes import operator_routes as operator
from sadik.api.http.routes.endpoint import NO_BODY, Body, Endpoint, Json, NoContent, Policy, RawJson
from sadik.api.http.routes.requested_key import PAGE_MAX
from sadik.api.http.routes.typed_routes import posted
from sadik.api.traces import TraceOrder, TracePiece
from sadik.features.access.permissions import Permission
from sadik.features.backups.config_restore import RestoredConfig

PUBLIC, AUTHENTICATED, READ_ALL = Permission.PUBLIC, Permission.AUTHENTICATED, Permission.READ_ALL
READ, WRITE, ADMIN, OPERATE = Permission.READ, Permission.WRITE, Permission.ADMIN, Permission.OPERATE

_PLAIN: Final = Policy()
_WITH_QUERY: Final = Policy("parsed")
_PROBE: Final = Policy("ignored")
"""Load balancers and scrapers add query parameters of their own."""
_BUCKETS: Final = Policy(needs_ready=True)
_BULK: Final = Policy("parsed", needs_ready=True, has_quota=True)
_KEYS: Final = Policy("parsed", needs_ready=True, has_quota=True, serves_keys=True)

_VALUE: Final[Body[None]] = Body(
    None, "*/*", description="The value, at most {limits.value_bytes_max} bytes, of any content type."
)
_PROPERTIES: Final = Body(keys.BucketProperties, is_required=True)
_NEW_PROPERTIES: Final = RawJson(keys.BucketProperties, "The updated properties.")
_DELETED: Final = NoContent("The key no longer exists.")
_CONTENT: Final = f"The contents, with at most {PAGE_MAX} elements."
_CHANGED: Final = "The result of the change."
_WRITE_ERRORS: Final = (409, 422, 503, 507)


class Route(Enum):
    """A path with its endpoints.

    Attributes:
        label: The member's name in lower case. It is public, as the label ``route`` of the metrics.
        endpoints: By method, including HEAD.
        methods: The permission that each method requires.
    """

    def __init__(self, template: str, policy: Policy, *endpoints: Endpoint[Any, Any]) -> None:
        self.template, self.policy, self.label = template, policy, self._name_.lower()
        self.endpoints = {
            method: endpoint
            for endpoint in endpoints
            for method in (("GET", "HEAD") if endpoint.method == "GET" else (endpoint.method,))
        }
        self.methods = {method: endpoint.permission for method, endpoint in self.endpoints.items()}

    # fmt: off

    # Values, counters and collections.
    VALUE = ("/v1/kv/{bucket}/{key}", _KEYS,
        Endpoint("GET", READ, NO_BODY, responses.VALUE, value_routes.read,
                 "readValue", (404, 409, 412, 503), parameters.READ_VALUE),
        Endpoint("DELETE", WRITE, NO_BODY, responses.WRITTEN, value_routes.delete,
                 "deleteValue", (*_WRITE_ERRORS, 412), parameters.DELETE_VALUE),
        Endpoint("PUT", WRITE, _VALUE, responses.WRITTEN, value_routes.write,
                 "writeValue", (*_WRITE_ERRORS, 412), parameters.WRITE_VALUE))
    COUNTER = ("/v1/counters/{bucket}/{key}", _KEYS,
        Endpoint("GET", READ, NO_BODY, Json(typed.Counter, _CONTENT), typed_routes.read_counter,
                 "readCounter", (404, 409, 503), ()),
        Endpoint("DELETE", WRITE, NO_BODY, _DELETED, typed_routes.delete_counter,
                 "deleteCounter", _WRITE_ERRORS),
        Endpoint("POST", WRITE, posted(typed_routes.CounterChange), Json(typed.CounterChanged, _CHANGED),
                 typed_routes.change_counter, "changeCounter", _WRITE_ERRORS, parameters.CHANGE_COUNTER))
    SET = ("/v1/sets/{bucket}/{key}", _KEYS,
        Endpoint("GET", READ, NO_BODY, Json(typed.Set, _CONTENT), typed_routes.read_set,
                 "readSet", (404, 406, 409, 503), parameters.READ_SET),
        Endpoint("DELETE", WRITE, NO_BODY, _DELETED, typed_routes.delete_set, "deleteSet", _WRITE_ERRORS),
        Endpoint("POST", WRITE, posted(typed_routes.SetChange), Json(typed.SetChanged, _CHANGED),
                 typed_routes.change_set, "changeSet", _WRITE_ERRORS, parameters.CHANGE_COLLECTION))
    HASH = ("/v1/hashes/{bucket}/{key}", _KEYS,
        Endpoint("GET", READ, NO_BODY, Json(typed.Hash, _CONTENT), typed_routes.read_hash,
                 "readHash", (404, 406, 409, 503), parameters.READ_HASH),
        Endpoint("DELETE", WRITE, NO_BODY, _DELETED, typed_routes.delete_hash, "deleteHash", _WRITE_ERRORS),
        Endpoint("POST", WRITE, posted(typed_routes.HashChange), Json(typed.HashChanged, _CHANGED),
                 typed_routes.change_hash, "changeHash", _WRITE_ERRORS, parameters.CHANGE_COLLECTION))
    SORTED_SET = ("/v1/sorted-sets/{bucket}/{key}", _KEYS,
        Endpoint("GET", READ, NO_BODY, Json(typed.SortedSet, _CONTENT), typed_routes.read_sorted_set,
                 "readSortedSet", (404, 406, 409, 503), parameters.READ_SORTED_SET),
        Endpoint("DELETE", WRITE, NO_BODY, _DELETED, typed_routes.delete_sorted_set,
                 "deleteSortedSet", _WRITE_ERRORS),
        Endpoint("POST", WRITE, posted(typed_routes.SortedSetChange), Json(typed.SortedSetChanged, _CHANGED),
                 typed_routes.change_sorted_set,
                 "changeSortedSet", _WRITE_ERRORS, parameters.CHANGE_COLLECTION))
    LIST = ("/v1/lists/{bucket}/{key}", _KEYS,
        Endpoint("GET", READ, NO_BODY, Json(typed.List, _CONTENT), typed_routes.read_list,
                 "readList", (404, 406, 409, 503), parameters.READ_LIST),
        Endpoint("DELETE", WRITE, NO_BODY, _DELETED, typed_routes.delete_list, "deleteList", _WRITE_ERRORS),
        Endpoint("POST", WRITE, posted(typed_routes.ListChange), Json(typed.ListChanged, _CHANGED),
                 typed_routes.change_list, "changeList", _WRITE_ERRORS, parameters.CHANGE_LIST))
    KEYS = ("/v1/kv/{bucket}", _KEYS,
        Endpoint("GET", READ, NO_BODY, Json(keys.KeyPage), key_pages.list_keys,
                 "listKeys", (503,), parameters.LIST_KEYS))

    # Buckets.
    BUCKETS = ("/v1/buckets", _BUCKETS,
        Endpoint("GET", AUTHENTICATED, NO_BODY, Json(keys.BucketList), bucket_routes.list_buckets,
                 "bucketListOfListBuckets", (503,)))
    BUCKET = ("/v1/buckets/{bucket}", _BUCKETS,
        Endpoint("GET", READ, NO_BODY, RawJson(keys.BucketProperties), bucket_routes.properties,
                 "readProperties", (503,)),
        Endpoint("PUT", ADMIN, _PROPERTIES, _NEW_PROPERTIES, bucket_routes.replace,
                 "writeProperties", (422, 503, 507)),
        Endpoint("PATCH", ADMIN, _PROPERTIES, _NEW_PROPERTIES, bucket_routes.change,
                 "changeProperties", (422, 503, 507), parameters.CHANGE_PROPERTIES),
        Endpoint("DELETE", ADMIN, NO_BODY, NoContent("The bucket is removed."), bucket_routes.remove,
                 "removeBucket", (404, 503, 507)))
    CONVERSION = ("/v1/conversions/{bucket}", _PLAIN,
        Endpoint("DELETE", ADMIN, NO_BODY, NoContent("The bucket is unchanged."),
                 bucket_routes.cancel_conversion, "cancelConversion", (404, 503, 507)))

    # Reports and operator commands.
    STATUS = ("/v1/status", _PLAIN,
        Endpoint("GET", AUTHENTICATED, NO_BODY, Json(Facts), node_routes.status, "factsOfFactsOfThisNode"))
    OVERVIEW = ("/v1/overview", _PLAIN,
        Endpoint("GET", READ_ALL, NO_BODY, Json(overview.Overview), operator.overview,
                 "readOverview", (404, 503)))
    HISTORY = ("/v1/history", _PLAIN,
        Endpoint("GET", READ_ALL, NO_BODY, Json(overview.History), operator.history,
                 "readHistory", (404, 503)))
    CAN_STOP = ("/v1/can-stop", _WITH_QUERY,
        Endpoint("GET", AUTHENTICATED, NO_BODY, Json(cluster.CanStop, "It may be stopped."),
                 operator.can_stop, "canStop", (404, 503), parameters.CAN_STOP))
    MEMBERS = ("/v1/members", _PLAIN,
        Endpoint("GET", AUTHENTICATED, NO_BODY, Json(cluster.Members), operator.members,
                 "readMembers", (404, 503)))
    REMOVE = ("/v1/members/remove", _PLAIN,
        Endpoint("POST", OPERATE, Body(operator.Removal), Json(cluster.Members), operator.remove_member,
                 "removeMember", (404, 409, 503)))
    LAYOUT = ("/v1/layout", _PLAIN,
        Endpoint("GET", AUTHENTICATED, NO_BODY, Json(layout.Layout), operator.layout,
                 "readLayout", (404, 503)))
    TOKENS = ("/v1/layout/tokens", _PLAIN,
        Endpoint("GET", AUTHENTICATED, NO_BODY, Json(layout.Tokens), operator.tokens,
                 "readTokens", (404, 503)))
    PLAN = ("/v1/layout/plan", _PLAIN,
        Endpoint("GET", AUTHENTICATED, NO_BODY, Json(layout.Plan), operator.plan, "readPlan", (404, 503)))
    STAGE = ("/v1/layout/stage", _WITH_QUERY,
        Endpoint("POST", OPERATE, Body(operator.Change), Json(layout.Plan), operator.stage,
                 "stageChange", (404, 503)),
        Endpoint("DELETE", OPERATE, NO_BODY, Json(layout.Plan, "The remaining plan."), operator.revert,
                 "revertLayout", (404, 409, 503), parameters.REVERT))
    LINKS = ("/v1/links", _PLAIN,
        Endpoint("POST", OPERATE, Body(operator.LinksOrder), Json(overview.Links), operator.cut_sites,
                 "cutSites", (404, 409, 503)))
    COMMIT = ("/v1/layout/commit", _PLAIN,
        Endpoint("POST", OPERATE, Body(operator.CommitOrder), Json(layout.Layout), operator.commit,
                 "commitLayout", (404, 409, 503)))
    MOVES = ("/v1/moves", _PLAIN,
        Endpoint("GET", AUTHENTICATED, NO_BODY, Json(cluster.Moves), operator.moves, "readMoves", (404, 503)),
        Endpoint("POST", OPERATE, Body(operator.MovesOrder), Json(cluster.Moves), operator.limit_moves,
                 "limitMoves", (404, 503)))
    HINTS = ("/v1/hints", _PLAIN,
        Endpoint("GET", AUTHENTICATED, NO_BODY, Json(cluster.Hints), operator.hints, "readHints", (404, 503)))
    HINTS_WAIT = ("/v1/hints/wait", _PLAIN,
        Endpoint("POST", OPERATE, Body(operator.WaitOrder), Json(cluster.Hints), operator.wait_for_hints,
                 "waitForHints", (404, 503)))
    REPAIR = ("/v1/repair", _PLAIN,
        Endpoint("GET", AUTHENTICATED, NO_BODY, Json(cluster.RepairStatus), operator.repair_status,
                 "readRepair", (404, 503)),
        Endpoint("POST", OPERATE, Body(operator.RepairOrder), Json(cluster.RepairStatus), operator.repair,
                 "repair", (404, 503)))
    TRACE = ("/v1/trace", _WITH_QUERY,
        Endpoint("GET", OPERATE, NO_BODY, Json(TracePiece, "The state of the trace, and its next lines."),
                 trace_routes.read, "readTrace", (404,), parameters.READ_TRACE),
        Endpoint("POST", OPERATE, Body(TraceOrder), Json(TracePiece, "The trace has started."),
                 trace_routes.begin, "beginTrace", (404, 409)),
        Endpoint("DELETE", OPERATE, NO_BODY, NoContent("The trace no longer exists."), trace_routes.drop,
                 "dropTrace", (404,), parameters.DROP_TRACE))
    LEAVE = ("/v1/leave", _PLAIN,
        Endpoint("POST", OPERATE, Body(operator.Nothing), Json(cluster.Members), operator.leave,
                 "leave", (404, 409, 503)))

    # Backups, exports and imports.
    CHECKPOINTS = ("/v1/checkpoints", _WITH_QUERY,
        Endpoint("GET", OPERATE, NO_BODY, responses.FILE_PIECE, backup_routes.read_checkpoint,
                 "readCheckpoint", (404, 503), parameters.READ_CHECKPOINT),
        Endpoint("POST", OPERATE, backup_routes.CHECKPOINT_ORDER, RawJson(Checkpoint, "The files to copy."),
                 backup_routes.hold_checkpoint, "holdCheckpoint", (404, 503)),
        Endpoint("DELETE", OPERATE, NO_BODY, NoContent("The trace no longer exists."),
                 backup_routes.release_checkpoint,
                 "releaseCheckpoint", (404, 503), parameters.RELEASE_CHECKPOINT))
    RESTORE = ("/v1/restore", _WITH_QUERY,
        Endpoint("POST", OPERATE, backup_routes.PACKET, RawJson(Restored, "The result of the merge."),
                 backup_routes.restore, "restore", (404, 503, 507), parameters.RESTORE))
    RESTORE_CONFIG = ("/v1/restore/config", _WITH_QUERY,
        Endpoint("POST", OPERATE, backup_routes.CONFIG_ORDER,
                 Json(RestoredConfig, "The users and settings that were added or skipped.", no_cache=False),
                 backup_routes.restore_config, "restoreConfig", (404, 503)))
    LINES = ("/v1/lines/{bucket}", _BULK,
        Endpoint("GET", READ, NO_BODY, responses.EXPORT_PAGE, backup_routes.export_keys,
                 "exportKeys", (404, 503), parameters.EXPORT),
        Endpoint("POST", WRITE, backup_routes.JSON_LINES, Json(Imported, "The outcome.", no_cache=False),
                 backup_routes.import_keys, "importKeys", (404, *_WRITE_ERRORS), parameters.IMPORT),
        Endpoint("DELETE", WRITE, NO_BODY, NoContent("Deleted."), backup_routes.delete_upload,
                 "deleteUpload", (404, 503), parameters.DELETE_UPLOAD))

    # Users.
    USERS = ("/v1/users", _PLAIN,
        Endpoint("GET", OPERATE, NO_BODY, Json(Users), user_routes.list_users, "readUsers"),
        Endpoint("POST", OPERATE, Body(user_routes.UserOrder), Json(User, "The updated user."),
                 user_routes.change_user, "orderUser", _WRITE_ERRORS))

    # Probes, metrics and the dashboard.
    HEALTH = ("/health", _PROBE,
        Endpoint("GET", PUBLIC, NO_BODY, Json(State), node_routes.health,
                 "stateOfWhetherTheProcessLives"))
    READY = ("/ready", _PROBE,
        Endpoint("GET", PUBLIC, NO_BODY, Json(State), node_routes.ready,
                 "stateOfWhetherRequestsCanBeServed", (503,)))
    METRICS = ("/metrics", _PROBE,
        Endpoint("GET", AUTHENTICATED, NO_BODY, responses.METRICS, node_routes.metrics,
                 "textMetricsForPrometheus"))
    OPENAPI = ("/openapi.json", _PLAIN,
        Endpoint("GET", AUTHENTICATED, NO_BODY, RawJson(Facts), node_routes.openapi, "factsOfThisDocument"))
    INDEX = ("/", _PLAIN,
        Endpoint("GET", AUTHENTICATED, NO_BODY, responses.START_PAGE, node_routes.start_page,
                 "textTheDashboardForTextForOthers"))
    DASHBOARD = ("/dashboard/{file}", _PLAIN,
        Endpoint("GET", PUBLIC, NO_BODY, responses.DASHBOARD_FILE, node_routes.dashboard_file,
                 "readFile", (404, 412)))
    # fmt: on


DATA_ROUTES: Final = tuple(route for route in Route if route.policy.has_quota)
"""Routes whose requests count against the quotas of users and buckets."""
PATHS_BY_TYPE: Final = {
    b"string": Route.VALUE.template,
    b"set": Route.SET.template,
    b"hash": Route.HASH.template,
    b"zset": Route.SORTED_SET.template,
    b"list": Route.LIST.template,
}
"""The path that serves the keys of each Redis type."""
