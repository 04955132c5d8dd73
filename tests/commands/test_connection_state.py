"""Commands that depend on a connection's state fail if the command that sets it has failed."""

import pytest

from sadik.api.resp.commands.table import COMMANDS
from sadik.commands.core.session import Session
from sadik.commands.core.values import Failure
from sadik.commands.execution.admission import note_outcome
from sadik.errors import Overloaded
from tests.commands.nodes import BUCKETS, OK, Error, serving
from tests.node.cluster import run

TRANSACTION = [["MULTI"], ["SET", "k", "v"], ["EXEC"]]
ABORTED = Error("EXECABORT Transaction discarded because of previous errors.")


@pytest.mark.parametrize("bucket", BUCKETS)
def test_exec_aborts_after_a_failed_watch_until_the_watches_are_cleared(bucket):
    watches = [["WATCH", *keys] for keys in (["k"], ["k", "l"], [bytes(65536)], range(1025))]
    follow_ups = [([], ABORTED), ([["UNWATCH"]], [OK]), ([["RESET"]], [OK]), ([["MULTI"], ["DISCARD"]], [OK])]

    async def scenario():
        async with serving(3, bucket) as nodes:
            await nodes.cut_off("n1")
            clients = []
            for watch in watches:
                for follow_up, expected in follow_ups:
                    clients.append((client := nodes.caller("n1"), expected))
                    assert isinstance((await client.pipeline([watch, *follow_up]))[0], Error)
            await nodes.rest()
            for client, expected in clients:
                await client("DEL", "k")
                assert (await client.pipeline([["WATCH", "k"], *TRANSACTION]))[-1] == expected
                assert await client("EXISTS", "k") == (expected != ABORTED)
                assert (await client.pipeline(TRANSACTION))[-1] == [OK]

    run(scenario())


@pytest.mark.parametrize(
    ("failing", "unrelated", "remedy"),
    [
        (["SADIK.USE", ""], ["SADIK.QUORUM"], ["SELECT", 0]),
        (["SADIK.USE"], ["SELECT", "x"], ["SADIK.USE", "0"]),
        (["SADIK.QUORUM", "W", "x"], ["SELECT", 0], ["SADIK.QUORUM"]),
        (["SADIK.QUORUM", "W"], ["PING"], ["RESET"]),
    ],
)
def test_no_data_command_runs_with_the_wrong_bucket_or_quorums(failing, unrelated, remedy):
    async def scenario():
        async with serving(1, "plain") as nodes:
            client = nodes.caller("n1")
            await client(*failing)
            assert f"{failing[0]} failed" in (await client("SET", "k", "v")).text
            assert (await client.pipeline([unrelated, *TRANSACTION]))[-1] == ABORTED
            await client.pipeline([remedy, ["MULTI"], failing, ["SET", "k", "v"], ["EXEC"]])
            assert (await client.pipeline([remedy, ["GET", "k"]]))[-1] is None

    run(scenario())


@pytest.mark.parametrize("login", [["AUTH"], ["HELLO", 2, "AUTH"]])
def test_a_login_refused_for_overload_ends_the_previous_login(login):
    async def overloaded(*_):
        raise Overloaded("too many concurrent login attempts")

    async def scenario():
        async with serving(1, "plain") as nodes:
            nodes.server("n1").log_in = overloaded
            replies = await nodes.caller("n1").pipeline([[*login, "ann~shop", "secret"], ["SET", "k", "v"]])
            assert [reply.text.split()[0] for reply in replies] == ["BUSY", "NOAUTH"]

    run(scenario())


@pytest.mark.parametrize("code", ["ERR", "NOAUTH", "NOPERM", "LOADING", "UNAVAILABLE", "LIMIT"])
def test_errors_that_redis_also_returns_leave_a_connection_usable(code):
    session = Session(1, "", "", 0, True)
    for command in (COMMANDS[b"select"], COMMANDS[b"client"].by_word[b"tracking"], COMMANDS[b"info"]):
        note_outcome(session, command, Failure(f"{code} text"))
    assert len(session.failed_settings) == (0 if code in ("ERR", "NOAUTH", "NOPERM") else 2)
