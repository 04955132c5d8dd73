"""Serves READS at a fallback, whose copy of a key includes the version sets that it stores as hints.

``service.py`` uses this instead of ``Store.compare`` if any of the keys may have such a hint.
"""

from __future__ import annotations

import numpy as np

from sadik.kernels import replica, versions
from sadik.node.data.store import Store
from sadik.node.repair.hints.store import HintStore
from sadik.storage.engine import DIGEST_BYTES


def compare_with_hints(
    store: Store, hints: HintStore, digests: bytearray, fingerprints: bytearray
) -> replica.Compared:
    """Compare a coordinator's fingerprints with the local version sets, each merged with its hints.

    If the local record is unreadable, the status is UNREADABLE, and its hint is still returned unless it
    matches the fingerprint. It must not count towards the quorum, because the record may be newer.

    Reads beyond the read limit get that status, too, although nothing is corrupt. The coordinator only leaves
    the reply out of their quorum, and may send a read repair.
    """
    keys = [bytes(digests[at : at + DIGEST_BYTES]) for at in range(0, len(digests), DIGEST_BYTES)]
    expected = np.frombuffer(fingerprints, np.uint64).tolist()
    limit = store.read_bytes_max
    status, sets, lengths = bytearray(), bytearray(), []
    # Each read returns only as many version sets as fit in ``limit``. Those that match are not sent, so the
    # loop continues until the reply itself is full. ``store.sets`` gives None for an unreadable record.
    while len(status) < len(keys) and len(sets) < limit:
        rest = keys[len(status) :]
        stored = store.sets(rest, limit)
        hinted = hints.sets_for(rest[: len(stored)], limit)
        for key, local, hint, fingerprint in zip(rest, stored, hinted, expected[len(status) :], strict=False):
            merged = versions.merge(local or b"", hint)
            is_same = versions.fingerprint(key, merged) == fingerprint
            if local is None:
                status.append(replica.UNREADABLE)
            else:
                status.append(replica.SAME if is_same else replica.DIFFERENT)
            if is_same:
                merged = b""
            sets += merged
            lengths.append(len(merged))
    unread = len(keys) - len(status)
    status += bytes((replica.UNREADABLE,)) * unread
    offsets = np.concatenate(([0], np.cumsum(lengths + [0] * unread, dtype=np.int64)))
    return replica.Compared(status, sets, bytearray(offsets.astype(np.int64).tobytes()))
