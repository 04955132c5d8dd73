"""Loads certificates and keys from PEM files, and explains what is wrong with a file that cannot be used."""

from __future__ import annotations

import logging
import os
import re
import ssl
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from sadik.env.tls import reason_of
from sadik.errors import InvalidRequest

log = logging.getLogger("sadik.tls")

_FILE_BYTES_MAX: Final = 16 << 20
_BYTE_ORDER_MARKS: Final = (b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff")
_LABEL: Final = re.compile(rb"^-----BEGIN ([A-Z0-9 ]+)-----[ \t]*\r?$", re.MULTILINE)
_PEM_MISTAKES: Final = (
    (
        rb"-----END [A-Z0-9 ]+-----[ \t]*(?!\\n)[^\s]",
        "continues after its END marker, as if files were concatenated without a newline: break the line "
        "there",
    ),
    (
        rb"-----BEGIN [A-Z0-9 ]+-----[ \t]*[^\s]",
        "continues after its BEGIN marker: the newlines are missing, or are written as \\n",
    ),
    (
        rb"[^\n]-----(?:BEGIN|END) ",
        "has spaces or other text before its marker: begin the line with the marker",
    ),
)
"""Common mistakes in a line of PEM. OpenSSL ignores such a line, or says only "PEM lib"."""
_DER_PREFIXES: Final = (b"\x30\x81", b"\x30\x82")
_CERTIFICATE_LABELS: Final = (b"CERTIFICATE", b"X509 CERTIFICATE", b"TRUSTED CERTIFICATE")
_TURNS_MAX: Final = 4
"""The maximum number of turns that one side takes in a handshake."""
_NO_CHECK_TIME: Final = 0x200000
"""OpenSSL's X509_V_FLAG_NO_CHECK_TIME, for which ``ssl`` has no name."""
_NOT_YET_VALID: Final = 9


def client_context(ca: str | None, cert: str | None = None, key: str | None = None) -> ssl.SSLContext:
    """The context of a client that trusts the certificates in the file ``ca``, or else the system's.

    Args:
        cert, key: The files of the client's own certificate, if nodes ask for one. The key may be in the
            certificate's file.
    Raises:
        InvalidRequest: A file cannot be read or used; the message names it.
    """
    context = _context(ssl.PROTOCOL_TLS_CLIENT, cert, key)
    if ca is None:
        context.load_default_certs()
    else:
        _trust(context, ca)
    return context


class _NotYetValid(InvalidRequest):
    """A certificate is not valid yet by this machine's clock."""


class TlsContexts(NamedTuple):
    """The TLS contexts for the three kinds of connections that a node has.

    Attributes:
        clients: For connections from clients.
        nodes: For connections from other nodes.
        dialling: For connections to other nodes.
    """

    clients: ssl.SSLContext
    nodes: ssl.SSLContext
    dialling: ssl.SSLContext


class Certificates:
    """The certificate of a node and its trusted CA, which are reloaded when their files change.

    A node also starts with a certificate that is not valid yet, because its clock may be slightly behind that
    of the CA.

    Args:
        cert, key, ca: PEM files. ``cert`` has the node's certificate and any intermediate certificates.
        clients: Whether clients need a certificate: ``require``, ``allow`` or ``no``.

    Attributes:
        contexts: The TLS contexts for new connections.
        expires_s: The earliest expiry in the certificate's chain, as Unix time.
    Raises:
        InvalidRequest: The files cannot be used; the message says which, and why.
    """

    def __init__(self, cert: str, key: str | None, ca: str, clients: str) -> None:
        self._cert, self._key, self._ca = cert, key, ca
        self._clients = clients
        self._loaded_versions = self._seen_versions = self._file_versions()
        self._last_error = ""
        try:
            self.contexts, self.expires_s = self._load()
        except _NotYetValid as error:
            log.error("clients and other nodes may refuse this node's certificate: %s", error)
            self.contexts, self.expires_s = self._load(at_any_time=True)

    def refresh(self) -> None:
        """Reload changed files, once they have stayed the same for two calls.

        The old certificates stay in use while the new files are unusable. Each call tries again, because time
        or a change of permissions may fix the problem. A repeated error is logged only once.
        """
        versions, before = self._file_versions(), self._seen_versions
        self._seen_versions = versions
        if versions == self._loaded_versions or versions != before:
            return
        try:
            self.contexts, self.expires_s = self._load()
        except InvalidRequest as error:
            if str(error) != self._last_error:
                self._last_error = str(error)
                log.error("cannot load the new certificates, so the old ones stay in use: %s", error)
        else:
            self._loaded_versions, self._last_error = versions, ""
            log.info("reloaded TLS certificates from %s", self._cert)

    def _file_versions(self) -> list[tuple[int, int, int]]:
        versions = []
        for path in (self._cert, self._key or self._cert, self._ca):
            try:
                status = os.stat(path)
                versions.append((status.st_ino, status.st_size, status.st_mtime_ns))
            except OSError:
                versions.append((0, 0, 0))
        return versions

    def _load(self, *, at_any_time: bool = False) -> tuple[TlsContexts, int]:
        contexts = TlsContexts(
            _context(ssl.PROTOCOL_TLS_SERVER, self._cert, self._key),
            _context(ssl.PROTOCOL_TLS_SERVER, self._cert, self._key),
            _context(ssl.PROTOCOL_TLS_CLIENT, self._cert, self._key),
        )
        for context in contexts:
            _trust(context, self._ca)
        contexts.nodes.verify_mode = ssl.CERT_REQUIRED
        contexts.clients.verify_mode = {
            "require": ssl.CERT_REQUIRED,
            "allow": ssl.CERT_OPTIONAL,
            "no": ssl.CERT_NONE,
        }[self._clients]
        return contexts, self._chain_expiry_s(self._test_handshake(contexts, at_any_time))

    def _test_handshake(self, contexts: TlsContexts, at_any_time: bool) -> dict[str, Any]:
        """Test the contexts by a handshake in memory, and return the node's certificate."""
        client_in, server_in = ssl.MemoryBIO(), ssl.MemoryBIO()
        flags = contexts.nodes.verify_flags
        if at_any_time:
            contexts.dialling.verify_flags = contexts.nodes.verify_flags = ssl.VerifyFlags(
                flags | _NO_CHECK_TIME
            )
        # The test does not know under which names others will dial this node.
        contexts.dialling.check_hostname = False
        client = contexts.dialling.wrap_bio(client_in, server_in)
        contexts.dialling.check_hostname = True
        server = contexts.nodes.wrap_bio(server_in, client_in, server_side=True)
        contexts.dialling.verify_flags = contexts.nodes.verify_flags = flags
        try:
            for turn in range(2 * _TURNS_MAX):
                try:
                    (server if turn % 2 else client).do_handshake()
                except ssl.SSLWantReadError:
                    continue
        except ssl.SSLCertVerificationError as error:
            kind = _NotYetValid if error.verify_code == _NOT_YET_VALID else InvalidRequest
            raise kind(
                f"{self._cert} {self._explain_refusal(error)}{_flaw_in(self._cert, self._ca)}"
            ) from None
        except ssl.SSLError as error:
            raise InvalidRequest(f"cannot use certificate {self._cert}: {reason_of(error)}") from None
        certificate = client.getpeercert()
        assert certificate is not None, "a completed handshake has a peer certificate"
        return certificate

    def _chain_expiry_s(self, certificate: dict[str, Any]) -> int:
        """The earliest expiry in a certificate's chain, as Unix time.

        While a CA is replaced, two certificates may have one subject. The later expiry counts then.
        """
        known = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        for path in (self._cert, self._ca):
            _trust(known, path)
        by_subject: dict[Any, dict[str, Any]] = {}
        for authority in sorted(known.get_ca_certs(), key=_expiry_s):
            by_subject[authority["subject"]] = authority
        first_s = _expiry_s(certificate)
        while (issuer := by_subject.pop(certificate["issuer"], None)) is not None:
            first_s = min(first_s, _expiry_s(issuer))
            certificate = issuer
        return first_s

    def _explain_refusal(self, error: ssl.SSLCertVerificationError) -> str:
        message = error.verify_message
        if "purpose" in message:
            return (
                "is not valid for both servers and clients, and a node acts as both: its extendedKeyUsage "
                "must have serverAuth and clientAuth, or be left out"
            )
        if "issuer" in message or "self-signed" in message or "first certificate" in message:
            return (
                f"does not chain to a CA in {self._ca}: {message}. Put any intermediate certificates after "
                "the node's own, in the same file"
            )
        return f"or a CA in {self._ca} failed verification: {message}"


def _expiry_s(certificate: Mapping[str, Any]) -> int:
    return int(ssl.cert_time_to_seconds(certificate["notAfter"]))


def _context(protocol: ssl._SSLMethod, cert: str | None, key: str | None) -> ssl.SSLContext:
    """Create a context for TLS 1.2 and later that presents a certificate, if there is one."""
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    if cert is None:
        return context
    labels, key_labels = _labels(cert), _labels(key or cert)
    if not any(label in _CERTIFICATE_LABELS for label in labels):
        swapped = any(label.endswith(b"PRIVATE KEY") for label in labels)
        hint = "; are the certificate and key files swapped?" if swapped and key else ""
        raise InvalidRequest(f"{cert} has no PEM certificate{_flaw_in(cert) or hint}")
    if not any(label.endswith(b"PRIVATE KEY") for label in key_labels):
        raise InvalidRequest(f"{key or cert} has no PEM private key{_flaw_in(key or cert)}")

    def refuse() -> str:
        raise InvalidRequest(
            f"{key or cert} has a key with a passphrase, which is not supported: remove the passphrase with "
            f"`openssl pkey -in FILE -out NEW`"
        )

    try:
        context.load_cert_chain(cert, key, refuse)
    except ssl.SSLError as error:
        if error.reason == "KEY_VALUES_MISMATCH":
            raise InvalidRequest(
                f"the key in {key or cert} does not belong to the first certificate in {cert}"
            ) from None
        files = cert if key is None else f"{cert} or {key}"
        raise InvalidRequest(
            f"{files} is damaged{_flaw_in(cert, key or cert) or f': {reason_of(error)}'}"
        ) from None
    except OSError as error:
        raise InvalidRequest(f"cannot read {cert} or {key}: {error.strerror}") from None
    return context


def _trust(context: ssl.SSLContext, ca: str) -> None:
    if not any(label in _CERTIFICATE_LABELS for label in _labels(ca)):
        raise InvalidRequest(f"{ca} has no PEM certificate{_flaw_in(ca)}")
    try:
        context.load_verify_locations(ca)
    except ssl.SSLError as error:
        raise InvalidRequest(f"{ca} is damaged{_flaw_in(ca) or f': {reason_of(error)}'}") from None
    # Trusting the issuing CA is enough, even if it is an intermediate that another CA has signed.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN


def _labels(path: str) -> list[bytes]:
    """The labels of the blocks in a PEM file, such as ``CERTIFICATE``."""
    return _LABEL.findall(_read(path))


def _flaw_in(*paths: str) -> str:
    """Look for a common mistake in PEM files. Returns a sentence to append to an error, or ""."""
    for path in paths:
        data = _read(path)
        if data.startswith(_DER_PREFIXES):
            return f". {path} is binary (DER or PKCS #12): convert it to PEM with `openssl`"
        for pattern, text in _PEM_MISTAKES:
            if mistake := re.search(pattern, data):
                line = data.count(b"\n", 0, mistake.start()) + 1
                return f". Line {line} of {path} {text}"
    return ""


def _read(path: str) -> bytes:
    try:
        with open(path, "rb") as file:
            data = file.read(_FILE_BYTES_MAX)
    except OSError as error:
        raise InvalidRequest(f"cannot read {path}: {error.strerror}") from None
    if data.startswith(_BYTE_ORDER_MARKS):
        # OpenSSL would skip the first block without an error.
        raise InvalidRequest(f"{path} begins with a byte order mark: save it as ASCII")
    return data
