"""Tasks and a worker of Celery, for test_sentinel.py. The arguments are the password and the ports."""

import sys
import time
from contextlib import suppress

import celery
import kombu
import redis
from celery.contrib.testing.worker import start_worker

password, *ports = sys.argv[1:]
nodes = ";".join(f"sentinel://:{password}@127.0.0.1:{port}" for port in ports)
options = {
    "master_name": "mymaster",
    "socket_timeout": 2,
    "health_check_interval": 1,
    "sentinel_kwargs": {"password": password, "socket_timeout": 1},
}
app = celery.Celery("shop", broker=nodes, backend=nodes)
app.conf.broker_transport_options = app.conf.result_backend_transport_options = options
app.conf.redis_socket_timeout = 2
app.conf.broker_channel_error_retry = True
output = sys.stdout


@app.task(name="write")
def write(text):
    app.backend.client.set(f"celery:{text}", "done")


def is_done(text):
    """Send a task, and poll until it finishes. ``get`` would wait for a message from a paused node."""
    deadline_s = time.monotonic() + 3
    with suppress(redis.RedisError, kombu.exceptions.OperationalError):
        result = write.delay(text)
        while not result.ready() and time.monotonic() < deadline_s:
            time.sleep(0.05)
        return result.successful()
    return False


with start_worker(app, pool="threads", concurrency=2, perform_ping_check=False, loglevel="CRITICAL"):
    for line in sys.stdin:
        while not is_done(line.strip()):
            time.sleep(0.05)
        print(line.strip(), file=output, flush=True)
