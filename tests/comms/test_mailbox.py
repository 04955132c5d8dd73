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
    post = Mailbox()

    def answer(messages):
        for node, frame in messages:
            assert post.outbox.send(node, 144, frame.request, (b"",))

    post.handle(16, answer)
    post.handle(17, lambda messages: 1 / 0)
    post.handle(18, answer)
    arrived = [frames.Frame(kind, number, b"") for number, kind in enumerate((18, 17, 16, 40, 16))]
    post.delivery.inbox.put("b", DATA, arrived)
    (deliver,) = post.soon
    deliver()
    assert post.frames() == [[2, 4, 0]]
    assert post.singly == [("b", DATA, arrived[3])]
    assert "the handler of messages of kind 17 failed" in caplog.text


def test_a_flush_defers_its_messages_to_a_pending_delivery() -> None:
    post = Mailbox()
    post.handle(16, lambda messages: post.outbox.send("b", 144, 2, (b"",)))
    post.delivery.inbox.put("b", DATA, [frames.Frame(16, 2, b"")])
    post.outbox.hold()
    post.outbox.send("b", 16, 1, (b"",))
    post.outbox.flush()
    assert post.frames() == []
    post.delivery.deliver()
    assert post.frames() == [[1, 2]]


def test_a_full_queue_refuses_messages() -> None:
    post = Mailbox(queued=60)
    assert not post.outbox.send("b", 16, 1, (bytes(41),))
    assert post.outbox.send("b", 16, 2, (bytes(40),))
    assert not post.outbox.send("nobody", 16, 3, (b"",))
    assert post.link.counters.refused_full == 1


def test_postponed_messages_share_a_frame_with_those_of_the_scheduled_steps() -> None:
    post = Mailbox()

    def send(request):
        post.outbox.hold()
        post.outbox.send("b", 16, request, (b"",))
        post.outbox.flush()

    post.soon.append(lambda: send(2))
    post.outbox.postpone(post.soon.append)
    send(1)
    # A second postponement does not extend the wait, or steady input could delay messages forever.
    post.soon.append(lambda: send(3))
    post.outbox.postpone(post.soon.append)
    assert post.frames() == []
    for step in post.soon:
        step()
    assert post.frames() == [[1, 2], [3]]


def test_lone_messages_are_answered_at_once_and_still_in_one_frame(caplog) -> None:
    post, steps = Mailbox(), []

    def follow():
        post.outbox.send("b", 17, 2, (b"",))
        raise ZeroDivisionError

    def answer(messages):
        post.outbox.send("b", 144, 1, (b"",))
        post.delivery.after_messages(follow)

    post.handle(16, answer)
    for _ in range(100):
        post.delivery.inbox.put("b", DATA, [frames.Frame(16, 1, b"")])
        steps.append(len(post.soon))
        while post.soon:
            with suppress(ZeroDivisionError):
                post.soon.pop(0)()
    assert post.frames() == [[1, 2]] * 100
    assert steps.count(0) == caplog.text.count("interrupted the handling") > 50


def test_a_failure_among_lone_messages_drops_no_later_step() -> None:
    post, done = Mailbox(), []

    def answer(messages):
        post.delivery.after_messages(lambda: 1 / 0)
        post.delivery.after_messages(lambda: done.append(messages[0][1].request))

    post.handle(16, answer)
    for number in range(100):
        post.delivery.inbox.put("b", DATA, [frames.Frame(16, number, b"")])
        while post.soon:
            with suppress(ZeroDivisionError):
                post.soon.pop(0)()
    assert done == list(range(100))
