"""Regression tests for cases in which a kernel differed from its twin, or from its contract."""

import subprocess
import sys

import pytest

from sadik.kernels.native import segment as native
from sadik.kernels.native import vclock
from sadik.kernels.reference import segment as reference


def test_twins_scan_a_record_that_extends_beyond_the_segment_alike() -> None:
    """Given only the header, the Python twin used to ask for more data, and the native kernel did not."""
    record = native.Codec(bytes(16)).encode(0, 1, bytes(16), b"name", bytes(100))
    scans = [tuple(twin.Codec(bytes(16)).scan(record[:48], 0, 120)) for twin in (native, reference)]
    assert scans[0] == scans[1]


def test_an_empty_clock_is_immutable_too() -> None:
    clock = vclock.VectorClock()
    with pytest.raises(TypeError):
        clock.__init__({"a": 1})


def test_a_reader_that_ran_out_of_memory_raises_and_does_not_crash() -> None:
    script = """
import resource
from sadik.kernels import frames
frame = frames.encode(9, 1, (bytes(300 << 20),))
reader = frames.Reader(1 << 30)
reader.feed(frame[:30])
pages = int(open("/proc/self/statm").read().split()[0])
resource.setrlimit(resource.RLIMIT_AS, (pages * 4096 + (64 << 20),) * 2)
for data in (memoryview(frame)[30:], b"more"):
    try:
        reader.feed(data)
    except Exception as error:
        print(type(error).__name__)
"""
    process = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)
    assert (process.returncode, process.stdout.split()) == (0, ["MemoryError", "ProtocolError"])
