"""Renders the JSON documents of a node as tables and text.

Every function takes a document from the HTTP API, and returns the parts to print, in order. A field that an
older or newer node does not send is shown as missing, never as an error.
"""

from __future__ import annotations

import base64
import struct
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from rich.console import RenderableType
from rich.table import Table
from rich.text import Text

from sadik.cli.output.fitting import FittingTable
from sadik.cli.remote import Document
from sadik.ids import stamp_ms
from sadik.plurals import counted, plural
from sadik.plurals import duration as duration

_EMPTY_CELL: Final = "-"
_STYLES: Final = {
    "alive": "green",
    "suspect": "yellow",
    "dead": "red",
    "left": "dim",
    "stored": "green",
    "absent": "yellow",
    "error": "red",
    "unknown": "dim",
    "sound": "green",
    "doubted": "red",
    "mixed": "yellow",
    "incomplete": "yellow",
}
_BAR_CELLS: Final = 20
_PROGRESS_CELLS: Final = 50
_PREVIEW_CHARACTERS: Final = 60
"""Characters of a sibling that a table shows."""


def status(document: Document) -> list[RenderableType]:
    """The status of one node, with one line per field."""
    rows = Table.grid(padding=(0, 2))
    rows.add_column(style="dim", no_wrap=True)
    rows.add_column(overflow="fold")
    for name, value in _flat(document):
        text = size(value) if name.endswith("bytes") and isinstance(value, int) else shown(value)
        rows.add_row(name, Text(text, style="yellow" if value is False else ""))
    return [rows]


def members(document: Document, now_ms: int, *, wide: bool = False) -> list[RenderableType]:
    """A table of the cluster's members, as the asked node sees them.

    Args:
        wide: Show the processes of each node below it.
    """
    rows = table(
        *("node", "state", "layout", "zone", "host", "RESP / HTTP / peer"),
        spare=("host", "round trip", "zone"),
    )
    rows.add_column("since", justify="right")
    rows.add_column("round trip", justify="right")
    has_processes = any("processes" in member for member in document["members"])
    if has_processes:
        rows.add_column("processes", justify="right")
    for name, member in with_processes(document["members"], wide=wide):
        since = member.get("since_ms")
        rows.add_row(
            name,
            colored(shown(member.get("state"))),
            "yes" if member.get("in_layout") else "no",
            shown(member.get("zone")),
            shown(member.get("host")),
            _addresses(member),
            _EMPTY_CELL if since is None else duration(max(0, now_ms - int(since))),
            f"{time_ms:.1f} ms" if (time_ms := member.get("round_trip_ms")) else "",
            *([_processes(member) if name == member.get("node") else ""] if has_processes else []),
        )
    advice = []
    for member in document["members"]:
        if member.get("state") == "dead":
            node = shown(member.get("node"))
            command = f"replace {node} NEW" if member.get("in_layout") else f"remove {node}"
            text = f"{node} is dead: restart it or, if it is lost, run `sadik {command}`"
            advice.append(Text(text, style="yellow"))
        elif reason := member.get("passed_over"):
            text = f"{shown(member.get('node'))} is demoted, so other nodes coordinate its keys: {reason}"
            advice.append(Text(text, style="yellow"))
    return [rows, *advice]


def with_processes(nodes: Sequence[Document], *, wide: bool) -> Iterator[tuple[str, Document]]:
    """The name and the entry of each row. With ``wide``, the processes of a node follow it, indented."""
    for node in nodes:
        yield shown(node.get("node")), node
        if wide:
            yield from ((f"  {process['node']}", process) for process in node.get("processes", ()))


def _processes(node: Document) -> str:
    """The number of a node's processes: ``4``, or ``3 of 4`` if some are down."""
    states = [process["state"] for process in node.get("processes", [node])]
    up = states.count("alive")
    return f"{up} of {len(states)}" if 0 < up < len(states) else str(len(states))


def findings(problems: Sequence[Mapping[str, str]], nodes: int) -> list[RenderableType]:
    """The problems of the cluster, each with its advice."""
    if not problems:
        return [Text(f"no problems found on {counted(nodes, 'node')}", style="green")]
    styles = {"error": "red", "warning": "yellow"}
    return [
        Text.assemble(
            (f"{problem['level']}: {problem['text']}", styles.get(problem["level"], "")),
            f"\n  {problem['advice']}",
        )
        for problem in problems
    ]


def ring(document: Document) -> list[RenderableType]:
    """Each node's share of the data beside its share of the capacity, and the planned changes."""
    nodes = document["nodes"]
    held = sum(node.get("partitions") or 0 for node in nodes) or 1
    capacity = sum(node.get("capacity") or 0 for node in nodes) or 1
    rows = table("node", "up", "zone", "host", spare=("", "host", "zone", "first"))
    numeric_columns = ("capacity", "tokens") if any("tokens" in node for node in nodes) else ("capacity",)
    for name in (*numeric_columns, "replicas", "first", "share", "asked"):
        rows.add_column(name, justify="right")
    rows.add_column("")
    for node in nodes:
        share = (node.get("partitions") or 0) / held
        up = node.get("up", True)
        rows.add_row(
            shown(node.get("node")),
            Text("yes" if up else "no", style="green" if up else "red"),
            shown(node.get("zone")),
            shown(node.get("host")),
            *(shown(node.get(name)) for name in numeric_columns),
            shown(node.get("partitions")),
            shown(node.get("first")),
            f"{share:.1%}",
            f"{(node.get('capacity') or 0) / capacity:.1%}",
            Text("█" * round(share * _BAR_CELLS), style="cyan"),
        )
    width = document.get("width") or min(len(nodes), document.get("replicas") or 1)
    head = (
        f"layout {shown(document.get('version'))}: {shown(document.get('partitions'))} "
        f"{plural(document.get('partitions', 0), 'partition')}, "
        f"each on {width} of {counted(len(nodes), 'node')}"
    )
    if document.get("placement", "balanced") != "balanced":
        head += f", placed by {_placement(document)}"
    return [Text(head), rows, *_staged(document.get("staged") or [])]


def tokens(document: Document) -> list[RenderableType]:
    """All tokens clockwise, each with its node and its range: the part of the ring since the token before.

    Raises:
        ValueError: The layout has no tokens.
    """
    positions = [token for (token,) in struct.iter_unpack("<Q", base64.b64decode(document["tokens"]))]
    if not positions:
        raise ValueError(
            f"layout {document['version']} has no tokens; its placement is {document['placement']}"
        )
    owners = struct.iter_unpack("<H", base64.b64decode(document["owners"]))
    # Not a table, which takes seconds for some thousand rows.
    lines = [
        f"{token:016x}  {((token - before) % 2**64 or 2**64) / 2**64:9.4%}  {document['nodes'][owner]}"
        for token, before, (owner,) in zip(positions, [positions[-1], *positions[:-1]], owners, strict=True)
    ]
    return [Text(f"{'token':16}  {'range':>9}  node", style="bold"), Text("\n".join(lines))]


def _placement(document: Mapping[str, Any]) -> str:
    vnodes = f" with {counted(document['vnodes'], 'vnode')}" if document.get("vnodes") else ""
    return f"{document.get('placement')}{vnodes}"


def _loss(document: Document) -> list[RenderableType]:
    """The probability of data loss after a plan and before it. Omitted if every node has every key."""
    loss = document.get("loss")
    if not loss or loss["after"]["dead"] == sum(node["after"] > 0 for node in document["nodes"]):
        return []
    before, after = loss["before"], loss["after"]
    text = f"chance of loss with {counted(after['dead'], 'dead node')}: {100 * after['chance']:.3g}%"
    if before["dead"] == after["dead"] and before != after:
        text += f" (now {100 * before['chance']:.3g}%)"
    return [Text(text)]


def partition(document: Document, number: int) -> list[RenderableType]:
    """The preference list of one partition.

    Raises:
        ValueError: There is no such partition.
    """
    nodes, width = document["nodes"], document["width"]
    if not 0 <= number < document["partitions"]:
        raise ValueError(f"partition {number} is out of range: expected 0 to {document['partitions'] - 1}")
    row = base64.b64decode(document["assignment"])[2 * width * number :][: 2 * width]
    rows = table("order", "node", "up", "zone", "host", "RESP / HTTP / peer", spare=("host", "zone"))
    for index in range(len(row) // 2):
        node = nodes[int.from_bytes(row[2 * index :][:2], "little")]
        rows.add_row(
            str(index + 1),
            shown(node.get("node")),
            "yes" if node.get("up", True) else "no",
            shown(node.get("zone")),
            shown(node.get("host")),
            _addresses(node),
        )
    return [rows]


def plan(document: Document) -> list[RenderableType]:
    """The effects of a commit, or the reason why it is refused."""
    changes = document.get("changes") or []
    going = document.get("under_way")
    in_progress = [Text(f"in progress: {going}", style="yellow")] if going else []
    if not changes:
        nothing = Text("Nothing is planned. `sadik join NODE` plans to give data to a member of the cluster.")
        return [*in_progress, nothing, *_loss(document)]
    if document.get("refusal"):
        refused = Text(f"This cannot be committed: {document['refusal']}", style="red")
        return [*in_progress, *_staged(changes), refused]
    rows = table("node")
    for name in ("before", "after", "change", "receives", "bytes"):
        rows.add_column(name, justify="right")
    for node in document["nodes"]:
        change = node["after"] - node["before"]
        style = "green" if change > 0 else "yellow" if change < 0 else "dim"
        rows.add_row(
            node["node"],
            str(node["before"]),
            str(node["after"]),
            Text(f"{change:+d}" if change else "0", style=style),
            str(node["receives"]),
            size(node["bytes"]),
        )
    head = f"from layout {shown(document.get('base_version'))} to {document['version']}; partitions held:"
    parts: list[RenderableType] = [*in_progress, *_staged(changes), Text(head), rows, *_loss(document)]
    parts += [
        Text(f"constraint not met: {violation}", style="yellow") for violation in document["violations"]
    ]
    parts += [Text(f"warning: {warning}", style="yellow") for warning in document.get("warnings", ())]
    takes = document.get("duration_ms")
    about = "" if takes is None else f", about {duration(takes)}"
    # A node of an earlier version gives its plans no names.
    planned = document.get("name", document["version"])
    moves = f"{counted(document['moves'], 'replica')} to move, {size(document['bytes'])}{about}."
    return [*parts, Text(f"{moves} Commit it: sadik commit {planned}")]


def moves(document: Document) -> list[RenderableType]:
    """The progress of rebalancing, in total and by node."""
    parts: list[RenderableType] = [Text(moved(document))]
    if document["running"] and document["partitions_total"]:
        parts.append(_progress(document))
    if document["waits_for"]:
        parts.append(Text(f"waiting: {document['waits_for']}", style="yellow"))
    if document["bytes_per_second_max"]:
        parts.append(Text(f"limit: {size(document['bytes_per_second_max'])}/s for each node"))
    rows = table("node", "up", spare=("surplus", "keys"))
    for name in ("partitions", "keys", "bytes", "rate", "surplus"):
        rows.add_column(name, justify="right")
    errors = []
    for node in document["nodes"]:
        # Usually all nodes wait for the same reason, which is shown once.
        error = node["error"] if node["error"] != document["waits_for"] else ""
        if error:
            errors.append(Text(f"{node['node']}: {error}", style="yellow"))
        if node["up"] and not (node["partitions_total"] or node["surplus"] or error):
            continue
        rows.add_row(
            node["node"],
            Text("yes" if node["up"] else "no", style="green" if node["up"] else "red"),
            f"{node['partitions_done']:,}/{node['partitions_total']:,}",
            f"{node['keys']:,}",
            size(node["bytes"]),
            f"{size(node['bytes_per_second'])}/s",
            f"{node['surplus']:,}",
        )
    return [*parts, *([rows] if rows.rows else []), *errors, *map(Text, work(document))]


def work(document: Document) -> list[str]:
    """One line for each bulk background task other than rebalancing. Older nodes report none."""
    return [
        f"{task['node']}: {task['name']}, {task['percent']} %"
        + (f", about {duration(task['left_ms'])} left" if task["left_ms"] else "")
        for task in document.get("work", ())
    ]


def moved(document: Document) -> str:
    """The progress of rebalancing in one line."""
    head = f"layout {shown(document['version'])}"
    if not document["running"]:
        keys = document["keys"]
        return f"{head}: no rebalancing in progress" + (
            f"; {counted(keys, 'key')} copied, {size(document['bytes'])}" if keys else ""
        )
    if document["step"] == "settled":
        surplus = sum(node["surplus"] for node in document["nodes"])
        return f"{head}, settled: {counted(surplus, 'partition')} to delete on their old nodes"
    if not document["partitions_total"]:
        # The nodes that are to get data are down.
        return f"{head}, {document['step']}"
    return (
        f"{head}, {document['step']}: {document['partitions_done']:,} of "
        f"{counted(document['partitions_total'], 'partition')}, "
        f"{size(document['bytes'])} of {size(document['bytes_total'])}, "
        f"{size(document['bytes_per_second'])}/s"
    )


def _progress(document: Document) -> Text:
    """A bar by bytes, or by partitions where these are empty."""
    done, total = document["partitions_done"], document["partitions_total"]
    if document["bytes_total"]:
        done, total = document["bytes"], document["bytes_total"]
    share = min(1.0, done / max(1, total))
    cells = round(share * _PROGRESS_CELLS)
    left_ms = document["left_ms"]
    left = "" if left_ms is None else f", {duration(left_ms)} left"
    bar = (("█" * cells, "cyan"), ("░" * (_PROGRESS_CELLS - cells), "dim"))
    return Text.assemble(*bar, f" {share:.0%}{left}")


def hints(document: Document, now_ms: int) -> list[RenderableType]:
    """A table of the hints that wait for other nodes."""
    present = sum(owner["hints"] for owner in document["owners"])
    parts: list[RenderableType] = []
    if document["owners"]:
        rows = table("waits for")
        for name in ("hints", "bytes", "oldest"):
            rows.add_column(name, justify="right")
        for owner in document["owners"]:
            oldest = owner.get("oldest_ms")
            age = _EMPTY_CELL if oldest is None else duration(max(0, now_ms - int(oldest)))
            rows.add_row(owner["owner"], f"{owner['hints']:,}", size(owner["bytes"]), age)
        parts.append(rows)
    totals = ", ".join(f"{document[name]:,} {name}" for name in ("stored", "delivered", "expired", "dropped"))
    parts.append(Text(f"{counted(present, 'hint') if present else 'no hints'} now; since startup: {totals}"))
    return parts


def repair(document: Document) -> list[RenderableType]:
    """The result of a repair."""
    text = Text(
        f"{document['partitions_done']:,} of {counted(document['partitions_total'], 'comparison')} done: "
        f"{counted(document['keys_compared'], 'key')} compared, {document['keys_repaired']:,} repaired, "
        f"{size(document['bytes'])} sent"
    )
    parts: list[RenderableType] = [text]
    if unbuilt := document.get("partitions_unbuilt"):
        waiting = f"{counted(unbuilt, 'partition')} not compared: "
        waiting += f"{plural(unbuilt, 'its', 'their')} Merkle trees are not built yet"
        parts.append(Text(waiting, style="yellow"))
    return [*parts, *(Text(f"error: {error}", style="red") for error in document.get("errors") or ())]


def siblings(document: Document, now_ms: int) -> list[RenderableType]:
    """Concurrent values of a key, newest first."""
    versions = document["siblings"]
    rows = table("", "value", spare=("type", "expires in"))
    for name in ("bytes", "type", "written", "expires in"):
        rows.add_column(name, justify="right" if name != "type" else "left")
    for number, sibling in enumerate(versions, 1):
        payload = base64.b64decode(sibling["value"])
        expires = sibling.get("expires_at_ms")
        rows.add_row(
            str(number),
            preview(payload),
            str(len(payload)),
            sibling["content_type"],
            ago(now_ms, sibling["stamp_ms"]),
            "never" if expires is None else duration(max(0, expires - now_ms)),
        )
    head = f"{len(versions)} siblings. --sibling N prints one, and a write with their context replaces all:"
    return [Text(head), rows]


def explain(document: Document, now_ms: int) -> list[RenderableType]:
    """A table of a key's replicas, each with its version."""
    replicas = document["replicas"]
    newest: dict[str, int] = {}
    for replica in replicas:
        for entry in replica["entries"]:
            newest[entry["actor"]] = max(newest.get(entry["actor"], 0), int(entry["stamp"], 16))
    rows = table("node", "role", "up", "state", "version", spare=("by", "bytes", "siblings", "role"))
    for name in ("siblings", "bytes", "newest write", "by"):
        rows.add_column(name, justify="right")
    for replica in replicas:
        entries = {entry["actor"]: int(entry["stamp"], 16) for entry in replica["entries"]}
        current = entries == newest
        version = ("current" if current else "behind") if newest and replica["up"] else _EMPTY_CELL
        actor = max(entries, key=entries.__getitem__, default="")
        rows.add_row(
            replica["node"],
            replica["role"],
            Text("yes" if replica["up"] else "no", style="green" if replica["up"] else "red"),
            colored(replica["state"]),
            Text(version, style={"current": "green", "behind": "yellow"}.get(version, "")),
            str(replica["siblings"]),
            str(replica["bytes"]),
            ago(now_ms, stamp_ms(entries[actor])) if actor else _EMPTY_CELL,
            actor or _EMPTY_CELL,
        )
    head = (
        f"partition {document['partition']}, digest {document['digest']}; "
        f"N={document['n']} R={document['r']} W={document['w']}"
    )
    return [Text(head), rows, *(_leadership(document) if "exact" in document else ())]


def _leadership(document: Document) -> list[RenderableType]:
    """The leader and voters of a strongly consistent partition, and each replica's position."""
    consensus = document["exact"]
    rows = table("node", "role", "condition", "votes", "promised", "position", spare=("promised", "votes"))
    for replica in document["replicas"]:
        if (state := replica.get("exact")) is None:
            rows.add_row(replica["node"], colored("unknown"), *[_EMPTY_CELL] * 4)
            continue
        position = state["position"]
        at = f"{_ballot(position['ballot'])} at {position['stamp']}"
        rows.add_row(
            replica["node"],
            "leader" if state["role"] == "owner" else state["role"],
            colored(state["condition"]),
            shown(state["is_voter"]),
            _ballot(state["promised"]),
            at if position["ballot"]["number"] else _EMPTY_CELL,
        )
    leader = Text(f"leader {consensus['owner']}") if consensus["owner"] else Text("no leader", style="red")
    voters = " changing to ".join(", ".join(group) for group in consensus["voters"]) or _EMPTY_CELL
    return [
        Text(),
        Text.assemble(
            "strongly consistent: ", leader, f"; ballot {_ballot(consensus['ballot'])}; voters {voters}"
        ),
        rows,
    ]


def _ballot(ballot: Mapping[str, Any]) -> str:
    return f"{ballot['number']} of {ballot['node']}" if ballot["number"] else _EMPTY_CELL


def change(document: Mapping[str, Any]) -> str:
    """One planned change in words."""
    match document.get("action"):
        case "replace":
            return f"replace {document.get('node')} with {document.get('with')}"
        case "weight":
            return f"weight {document.get('node')}: capacity {document.get('capacity')}"
        case "placement":
            return f"placement {_placement(document)}"
        case action:
            capacity = f" with capacity {document['capacity']}" if document.get("capacity") else ""
            return f"{action} {document.get('node')}{capacity}"


def shown(value: object) -> str:
    """A value as the text of a cell: a dash if it is missing, and yes or no for a boolean."""
    if value is None or value == "":
        return _EMPTY_CELL
    if isinstance(value, bool):
        return "yes" if value else "no"
    return str(value)


def size(count: int) -> str:
    """Bytes with a unit: ``1.5 MiB``."""
    if count < 1024:
        return f"{count} B"
    amount = float(count)
    for unit in ("KiB", "MiB", "GiB"):
        amount /= 1024
        if amount < 1023.95:
            return f"{amount:.1f} {unit}"
    return f"{amount / 1024:.1f} TiB"


def ago(now_ms: int, then_ms: int) -> str:
    """The time since ``then_ms`` as text. A future time counts as now, because clocks differ."""
    return f"{duration(max(0, now_ms - then_ms))} ago"


def printable(payload: bytes, kept: str = "") -> str:
    """Bytes as text that is safe for a terminal. Unprintable characters outside ``kept`` are escaped."""
    return "".join(
        letter if letter.isprintable() or letter in kept else letter.encode("unicode_escape").decode()
        for letter in payload.decode(errors="backslashreplace")
    )


def preview(payload: bytes) -> str:
    """The start of a value as one line that is safe for a terminal."""
    # A character of UTF-8 has at most four bytes.
    line = printable(payload[: 4 * _PREVIEW_CHARACTERS])
    return (
        line
        if len(line) <= _PREVIEW_CHARACTERS and len(payload) <= 4 * _PREVIEW_CHARACTERS
        else f"{line[: _PREVIEW_CHARACTERS - 1]}…"
    )


def table(*columns: str, spare: Sequence[str] = ()) -> FittingTable:
    """An empty table in the common style. It drops the ``spare`` columns if it is too wide."""
    return FittingTable(*columns, spare=spare)


def colored(word: str) -> Text:
    """A state in the colour that it has everywhere."""
    return Text(word, style=_STYLES.get(word, ""))


def _staged(changes: Sequence[Mapping[str, Any]]) -> list[RenderableType]:
    return [Text(f"planned: {change(item)}", style="cyan") for item in changes]


def _addresses(node: Mapping[str, Any]) -> str:
    """``127.0.0.1:7379 / 7380 / 7381`` where one host serves all three, as is usual."""
    given = [shown(node.get(name)) for name in ("resp", "http", "peer")]
    hosts = {text.rpartition(":")[0] for text in given}
    if len(hosts) == 1 and "" not in hosts:
        return f"{hosts.pop()}:{' / '.join(text.rpartition(':')[2] for text in given)}"
    return " ".join(given)


def _flat(document: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    for name, value in document.items():
        if isinstance(value, Mapping):
            yield from _flat(value, f"{prefix}{name}.")
        else:
            yield f"{prefix}{name}", value
