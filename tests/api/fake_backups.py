"""Fake backup services for HTTP API tests. They raise the fault that is set on the fake administration."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

from sadik.api.http.routes.services import Backups
from sadik.errors import InvalidRequest
from sadik.features.backups.config_restore import RestoredConfig
from sadik.features.backups.relay import BackupRelay
from tests.api.fake_administration import FakeAdministration


class FakeCheckpoints:
    def __init__(self, administration: FakeAdministration) -> None:
        self._fail = administration._fail
        self.released: list[str] = []

    async def begin(self, part: str) -> dict[str, Any]:
        self._fail()
        files = [{"name": f"{part}/0000000001.segment", "bytes": 5}]
        contents = {"BIRTH": "e30="}
        description = {"checkpoint": "c", "path": "/data", "pending": False, "conversions": "0"}
        return description | {"contents": contents, "files": files}

    async def read(self, checkpoint: str, name: str, offset: int) -> bytes:
        self._fail()
        return b"bytes"[offset:]

    def release(self, checkpoint: str) -> None:
        self._fail()
        self.released.append(checkpoint)


class FakeRestoring:
    def __init__(self, administration: FakeAdministration) -> None:
        self._fail = administration._fail

    async def merge(self, packet: bytes, cluster_id: str = "", made_ms: int = 0) -> dict[str, Any]:
        self._fail()
        if packet != b"packet":
            raise InvalidRequest("invalid batch of backup records")
        return {"keys": 1, "live": 1, "hidden": 0, "refused": 0, "reasons": []}


class FakeConfig:
    def __init__(self, administration: FakeAdministration) -> None:
        self._fail = administration._fail

    async def restore(self, users: bytes, settings: bytes, adds_users: bool | None) -> dict[str, Any]:
        self._fail()
        return {name: ["one"] for name in RestoredConfig.__annotations__} | {"obstacle": ""}


class FakeLines:
    def __init__(self, administration: FakeAdministration) -> None:
        self._fail = administration._fail
        self.importer = Mock(upload=lambda bucket, upload_id: self)

    async def delete(self) -> None:
        self._fail()

    async def part(self, bucket: bytes, cursor: int, within: bytes) -> tuple[bytes, int, bytes]:
        return *await self.page(bucket, cursor), b""

    async def page(self, bucket: bytes, cursor: int) -> tuple[bytes, int]:
        self._fail()
        return b'{"bucket":"b","key":"one","value":"v"}\n', 0 if cursor else 5

    def key_order(self, bucket: bytes) -> str:
        return "0123456789abcdef"

    async def write(self, bucket: bytes, body: bytes) -> dict[str, int]:
        self._fail()
        return {"lines": 1, "expired": 0}


def fake_backups(administration: FakeAdministration) -> Backups:
    checkpoints, restoring = FakeCheckpoints(administration), FakeRestoring(administration)
    relay = BackupRelay(Mock(node="n1"), lambda: {"n1"}, checkpoints, restoring)
    lines, config = FakeLines(administration), FakeConfig(administration)
    return Backups(checkpoints, restoring, lines, administration.processes, relay, config)
