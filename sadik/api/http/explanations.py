"""The answer to ``explain=1``.

Ids and stamps are hexadecimal text, because uint64 exceeds the numbers of many JSON readers.
"""

from __future__ import annotations

from sadik.api.http.paths import escape
from sadik.features.consistent.voting import Ballot
from sadik.features.keyspace.messages import KeyExplanation, ReplicaView


def document(explanation: KeyExplanation) -> dict[str, object]:
    """The explanation as JSON. Only the keys of exact buckets have the member ``exact``."""
    found: dict[str, object] = explanation._asdict() | {
        "bucket": escape(explanation.bucket),
        "key": escape(explanation.key),
        "token": f"{explanation.token:016x}",
        "replicas": [_replica(one) for one in explanation.replicas],
    }
    del found["exact"]
    if (ownership := explanation.exact) is not None:
        found["exact"] = {
            "owner": ownership.owner or None,
            "ballot": _ballot(ownership.ballot),
            "voters": [[voter.node for voter in one] for one in ownership.voters],
        }
    return found


def _replica(replica: ReplicaView) -> dict[str, object]:
    entries = [{"actor": f"{actor:016x}", "stamp": f"{stamp:016x}"} for actor, stamp in replica.entries]
    found: dict[str, object] = replica._asdict() | {"entries": entries}
    del found["exact"]
    if (state := replica.exact) is not None:
        found["exact"] = state._asdict() | {
            "promised": _ballot(state.promised),
            "position": {"ballot": _ballot(state.position.ballot), "stamp": f"{state.position.stamp:016x}"},
        }
    return found


def _ballot(ballot: Ballot) -> dict[str, object]:
    return {"number": ballot.number, "node": ballot.node}
