"""The virtual event loop: time, callback order, killed processes, and forbidden calls."""

from __future__ import annotations

import asyncio
import gc
import inspect
import random
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from sadik.sim.runtime.loop import START_S, Process, SimulationError, VirtualLoop, run


def test_time_advances_only_while_the_loop_is_idle() -> None:
    async def scenario() -> float:
        loop = asyncio.get_running_loop()
        await asyncio.sleep(3600)
        assert loop.time() == START_S + 3600
        for _ in range(100):
            await asyncio.sleep(0)
        return loop.time()

    assert run(scenario()) == START_S + 3600


def test_within_a_process_callbacks_run_in_the_order_in_which_they_became_ready() -> None:
    async def scenario() -> list[int]:
        found: list[int] = []
        for number in range(50):
            asyncio.get_running_loop().call_soon(found.append, number)
        await asyncio.sleep(0.1)
        return found

    assert run(scenario()) == list(range(50))


def _turns(seed: int) -> list[str]:
    loop = VirtualLoop(random.Random(seed))

    async def work(found: list[str], name: str) -> None:
        for _ in range(5):
            found.append(name)
            await asyncio.sleep(0)

    async def scenario() -> list[str]:
        found: list[str] = []
        for name in "abc":
            loop.spawn(Process(name), work(found, name))
        await asyncio.sleep(1)
        return found

    return run(scenario(), lambda: loop)


def test_seed_determines_the_order_between_processes() -> None:
    assert _turns(1) == _turns(1)
    assert len({"".join(_turns(seed)) for seed in range(10)}) > 5


def test_killed_process_runs_nothing_more_not_even_its_cleanup() -> None:
    found: list[str] = []
    loop = VirtualLoop()

    async def victim() -> None:
        try:
            loop.call_later(2, found.append, "timer")
            await asyncio.sleep(2)
            found.append("went on")
        finally:
            found.append("cleaned up")

    async def scenario() -> list[str]:
        process = Process("victim")
        loop.spawn(process, victim())
        await asyncio.sleep(1)
        loop.kill(process)
        await asyncio.sleep(10)
        return list(found)

    assert run(scenario(), lambda: loop) == []


def test_a_task_that_is_killed_before_it_starts_leaves_no_unawaited_coroutine() -> None:
    loop, handler = VirtualLoop(), asyncio.sleep(0)

    async def reply(outcome) -> None:
        await outcome

    async def scenario() -> None:
        process = Process("victim")
        loop.spawn(process, reply(handler))
        loop.kill(process)

    run(scenario(), lambda: loop)
    assert inspect.getcoroutinestate(handler) == inspect.CORO_CLOSED


def test_paused_process_runs_overdue_timers_when_it_resumes() -> None:
    loop = VirtualLoop()

    async def sleeper() -> float:
        await asyncio.sleep(2)
        return loop.time()

    async def scenario() -> float:
        process = Process("sleeper")
        task = loop.spawn(process, sleeper())
        await asyncio.sleep(1)
        loop.pause(process)
        await asyncio.sleep(5)
        assert not task.done()
        loop.resume(process)
        return await task

    assert run(scenario(), lambda: loop) == START_S + 6


def test_order_of_task_sets_does_not_depend_on_memory_addresses() -> None:
    async def scenario() -> list[str]:
        tasks = [asyncio.create_task(asyncio.sleep(1), name=str(number)) for number in range(20)]
        done, _ = await asyncio.wait(tasks)
        return [task.get_name() for task in done]

    kept = [object() for _ in range(1000)]
    first = run(scenario())
    del kept[::3]
    assert run(scenario()) == first


def test_deadlock_is_an_error() -> None:
    async def scenario() -> None:
        await asyncio.get_running_loop().create_future()

    with pytest.raises(SimulationError, match="deadlock: all tasks are waiting"):
        run(scenario())


def test_livelock_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sadik.sim.runtime.scheduler.RUNAWAY_TURNS", 1000)

    async def scenario() -> None:
        for _ in range(2000):
            await asyncio.sleep(0)

    with pytest.raises(SimulationError, match="livelock at virtual time"):
        run(scenario())


def test_threads_and_sockets_are_errors() -> None:
    async def threads() -> None:
        await asyncio.to_thread(int)

    async def sockets() -> None:
        asyncio.get_running_loop().add_reader(0, print)

    async def names() -> None:
        await asyncio.get_running_loop().getaddrinfo("localhost", 80)

    async def own_thread() -> None:
        threading.Thread(target=int).start()

    async def own_socket() -> None:
        socket.socket()

    for scenario in (threads, sockets, names, own_thread, own_socket):
        with pytest.raises(SimulationError, match="not possible in a simulation"):
            run(scenario())
    # Outside a simulation, both work as usual.
    socket.socket().close()
    thread = threading.Thread(target=int)
    thread.start()
    thread.join()


def test_undelivered_error_of_a_killed_task_is_not_logged_as_never_retrieved(caplog):
    """The task would have retrieved it, so no code has overlooked it."""

    async def scenario():
        loop, process = asyncio.get_running_loop(), Process("waiter")
        answer = loop.create_future()

        async def wait():
            await answer

        loop.spawn(process, wait())
        await asyncio.sleep(1)
        loop.pause(process)
        answer.set_exception(OSError("no answer"))

    run(scenario())
    gc.collect()
    assert "never retrieved" not in caplog.text


def test_a_simulation_runs_inside_a_running_loop_and_restores_it() -> None:
    """Jupyter runs each cell in a task."""

    async def cell() -> None:
        before = asyncio.get_running_loop(), asyncio.current_task()
        assert run(asyncio.sleep(3600, "done")) == "done"
        with pytest.raises(SimulationError):
            run(asyncio.Event().wait())
        await asyncio.sleep(0)
        assert (asyncio.get_running_loop(), asyncio.current_task()) == before

    asyncio.run(cell())


def test_other_threads_may_open_sockets_during_a_simulation() -> None:
    async def scenario() -> None:
        threads.submit(socket.socket).result().close()

    with ThreadPoolExecutor(1) as threads:
        threads.submit(int).result()
        run(scenario())
