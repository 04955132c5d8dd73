"""Logging: repeated lines are rate-limited and counted, and failures of standard error never affect the
node."""

from __future__ import annotations

import json
import logging
import os

import msgspec
import pytest

from sadik.api.audit import audited
from sadik.api.logs import EQUAL_EVENTS_MAX, EVENTS_MAX, INTERVAL_S, LINES_MAX, announce, configure_logging
from sadik.config import LogConfig
from sadik.env import standard_streams
from tests.commands.nodes import serving
from tests.network import in_virtual_time

log = logging.getLogger("sadik.test")


class Output:
    """Standard error of a node, and its clock."""

    def __init__(self) -> None:
        self.text = ""
        self.now_s = 1_700_000_000.0
        self.takes = True

    def tell(self, text: str) -> bool:
        self.text += text if self.takes else ""
        return self.takes

    def lines(self) -> list[str]:
        """The lines written since the last call, without time and level."""
        text, self.text = self.text, ""
        return [line.split(" ", 2)[2].removeprefix("sadik.test ") for line in text.splitlines()]


@pytest.fixture
def output(monkeypatch):
    fake = Output()
    monkeypatch.setattr(standard_streams, "tell", fake.tell)
    make = logging.getLogRecordFactory()

    def record_with_fake_time(*arguments, **named):
        record = make(*arguments, **named)
        record.created = fake.now_s
        return record

    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    logging.setLogRecordFactory(record_with_fake_time)
    configure_logging(LogConfig())
    yield fake
    logging.setLogRecordFactory(make)
    root.handlers[:] = handlers
    root.setLevel(level)


def test_repeated_warning_is_logged_once_per_minute(output):
    """The first line is written at once; later ones carry the number of suppressed lines."""
    for second in range(3600):
        port = 32_768 + 9 * second % 32_768
        log.warning("%s as node %s is not let in: %s", f"127.0.0.1:{port}", "x", "other cluster")
        output.now_s += 1
    first, *others = output.lines()
    assert first == "127.0.0.1:32768 as node x is not let in: other cluster"
    assert len(others) == 3600 / INTERVAL_S - 1
    assert all(line.endswith("other cluster (59 similar lines suppressed)") for line in others)


def test_lines_that_differ_in_more_than_numbers_are_all_logged(output):
    """Lines about one node must not suppress those about another."""
    for count, node in enumerate(["n1", "n2", "n3"] * 3):
        log.warning("node %s at 10.0.0.1:7381, attempt %d: %s", node, count, "cannot be reached")
    assert [line.split()[1] for line in output.lines()] == ["n1", "n2", "n3"]


def test_lines_with_ever_different_text_are_rate_limited_too(output):
    """With names of unknown nodes or digests of records, every line is different."""

    def warn_about(*names: str) -> None:
        for name in names:
            log.warning("node %s sent nonsense", name)

    warn_about(*(f"x{number}" for number in range(10 * LINES_MAX)))
    assert len(output.lines()) == LINES_MAX
    output.now_s += INTERVAL_S
    warn_about("y")
    assert output.lines() == [f"node y sent nonsense ({9 * LINES_MAX} similar lines suppressed)"]


def test_each_change_of_a_flapping_node_is_logged(output):
    """Dropping one of these lines would leave the node's last logged state wrong, so their limit is high."""
    for _ in range(EQUAL_EVENTS_MAX + 5):
        log.info("node n2 is down")
        log.info("node n2 is up")
    assert output.lines() == ["node n2 is down", "node n2 is up"] * EQUAL_EVENTS_MAX


def test_debug_lines_are_never_suppressed(output):
    """An operator who enables them is looking for something."""
    configure_logging(LogConfig(level="debug"))
    for _ in range(3 * LINES_MAX):
        log.debug("x")
    assert len(output.lines()) == 3 * LINES_MAX


def test_different_errors_from_one_call_site_are_logged_separately(output):
    """All failed requests are logged by the same line of code."""
    for error in (ValueError("a"), ValueError("b"), ValueError("a")):
        log.error("GET failed", exc_info=error)
    assert output.lines() == ["GET failed | ValueError: a", "GET failed | ValueError: b"]


def test_clock_that_jumps_back_does_not_silence_the_log(output):
    log.warning("x")
    output.now_s -= 1e6
    log.warning("x")
    assert output.lines() == ["x", "x"]


def test_recent_events_are_kept_whatever_the_log_level(output):
    """The overview shows what happened, even if the log has only warnings."""
    events = configure_logging(LogConfig(level="warning"))
    log.info("node %s is\ndown", "n2")
    log.debug("too much")
    logging.getLogger("another.library").warning("not ours")
    log.warning("x")
    assert output.lines() == ["another.library not ours", "x"]
    assert events.pop() == (1_700_000_000_000, "warning", "x")
    assert [event.text for event in events] == ["node n2 is down"]
    for number in range(2 * EVENTS_MAX):
        log.info("event %s", f"e{number}")
    assert len(events) == EVENTS_MAX


def test_script_log_lines_are_written_but_are_not_events(output):
    events = configure_logging(LogConfig())
    log.warning("a disk is full")
    for number in range(EVENTS_MAX):
        logging.getLogger("sadik.lua").warning("script: line %s", chr(97 + number))
    assert [event.text for event in events] == ["a disk is full"]
    assert len(output.lines()) == 1 + EVENTS_MAX


def test_flapping_node_is_one_event(output):
    """The log has every change; events show the current state, and outages that lasted minutes."""
    events = configure_logging(LogConfig())

    def log_states(*texts: str) -> None:
        for text in texts:
            log.info("node n2 is %s", text, extra={"subject": "n2"})
            log.info("node n3 is %s", text, extra={"subject": "n3"})

    log_states("up", "down", "up")
    assert [event.text for event in events] == ["node n2 is up", "node n3 is up"]
    assert len(output.lines()) == 6
    output.now_s += 60
    log_states("down")
    assert [event.text for event in events][2:] == ["node n2 is down", "node n3 is down"]


def test_json_line_has_the_suppressed_count_as_a_field(output):
    """Text that is not valid UTF-8 is still logged."""
    configure_logging(LogConfig(format="json"))
    for _ in range(2):
        for _ in range(3):
            log.warning("from %s", "\udcff")
        output.now_s += INTERVAL_S
    events = [json.loads(line) for line in output.text.splitlines()]
    assert [event["message"] for event in events] == ["from \\udcff"] * 2
    assert [event.get("left_out") for event in events] == [None, 2]


def test_lines_that_standard_error_did_not_accept_are_counted(output):
    """For example, after a full disk or a blocked terminal."""
    output.takes = False
    for name in "abc":
        log.warning("lost %s", name)
    output.takes = True
    log.warning("kept")
    assert output.lines() == [
        "sadik.logs dropped 3 log lines because standard error was not accepting output",
        "kept",
    ]


def test_log_line_that_cannot_be_formatted_raises_nothing(output, capsys):
    """The node continues, and Python reports where the mistake is."""
    # Without the test runner's own handler.
    configure_logging(LogConfig())
    log.warning("%d", "x")
    assert output.lines() == []
    assert "Logging error" in capsys.readouterr().err


@pytest.fixture
def descriptor(monkeypatch):
    """Replace standard error with a pipe, and yield its read end."""
    reader, writer = os.pipe()
    monkeypatch.setattr(standard_streams, "_DESCRIPTOR", writer)
    yield reader
    for end in (reader, writer):
        try:
            os.close(end)
        except OSError:
            assert end == reader, "closed by the test"


def test_stalled_reader_does_not_block_the_node(descriptor):
    """A write to a full pipe would block forever; once it has drained, lines are written again."""
    line = "x" * 999 + "\n"
    taken = 0
    while standard_streams.tell(line):
        taken += 1
    assert 1 <= taken < 10_000
    while len(os.read(descriptor, 1 << 20)) == 1 << 20:
        pass
    assert standard_streams.tell("y" * 9000)
    assert os.read(descriptor, 1 << 20) == b"y" * 9000


def test_closed_pipe_and_full_disk_raise_no_errors(descriptor, monkeypatch):
    os.close(descriptor)
    assert not standard_streams.tell("x\n")
    with open("/dev/full", "wb", buffering=0) as full:
        monkeypatch.setattr(standard_streams, "_DESCRIPTOR", full.fileno())
        assert not standard_streams.tell("x\n")


CONTROLS = "\x1b[2J\x00\x07\b\t\x7f\x9b\u202e\U000e0001 \r\n\x85\u2028 forged"
NOT_UTF_8 = "\udcff"


@pytest.mark.parametrize("form", ["text", "json"])
def test_no_text_can_emit_control_characters_or_begin_a_line(output, form):
    config, text = LogConfig(format=form), CONTROLS + NOT_UTF_8
    events = configure_logging(config)
    log.warning("node %s sent nonsense", text)
    log.error("a request failed", exc_info=ValueError(text))
    with audited(text, "127.0.0.1:1", f"PUT /v1/buckets/{text}", lambda: {CONTROLS: CONTROLS}):
        pass
    announce(text, config)
    lines = output.text.removesuffix("\n").split("\n")
    assert len(lines) == 4
    assert all(line.isprintable() and "forged" in line for line in lines)
    assert [event.text.isprintable() for event in events] == [True] * 3


def test_json_lines_decode_to_the_original_text(output):
    configure_logging(LogConfig(format="json"))
    log.warning("%s", f"größe {CONTROLS}{NOT_UTF_8}")
    assert "größe" in output.text
    assert msgspec.json.decode(output.text)["message"] == f"größe {CONTROLS}\\udcff"


@in_virtual_time
async def test_script_cannot_write_escape_sequences_to_the_log(output):
    async with serving(1, "plain") as nodes:
        script = "redis.log(redis.LOG_WARNING, ARGV[1])"
        await nodes.caller("n1")("EVAL", script, 0, "größe\x1b[2J\nforged".encode())
    assert "sadik.lua script: größe\\x1b[2J forged" in output.lines()
