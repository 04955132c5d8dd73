"""Synchronous notifications from a service to the services that depend on it."""

from __future__ import annotations

from collections.abc import Callable


class Listeners[**Arguments]:
    """The subscribers of one event. A call notifies them in the order in which they subscribed."""

    def __init__(self) -> None:
        self._listeners: list[Callable[Arguments, object]] = []

    def subscribe(self, listener: Callable[Arguments, object]) -> None:
        self._listeners.append(listener)

    def __call__(self, *args: Arguments.args, **kwargs: Arguments.kwargs) -> None:
        for listener in self._listeners:
            listener(*args, **kwargs)
