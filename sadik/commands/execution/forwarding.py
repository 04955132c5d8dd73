"""Command forwarding: sends commands to the node that the router chose, and runs those from other nodes.

``Executor`` calls ``Forwarding.send``. All commands of a turn for one node travel in one message, with a
``CallsOfClient`` per pipeline. The message also carries the sender's fingerprints of the keys, which may
count as one of the R responses. The receiver runs the commands through its own executor, unless another node
has taken over the key of an update. It answers with one reply value per command (``values.py``). ``NOT_RUN``
as a reply tells the sender to route the command again.

Failures are handled as follows:

- Commands for an unresponsive (silent) node are held back until it responds or is demoted. They have not been
  sent, so their outcome stays known.
- A node may reject writes for local reasons, such as a full disk. If it has applied none of a client's
  writes, the sender tries another replica.
- If the node fails during a read, the sender runs the read itself, or routes it again.

This module is compiled (``forwarding.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Final, Protocol, TypeAlias

from sadik.commands.core.error_replies import checked_reply, is_node_refusal, refusal, reply_of
from sadik.commands.core.job import REPLIES_BYTES, Job, Pipeline, ReplyBudget, Run
from sadik.commands.core.replies import is_reply
from sadik.commands.core.reply_limit import fit_message
from sadik.commands.core.services import Services
from sadik.commands.core.session import Session
from sadik.commands.core.values import (
    NOT_RUN,
    Encoded,
    Failure,
    NotRun,
    Raised,
    Reply,
    WithCalls,
    pack,
    size_of,
    unpack,
)
from sadik.commands.execution.admission import job_of
from sadik.commands.handlers import sadik_commands, transactions, watching
from sadik.commands.handlers.keyspace import dumps
from sadik.comms.failure import decode_failure, encode_failure
from sadik.comms.peers import Answer
from sadik.config import LimitsConfig
from sadik.env.awaiting import result_of
from sadik.env.clock import monotonic_ns
from sadik.errors import ProtocolError, SadikError, Unavailable
from sadik.features.collections.remote_copies import KeyFingerprint, SentFingerprints
from sadik.features.transactions.calls import RETURNS_MAX, CallService, CallsOfClient
from sadik.features.transactions.interface import REPLICA, THIS_NODE
from sadik.ids import NodeId
from sadik.node.coordinator.batches import TICK_MS, TIMEOUT_MS_MAX
from sadik.node.quorums.options import DEFAULT

_NODE_COMMANDS: Final = {row.word.upper(): row for row in (sadik_commands.WRITE, watching.MARK, *dumps.ROWS)}
"""Commands that only nodes send."""
_FINGERPRINTED_KEYS_MAX: Final = 16
"""A command with more keys travels without fingerprints, because a script may read few of its keys."""
_LENGTHY_MS: Final = 600_000
"""The timeout for a forwarded command in many parts. A broken link ends the wait sooner."""
_MESSAGE_BYTES_MIN: Final = 64 << 20
"""Internode connections accept messages of this size, however low the limit on version sets is."""

ReplyCallback: TypeAlias = "Callable[[list[Reply] | Exception], None]"
"""Receives another node's replies, or an error. ``Unavailable`` says if the commands may have run."""


class PipelineRunner(Protocol):
    """The methods of ``Executor`` that run pipelines."""

    def add(self, pipeline: Pipeline, arguments: list[bytes]) -> bool: ...

    def enqueue(self, pipeline: Pipeline) -> None: ...

    def flush(self) -> None: ...

    def resume(self, pipeline: Pipeline) -> None: ...


class ForwardedCommands:
    """Tracks the commands of one forwarded message, and responds once all have their replies.

    Args:
        payload_of: Encodes the replies as the payload for ``answer``.

    Attributes:
        left: The number of unfinished pipelines, plus one until all have been submitted.
    """

    def __init__(self, payload_of: Callable[[list[Job]], bytes], answer: Answer) -> None:
        self.jobs: list[Job] = []
        self.left = 1
        self._payload_of, self._answer = payload_of, answer

    def count(self, pipeline: Pipeline | None) -> None:
        self.left -= 1
        if not self.left:
            try:
                payload = self._payload_of(self.jobs)
            except Exception as failure:  # noqa: BLE001  The sender gets the error.
                self._answer(failure)
            else:
                self._answer(payload)


class Forwarding:
    """Forwards commands to other nodes, and runs the commands that they forward."""

    def __init__(self, server: Services, executor: PipelineRunner, limits: LimitsConfig) -> None:
        self._server = server
        self._services = services = server.node
        self._executor = executor
        self._add_command, self._resume = executor.add, executor.resume
        self._enqueue, self._flush = executor.enqueue, executor.flush
        self._timeout_ms = limits.request_timeout_ms
        self._message_bytes_max = max(2 * limits.set_bytes_max, _MESSAGE_BYTES_MIN)
        self._is_stopped = False
        self.service = CallService(
            services.batches,
            services.peers,
            services.resume_guard,
            run_calls=self._run_calls,
            return_calls=self._return_calls,
        )

    def stop(self) -> None:
        """Ignore the replies to messages still in flight, because their clients are gone."""
        self._is_stopped = True

    # The sender.

    def send(self, node: NodeId, runs: list[Run]) -> None:
        """Forward commands to a node, and resume their pipelines when it has replied."""
        if self._services.peers.is_silent(node):
            self._hold_back(node, runs)
            return
        messages: dict[object, list[Run]] = {}
        for number, run in enumerate(runs):
            job = run[1][0]
            # A message is answered as a whole, so a command with its own timeout travels alone.
            if job.options is not DEFAULT and job.options.timeout_ms is not None:
                kind: object = number
            elif (is_lengthy := _is_lengthy(run[1])) or run[0].returns:
                kind = run[0].returns, is_lengthy, job.options.r, job.options.w
            else:
                kind = None if job.options is DEFAULT else (job.options.r, job.options.w)
            messages.setdefault(kind, []).append(run)
        for part in messages.values():
            self._send(node, part)

    def _hold_back(self, node: NodeId, runs: list[Run]) -> None:
        """Hold commands for an unresponsive node, and reroute them once it responds or routes change."""
        for pipeline, jobs in runs:
            pipeline.deadline_ns = pipeline.deadline_ns or self._services.batches.deadline_ns(jobs[0].options)
            release = partial(self._release, node, pipeline, jobs)
            self._services.takeover.hold(release, pipeline.deadline_ns, node)

    def _release(self, node: NodeId, pipeline: Pipeline, jobs: list[Job]) -> None:
        if self._is_stopped:
            return
        if monotonic_ns(self._services.clock) >= pipeline.deadline_ns > 0:
            pipeline.deadline_ns = 0
            for job in jobs:
                job.finish(refusal(Unavailable(f"node {node} is not responding; nothing was done")))
        self._resume(pipeline)

    def _send(self, node: NodeId, runs: list[Run]) -> None:
        timeout_ms = max(self._timeout_ms, _LENGTHY_MS) if _is_lengthy(runs[0][1]) else self._timeout_ms
        timeout_ms = (
            runs[0][1][0].options.timeout_ms or timeout_ms + self._services.peers.limits.request_extra_ms
        )
        done = partial(
            self._on_replies, node, runs, monotonic_ns(self._services.clock) + timeout_ms * 500_000
        )
        try:
            clients = self._clients_of(runs, timeout_ms)
            self._request(node, clients, timeout_ms, self._fingerprints_of(node, runs), done)
        except Exception as failure:  # noqa: BLE001  A bug must not leave clients without an answer.
            done(failure)

    def _on_replies(
        self, node: NodeId, runs: list[Run], halfway_ns: int, outcome: list[Reply] | Exception
    ) -> None:
        """Handle the response to a message. Commands are retried only in the first half of the timeout."""
        if self._is_stopped:
            return
        if isinstance(outcome, list):
            replies = outcome
        else:
            replies = [reply_of("forwarding commands", outcome)] * sum([len(jobs) for _, jobs in runs])
        self._take_replies(
            node,
            runs,
            replies,
            monotonic_ns(self._services.clock) <= halfway_ns,
            isinstance(outcome, SadikError),
        )

    def _clients_of(self, runs: list[Run], timeout_ms: int) -> list[CallsOfClient]:
        scripts: set[bytes] = set()
        clients, is_lengthy = [], _is_lengthy(runs[0][1])
        for pipeline, jobs in runs:
            session, commands = pipeline.session, []
            for job in jobs:
                commands.append(self._words_of(job, scripts))
            quorums, job = session.quorums, jobs[0]
            if quorums is not None and job.options.r is None:
                # The router may have dropped the connection's R.
                quorums = replace(quorums, r=None)
            left_ms = timeout_ms
            if pipeline.deadline_ns:
                left_ms = max(1, (pipeline.deadline_ns - monotonic_ns(self._services.clock)) // 1_000_000)
            clients.append(
                CallsOfClient(
                    pipeline.bucket,
                    session.protocol,
                    commands,
                    quorums,
                    pipeline.is_part,
                    session.origin,
                    session.is_monitored,
                    pipeline.returns,
                    0 if is_lengthy else min(left_ms, TIMEOUT_MS_MAX),
                )
            )
        return clients

    def _fingerprints_of(self, node: NodeId, runs: list[Run]) -> list[KeyFingerprint]:
        """This node's fingerprints of the keys that the commands read. All runs have the same quorums."""
        services, fingerprints = self._services, []
        by_bucket: dict[bytes, dict[bytes, None]] = {}
        for pipeline, jobs in runs:
            if pipeline.bucket not in by_bucket:
                by_bucket[pipeline.bucket] = {}
            keys = by_bucket[pipeline.bucket]
            for job in jobs:
                if not job.is_blind and len(job.keys) <= _FINGERPRINTED_KEYS_MAX:
                    for key in job.keys:
                        keys[key] = None
        for name, keys in by_bucket.items():
            bucket, job = services.store.bucket(name), runs[0][1][0]
            read = partial(services.replication_of(name).fingerprints_of, bucket, [*keys], job.options, node)
            fingerprints += services.store.cold_reads.attempt(read)
        return fingerprints

    def _take_replies(
        self, node: NodeId, runs: list[Run], replies: list[Reply], may_retry: bool, is_lost: bool
    ) -> None:
        first = 0
        for pipeline, jobs in runs:
            answers, first = replies[first : first + len(jobs)], first + len(jobs)
            for at, job in enumerate(jobs):
                if type(reply := answers[at]) is WithCalls:
                    answers[at], job.calls = reply.value
            job = jobs[0]
            pipeline.returns = min(pipeline.returns + 1, RETURNS_MAX) if answers[0] is NOT_RUN else 0
            may_repeat = may_retry and (type(answers[0]) is Failure or (len(jobs) > 1 and not job.writes))
            if not (may_repeat and self._should_retry(node, pipeline, jobs, answers, is_lost)):
                pipeline.deadline_ns = 0
                for at, job in enumerate(jobs):
                    if answers[at] is not NOT_RUN:
                        pipeline.budget.left -= size_of(answers[at])
                        job.finish(answers[at])
            self._resume(pipeline)

    def _words_of(self, job: Job, scripts: set[bytes]) -> list[bytes]:
        """The arguments to send for a command.

        The receiver may lack a script, so the first EVALSHA of each script in a message becomes an EVAL.

        Args:
            scripts: The SHA-1 digests of the scripts that the message already contains. Updated in place.
        """
        if job.inner is not None:
            return transactions.words_of(
                job, [self._words_of(inner_job, scripts) for inner_job in transactions.step_commands(job)]
            )
        if job.handler is not None:
            raise Unavailable("the key's coordinator changed while the command was running")
        words = [b"SADIK.MARK", job.keys[0]] if job.command is watching.WATCH else job.arguments
        if not (job.command.is_script and job.command.name.startswith("evalsha")) or words[1] in scripts:
            return words
        scripts.add(words[1])
        source = self._server.scripts.source(words[1])
        return (
            words if source is None else [b"EVAL" if job.command.writes else b"EVAL_RO", source, *words[2:]]
        )

    def _should_retry(
        self, node: NodeId, pipeline: Pipeline, jobs: list[Job], replies: Sequence[Reply], is_lost: bool
    ) -> bool:
        """Whether to route a client's commands again, because ``node`` ran none and another node can.

        If ``node`` has applied one write, no other write may be retried, because that would reorder them.
        """
        writes = [(job, reply) for job, reply in zip(jobs, replies, strict=True) if job.writes]
        services = self._services
        replication, routes = services.replication_of(pipeline.bucket), services.batches.routes
        if not writes:
            for job in jobs if is_lost else ():
                if job.inner is not None or job.command.is_script:
                    return False
            # After a link breaks, this node may reach only replicas that lag, so the new routes must decide.
            if is_lost and (replication.is_linearizable or services.peers.is_up(node)):
                for job in jobs:
                    job.need = THIS_NODE
            return is_lost
        if replication.is_linearizable or not all(is_node_refusal(reply) for _, reply in writes):
            return False
        if node in pipeline.refusers:
            # All other replicas are degraded, too.
            return False
        pipeline.refusers += (node,)
        keys = [job.written[0] for job, _ in writes]
        if all(services.routing.replica_for(pipeline.bucket, key, pipeline.refusers) == node for key in keys):
            return False
        if node not in routes.avoided and any(job.need != REPLICA for job, _ in writes):
            # Updates are rerouted once the node has demoted itself, which it does after its own updates end.
            deadline_ns = (
                monotonic_ns(self._services.clock)
                + 2 * TICK_MS * 1_000_000
                + services.peers.limits.extra_ns()
            )
            jobs[0].wait = partial(services.takeover.next_routes, routes, deadline_ns)
        return True

    def _request(
        self,
        node: NodeId,
        clients: list[CallsOfClient],
        timeout_ms: int,
        fingerprints: Sequence[KeyFingerprint],
        done: ReplyCallback,
    ) -> None:
        count = 0
        for client in clients:
            count += len(client.commands)
        self._services.forwarder.forward_calls(
            node, clients, timeout_ms, fingerprints, partial(_unpack, node, count, done)
        )

    async def ask(self, node: NodeId, words: list[bytes], timeout_ms: int, bucket: bytes = b"0") -> Reply:
        """Run a command on a given node and return its reply. Raises the errors of ``ReplyCallback``."""
        timeout_ms += self._services.peers.limits.request_extra_ms
        clients = [CallsOfClient(bucket, 3, [words])]
        replies: list[Reply] = await result_of(partial(self._request, node, clients, timeout_ms, ()))
        return replies[0]

    async def relay(self, node: NodeId, session: Session, words: list[bytes]) -> Reply:
        """Hand a client's multi-step command to another node as a whole. The reply may be ``NOT_RUN``."""
        clients = [CallsOfClient(session.bucket, 3, [words], session.quorums, False, session.origin)]
        replies: list[Reply] = await result_of(partial(self._request, node, clients, _LENGTHY_MS, ()))
        return replies[0]

    # The receiver.

    def _return_calls(
        self, clients: list[CallsOfClient], sent: SentFingerprints | None, answer: Answer
    ) -> None:
        """Answer ``NOT_RUN`` to a message that contains writes. The sender retries for waiting clients."""
        find = self._server.executor.admission.find
        commands = [words for client in clients for words in client.commands]
        rows = [_NODE_COMMANDS.get(words[0]) or find(words) for words in commands if words]
        if any(row and row.writes for row in rows):
            answer(pack([NOT_RUN] * len(commands)))
        else:
            self._run_calls(clients, sent, answer)

    def _run_calls(self, clients: list[CallsOfClient], sent: SentFingerprints | None, answer: Answer) -> None:
        """Run the commands of a forwarded message, and respond with their encoded replies."""
        message = ForwardedCommands(partial(_packed, clients, self._message_bytes_max), answer)
        count, pipelines, sessions = message.count, [], {}
        # The replies must fit into one message. The sender repeats the commands that have not run.
        budget, now_ns = ReplyBudget(REPLIES_BYTES, count), monotonic_ns(self._services.clock)
        for client in clients:
            session_key = client.bucket, client.protocol, client.options, client.origin, client.is_monitored
            if session_key not in sessions:
                sessions[session_key] = Session.of_node(*session_key)
            pipeline = Pipeline(sessions[session_key], budget, count, now_ns)
            pipeline.is_sent, pipeline.is_part, pipeline.sent = True, client.is_part, sent
            pipeline.owner, pipeline.returns = client, client.returns
            if client.left_ms:
                pipeline.deadline_ns = now_ns + client.left_ms * 1_000_000
            pipelines.append(pipeline)
            for words in client.commands:
                self._add(pipeline, words)
            message.jobs += pipeline.jobs
        message.left += len(pipelines)
        for pipeline in pipelines:
            self._enqueue(pipeline)
        # The commands of all messages share their transactions.
        self._services.peers.after_messages(self._flush)
        message.count(None)

    def _add(self, pipeline: Pipeline, words: list[bytes]) -> None:
        if not words:
            raise ProtocolError("a forwarded command is empty")
        if (inner := _NODE_COMMANDS.get(words[0])) is not None and inner.arity_fits(len(words)):
            job = job_of(pipeline.session, inner, words)
            if inner is watching.MARK:
                # The sender may want the mark that a key's earlier coordinator keeps.
                job.need = THIS_NODE
            pipeline.jobs.append(job)
        elif not self._add_command(pipeline, words):
            raise ProtocolError("a forwarded command without keys cannot follow other commands")


def _is_lengthy(jobs: list[Job]) -> bool:
    is_lengthy = False
    for job in jobs:
        is_lengthy |= job.command.is_lengthy
    return is_lengthy


def _unpack(node: NodeId, count: int, done: ReplyCallback, outcome: bytes | Exception) -> None:
    """Decode the response to ``count`` commands, and pass the replies or the error to ``done``."""
    try:
        replies = _replies_in(node, count, outcome) if isinstance(outcome, bytes) else outcome
    except Exception as failure:  # noqa: BLE001  A bug must not leave clients without an answer.
        replies = failure
    done(replies)


def _replies_in(node: NodeId, count: int, payload: bytes) -> list[Reply]:
    try:
        replies = unpack(payload)
        if len(replies) == count:
            return [_checked_and_decoded(node, reply) for reply in replies]
    except ProtocolError:
        pass
    raise Unavailable(
        f"node {node} did not return a valid reply for every forwarded command", maybe_applied=True
    )


def _packed(clients: list[CallsOfClient], bytes_max: int, jobs: list[Job]) -> bytes:
    """Encode the replies for the sender in at most ``bytes_max``. A longer message would be dropped."""
    size = 0
    for job in jobs:
        size += size_of(job.reply)
    if size > bytes_max:
        rest = iter(jobs)
        fit_message([list(islice(rest, len(client.commands))) for client in clients], bytes_max)
    replies = []
    for job in jobs:
        reply = job.reply
        if type(reply) is Failure and job.command is sadik_commands.WRITE and reply.cause is not None:
            reply = Raised(encode_failure(reply.cause))
        elif job.calls is not None and size + len(job.calls) <= bytes_max:
            reply, size = WithCalls([reply, job.calls]), size + len(job.calls)
        replies.append(reply)
    return pack(replies)


def _checked_and_decoded(node: NodeId, reply: Reply) -> Reply:
    """Check and convert a reply that has come from another node."""
    if type(reply) is int or type(reply) is bytes:
        return reply
    if type(reply) is Encoded and is_reply(reply.value):
        return reply
    if type(reply) is WithCalls:
        if len(reply.value) != 2 or type(reply.value[0]) is WithCalls or type(reply.value[1]) is not bytes:
            raise ProtocolError("cannot decode the list of commands that a forwarded script ran")
        return WithCalls([_checked_and_decoded(node, reply.value[0]), bytearray(reply.value[1])])
    if type(reply) is Raised:
        return refusal(decode_failure(reply.value, node))
    return NOT_RUN if type(reply) is NotRun else checked_reply(reply)
