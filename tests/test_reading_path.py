"""The reading path of ARCHITECTURE.md follows real requests. The trace runs on the plain Python sources."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

from sadik.node.quorums.options import RequestOptions
from tests.node.cluster import Cluster, run

ROOT = Path(__file__).resolve().parents[1]


async def traced(request):
    calls = set()
    sys.setprofile(lambda frame, *_: calls.add((frame.f_code.co_filename, frame.f_code.co_name)))
    await request
    sys.setprofile(None)
    return {(file.rpartition("/sadik/")[2], name) for file, name in calls}


async def check():
    path = re.findall(
        r"^\| \d \| `(\S+)` \| `(\w+)` \|", (ROOT / "ARCHITECTURE.md").read_text(), re.MULTILINE
    )
    assert len(path) == 9
    async with Cluster(4) as nodes:
        await nodes.pass_s(1)
        entry = nodes.preference(b"k")[-1]
        call, http, node = nodes.connect(entry).call, nodes.plain(entry), nodes.node(entry)
        assert not {*path} - await traced(call(b"SET", b"k", b"v"))
        for request in (
            call(b"SADIK.PUT", b"k", b"", b"v"),
            call(b"SADIK.PUT", b"k", b"", b"v", b"W", b"3"),
            http.write(b"0", b"k", b"v", context=None, metadata=b"", options=RequestOptions()),
            node.put(b"k", b"v"),
            call(b"SADIK.GET", b"k"),
            call(b"SADIK.GET", b"k", b"R", b"3"),
            http.read(b"0", b"k", RequestOptions()),
            node.get(b"k"),
        ):
            calls = await traced(request)
            assert {path[1], path[4], path[8], ("node/coordinator/context_operations.py", "run")} <= calls
            assert ("commands/execution/loop.py", "start") not in calls


def test_all_interfaces_take_the_reading_path():
    environment = os.environ | {"SADIK_KERNELS": "reference"}
    subprocess.run([sys.executable, "-m", "tests.test_reading_path"], cwd=ROOT, env=environment, check=True)


if __name__ == "__main__":
    run(check())
