"""A writer with redis-py, for test_sentinel.py. The arguments are the password and the ports of the nodes."""

import sys
import time

import redis

password, *ports = sys.argv[1:]
options = {"password": password, "socket_timeout": 1}
sentinel = redis.Sentinel([("127.0.0.1", int(port)) for port in ports], sentinel_kwargs=options, **options)
client = sentinel.master_for("mymaster")

for line in sys.stdin:
    while True:
        try:
            client.set(f"redis-py:{line.strip()}", "done")
            break
        except redis.RedisError:
            time.sleep(0.05)
    print(line.strip(), flush=True)
