"""The messages of one turn are delivered together, and their replies are sent together."""

from __future__ import annotations

from contextlib import suppress
from types import SimpleNamespace

from sadik.comms.link import LaneCounters, Link
from sadik.comms.mailbox import MessageDelivery, Outbox
from sadik.comms.messages import DATA, LANES
from sadik.kernels import frames


class Mailbox:
    """An outbox with a link to node "b", and a message delivery."""

    def __init__(self, queued=0):
        self.soon, self.written, self.singly = [], [], []
        self.clock = SimpleNamespace(monotonic_ns=int)
        up = tuple({} for _ in LANES)
        self.outbox = Outbox(up, 1000, 100, self.clock)
        self.delivery = MessageDelivery(
            self.outbox, self.soon.append, lambda *message: self.singly.append(message)
        )
        self.outbox.call_soon, self.outbox.inbox = self.soon.append, self.delivery.inbox
        wire = SimpleNamespace(write=self.written.append, queued_bytes=lambda: queued)
        self.link = Link(None, wire, None, payload_bytes_max=1000, clock=self.clock)
        self.link.set_up(self.delivery.inbox, LaneCounters(), 1)
        self.link.set_congested(True)
        up[DATA]["b"] = self.link

    def handle(self, kind, handler):
        self.delivery.inbox.gather(kind)
        self.delivery.handlers[kind] = handler

    def frames(self):
        return [[frame.request for frame in frames.Reader(1000).feed(data)] for data in self.written]


def test_replies_to_all_kinds_share_one_frame_even_if_a_handler_fails(caplog) -> None:
    box = Mailbox()

    def answer(messages):
        for node, frame in messages:
            assert box.outbox.send(node, 144, frame.request, (b"",))

    box.handle(16, answer)
    box.handle(17, lambda messages: 1 / 0)
    box.handle(18, answer)
    arrived = [frames.Frame(kind, number, b"") for number, kind in enumerate((18, 17, 16, 40, 16))]
    box.delivery.inbox.put("b", DATA, arrived)
    (deliver,) = box.soon
    deliver()
    assert box.frames() == [[2, 4, 0]]
    assert box.singly == [("b", DATA, arrived[3])]
    assert "the handler of messages of kind 17 failed" in caplog.text


def test_a_flush_defers_its_messages_to_a_pending_delivery() -> None:
    box = Mailbox()
    box.handle(16, lambda messages: box.outbox.send("b", 144, 2, (b"",)))
    box.delivery.inbox.put("b", DATA, [frames.Frame(16, 2, b"")])
    box.outbox.hold()
    box.outbox.send("b", 16, 1, (b"",))
    box.outbox.flush()
    assert box.frames() == []
    box.delivery.deliver()
    assert box.frames() == [[1, 2]]


def test_a_full_queue_refuses_messages() -> None:
    box = Mailbox(queued=60)
    assert not box.outbox.send("b", 16, 1, (bytes(41),))
    assert box.outbox.send("b", 16, 2, (bytes(40),))
    assert not box.outbox.send("nobody", 16, 3, (b"",))
    assert box.link.counters.refused_full == 1


def test_postponed_messages_share_a_frame_with_those_of_the_scheduled_steps() -> None:
    box = Mailbox()

    def send(request):
        box.outbox.hold()
        box.outbox.send("b", 16, request, (b"",))
        box.outbox.flush()

    box.soon.append(lambda: send(2))
    box.outbox.postpone(box.soon.append)
    send(1)
    # A second postponement does not extend the wait, or steady input could delay messages forever.
    box.soon.append(lambda: send(3))
    box.outbox.postpone(box.soon.append)
    assert box.frames() == []
    for step in box.soon:
        step()
    assert box.frames() == [[1, 2], [3]]


def test_lone_messages_are_answered_at_once_and_still_in_one_frame(caplog) -> None:
    box, steps = Mailbox(), []

    def follow():
        box.outbox.send("b", 17, 2, (b"",))
        raise ZeroDivisionError

    def answer(messages):
        box.outbox.send("b", 144, 1, (b"",))
        box.delivery.after_messages(follow)

    box.handle(16, answer)
    for _ in range(100):
        box.delivery.inbox.put("b", DATA, [frames.Frame(16, 1, b"")])
        steps.append(len(box.soon))
        while box.soon:
            with suppress(ZeroDivisionError):
                box.soon.pop(0)()
    assert box.frames() == [[1, 2]] * 100
    assert steps.count(0) == caplog.text.count("interrupted the handling") > 50


def test_a_failure_among_lone_messages_drops_no_later_step() -> None:
    box, done = Mailbox(), []

    def answer(messages):
        box.delivery.after_messages(lambda: 1 / 0)
        box.delivery.after_messages(lambda: done.append(messages[0][1].request))

    box.handle(16, answer)
    for number in range(100):
        box.delivery.inbox.put("b", DATA, [frames.Frame(16, number, b"")])
        while box.soon:
            with suppress(ZeroDivisionError):
                box.soon.pop(0)()
    assert done == list(range(100))
