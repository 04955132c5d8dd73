"""Chords of Celery, with a worker in this process. The arguments are the server's address, and the number of
parts of each chord. The output is one JSON document.
"""

import json
import sys

import celery
from celery.contrib.testing.worker import start_worker

app = celery.Celery("shop", broker=sys.argv[1], backend=sys.argv[1])
bodies = []


@app.task(name="double")
def double(number):
    return 2 * number


@app.task(name="collect")
def collect(numbers, index):
    bodies.append(index)
    return numbers


def wait_for(index, result):
    """Return the result of a chord. On a timeout, report the chord's progress."""
    try:
        return result.get(timeout=120)
    except celery.exceptions.TimeoutError:
        backend, client = app.backend, app.backend.client
        key = backend.get_key_for_task(result.id)
        state = {
            "queued": client.llen("celery"),
            "unacknowledged": client.hlen("unacked"),
            "parts": len(result.parent),
            "parts stored": client.exists(*(backend.get_key_for_task(part.id) for part in result.parent)),
            "parts counted": client.zcard(backend.get_key_for_group(result.parent.id, ".j")),
            "runs of the body": bodies.count(index),
            "result stored": client.exists(key),
            "subscribers": client.pubsub_numsub(key)[0][1],
        }
        sys.exit(f"chord {index} has timed out: {state}")


# All parts wait in the queue when the worker starts.
results = [
    celery.chord(double.s(number) for number in range(int(parts)))(collect.s(index))
    for index, parts in enumerate(sys.argv[2:])
]
with start_worker(app, pool="threads", concurrency=4, perform_ping_check=False, loglevel="ERROR"):
    collected = [wait_for(index, result) for index, result in enumerate(results)]
print(json.dumps({"version": celery.__version__, "collected": collected, "bodies": sorted(bodies)}))
