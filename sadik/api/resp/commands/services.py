"""Services of the RESP server for the commands that it runs."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, NamedTuple, Protocol

from sadik.api.resp.session import Session
from sadik.api.resp.values import Reply
from sadik.comms.messages import Packed

if TYPE_CHECKING:
    from sadik.api.logins import Logins
    from sadik.api.resp.instruments import RespInstruments
    from sadik.api.resp.pubsub import PubSub
    from sadik.api.resp.waiting import Waiting
    from sadik.config import RespConfig
    from sadik.ids import NodeId
    from sadik.kernels import members as kernel
    from sadik.node.coordinator.coordinator import Coordinator
    from sadik.node.records import Record
    from sadik.node.rights import User


class Request(NamedTuple):
    """A script to run, by its name."""

    session: Session
    name: bytes
    keys: list[bytes]
    arguments: list[bytes]
    read_only: bool


class Atomic(Packed, array_like=True, frozen=True):
    """The argument of SADIK.EXEC: the text of each watched key's state, and the commands."""

    states: list[tuple[bytes, str]]
    commands: list[list[bytes]]


class Transactions(Protocol):
    """Runs transactions in exact buckets. ``ExactCommands`` explains the method."""

    async def run_transaction(
        self, session: Session, commands: Sequence[list[bytes]], watched: dict[tuple[bytes, ...], object]
    ) -> Reply: ...


class Lists(Protocol):
    """Lists and streams with the changes of a script, or of a group. ``ScriptData`` explains the methods."""

    def whole_of(self, owner: Record, kind: int) -> kernel.Members | None: ...

    def elements_of(self, owner: Record, positions: Sequence[bytes]) -> list[Record]: ...

    def new_element(self, owner: Record, position: bytes) -> Record: ...


class KnownScripts(Protocol):
    """The scripts that a server knows. ``ScriptStore`` explains the methods."""

    def load(self, source: bytes) -> bytes: ...

    def source(self, name: bytes) -> bytes | None: ...

    async def find(self, name: bytes) -> bytes | None: ...

    async def forget(self, *, everywhere: bool) -> None: ...


class ScriptServices(Protocol):
    """Runs scripts. ``Scripts`` explains the members."""

    @property
    def store(self) -> KnownScripts: ...

    async def run(self, request: Request) -> Reply: ...

    async def run_atomic(self, session: Session, key: bytes, atomic: Atomic) -> Reply: ...

    def run_on(self, request: Request, records: Sequence[Record], now_ms: int) -> Reply: ...


class Services(Protocol):
    """The part of a server that commands see; ``RespServer`` explains the members."""

    coordinator: Coordinator
    settings: dict[str, str]
    limits: RespConfig
    underway_ms: int
    instruments: RespInstruments
    logins: Logins
    pubsub: PubSub
    waiting: Waiting

    @property
    def exact(self) -> Transactions: ...

    @property
    def scripts(self) -> ScriptServices: ...

    @property
    def password_required(self) -> bool: ...

    async def execute(self, session: Session, commands: Sequence[list[bytes]]) -> list[Reply]: ...

    async def ask(self, nodes: Iterable[NodeId], *command: bytes) -> dict[NodeId, Reply]: ...

    async def send_part(self, session: Session, data: bytes) -> None: ...

    async def log_in(self, session: Session, name: bytes, password: bytes) -> User | None: ...

    def has_user(self, name: str) -> bool: ...

    def sessions(self) -> list[Session]: ...

    def kill(self, session_id: int) -> None: ...

    def take_together(self, session: Session, commands: Sequence[list[bytes]]) -> None: ...

    def check_quotas(self) -> None: ...

    def information(self) -> dict[str, dict[str, str | int]]: ...

    def keep_alive(self, seconds: int) -> None: ...

    def reset_statistics(self) -> None: ...
