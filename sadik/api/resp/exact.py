"""Commands in exact buckets: their replies wait for a majority, and transactions are atomic.

The owner of a partition runs a command like a node without others. ``finish`` holds the reply back until a
majority has confirmed all that the command has seen and written.

MULTI, and each command with several keys, runs like a script if all keys share a partition. So
nothing comes between its reads and its one commit.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import asdict, replace
from typing import Final

from sadik.api.resp.admission import Admitted, Answered
from sadik.api.resp.commands.call import CommandError, Session
from sadik.api.resp.commands.services import Atomic
from sadik.api.resp.error_replies import refusal
from sadik.api.resp.job import Job, Runner
from sadik.api.resp.replies import from_resp
from sadik.api.resp.script_run import SCATTERED
from sadik.api.resp.values import NOT_RUN, Encoded, Failure, Reply
from sadik.comms.messages import encode
from sadik.errors import Unavailable
from sadik.node.coordinator.coordinator import Coordinator
from sadik.node.exact.records import AtHome
from sadik.node.exact.term import outcome_of
from sadik.node.rights import OPERATOR
from sadik.node.vnode import Address

_CROSSES: Final = SCATTERED.split()[0]
_OWN_WAY: Final = ("sadik", "scripting")
"""Groups of commands that are one step already."""
_WATCH_SCATTERED: Final = (
    "CROSSSLOT in an exact bucket, the watched keys and those of the transaction must be in one partition: "
    "give them the same {tag}; nothing was done"
)


class ExactCommands:
    """The steps that commands take only in exact buckets."""

    def __init__(self, coordinator: Coordinator, runner: Runner) -> None:
        self._coordinator = coordinator
        self._records = coordinator.exact_records
        self._runner = runner

    def placed(self, session: Session, item: Admitted) -> Admitted:
        """The command with the options ``AtHome`` if it writes one key, and may read other partitions."""
        command = item.command
        if item.writes and item.options.r == 1:
            # A write must not decide by an old copy, even if its connection asks for fast reads.
            item = item._replace(options=replace(item.options, r=None))
        if not item.writes or len(item.written) != 1 or command.group == "scripting":
            return item
        if not command.count_at and len(self._partitions(session.bucket, item.keys)) == 1:
            return item
        partition = self._records.partition_of(session.bucket, item.written[0])
        return item._replace(options=AtHome(**asdict(item.options), partition=partition), is_barrier=True)

    def _partitions(self, bucket: bytes, keys: Sequence[bytes]) -> set[int]:
        return {0} if len(keys) == 1 else {self._records.partition_of(bucket, key) for key in keys}

    def finish(self, job: Job, reply: Reply, end: Callable[[Job, Reply], None]) -> None:
        """Call ``end`` with the reply once it is confirmed, or with an error."""
        item = job.item
        # A blocking command sees data only through other commands, which are confirmed by themselves.
        sees_data = (item.keys or item.command.count_at) and "blocking" not in item.command.flags
        if reply is NOT_RUN or not sees_data or (item.options.r == 1 and not item.writes):
            end(job, reply)
            return

        def done(error: Unavailable | None) -> None:
            end(job, reply if error is None else refusal(outcome_of(error, wrote=item.writes)))

        deadline_ns = self._coordinator.deadline_ns(item.options)
        self._records.confirm(
            job.session.bucket, item.keys, job.begun_ns, deadline_ns, done, writes=item.writes
        )

    # Transactions.

    async def run_whole(self, job: Job) -> list[Reply]:
        """The one reply of a command with several keys; none if it cannot or need not run as one step."""
        item, command = job.item, job.item.command
        has_several = len(item.keys) > 1 or command.count_at or command.name == "sort"
        if not has_several or "blocking" in command.flags or command.group in _OWN_WAY:
            return []
        if not item.writes and ("readonly" not in command.flags or item.options.r == 1):
            return []
        reply = await self.run_transaction(job.session, [item.arguments], {})
        if isinstance(reply, Encoded):
            return [from_resp(reply.value.removeprefix(b"*1\r\n"))]
        return [] if reply is None else reply if isinstance(reply, list) else [reply]

    async def run_transaction(
        self, session: Session, commands: Sequence[list[bytes]], watched: dict[Address, object]
    ) -> Reply:
        """The reply of EXEC; None if the commands cannot run as one step, and no key is watched.

        Raises:
            CommandError: Keys are watched, and the commands cannot run as one step.
        """
        keys = [key for _, key in watched]
        obstacle = _WATCH_SCATTERED if any(bucket != session.bucket for bucket, _ in watched) else ""
        for words in commands:
            item = self._runner.admit(session, words)
            obstacle = obstacle or _obstacle_of(item)
            keys += [] if not isinstance(item, Admitted) else item.keys
        if not obstacle and len(self._partitions(session.bucket, keys)) == 1:
            states = [(key, repr(state)) for (_, key), state in watched.items()]
            # The user's rights are checked. The owner may be another node, which does not know the user.
            inner = replace(session, user=OPERATOR, is_gone=None)
            words = [b"SADIK.EXEC", keys[0], encode(Atomic(states, list(commands)))]
            (reply,) = await self._runner.run_in_order(inner, [words], parts=True)
            if not (isinstance(reply, Failure) and reply.code == _CROSSES):
                return reply
        if watched:
            raise CommandError(obstacle or _WATCH_SCATTERED)
        return None


def _obstacle_of(item: Admitted | Answered) -> str:
    """The error of a transaction with WATCH if a command cannot be a part of one step; empty if it can."""
    if not isinstance(item, Admitted):
        return f"EXECABORT Transaction discarded because of: {item.value}"
    command = item.command
    if "noscript" in command.flags or (not item.keys and item.is_barrier and command.name != "publish"):
        return f"EXECABORT in an exact bucket, {command.name} cannot be in a transaction with WATCH"
    return ""
