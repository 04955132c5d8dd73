"""Serves node-wide HTTP routes on a multi-process node.

The process that receives the request queries the other processes of its node and merges their results.
Requests about members and layout run at the first process. A request between processes names its handler by
a string, which ``serve`` registers; these names are part of the peer protocol.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

from sadik.features.operations.status_documents import StatusDocuments
from sadik.features.processes import whole_nodes
from sadik.ids import process_number
from sadik.metrics.exposition import expose, merge_expositions
from sadik.metrics.registry import Registry

if TYPE_CHECKING:
    from sadik.features.operations.administration import Administration

Document = Mapping[str, Any]

_COMMIT_MS: Final = 50_000
"""The timeout of a commit, for a large plan and the votes. ``sadik commit`` waits a little longer."""


def _layout_handlers(administration: Administration) -> dict[str, Callable[..., Any]]:
    """The handlers of the requests about members and layout, by name."""
    return {
        "members": administration.members,
        "remove": administration.remove,
        "layout": administration.layout,
        "plan": administration.plan,
        "stage": administration.stage,
        "revert": administration.revert,
        "commit": lambda version, force, name: administration.commit(version, force=force, plan_name=name),
        "moves": administration.moves,
        "limit_moves": administration.limit_rebalancing,
    }


def serve(administration: Administration, about: StatusDocuments, registry: Registry) -> None:
    """Register the handlers for requests from the other processes of this node."""
    processes = administration.processes
    for name, handler in _layout_handlers(administration).items():
        processes.serve(name, handler)
    processes.serve("status", about.status)
    processes.serve("metrics", lambda accept: _process_metrics(administration, registry, accept)[0])
    processes.serve("hints", administration.hints)
    processes.serve("wait_hints", administration.wait_hints)
    processes.serve("repair", administration.repair)
    processes.serve("repair_status", administration.repair_status)
    processes.serve("check_leave", administration.check_leave)
    processes.serve("leave", administration.leave)


async def run_at_first_process(administration: Administration, name: str, *arguments: object) -> Document:
    """Run a request about members or layout at the node's first process.

    Each of an operator's requests may reach a different process. A commit must not miss the change that was
    staged just before, and only the first process of the node that bootstrapped the cluster may commit the
    first layout.
    """
    if administration.processes.names():
        result = administration.processes.at_first(name, *arguments, wait_ms=_COMMIT_MS)
    else:
        result = _layout_handlers(administration)[name](*arguments)
    document: Document = await result if inspect.isawaitable(result) else result
    return document


async def status(administration: Administration | None, about: StatusDocuments) -> Document:
    """The status, with the sums of all processes that answer."""
    if administration is None or not administration.processes.names():
        return about.status()
    return whole_nodes.status([about.status(), *await administration.processes.ask_live("status")])


async def metrics(
    administration: Administration | None, registry: Registry, accept: str
) -> tuple[bytes, str]:
    """The metrics and their content type. If there are several processes, a label tells them apart."""
    if administration is None or not administration.processes.names():
        return expose(registry, accept)
    # Each process makes its own text, which takes tens of milliseconds.
    others = await administration.processes.ask_live("metrics", accept)
    text, content_type = _process_metrics(administration, registry, accept)
    return merge_expositions([text, *others]), content_type


def _process_metrics(administration: Administration, registry: Registry, accept: str) -> tuple[bytes, str]:
    return expose(registry, accept, {"process": str(process_number(administration.processes.me))})


async def hints(administration: Administration) -> Document:
    """The hints of all processes."""
    return whole_nodes.hints([administration.hints(), *await administration.processes.ask("hints")])


async def wait_hints(administration: Administration, timeout_ms: int) -> Document:
    """Wait until all processes have delivered their current hints. Raises Unavailable on timeout."""
    own, others = await asyncio.gather(
        administration.wait_hints(timeout_ms),
        administration.processes.ask("wait_hints", timeout_ms, wait_ms=timeout_ms),
    )
    return whole_nodes.hints([own, *others])


async def repair(administration: Administration, partition: int | None) -> Document:
    """Start anti-entropy in all processes."""
    own = administration.repair(partition)
    return whole_nodes.repair([own, *await administration.processes.ask("repair", partition)])


async def repair_status(administration: Administration) -> Document:
    """Return the anti-entropy progress of all processes."""
    own = administration.repair_status()
    return whole_nodes.repair([own, *await administration.processes.ask("repair_status")])


async def leave(administration: Administration) -> Document:
    """Make all processes leave the cluster permanently, after checking that each of them may."""
    administration.check_leave()
    await administration.processes.ask("check_leave")
    await administration.processes.ask("leave")
    return await administration.leave()
