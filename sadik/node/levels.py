"""The feature level (``comms/messages.py``) that introduced each capability."""

from __future__ import annotations

from typing import Final

FORWARDED_UPDATES: Final = 3
"""Also CALLS, slots, lists and strongly consistent buckets."""
TRANSACTIONS: Final = 4
PAUSES: Final = 5
"""Also ``together``, ``updates=one`` and dumps."""
RESOLVERS: Final = 6
CACHES: Final = 7
CONSUMER_GROUPS: Final = 8
FIELD_EXPIRY: Final = 8
NOTICES: Final = 8
TRANSFERS: Final = 8
EVICTION_POLICIES: Final = 9
GENERATIONS: Final = 9
MESSAGE_ORDER: Final = 9
SHARED_LEADERS: Final = 9
EXCLUSIONS: Final = 9
ENTRIES: Final = 9
HOMES: Final = 10
ABSENCES: Final = 10
"""Proofs and changes of buckets without the absent members."""
