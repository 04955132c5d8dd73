"""Answers the reads of other coordinators at a fallback, which keeps version sets as hints."""

from __future__ import annotations

import numpy as np

from sadik.kernels import replica, versions
from sadik.node.data.store import Store
from sadik.node.repair.hints import HintStore
from sadik.storage.engine import DIGEST_BYTES


def compare_with_hints(
    store: Store, hints: HintStore, digests: bytearray, fingerprints: bytearray
) -> replica.Compared:
    """Compare with the merge of the stored sets and those that this node keeps for others.

    A hint beside an unreadable record is sent, but is no vote, because the record may be newer. Reads
    beyond the read limit get the status UNREADABLE, too.
    """
    keys = [bytes(digests[at : at + DIGEST_BYTES]) for at in range(0, len(digests), DIGEST_BYTES)]
    theirs = np.frombuffer(fingerprints, np.uint64).tolist()
    limit = store.read_bytes_max
    status, sets, lengths = bytearray(), bytearray(), []
    while len(status) < len(keys) and len(sets) < limit:
        rest = keys[len(status) :]
        stored = store.sets(rest, limit)
        hinted = hints.sets_for(rest[: len(stored)], limit)
        for key, mine, kept, wanted in zip(rest, stored, hinted, theirs[len(status) :], strict=False):
            held = versions.merge(mine or b"", kept)
            is_same = versions.fingerprint(key, held) == wanted
            if mine is None:
                status.append(replica.UNREADABLE)
            else:
                status.append(replica.SAME if is_same else replica.DIFFERENT)
            if is_same:
                held = b""
            sets += held
            lengths.append(len(held))
    left = len(keys) - len(status)
    status += bytes((replica.UNREADABLE,)) * left
    offsets = np.concatenate(([0], np.cumsum(lengths + [0] * left, dtype=np.int64)))
    return replica.Compared(status, sets, bytearray(offsets.astype(np.int64).tobytes()))
