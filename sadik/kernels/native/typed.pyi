"""Version sets whose values are more than opaque bytes: counters and heads of collections.

A version set may hold two kinds of values beside strings (kind 0) and tombstones:

* **TOTAL**: the sum of one node's increments in a row, its *series*. Payload: the stamp of the first one
  (u64), the sum (i128, in units of 10**-17). Its actor is named after the node's actor and that stamp, so a
  series is replaced by its own continuation only. A node extends a series for ten days after its last
  increment, and begins another one then.
* **HEAD**: what a key is beside its string: payload floor (u64), created (u64), kind of its elements
  (u8, 0: none); ``expires_at_ms`` is the key's.

How a key's set reads:

* Strings, tombstones and the floors of heads end what began before them, by their stamps: the greatest
  is the *bottom*. Totals and creations that began at or below it are gone, as are the key's elements.
* The expiry is that of the newest string or head; with a collection, of its heads alone. A head that
  only begins a collection says nothing of it, so an EXPIRE that it has not seen counts. Once the expiry has
  passed, it is the bottom itself. If the stamp of its head is greater, that stamp is the bottom, because a
  fast clock may have stamped the key's writes after the expiry.
* Totals above the bottom add up, with the string. A collection wins over both; of two, the later
  creation.

How an element's set reads: its floor is the bottom of its key. The newest string is shown that a
tombstone has not covered: an add that a remove has not seen survives it. Totals count that began after the
newest string or tombstone.

A field of a hash expires with the value that it shows. A new expiry is a HEAD in the field's own set. The
head's metadata is a floor (u64), a reach (u64), and whether the head has a value (u8):

* A head with a value repeats the string as its payload. Its floor is the stamp of that value, and the
  head competes under that stamp. So a concurrent write wins, and so does a tombstone above the reach.
* A head without a value belongs to a counter. Its floor is the field's bottom, and its reach is the beginning
  of the newest series. The newest such head gives the expiry, if no value is shown and that series counts.
* An expiry that has passed is the bottom, or the stamp of its value if that is greater. A series that began
  after both proves that the expiry has passed. So time alone can only end a field, and never changes its
  value.
* A *dead head* has the flag of a tombstone, and stands for a value or head that has expired. Its metadata
  ends with that expiry (u64).
"""

from typing import Final, NamedTuple

from sadik.kernels.buffers import Buffer
from sadik.kernels.native.versions import Value

EXPIRED: Final = 1
"""The kind of a tombstone that replaces an expired value. It hides all that began before that expiry."""
TOTAL: Final = 2
HEAD: Final = 3
FOLD: Final = 0
"""The actor of the folded total, which includes each series that ended at or before its stamp."""
SET: Final = 1
HASH: Final = 2
SORTED: Final = 3
LIST: Final = 4
STREAM: Final = 5

class View(NamedTuple):
    """The visible state of a key or an element.

    Attributes:
        kind: The kind of the collection, or 0 for none.
        expires_at_ms: -1 for never.
        bottom: Values that began at or below this stamp are hidden.
        value: The string that is shown.
        total: Sum of the totals that count, in units of 10**-17; None where there are none.
    """

    kind: int
    expires_at_ms: int
    bottom: int
    value: Value | None
    total: int | None

def is_typed(data: Buffer) -> bool:
    """Whether a set has more than strings and tombstones."""

def look(data: Buffer, floor: int, now_ms: int, element: bool = False) -> View:
    """Read a version set above ``floor``: the bucket's floor, or for an element the bottom of its key."""

def glance(data: bytes, floor: int, now_ms: int, element: bool) -> tuple[int, int, int, int, int, int, bool]:
    """Read a version set like ``look``, but return only numbers.

    Returns:
        The view's kind, expiry and bottom. Then the offsets in ``data`` of its value's metadata, of the
        payload, and of the payload's end; all are 0 without a value. Then whether the view has a total.
    """

def head_payload(floor: int, created: int, kind: int) -> bytes:
    """The payload of a head."""

def created(data: bytes, kind: int) -> int:
    """The latest creation among the heads of one kind; 0 without such a head."""

def may_lapse(data: bytes) -> bool:
    """Whether a head of a key has metadata. Such a head says that all fields may expire before the key."""

def increment(data: Buffer, bottom: int, actor: int, stamp: int, delta: int) -> bytes:
    """``data`` after an increment by ``delta`` units: the actor's series goes on, or begins.

    Raises:
        InvalidRequest: ``stamp`` is not greater than all that the set knows.
        OverflowError: ``delta`` has more than 128 bits.
    """

def is_ahead(data: Buffer, known: Buffer, actor: int, since: int) -> bool:
    """Whether ``data`` is ahead of ``known`` only by writes of this actor, from the stamp ``since`` on."""
