"""The replication of a bucket, as transactions need it: one interface, for quorums and for exact buckets."""
