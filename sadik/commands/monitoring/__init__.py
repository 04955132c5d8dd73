"""Reports on commands: metrics, statistics, MONITOR and keyspace notifications."""
