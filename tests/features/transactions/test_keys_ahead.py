"""A key that was read ahead has the record that a single read gives."""

from __future__ import annotations

from sadik.features.collections.remote_copies import RemoteCopies
from sadik.node.quorums.options import DEFAULT
from tests.commands.messages import corrupt_record
from tests.node.cluster import Cluster, run


def test_short_long_missing_repeated_and_unreadable_keys():
    async def scenario():
        async with Cluster(1) as cluster:
            keys, client = [b"{%d}k%d" % (number % 3, number) for number in range(40)], cluster.connect("n1")
            for number, key in enumerate(keys[5:]):
                await client.call(b"SET", key, key * 20 * number)
            keys += keys[:7]
            coordinator = cluster.node("n1")

            def records(is_ahead):
                bucket = coordinator.store.bucket(b"0")
                transaction = coordinator.replication_of(b"0").begin(bucket, DEFAULT, RemoteCopies())
                if is_ahead:
                    transaction.read_ahead(keys)
                key_records = map(transaction.key, [*keys[:10], b"unannounced", *keys[12:]])
                return [
                    (record.digest, record.name, record.encoded, record.readable) for record in key_records
                ]

            corrupt_record(cluster, "n1", records(False)[8][0])
            assert records(True) == records(False)
            assert [index for index, record in enumerate(records(True)) if not record[3]] == [8]

    run(scenario())
