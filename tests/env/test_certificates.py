"""Certificate files as people write them: they load, or the error names the file and the problem."""

from __future__ import annotations

import errno
import logging
import os
import re
import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

import pytest
from cryptography.hazmat.primitives import serialization
from hypothesis import given
from hypothesis import strategies as st

from sadik.env.certificates import Certificates, client_context
from sadik.errors import InvalidRequest
from tests.certificates import CLIENT, SERVER, Authority, Files


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


def load(files: Files, authority: Authority) -> Certificates:
    return Certificates(files.cert, files.key, authority.files.cert, "no")


def rewrite(path: str, change: Callable[[bytes], bytes]) -> None:
    Path(path).write_bytes(change(Path(path).read_bytes()))


@pytest.mark.parametrize(
    "change",
    [
        lambda text: text.replace(b"\n", b"\r\n"),
        lambda text: b"subject=CN = db1\nissuer=CN = ca\n\n" + text,
        lambda text: text.rstrip(b"\n"),
        lambda text: text + b"\n\n  \n",
    ],
    ids=["CRLF", "words in front", "no line end", "blank lines"],
)
def test_harmless_changes_by_editors_and_tools_are_accepted(authority: Authority, change) -> None:
    files = authority.issue()
    for path in (files.cert, files.key, authority.files.cert):
        rewrite(path, change)
    assert load(files, authority).contexts.dialling.check_hostname


def test_key_may_follow_its_certificate_in_the_same_file(authority: Authority) -> None:
    """Some proxies require this layout."""
    files = authority.issue()
    rewrite(files.cert, lambda text: text + Path(files.key).read_bytes())
    assert Certificates(files.cert, None, authority.files.cert, "no")


def test_self_signed_certificate_is_its_own_ca(authority: Authority) -> None:
    """This is the quickest way to set up TLS on a node."""
    assert load(authority.files, authority)


def test_chain_with_an_intermediate_ca(authority: Authority, tmp_path: Path) -> None:
    """The intermediate certificate must follow the node's in the file."""
    intermediate = Authority(tmp_path, "middle", authority)
    files = intermediate.issue()
    with pytest.raises(InvalidRequest, match=r"node\.pem does not chain to a CA in .*ca\.pem.*same file"):
        load(files, authority)
    leaf_pem = Path(files.cert).read_bytes()
    intermediate_pem = Path(intermediate.files.cert).read_bytes()
    Path(files.cert).write_bytes(leaf_pem + intermediate_pem)
    assert load(files, authority)
    Path(files.cert).write_bytes(intermediate_pem + leaf_pem)
    with pytest.raises(InvalidRequest, match="does not belong to the first certificate"):
        load(files, authority)


def test_trusting_only_the_issuing_ca_is_enough(authority: Authority, tmp_path: Path) -> None:
    """Nodes and clients then trust only that CA, and not the other CAs under its root."""
    intermediate, sibling = (
        Authority(tmp_path, name, authority, days=(-1, 0.5)) for name in ("middle", "beside")
    )
    files = intermediate.issue()
    certificates = load(files, intermediate)
    assert certificates.expires_s == pytest.approx(time.time() + 43_200, abs=600)
    shake_hands(client_context(intermediate.files.cert), certificates.contexts.clients)
    stranger = sibling.issue("stranger")
    rewrite(stranger.cert, lambda text: text + Path(sibling.files.cert).read_bytes())
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(
            client_context(intermediate.files.cert, stranger.cert, stranger.key), certificates.contexts.nodes
        )
    with pytest.raises(InvalidRequest, match="does not chain to a CA"):
        load(stranger, intermediate)
    rewrite(files.cert, lambda text: text + Path(intermediate.files.cert).read_bytes())
    assert load(files, intermediate)


def shake_hands(client: ssl.SSLContext, server: ssl.SSLContext) -> None:
    here, there = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = client.wrap_bio(here, there, server_hostname="localhost"), server.wrap_bio(there, here, True)
    for side in sides * 3:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    assert all(side.version() for side in sides)


@pytest.mark.parametrize("joined", ["chain", "CAs", "key behind", "key in front", "words behind"])
def test_files_concatenated_without_a_newline_are_reported(
    authority: Authority, tmp_path: Path, joined: str
) -> None:
    files, ca = authority.issue(), authority.files.cert
    own, key, other = (Path(name).read_bytes() for name in (files.cert, files.key, ca))
    path, first, second = {
        "chain": (files.cert, own, other),
        "CAs": (ca, Path(Authority(tmp_path, "old").files.cert).read_bytes(), other),
        "key behind": (files.cert, own, key),
        "key in front": (files.cert, key, own),
        "words behind": (ca, other, b"subject=CN = ca\n" + other),
    }[joined]
    Path(path).write_bytes(first.rstrip() + second)
    message = f"Line {len(first.splitlines())} of {re.escape(path)} .* concatenated without a newline"
    with pytest.raises(InvalidRequest, match=message):
        Certificates(files.cert, None if "key" in joined else files.key, ca, "no")
    with pytest.raises(InvalidRequest, match=message):
        client_context(ca, files.cert, None if "key" in joined else files.key)


def with_passphrase(text: bytes) -> bytes:
    key = serialization.load_pem_private_key(text, None)
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.BestAvailableEncryption(b"secret"),
    )


@pytest.mark.parametrize(
    ("which", "change", "message"),
    [
        ("cert", lambda text: b"\xef\xbb\xbf" + text, r"node\.pem begins with a byte order mark"),
        ("key", lambda text: text.decode().encode("utf-16"), r"node\.key begins with a byte order mark"),
        ("key", with_passphrase, r"node\.key has a key with a passphrase"),
        ("cert", lambda text: b"", r"node\.pem has no PEM certificate"),
        ("key", lambda text: b"", r"node\.key has no PEM private key"),
        ("cert", lambda text: text.replace(b"\n", b"\\n"), r"node\.pem has no PEM certificate"),
        ("cert", lambda text: text[:300] + text[400:], r"node\.pem.* is damaged"),
        ("key", lambda text: text[:60] + text[80:], r"node\.key is damaged"),
        ("ca", lambda text: text[:300] + text[400:], r"ca\.pem is damaged"),
        ("ca", lambda text: text.replace(b"\n", b"\\n"), r"Line 1 of .*ca\.pem .* written as \\n"),
        ("ca", lambda text: b"  " + text.replace(b"\n", b"\n  "), r"Line 1 of .*ca\.pem has spaces"),
        ("key", lambda text: b"# key" + text, r"Line 1 of .*node\.key has spaces or other text"),
        ("cert", lambda text: ssl.PEM_cert_to_DER_cert(text.decode()), r"node\.pem is binary"),
        ("ca", lambda text: b"no PEM", r"ca\.pem has no PEM certificate"),
    ],
)
def test_error_names_the_unusable_file_and_its_problem(
    authority: Authority, which: str, change, message: str
) -> None:
    files = authority.issue()
    path = authority.files.cert if which == "ca" else getattr(files, which)
    rewrite(path, change)
    with pytest.raises(InvalidRequest, match=message):
        load(files, authority)


def test_mixed_up_files_are_reported(authority: Authority, tmp_path: Path) -> None:
    """Each file is valid by itself."""
    first, other = authority.issue("one"), authority.issue("other")
    with pytest.raises(InvalidRequest, match=r"one\.key has no PEM certificate; .* swapped"):
        load(Files(first.key, first.cert), authority)
    with pytest.raises(InvalidRequest, match=r"the key in .*other\.key does not belong to .*one\.pem"):
        load(Files(first.cert, other.key), authority)
    with pytest.raises(InvalidRequest, match=r"one\.pem has no PEM private key"):
        load(Files(first.cert, first.cert), authority)
    with pytest.raises(InvalidRequest, match=r"one\.pem does not chain to a CA in .*stranger\.pem"):
        load(first, Authority(tmp_path, "stranger"))
    with pytest.raises(InvalidRequest, match=r"cannot read .*gone\.pem: No such file"):
        load(Files(str(tmp_path / "gone.pem"), first.key), authority)
    with pytest.raises(InvalidRequest, match=r"cannot read .*: Is a directory"):
        load(Files(str(tmp_path), first.key), authority)


def test_expired_or_single_usage_certificate_is_refused(authority: Authority) -> None:
    """It is better to fail at startup than at the first connection."""
    with pytest.raises(InvalidRequest, match="certificate has expired"):
        load(authority.issue(days=(-3, -1)), authority)
    for usage in (SERVER, CLIENT):
        with pytest.raises(InvalidRequest, match="serverAuth and clientAuth"):
            load(authority.issue(usages=[usage]), authority)


def test_node_starts_with_a_certificate_that_is_not_yet_valid(
    authority: Authority, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Its clock may be behind. Connections still check the validity period, and any other fault fails the
    start."""
    files = authority.issue(days=(1, 3))
    certificates = load(files, authority)
    assert "certificate is not yet valid" in caplog.text
    assert all(not context.verify_flags & 0x200000 for context in certificates.contexts)
    with pytest.raises(InvalidRequest, match="does not chain to a CA"):
        load(files, Authority(tmp_path, "stranger"))
    replace(files, authority.issue("new"))
    before = certificates.contexts
    certificates.refresh()
    certificates.refresh()
    assert certificates.contexts is not before


def test_expiry_of_the_certificate_is_known(authority: Authority) -> None:
    soon, late = (load(authority.issue(days=(-1, days)), authority) for days in (1, 5))
    assert late.expires_s - soon.expires_s in range(4 * 86_400 - 60, 4 * 86_400 + 60)


def test_expiry_is_the_earliest_in_the_chain(authority: Authority, tmp_path: Path) -> None:
    """This includes intermediate CAs. During a CA renewal, both of its certificates are in the file."""
    last_s = load(authority.issue(days=(-1, 99)), authority).expires_s
    assert abs(last_s - time.time() - 9 * 86_400) < 60
    intermediate = Authority(tmp_path, "middle", authority, days=(-1, 3))
    files = intermediate.issue(days=(-1, 5))
    rewrite(files.cert, lambda text: text + Path(intermediate.files.cert).read_bytes())
    assert abs(load(files, authority).expires_s - time.time() - 3 * 86_400) < 60
    old = Path(authority.files.cert).read_bytes()
    renewed = Authority(tmp_path, "ca", key=authority.key, days=(-1, 50))
    files = authority.issue(days=(-1, 40))
    rewrite(renewed.files.cert, lambda text: text + old)
    assert abs(load(files, renewed).expires_s - time.time() - 40 * 86_400) < 60


def test_minimum_version_is_tls_1_2(authority: Authority) -> None:
    certificates = load(authority.issue(), authority)
    assert {context.minimum_version for context in certificates.contexts} == {ssl.TLSVersion.TLSv1_2}


def replace(old: Files, new: Files) -> None:
    os.replace(new.cert, old.cert)
    os.replace(new.key, old.key)


def test_new_files_are_reloaded_once_they_stop_changing(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    """The certificate may be replaced before its key, or the other way round."""
    files = authority.issue()
    certificates = load(files, authority)
    before, expires_s = certificates.contexts, certificates.expires_s
    certificates.refresh()
    new = authority.issue("new", days=(-1, 5))
    os.replace(new.cert, files.cert)
    certificates.refresh()
    os.replace(new.key, files.key)
    certificates.refresh()
    assert certificates.contexts is before
    assert caplog.records == []
    with caplog.at_level(logging.INFO):
        certificates.refresh()
    assert certificates.contexts is not before
    assert certificates.expires_s > expires_s
    assert "reloaded TLS certificates" in caplog.text


def test_invalid_new_files_leave_the_old_ones_in_use(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    """The problem is logged once, until the files change again."""
    files = authority.issue()
    certificates = load(files, authority)
    before = certificates.contexts
    replace(files, authority.issue("new", days=(-3, -1)))
    for _ in range(4):
        certificates.refresh()
    assert certificates.contexts is before
    (record,) = caplog.records
    assert "the old ones stay in use" in record.getMessage()
    assert "has expired" in record.getMessage()
    os.remove(files.key)
    for _ in range(4):
        certificates.refresh()
    assert "cannot read" in caplog.records[-1].getMessage()
    replace(files, authority.issue("newer"))
    certificates.refresh()
    certificates.refresh()
    assert certificates.contexts is not before


def test_new_certificate_is_loaded_once_it_becomes_valid(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    """The CA's clock was ahead when it signed. The files do not change again."""
    files = authority.issue()
    certificates = load(files, authority)
    before = certificates.contexts
    begins = time.time() + 2
    replace(files, authority.issue("new", days=(2 / 86_400, 5)))
    while certificates.contexts is before:
        assert time.time() < begins + 10
        certificates.refresh()
        time.sleep(0.05)
    assert time.time() > begins - 1
    assert len(caplog.records) == 1
    assert "is not yet valid" in caplog.text


def test_new_certificate_is_loaded_once_it_is_readable(
    authority: Authority, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A change of owner or mode changes neither a file's content nor its mtime."""
    files = authority.issue()
    certificates = load(files, authority)
    before = certificates.contexts
    replace(files, authority.issue("new"))
    with monkeypatch.context() as patch:
        patch.setattr("builtins.open", denied)
        for _ in range(4):
            certificates.refresh()
    assert certificates.contexts is before
    certificates.refresh()
    assert certificates.contexts is not before
    assert len(caplog.records) == 1
    assert re.search(r"cannot read .*: Permission denied", caplog.text)


def denied(path: str, mode: str) -> NoReturn:
    raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), path)


def test_client_with_and_without_a_certificate(authority: Authority) -> None:
    files = authority.issue(usages=[CLIENT])
    assert client_context(authority.files.cert).verify_mode == ssl.CERT_REQUIRED
    assert client_context(authority.files.cert, files.cert, files.key).check_hostname
    assert client_context(None).verify_mode == ssl.CERT_REQUIRED
    with pytest.raises(InvalidRequest, match=r"node\.key has no PEM certificate"):
        client_context(files.key)


@pytest.fixture(scope="module")
def good(tmp_path_factory: pytest.TempPathFactory) -> tuple[Authority, Files]:
    authority = Authority(tmp_path_factory.mktemp("good"))
    return authority, authority.issue()


@given(st.binary(max_size=300), st.integers(0, 600), st.integers(0, 100))
def test_error_for_a_damaged_file_names_it(
    good: tuple[Authority, Files], piece: bytes, position: int, length: int
) -> None:
    """Whatever the file contains, there is no crash and no passphrase prompt."""
    authority, files = good
    for path in (files.cert, files.key, authority.files.cert):
        original = Path(path).read_bytes()
        Path(path).write_bytes(original[:position] + piece + original[position + length :])
        message = ""
        try:
            load(files, authority)
        except InvalidRequest as error:
            message = str(error)
        finally:
            Path(path).write_bytes(original)
        assert not message or Path(path).name in message
