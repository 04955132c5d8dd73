"""A run fails for every error of its program, and says where its tasks wait after a timeout."""

from __future__ import annotations

import asyncio
import gc
import itertools
import logging
import sys
import time
import warnings
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext, suppress

import pytest
from aiohttp import web

from sadik.errors import InvalidRequest, Unavailable
from sadik.node.embedded import open_node
from sadik.sim.programs import SimulationError, simulate
from tests.sim.programs.clusters import simulated


async def watchdog():
    await asyncio.sleep(1)
    raise AssertionError("two leaders")


def failing_future():
    future = asyncio.Future()
    asyncio.get_running_loop().call_later(1, future.set_exception, AssertionError("two leaders"))
    return future


STARTS = {
    "task": lambda: asyncio.create_task(watchdog()),
    "task made without the loop": lambda: asyncio.Task(watchdog()),
    "gather": lambda: asyncio.gather(watchdog(), asyncio.sleep(100)),
    "shield": lambda: asyncio.shield(watchdog()),
    "future": failing_future,
}


@pytest.mark.parametrize("start", STARTS)
@pytest.mark.parametrize("end", ["runs on", "crashes", "collects garbage", "times out"])
def test_an_error_that_is_referenced_and_never_retrieved_fails_the_run(start, end):
    kept = []

    async def service():
        kept.append(STARTS[start]())
        await asyncio.Event().wait()

    async def story(world):
        world.start("shop", service)
        await asyncio.sleep(1000 if end == "times out" else 5)
        if end == "crashes":
            await world.restart("shop")
        elif end == "collects garbage":
            gc.collect(0)

    with pytest.raises(AssertionError, match="two leaders"):
        simulate(story)


def test_cancelling_a_failed_task_does_not_hide_its_error_or_its_time():
    async def story(world):
        task = asyncio.create_task(watchdog())
        await asyncio.sleep(5)
        task.cancel()
        kept.append(task)

    kept = []
    with pytest.raises(AssertionError, match="two leaders") as failure:
        simulate(story)
    assert "after 1.000 s" in failure.value.__notes__[-1]


def test_the_error_of_a_story_names_an_earlier_one_of_a_task():
    async def story(world):
        task = asyncio.create_task(watchdog())
        await asyncio.sleep(5)
        assert not task.done(), "the watchdog has ended"

    with pytest.raises(AssertionError, match="the watchdog has ended") as failure:
        simulate(story)
    assert "after 1.000 s, and nobody awaited it: AssertionError('two leaders')" in failure.value.__notes__[0]


def test_an_error_that_is_retrieved_late_passes():
    async def story(world):
        task = asyncio.create_task(watchdog())
        await asyncio.sleep(5)
        return task.exception()

    assert isinstance(simulate(story), AssertionError)


@simulated
async def test_a_failed_request_of_a_paused_caller_is_not_lost(world, nodes):
    a, b, c = await nodes.form("abc")

    async def caller():
        with suppress(Unavailable):
            await a.get(b"key", timeout_ms=100)

    world.pause([b, c])
    world.start("caller", caller)
    await asyncio.sleep(0.01)
    world.pause("caller")
    await asyncio.sleep(5)


async def with_own_handler():
    asyncio.get_running_loop().set_exception_handler(lambda loop, context: None)
    await asyncio.wait([asyncio.create_task(watchdog())])


async def logging_it():
    try:
        await watchdog()
    except Exception:
        logging.getLogger("a framework").exception("a handler has failed")


@pytest.mark.parametrize("program", [with_own_handler, logging_it])
def test_an_assertion_that_is_only_logged_fails_the_run(program):
    with pytest.raises(AssertionError, match="two leaders"):
        simulate(lambda world: program())


async def cleaning_up():
    try:
        await watchdog()
    finally:
        await asyncio.sleep(100)


async def in_a_group_that_cleans_up():
    async def sibling():
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(100)
        await asyncio.sleep(100)

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(watchdog())
        tasks.create_task(sibling())


async def after_another_error():
    with suppress(ConnectionError):
        await asyncio.gather(asyncio.open_connection("nowhere", 80), watchdog())
    await asyncio.sleep(100)


async def after_another_error_and_collected():
    tasks = [asyncio.create_task(work) for work in (refused(), watchdog())]
    with suppress(ConnectionError):
        await asyncio.gather(*tasks)
    await asyncio.gather(*tasks, return_exceptions=True)


async def shielded_from_a_timeout():
    with suppress(TimeoutError):
        await asyncio.wait_for(asyncio.shield(watchdog()), 0.5)
    await asyncio.sleep(100)


@pytest.mark.parametrize("crashes", [False, True])
@pytest.mark.parametrize(
    "program",
    [
        *(cleaning_up, in_a_group_that_cleans_up, shielded_from_a_timeout),
        *(after_another_error, after_another_error_and_collected),
    ],
)
def test_an_assertion_that_is_delayed_or_dropped_fails_the_run(program, crashes):
    async def story(world):
        world.start("shop", program)
        await asyncio.sleep(5)
        if crashes:
            world.crash("shop")

    with pytest.raises(AssertionError, match="two leaders"):
        simulate(story)


async def failing(error, after_s):
    await asyncio.sleep(after_s)
    raise error


@pytest.mark.parametrize(
    ("later", "is_retrieved", "fails"),
    [
        (ZeroDivisionError, False, True),
        (ZeroDivisionError, True, False),
        (KeyError, False, False),
        (ConnectionResetError, False, False),
    ],
)
def test_an_error_that_gather_drops_fails_the_run_unless_the_program_expects_its_kind(
    later, is_retrieved, fails
):
    async def story(world):
        task = asyncio.create_task(failing(later, 2))
        with suppress(KeyError):
            await asyncio.gather(failing(KeyError, 1), task)
        await asyncio.sleep(5)
        if is_retrieved:
            assert isinstance(task.exception(), later)

    with pytest.raises(later) if fails else nullcontext():
        simulate(story)


def test_an_invalid_request_that_gather_drops_fails_the_run():
    async def down():
        raise ConnectionResetError

    async def story(world):
        async with open_node("a", partitions=16) as node:
            with suppress(ConnectionError):
                await asyncio.gather(down(), node.put(b"key", 5))

    with pytest.raises(InvalidRequest):
        simulate(story)


@pytest.mark.parametrize("error", [ZeroDivisionError, ConnectionResetError])
def test_the_error_of_an_abandoned_shield_fails_the_run_unless_faults_can_cause_it(error):
    async def story(world):
        with suppress(TimeoutError):
            await asyncio.wait_for(asyncio.shield(failing(error, 2)), 1)
        await asyncio.sleep(5)

    with pytest.raises(error) if error is ZeroDivisionError else nullcontext():
        simulate(story)


async def in_finally(error):
    try:
        await failing(error, 1)
    finally:
        await asyncio.sleep(100)


async def in_a_context_manager(error):
    async with AsyncExitStack() as stack:
        stack.push_async_callback(asyncio.sleep, 100)
        await failing(error, 1)


async def in_a_task_group(error):
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(failing(error, 0.5))
        tasks.create_task(in_finally(error))


async def in_except(error):
    try:
        await failing(error, 1)
    except error:
        await asyncio.sleep(100)


async def in_except_that_raises(error):
    try:
        await failing(error, 1)
    except BaseException:
        await asyncio.sleep(100)
        raise


async def in_except_of_another_error(error):
    try:
        await failing(KeyError, 1)
    except KeyError:
        try:
            await failing(error, 1)
        finally:
            await asyncio.sleep(100)


async def in_except_of_a_generator(error):
    @asynccontextmanager
    async def backing_off():
        try:
            yield
        except error:
            await asyncio.sleep(100)

    async with backing_off():
        await failing(error, 1)


PROPAGATING = (
    *(in_finally, in_a_context_manager, in_a_task_group),
    *(in_except_that_raises, in_except_of_another_error),
)


@pytest.mark.parametrize("crashes", [False, True])
@pytest.mark.parametrize("error", [ZeroDivisionError, ConnectionResetError])
@pytest.mark.parametrize("program", [*PROPAGATING, in_except, in_except_of_a_generator])
def test_an_error_that_waits_for_a_cleanup_at_the_end_gives_a_warning(program, error, crashes):
    async def story(world):
        world.start("shop", lambda: program(error))
        await asyncio.sleep(5)
        if crashes:
            world.crash("shop")

    with warnings.catch_warnings(record=True, action="always") as given:
        simulate(story, seed=3)
    texts = [str(warning.message) for warning in given]
    assert len(texts) == (error is ZeroDivisionError and program in PROPAGATING)
    assert all("ZeroDivisionError" in text and "seed=3" in text and __file__ in text for text in texts)


async def poll():
    for _ in itertools.count():
        with suppress(BaseException):
            await asyncio.sleep(1)


async def polling_again():
    while True:
        with suppress(BaseException):
            await poll()


async def polling_in_a_cleanup():
    try:
        await asyncio.sleep(100)
    finally:
        await poll()


async def polling_in_a_generator():
    async def events():
        while True:
            with suppress(BaseException):
                await asyncio.sleep(100)
                yield

    await anext(events())


@pytest.mark.timeout(60, method="thread")
@pytest.mark.parametrize("crashes", [False, True])
@pytest.mark.parametrize("program", [polling_again, polling_in_a_cleanup, polling_in_a_generator])
def test_a_task_that_catches_every_error_ends_with_the_run(program, crashes):
    async def story(world):
        world.start("shop", program)
        await asyncio.sleep(5)
        if crashes:
            world.crash("shop")
        return "done"

    assert simulate(story) == "done"
    gc.collect()


async def refused():
    await asyncio.open_connection("nowhere", 80)


async def gathering():
    await asyncio.gather(refused(), asyncio.sleep(100), return_exceptions=True)


async def waiting():
    await asyncio.wait([asyncio.create_task(refused()), asyncio.create_task(asyncio.sleep(100))])


async def only_holding():
    task = asyncio.create_task(refused())
    await asyncio.sleep(100)
    task.cancel()


@pytest.mark.parametrize("crashes", [False, True])
@pytest.mark.parametrize("program", [gathering, waiting, only_holding])
def test_the_error_of_a_fault_is_excused_only_if_its_program_had_no_chance_to_retrieve_it(program, crashes):
    async def story(world):
        world.start("shop", program)
        await asyncio.sleep(5)
        if crashes:
            world.crash("shop")

    is_lost = program is only_holding and not crashes
    with pytest.raises(ConnectionRefusedError) if is_lost else nullcontext():
        simulate(story)


def test_a_story_may_cancel_all_its_tasks_and_leave_a_busy_one():
    async def busy():
        while True:  # noqa: ASYNC110
            await asyncio.sleep(0)

    async def story(world):
        world.start("shop", asyncio.Event().wait)
        async with world.random_faults():
            assert asyncio.all_tasks() == {asyncio.current_task()}
        return asyncio.create_task(busy())

    assert not simulate(story).done()


def test_a_program_runs_although_the_story_ends_at_once():
    async def program():
        raise KeyError("started")

    async def story(world):
        world.start("shop", program)

    for seed in range(5):
        with pytest.raises(KeyError, match="started"):
            simulate(story, seed=seed)


@pytest.mark.parametrize(
    "end", ["return", "exit", "exit in a task", "exit in a callback", "cancel all tasks"]
)
def test_a_program_that_ends_cancels_only_its_own_tasks(end):
    async def background(name):
        try:
            await asyncio.sleep(100)
        finally:
            ended.append(name)

    async def program():
        task = asyncio.create_task(background("own"))
        await asyncio.sleep(1)
        if end == "exit":
            sys.exit(0)
        if end == "exit in a task":
            try:
                await asyncio.create_task(failing(SystemExit, 1))
            finally:
                await asyncio.wait([task])
        if end == "exit in a callback":
            asyncio.get_running_loop().call_later(1, sys.exit, 0)
            await task
        if end == "cancel all tasks":
            assert asyncio.all_tasks() == {task, asyncio.current_task()}
            task.cancel()

    async def story(world):
        world.start("other", lambda: background("other"))
        world.start("shop", program)
        await asyncio.sleep(5)
        return [*ended]

    ended = []
    assert simulate(story) == ["own"]


@pytest.mark.parametrize("server", ["asyncio", "aiohttp"])
def test_the_handler_of_a_request_may_exit(server):
    async def handle(*request):
        sys.exit(0)

    async def program():
        if server == "asyncio":
            await asyncio.start_server(handle, port=80)
        else:
            await (runner := web.ServerRunner(web.Server(handle))).setup()
            await web.TCPSite(runner, port=80).start()
        await asyncio.Event().wait()

    async def story(world):
        world.start("shop", program)
        await asyncio.sleep(1)
        _, writer = await asyncio.open_connection("shop", 80)
        writer.write(b"GET /quit HTTP/1.0\r\n\r\n")
        await asyncio.sleep(1)
        writer.close()
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection("shop", 80)

    simulate(story)


def test_an_exit_status_other_than_0_fails_the_run():
    async def story(world):
        world.start("shop", lambda: asyncio.gather(failing(SystemExit(3), 1)))
        await asyncio.sleep(5)

    with pytest.raises(SystemExit, match="3"):
        simulate(story)


def test_a_run_file_that_cannot_be_written_is_refused_before_the_run(tmp_path):
    with pytest.raises(FileNotFoundError):
        simulate(pytest.fail, record=tmp_path / "missing" / "run.jsonl")


def test_a_refusal_that_gather_returns_fails_the_run():
    async def blocking():
        time.sleep(0)  # noqa: ASYNC251

    with pytest.raises(SimulationError, match=r"time\.sleep is not possible in a simulation: use `await"):
        simulate(lambda world: asyncio.gather(blocking(), return_exceptions=True))


def test_a_timeout_says_where_the_tasks_wait():
    async def take(lock):
        await lock.acquire()

    async def service():
        async with open_node("shop", partitions=16):
            await take(lock := asyncio.Lock())
            await asyncio.gather(take(lock), take(lock))

    async def story(world):
        world.start("shop", service)
        await asyncio.Event().wait()

    with pytest.raises(SimulationError) as failure:
        simulate(story, timeout_s=10)
    line = take.__code__.co_firstlineno
    assert str(failure.value).splitlines()[1:] == [
        f"  shop: service ({__file__}:{line + 6})",
        f"  shop: take ({__file__}:{line + 1}), 2 tasks",
        f"  the story: story ({__file__}:{line + 10})",
    ]


async def with_node(world, **options):
    async with open_node("a", partitions=16, **options):
        pass


async def in_another_zone(world):
    world.start("a", lambda: with_node(world, zone="nyc"), site="ams")
    await asyncio.sleep(1)


async def calling(world, call):
    world.start("a", asyncio.Event().wait, site="ams")
    call(world)


@pytest.mark.parametrize(
    ("story", "options", "text"),
    [
        (lambda world: with_node(world, memory_max="1GiB"), {}, "memory_max has no effect"),
        (with_node, {"rtt_ms": 200}, "rtt_ms has no effect"),
        (with_node, {"only_faults": ["pause1"]}, "only_faults='pause1' has no effect"),
        (in_another_zone, {}, "zone='nyc' has no effect"),
        (lambda world: calling(world, lambda world: world.set_rtt("ams", "nyk", 5)), {}, "link of 'nyk'"),
        (lambda world: calling(world, lambda world: world.set_link("b", "a", loss=0.1)), {}, "link of 'b'"),
        (lambda world: calling(world, lambda world: world.random_faults()), {}, "use it in `async with`"),
        (lambda world: calling(world, lambda world: world.split("a", "ams")), {}, "two different sides"),
        (lambda world: calling(world, lambda world: world.heal(other="a")), {}, "without a first side"),
        (lambda world: asyncio.start_server(print, port=80, reuse_port=True), {}, "reuse_port has no effect"),
        (lambda world: asyncio.start_server(print, port=80, ssl=True), {}, "ssl has no effect"),
    ],
)
def test_an_argument_without_effect_gives_a_warning(story, options, text):
    with pytest.warns(UserWarning, match=text):
        simulate(story, **options)


@pytest.mark.parametrize("sites", [("ams", "ams"), ("ams", "nyc"), ("nyc", "ams")])
def test_a_name_that_means_a_machine_and_others_at_a_site_gives_a_warning(sites):
    async def story(world):
        for name, site in zip(("ams", "other"), sites, strict=True):
            world.start(name, asyncio.Event().wait, site=site)

    is_ambiguous = sites[1] == "ams"
    with pytest.warns(UserWarning, match="both a machine and a site") if is_ambiguous else nullcontext():
        simulate(story)
