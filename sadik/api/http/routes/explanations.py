"""Builds the JSON response to ``explain=1``, which shows a key's placement and each replica's state.

Ids and timestamps are hexadecimal strings, because many JSON parsers cannot represent a uint64.
"""

from __future__ import annotations

from sadik.api.http.protocol.paths import escape
from sadik.features.consistent.voting import Ballot
from sadik.features.keyspace.messages import KeyExplanation, ReplicaView


def document(explanation: KeyExplanation) -> dict[str, object]:
    """Convert the explanation to JSON. The member "exact" exists only in strongly consistent buckets."""
    result: dict[str, object] = explanation._asdict() | {
        "bucket": escape(explanation.bucket),
        "key": escape(explanation.key),
        "token": f"{explanation.token:016x}",
        "replicas": [_replica(replica) for replica in explanation.replicas],
    }
    del result["exact"]
    if (leadership := explanation.exact) is not None:
        result["exact"] = {
            "owner": leadership.owner or None,
            "ballot": _ballot(leadership.ballot),
            "voters": [[voter.node for voter in voter_set] for voter_set in leadership.voters],
        }
    return result


def _replica(replica: ReplicaView) -> dict[str, object]:
    entries = [
        {"actor": f"{actor:016x}", "stamp": f"{timestamp:016x}"} for actor, timestamp in replica.entries
    ]
    result: dict[str, object] = replica._asdict() | {"entries": entries}
    del result["exact"]
    if (state := replica.exact) is not None:
        result["exact"] = state._asdict() | {
            "promised": _ballot(state.promised),
            "position": {"ballot": _ballot(state.position.ballot), "stamp": f"{state.position.stamp:016x}"},
        }
    return result


def _ballot(ballot: Ballot) -> dict[str, object]:
    return {"number": ballot.number, "node": ballot.node}
