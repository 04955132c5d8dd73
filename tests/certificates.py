"""Certificates for tests: a CA and the certificates that it signs, generated for each run."""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from sadik.env.certificates import Certificates

LOCAL_HOSTS = ("127.0.0.1", "localhost")
SERVER, CLIENT = ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH
_SIGNS_CERTIFICATES = x509.KeyUsage(
    digital_signature=True,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    key_cert_sign=True,
    crl_sign=True,
    encipher_only=False,
    decipher_only=False,
)


@dataclass(frozen=True)
class Files:
    """A certificate and its key, as paths."""

    cert: str
    key: str

    def options(self, ca: str) -> list[str]:
        """Return the TLS options of ``sadik-node``."""
        return ["--tls-cert", self.cert, "--tls-key", self.key, "--tls-ca", ca]


class Authority:
    """A CA, whose own certificate is in ``files.cert``.

    Args:
        above: The parent CA, if this is an intermediate CA.
        key: The existing key of a CA whose certificate is being renewed.
    """

    def __init__(
        self,
        directory: Path,
        name: str = "ca",
        above: Authority | None = None,
        key: ec.EllipticCurvePrivateKey | None = None,
        days: tuple[float, float] = (-9, 9),
    ) -> None:
        self._directory = directory
        self.key = key or ec.generate_private_key(ec.SECP256R1())
        self.name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        self.files = self._write(name, self.key, above or self, self.name, (), (), is_ca=True, days=days)

    def issue(
        self,
        name: str = "node",
        hosts: Sequence[str] = LOCAL_HOSTS,
        *,
        usages: Sequence[x509.ObjectIdentifier] = (SERVER, CLIENT),
        days: tuple[float, float] = (-1, 1),
    ) -> Files:
        """Issue a certificate for ``hosts``. ``days`` is its validity period, in days relative to now."""
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        key = ec.generate_private_key(ec.SECP256R1())
        return self._write(name, key, self, subject, hosts, usages, is_ca=False, days=days)

    def _write(
        self,
        name: str,
        key: ec.EllipticCurvePrivateKey,
        issuer: Authority,
        subject: x509.Name,
        hosts: Sequence[str],
        usages: Sequence[x509.ObjectIdentifier],
        *,
        is_ca: bool,
        days: tuple[float, float],
    ) -> Files:
        now = datetime.now(UTC)
        builder = (
            x509.CertificateBuilder(issuer.name, subject, key.public_key(), x509.random_serial_number())
            .not_valid_before(now + timedelta(days=days[0]))
            .not_valid_after(now + timedelta(days=days[1]))
            .add_extension(x509.BasicConstraints(is_ca, None), critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer.key.public_key()), critical=False
            )
        )
        if is_ca:
            # Python's default context verifies strictly, and so needs this extension.
            builder = builder.add_extension(_SIGNS_CERTIFICATES, critical=True)
        if hosts:
            names = [_general_name(host) for host in hosts]
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        if usages:
            builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        signed = builder.sign(issuer.key, hashes.SHA256())
        files = Files(str(self._directory / f"{name}.pem"), str(self._directory / f"{name}.key"))
        Path(files.cert).write_bytes(signed.public_bytes(serialization.Encoding.PEM))
        Path(files.key).write_bytes(
            key.private_bytes(
                serialization.Encoding.PEM,
                serialization.PrivateFormat.PKCS8,
                serialization.NoEncryption(),
            )
        )
        return files


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


@cache
def certificates_of_this_machine(clients: str = "no") -> Certificates:
    """Return certificates for a node that is reached at 127.0.0.1 or localhost."""
    with TemporaryDirectory() as directory:
        authority = Authority(Path(directory))
        files = authority.issue()
        return Certificates(files.cert, files.key, authority.files.cert, clients)
