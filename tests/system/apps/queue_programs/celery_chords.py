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
def collect(numbers, place):
    bodies.append(place)
    return numbers


# All parts wait in the queue when the worker starts.
results = [
    celery.chord(double.s(number) for number in range(int(parts)))(collect.s(place))
    for place, parts in enumerate(sys.argv[2:])
]
with start_worker(app, pool="threads", concurrency=4, perform_ping_check=False, loglevel="ERROR"):
    collected = [result.get(timeout=120) for result in results]
print(json.dumps({"version": celery.__version__, "collected": collected, "bodies": sorted(bodies)}))
