"""Latency and network partitions between real nodes on one machine, for ``sadik demo --sites``.

All nodes read one file, the ``LinkPlan``. A node that connects to another site relays that connection itself,
and delays the bytes in both directions. So no root privileges are needed.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Annotated, Final

import msgspec

from sadik.decoding import DECODE_ERRORS
from sadik.env.names import HostNames
from sadik.errors import InvalidRequest
from sadik.settings import Address

FAR_MS_MAX: Final = 1500
_POLL_S: Final = 0.05
_CHUNK_BYTES: Final = 1 << 16
_CHUNKS_MAX: Final = 4096


class LinkPlan(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The links between the sites of a demo.

    Attributes:
        far_ms: The round-trip time between any two sites.
        sites: The site of each node, by its internode address.
        cut: The sites that are partitioned from all other sites.
    """

    far_ms: Annotated[int, msgspec.Meta(ge=0, le=FAR_MS_MAX)]
    sites: dict[str, str]
    cut: list[str] = []


def read_plan(path: str) -> LinkPlan:
    """Read the plan from its file. Raises InvalidRequest."""
    try:
        return msgspec.json.decode(Path(path).read_bytes(), type=LinkPlan)
    except (OSError, *DECODE_ERRORS) as error:
        raise InvalidRequest(f"--slow-links {path}: {error}") from None


def write_plan(path: str, plan: LinkPlan) -> None:
    """Replace the plan's file atomically. Raises InvalidRequest."""
    if unknown := sorted(set(plan.cut) - set(plan.sites.values())):
        raise InvalidRequest(f"unknown site {unknown[0]!r}")
    try:
        (draft := Path(f"{path}.{os.getpid()}")).parent.mkdir(parents=True, exist_ok=True)
        draft.write_bytes(msgspec.json.encode(plan))
        draft.replace(path)
    except OSError as error:
        raise InvalidRequest(f"cannot write {path}: {error.strerror}") from None


def cut_sites(path: str | None, sites: list[str]) -> dict[str, object]:
    """Cut some sites off, heal all others, and return the plan. Raises InvalidRequest."""
    if path is None:
        raise InvalidRequest("links can be cut only in a cluster started with `sadik demo --sites`")
    write_plan(path, plan := msgspec.structs.replace(read_plan(path), cut=sorted(set(sites))))
    return msgspec.structs.asdict(plan)


class SlowLinks(HostNames):
    """Connects to the nodes of other sites through a relay."""

    def __init__(self, path: str, site: str) -> None:
        super().__init__()
        self._path, self._site = path, site
        self._plan, self._read_s = read_plan(path), 0.0
        self._relays: set[asyncio.Task[None]] = set()

    async def connect(self, factory: Callable[[], asyncio.BaseProtocol], address: Address) -> None:
        if (site := self._plan.sites.get(str(address), self._site)) == self._site:
            return await super().connect(factory, address)
        await self._until_open(site)
        await asyncio.sleep(self._plan.far_ms / 1000)
        loop = asyncio.get_running_loop()
        with ExitStack() as opened:
            remote_in, remote_out = await asyncio.open_connection(address.host, address.port)
            opened.callback(remote_out.close)
            own, relayed = map(opened.enter_context, socket.socketpair())
            local_in, local_out = await asyncio.open_connection(sock=relayed)
            opened.callback(local_out.close)
            await loop.create_connection(factory, sock=own)
            opened.pop_all()
        for reader, writer in ((local_in, remote_out), (remote_in, local_out)):
            self._relays.add(relay := loop.create_task(self._relay(reader, writer, site)))
            relay.add_done_callback(self._relays.discard)
        return None

    async def _until_open(self, site: str) -> None:
        while True:
            if (now_s := asyncio.get_running_loop().time()) > self._read_s + _POLL_S:
                self._read_s = now_s
                with suppress(InvalidRequest):
                    self._plan = read_plan(self._path)
            if {site, self._site}.isdisjoint(self._plan.cut):
                return
            await asyncio.sleep(_POLL_S)

    async def _relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, site: str) -> None:
        loop = asyncio.get_running_loop()
        in_flight: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(_CHUNKS_MAX)

        async def take() -> None:
            with suppress(OSError):
                while chunk := await reader.read(_CHUNK_BYTES):
                    await in_flight.put((loop.time(), chunk))
            await in_flight.put((loop.time(), b""))

        taking = loop.create_task(take())
        try:
            with suppress(OSError):
                while True:
                    sent_s, chunk = await in_flight.get()
                    await asyncio.sleep(sent_s + self._plan.far_ms / 2000 - loop.time())
                    await self._until_open(site)
                    if not chunk or writer.is_closing():
                        return
                    writer.write(chunk)
                    await writer.drain()
        finally:
            taking.cancel()
            writer.close()
