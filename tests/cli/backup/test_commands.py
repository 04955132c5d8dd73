"""``sadik backup`` and ``verify`` against one scripted node. ``tests/system`` tests real clusters."""

from __future__ import annotations

import base64
import json
import os
import shlex
import subprocess
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest

from sadik.features.backups.checkpoints import DISK_IS_FULL
from tests.backup.scenarios import node_directory
from tests.cli.scripted_node import Answer, RecordedRequest, ScriptedNode, problem

SMALL_FILES = ("MANIFEST", "FORMAT", "BIRTH")
MEMBER = {"node": "n1", "state": "alive"}


class Source:
    """Serves the files of a node through the checkpoint API.

    Attributes:
        path: The data directory that the node reports. By default it is not local, so files are downloaded.
        cut: Each file is truncated to this many bytes.
        held: Checkpoints that were not released.
    """

    def __init__(self, scripted: ScriptedNode, directory: Path, keys: int = 50) -> None:
        self.place = directory
        self.path = "/elsewhere"
        self.cut = 1 << 30
        self.held: set[str] = set()
        node_directory(directory, "n1", range(keys))
        scripted.on("GET", "/v1/status", {"cluster": "c", "cluster_id": "0" * 32})
        scripted.on("GET", "/v1/members", {"members": [{**MEMBER, "http": scripted.address}]})
        scripted.on("GET", "/v1/layout", {"version": 1, "step": "settled", "nodes": [{"node": "n1"}]})
        scripted.answers["POST", "/v1/checkpoints"] = self._begin
        scripted.answers["GET", "/v1/checkpoints"] = self._read
        scripted.answers["DELETE", "/v1/checkpoints"] = self._release

    def _begin(self, asked: RecordedRequest) -> Answer:
        log = asked.json()["of"]
        small = [
            name
            for name in ("BIRTH", *(f"{log}/{file_name}" for file_name in SMALL_FILES))
            if (self.place / name).exists()
        ]
        files = sorted((self.place / log).glob("*.segment"))
        self.held.add(log)
        return Answer(
            document={
                "checkpoint": log,
                "path": self.path,
                "contents": {
                    name: base64.b64encode((self.place / name).read_bytes()).decode() for name in small
                },
                "files": [{"name": f"{log}/{file.name}", "bytes": file.stat().st_size} for file in files],
            }
        )

    def _read(self, asked: RecordedRequest) -> Answer:
        query = {name: value for name, (value,) in parse_qs(urlsplit(asked.path).query).items()}
        offset = int(query["offset"])
        return Answer(body=(self.place / query["file"]).read_bytes()[: self.cut][offset : offset + 1000])

    def _release(self, asked: RecordedRequest) -> Answer:
        self.held.remove(parse_qs(urlsplit(asked.path).query)["checkpoint"][0])
        return Answer(204)


@pytest.fixture
def source(scripted, tmp_path):
    return Source(scripted, tmp_path / "source")


def content(directory):
    return {path.relative_to(directory): path.read_bytes() for path in directory.rglob("*.segment")}


def test_backup_is_an_intact_copy_of_the_files_of_the_node(sadik, source, tmp_path):
    """Hints are checkpointed first, so a hint that is delivered meanwhile is in one of the two
    checkpoints."""
    document = json.loads(sadik("backup", str(tmp_path / "backup"), "--json").out)
    assert content(tmp_path / "backup" / "n1") == content(source.place)
    assert (document["nodes"], document["missing"], source.held) == (["n1"], [], set())
    assert document["bytes"] == document["bytes_copied"] > 0
    result = sadik("verify", str(tmp_path / "backup"))
    assert (result.code, "nothing is damaged" in result.out) == (0, True)


def test_files_on_the_same_disk_are_hard_linked(sadik, source, tmp_path):
    source.path = str(source.place)
    assert json.loads(sadik("backup", str(tmp_path / "one"), "--json").out)["bytes_copied"] == 0
    source.path = "/elsewhere"
    result = sadik("backup", str(tmp_path / "two"), "--since", str(tmp_path / "one"), "--json")
    assert json.loads(result.out)["bytes_copied"] == 0
    assert content(tmp_path / "two" / "n1") == content(source.place)


@pytest.mark.parametrize("refused", ["nothing", "links", "reads"])
def test_backup_on_the_disk_of_a_node_gets_a_warning(sadik, source, tmp_path, monkeypatch, refused):
    """The warning also appears if the files are copied because they belong to another user."""

    def refuse(*arguments):
        raise PermissionError(13, "Permission denied")

    source.path = str(source.place)
    if refused == "links":
        monkeypatch.setattr("os.link", refuse)
    if refused == "reads":
        monkeypatch.setattr("sadik.cli.backup.copier.open", refuse, raising=False)
    result = sadik("backup", str(tmp_path / "one"))
    assert (result.code, f"on the same disk as the data in {source.place}," in result.err) == (0, True)
    assert json.loads(sadik("backup", str(tmp_path / "two"), "--json").out)["same_disk"] == [source.path]


def test_backup_of_another_machine_gets_no_warning(sadik, source, tmp_path):
    """This machine may run another node at the same path, and an earlier backup is not a data directory."""
    node_directory(tmp_path / "other", "n2", range(5))
    source.path = str(tmp_path / "other")
    assert sadik("backup", str(tmp_path / "one")).err == ""
    assert sadik("backup", str(tmp_path / "two"), "--since", str(tmp_path / "one")).err == ""


def test_interrupted_backup_leaves_nothing_behind(sadik, source, tmp_path):
    """A partial backup could later be mistaken for a complete one. The checkpoints are released, too."""
    source.cut = 1500
    result = sadik("backup", str(tmp_path / "backup"))
    assert (result.code, "is truncated after 1500 of" in result.err) == (1, True)
    assert (source.held, (tmp_path / "backup").exists()) == (set(), False)


def test_unreachable_node_is_skipped_only_with_partial(sadik, scripted, source, tmp_path):
    layout = {"version": 1, "step": "settled", "nodes": [{"node": "n1"}, {"node": "n2"}]}
    scripted.on("GET", "/v1/layout", layout)
    result = sadik("backup", str(tmp_path / "backup"))
    assert (result.code, "n2 cannot be reached: --partial" in result.err) == (1, True)
    result = sadik("backup", str(tmp_path / "backup"), "--partial")
    assert (result.code, "lacks data that only n2 may have" in result.err) == (0, True)


def test_node_that_has_just_died_is_treated_as_unreachable(sadik, scripted, source, tmp_path):
    """For half a minute the other nodes only suspect that it is dead."""
    dead = ScriptedNode()
    dead.close()
    members = [{**MEMBER, "http": scripted.address}, {"node": "n2", "state": "suspect", "http": dead.address}]
    scripted.on("GET", "/v1/members", {"members": members})
    layout = {"version": 1, "step": "settled", "nodes": [{"node": "n1"}, {"node": "n2"}]}
    scripted.on("GET", "/v1/layout", layout)
    result = sadik("backup", str(tmp_path / "backup"))
    assert (result.code, "n2 cannot be reached: --partial" in result.err) == (1, True)
    result = sadik("backup", str(tmp_path / "backup"), "--partial")
    assert (result.code, "lacks data that only n2 may have" in result.err) == (0, True)


def test_backup_restarts_if_the_layout_changes_meanwhile(sadik, scripted, source, tmp_path):
    """A key that moved may be in neither node's checkpoint."""
    nodes = [{"node": "n1"}]
    steps = [{"version": 1, "step": step, "nodes": nodes} for step in ("copying", "copying", "settled")]
    scripted.on("GET", "/v1/layout", *steps)
    assert sadik("backup", str(tmp_path / "backup")).code == 0
    assert len([request for request in scripted.asked if request.method == "POST"]) == 4
    assert source.held == set()


def test_non_empty_directory_is_refused(sadik, source, tmp_path):
    result = sadik("backup", str(source.place))
    assert (result.code, "is not empty" in result.err) == (2, True)


def test_verify_reports_damage_and_exits_with_1(sadik, source, tmp_path):
    sadik("backup", str(tmp_path / "backup"))
    path = min((tmp_path / "backup" / "n1" / "log").glob("*.segment"))
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)
    result = sadik("verify", str(tmp_path / "backup"), "--json")
    document = json.loads(result.out)
    assert (result.code, document["sound"]) == (1, False)
    assert any(path.name in damage["path"] for damage in document["damages"])


def flip(path, offset):
    data = bytearray(path.read_bytes())
    data[offset] ^= 1
    path.write_bytes(data)


FLAWS = {
    "record": lambda backup, segment: flip(segment, 1000),
    "second header": lambda backup, segment: flip(segment, 70),
    "footer": lambda backup, segment: flip(segment, -3),
    "truncated": lambda backup, segment: segment.write_bytes(segment.read_bytes()[:900]),
    "missing file": lambda backup, segment: segment.unlink(),
    "manifest": lambda backup, segment: (segment.parent / "MANIFEST").write_bytes(b"x"),
    "incomplete": lambda backup, segment: (backup / "BACKUP").unlink(),
    "record of the backup": lambda backup, segment: (backup / "BACKUP").write_text("{"),
    "another cluster": lambda backup, segment: (backup / "BACKUP").write_text(
        (backup / "BACKUP").read_text().replace("0" * 32, "1" * 32)
    ),
}


@pytest.mark.parametrize("flaw", FLAWS)
def test_incremental_backup_is_intact_even_if_its_base_is_damaged(sadik, source, tmp_path, flaw):
    old, new = tmp_path / "old", tmp_path / "new"
    sadik("backup", str(old))
    FLAWS[flaw](old, min((old / "n1" / "log").glob("*.segment")))
    before = content(old)
    result = sadik("backup", str(new), "--since", str(old))
    assert (result.code, sadik("verify", str(new)).code) == (0, 0)
    assert (content(new / "n1"), content(old)) == (content(source.place), before)
    assert ("has 1 damaged file" in result.err) == (flaw in ("record", "second header", "footer"))


@pytest.mark.parametrize("is_linked", [False, True])
def test_the_backup_of_a_damaged_node_is_kept_but_fails(sadik, source, tmp_path, is_linked):
    source.path = str(source.place) if is_linked else source.path
    flip(segment := min((source.place / "log").glob("*.segment")), 1000)
    result = sadik("backup", str(tmp_path / "backup"))
    assert (result.code, segment.name in result.err, "failed verification" in result.err) == (1, True, True)
    assert ((tmp_path / "backup" / "BACKUP").exists(), source.held) == (True, set())


def test_archive_is_refused_with_advice_to_unpack_it(sadik, tmp_path):
    archive = tmp_path / "monday.tar.gz"
    archive.touch()
    for command in (["verify"], ["restore"], ["backup", str(tmp_path / "new"), "--since"]):
        result = sadik(*command, str(archive))
        assert (result.code, "but a backup is a directory; if it is an archive, unpack" in result.err) == (
            2,
            True,
        )


def test_hard_links_get_a_warning_with_a_command_for_an_independent_copy(sadik, source, tmp_path):
    source.path = str(source.place)
    result = sadik("backup", str(tmp_path / "my backup"))
    assert "chown or chmod of the backup" in result.err
    subprocess.run(shlex.split(result.err.split("`")[1]), check=True)
    copy = tmp_path / "my backup-copy"
    assert {path.stat().st_nlink for path in copy.rglob("*.segment")} == {1}
    assert sadik("verify", str(copy)).code == 0
    document = json.loads(sadik("backup", str(tmp_path / "two"), "--json").out)
    assert document["bytes_shared"] == document["bytes"]


@pytest.mark.parametrize(
    ("failure", "code"), [(OSError(28, "No space left on device"), 1), (KeyboardInterrupt(), 130)]
)
def test_a_complete_copy_is_kept_if_its_verification_fails_to_run(
    sadik, source, tmp_path, monkeypatch, failure, code
):
    def fail(*arguments):
        raise failure

    with monkeypatch.context() as patched:
        patched.setattr("os.symlink", fail)
        result = sadik("backup", str(tmp_path / "backup"))
    assert (result.code, source.held) == (code, set())
    assert code == 130 or ("complete and kept" in result.err and "set TMPDIR" in result.err)
    assert sadik("verify", str(tmp_path / "backup")).code == 0


def fail_requests(scripted, method, fails):
    """Route checkpoint requests through ``fails(number, request)``. If it returns None, the node responds."""
    usual, seen = scripted.answers[method, "/v1/checkpoints"], []

    def answer(request):
        seen.append(request)
        return fails(len(seen), request) or usual(request)

    scripted.answers[method, "/v1/checkpoints"] = answer
    return seen


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_dropped_connections_and_proxy_errors_are_retried(sadik, scripted, source, tmp_path, method):
    """Four failures in a row are more than an ordinary read survives."""
    truncated = Answer(raw=b"HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\nhalf")
    failures = {2: Answer(cut=True), 3: Answer(502), 4: truncated, 5: Answer(504)}
    fail_requests(scripted, method, lambda number, request: failures.get(number))
    result = sadik("backup", str(tmp_path / "backup"))
    assert (result.code, result.err) == (0, "")
    assert content(tmp_path / "backup" / "n1") == content(source.place)


def lost_checkpoint(reason):
    return problem(503, "UNAVAILABLE", f"the checkpoint is no longer available: {reason}")


def test_lost_checkpoint_repeats_only_the_unfinished_file(sadik, scripted, tmp_path, monkeypatch):
    monkeypatch.setattr("sadik.cli.remote.RETRY_S", 0)
    source = Source(scripted, tmp_path / "source", keys=300)
    first, second, *_ = sorted((source.place / "log").glob("*.segment"))
    failures = [lost_checkpoint("it was released, or the node has restarted")]

    def fails(number, request):
        return failures.pop() if failures and f"{second.name}&offset=1000" in request.path else None

    seen = fail_requests(scripted, "GET", fails)
    result = sadik("backup", str(backup := tmp_path / "backup"))
    assert (result.code, "continuing with new checkpoints" in result.err, source.held) == (0, True, set())
    starts = [
        sum(f"log%2F{path.name}&offset=0" in request.path for request in seen) for path in (first, second)
    ]
    assert starts == [1, 2]
    assert (sorted(os.listdir(backup)), content(backup / "n1")) == (["BACKUP", "n1"], content(source.place))
    assert sadik("verify", str(backup)).code == 0


@pytest.mark.parametrize(
    ("reason", "attempts"), [("it was released, or the node has restarted", 3), (DISK_IS_FULL, 1)]
)
def test_backup_restarts_only_a_limited_number_of_times(
    sadik, scripted, source, tmp_path, monkeypatch, reason, attempts
):
    monkeypatch.setattr("sadik.cli.remote.RETRY_S", 0)
    fail_requests(scripted, "GET", lambda number, request: lost_checkpoint(reason))
    result = sadik("backup", str(tmp_path / "backup"))
    assert (result.code, reason in result.err, source.held) == (1, True, set())
    assert sum(request.method == "POST" for request in scripted.asked) == 2 * attempts
    assert not (tmp_path / "backup").exists()


def inflate(path):
    os.truncate(path, 5 << 30)


def replace_by_pipe(path):
    path.unlink()
    os.mkfifo(path)


@pytest.mark.parametrize(
    ("corrupt", "reason"),
    [(inflate, "too large: 5,368,709,120 bytes"), (replace_by_pipe, "regular file")],
)
@pytest.mark.parametrize("pattern", ["BACKUP", "n1/log/MANIFEST", "n1/log/FORMAT", "n1/log/*.segment"])
def test_oversized_or_irregular_file_is_refused_with_its_name(
    sadik, scripted, source, tmp_path, pattern, corrupt, reason
):
    scripted.on("GET", "/v1/buckets", {"buckets": []})
    sadik("backup", str(old := tmp_path / "old"))
    corrupt(path := min(old.glob(pattern)))
    for command in ("verify", "restore", "import"):
        result = sadik(command, str(old))
        text = " ".join((result.out + result.err).split())
        assert (result.code, path.name in text, reason in text) == (1, True, True), text
    assert sadik("backup", str(tmp_path / "new"), "--since", str(old)).code == 0


@pytest.mark.parametrize("name", ["BIRTH", "PROCESSES"])
def test_oversized_metadata_file_of_a_data_directory_is_refused_with_its_name(sadik, source, name):
    (source.place / name).touch()
    inflate(source.place / name)
    result = sadik("verify", str(source.place))
    assert (result.code, f"{name} is too large: 5,368,709,120 bytes" in result.err) == (1, True)
