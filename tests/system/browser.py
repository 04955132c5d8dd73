"""A headless Chromium, driven over the DevTools protocol: open a page, inspect it, type and press keys.

    with Browser(tmp_path) as browser:
        browser.open("http://127.0.0.1:7380/")
        browser.wait("document.querySelector('.verdict')")

A page's logged errors, uncaught exceptions and policy violations are collected in ``complaints``.
"""

from __future__ import annotations

import asyncio
import base64
import json
import os
import shutil
import subprocess
import time
from pathlib import Path
from types import TracebackType
from typing import Any, Final

import aiohttp

PROGRAMS: Final = ("chromium", "chromium-browser", "google-chrome")
START_TIMEOUT_S: Final = 60.0
WAIT_S: Final = 30.0
_POLL_S: Final = 0.05


def program() -> str | None:
    """A Chromium on PATH, or None."""
    return next(filter(None, map(shutil.which, PROGRAMS)), None)


class Browser:
    """A browser with one tab. Its profile is in ``directory``."""

    def __init__(self, directory: Path) -> None:
        self.complaints: list[str] = []
        self._directory = directory
        self._runner = asyncio.Runner()
        self._last = 0

    def __enter__(self) -> Browser:
        found = program()
        assert found is not None
        options = [
            *("--headless=new", "--remote-debugging-port=0", f"--user-data-dir={self._directory}"),
            *("--no-first-run", "--disable-gpu", "--disable-dev-shm-usage", "--hide-scrollbars"),
            # Load only the test's pages: no update checks, no telemetry.
            *("--disable-background-networking", "--disable-component-update", "--disable-sync"),
            *(["--no-sandbox"] if os.geteuid() == 0 else []),
        ]
        with open(self._directory / "log", "wb") as log:
            self._process = subprocess.Popen([found, *options, "about:blank"], stdout=log, stderr=log)
        try:
            self._runner.run(self._connect(self._port()))
        except BaseException:
            self.__exit__(None, None, None)
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if hasattr(self, "_socket"):
            self._runner.run(self._socket.close())
        if hasattr(self, "_session"):
            self._runner.run(self._session.close())
        self._runner.close()
        self._process.terminate()
        self._process.wait(START_TIMEOUT_S)

    def _port(self) -> int:
        """The port that the browser has chosen; it writes it to a file once it listens."""
        deadline = time.monotonic() + START_TIMEOUT_S
        while time.monotonic() < deadline and self._process.poll() is None:
            try:
                return int((self._directory / "DevToolsActivePort").read_text().split()[0])
            except (OSError, IndexError):
                time.sleep(_POLL_S)
        raise AssertionError(f"no browser: {(self._directory / 'log').read_text(errors='replace')[-2000:]}")

    async def _connect(self, port: int) -> None:
        self._session = aiohttp.ClientSession()
        async with self._session.get(f"http://127.0.0.1:{port}/json/list") as answer:
            tabs = await answer.json(content_type=None)
        address = next(tab["webSocketDebuggerUrl"] for tab in tabs if tab["type"] == "page")
        self._socket = await self._session.ws_connect(address, max_msg_size=0)
        for domain in ("Page", "Runtime", "Log"):
            await self._call(f"{domain}.enable", {})

    async def _call(self, method: str, parameters: dict[str, Any]) -> dict[str, Any]:
        self._last += 1
        await self._socket.send_str(json.dumps({"id": self._last, "method": method, "params": parameters}))
        async with asyncio.timeout(WAIT_S):
            while True:
                message = json.loads((await self._socket.receive()).data)
                if message.get("id") == self._last:
                    assert "error" not in message, f"{method}: {message['error']}"
                    found: dict[str, Any] = message["result"]
                    return found
                self._note(message)

    def _note(self, message: dict[str, Any]) -> None:
        parameters = message.get("params", {})
        match message.get("method"):
            case "Runtime.exceptionThrown":
                details = parameters["exceptionDetails"]
                self.complaints.append(details.get("exception", {}).get("description") or details["text"])
            case "Log.entryAdded" if parameters["entry"]["level"] == "error":
                self.complaints.append(f"{parameters['entry']['text']} {parameters['entry'].get('url', '')}")
            case "Runtime.consoleAPICalled" if parameters["type"] in ("error", "assert"):
                self.complaints.append(str([arg.get("value") for arg in parameters["args"]]))

    def call(self, method: str, **parameters: Any) -> dict[str, Any]:
        """Send a DevTools command, and return its result."""
        return self._runner.run(self._call(method, parameters))

    # Inspecting the page.

    def open(self, address: str) -> None:
        self.call("Page.navigate", url=address)

    def run(self, script: str) -> Any:
        """Evaluate a JavaScript expression, which may be a promise."""
        answer = self.call("Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True)
        details = answer.get("exceptionDetails")
        assert details is None, f"{script}: {details}"
        return answer["result"].get("value")

    def wait(self, condition: str) -> Any:
        """Poll until an expression is truthy, and return its value."""
        deadline = time.monotonic() + WAIT_S
        while not (found := self.run(condition)):
            assert time.monotonic() < deadline, f"{condition}; the page says: {self.text()}"
            time.sleep(_POLL_S)
        return found

    def text(self, selector: str = "body") -> str:
        """The visible text of an element."""
        found: str = self.run(f"document.querySelector({json.dumps(selector)})?.innerText ?? ''")
        return found

    def size(self, width: int, height: int, *, phone: bool = False) -> None:
        self.call(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=height,
            deviceScaleFactor=2 if phone else 1,
            mobile=phone,
        )

    def prefer(self, scheme: str) -> None:
        """Emulate the preferred colour scheme, ``dark`` or ``light``."""
        self.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def screenshot(self, path: Path) -> None:
        """Save a screenshot of the whole page."""
        answer = self.call("Page.captureScreenshot", captureBeyondViewport=True)
        path.write_bytes(base64.b64decode(answer["data"]))

    # Input.

    def type(self, text: str) -> None:
        """Paste text into the element that has the focus."""
        self.call("Input.insertText", text=text)

    def press(self, key: str, code: int) -> None:
        """Press a key, given by its name and key code, such as ``Tab`` and 9."""
        typed = {"text": "\r"} if key == "Enter" else {"text": " "} if key == " " else {}
        for kind in ("keyDown", "keyUp"):
            self.call(
                "Input.dispatchKeyEvent", type=kind, key=key, code=key, windowsVirtualKeyCode=code, **typed
            )
