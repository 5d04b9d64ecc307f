"""Issues X.509 certificates, also such as no CA should issue. The encoding is done here, and the cryptography by `openssl`."""

import ssl
import subprocess
import tempfile
from dataclasses import dataclass
from functools import cache
from pathlib import Path

FOLDER = Path(tempfile.mkdtemp())
SEQUENCE = 0x30
NULL = b"\x05\x00"
TRUE = b"\x01\x01\xff"


def der(tag: int, *parts: bytes) -> bytes:
    content = b"".join(parts)
    size = len(content)
    return bytes([tag, *([size] if size < 0x80 else [0x81, size] if size < 0x100 else [0x82, *divmod(size, 0x100)])]) + content


def sequence(*parts: bytes) -> bytes:
    return der(SEQUENCE, *parts)


def integer(value: int) -> bytes:
    return der(0x02, value.to_bytes(value.bit_length() // 8 + 1, "big", signed=True))


def oid(dotted: str) -> bytes:
    first, second, *rest = map(int, dotted.split("."))
    content = [first * 40 + second]
    for arc in rest:
        content += [0x80 | arc >> shift & 0x7F for shift in (21, 14, 7) if arc >> shift] + [arc & 0x7F]
    return der(0x06, bytes(content))


def members(encoded: bytes) -> list[bytes]:
    """The encodings of the values inside a constructed value."""

    def extent(value: bytes) -> tuple[int, int]:
        start = 2 + (value[1] & 0x7F if value[1] & 0x80 else 0)
        return start, start + (int.from_bytes(value[2:start], "big") if value[1] & 0x80 else value[1])

    rest, found = encoded[extent(encoded)[0] :], []
    while rest:
        end = extent(rest)[1]
        found.append(rest[:end])
        rest = rest[end:]
    return found


def openssl(*arguments: str | Path) -> bytes:
    return subprocess.run(["openssl", *arguments], check=True, capture_output=True).stdout


def write(content: bytes) -> Path:
    with tempfile.NamedTemporaryFile(dir=FOLDER, delete=False) as file:
        file.write(content)
    return Path(file.name)


@cache
def key_file(kind: str, _owner: str) -> Path:
    """Each owner has one key of each kind: `P-256`, `RSA-2048`, `Ed25519` and so on."""
    if kind.startswith("RSA-"):
        return write(openssl("genpkey", "-algorithm", "RSA", "-pkeyopt", f"rsa_keygen_bits:{kind[4:]}"))
    if kind.startswith("P-"):
        return write(openssl("genpkey", "-algorithm", "EC", "-pkeyopt", f"ec_paramgen_curve:{kind}"))
    return write(openssl("genpkey", "-algorithm", kind))


@cache
def public_key(key: Path) -> bytes:
    return openssl("pkey", "-in", key, "-pubout", "-outform", "DER")


def signature_algorithm(key: Path, digest: str) -> tuple[bytes, list[str]]:
    """Its identifier, and the flags of `openssl pkeyutl`."""
    family = members(members(public_key(key))[0])[0]
    if family == oid("1.3.101.112"):
        return sequence(family), []
    if family == oid("1.2.840.10045.2.1"):
        arcs = {"sha1": "1", "sha256": "3.2", "sha384": "3.3", "sha512": "3.4"}[digest]
        return sequence(oid(f"1.2.840.10045.4.{arcs}")), ["-digest", digest]
    if digest == "pss":
        sha256 = sequence(oid("2.16.840.1.101.3.4.2.1"), NULL)
        parameters = sequence(der(0xA0, sha256), der(0xA1, sequence(oid("1.2.840.113549.1.1.8"), sha256)), der(0xA2, integer(32)))
        flags = ["-digest", "sha256", "-pkeyopt", "rsa_padding_mode:pss", "-pkeyopt", "rsa_pss_saltlen:32"]
        return sequence(oid("1.2.840.113549.1.1.10"), parameters), flags
    arcs = {"sha1": "5", "sha256": "11", "sha384": "12", "sha512": "13"}[digest]
    return sequence(oid(f"1.2.840.113549.1.1.{arcs}"), NULL), ["-digest", digest]


def extension(dotted: str, value: bytes, critical: bool = False) -> bytes:
    return sequence(oid(dotted), TRUE if critical else b"", der(0x04, value))


def subject(common_name: str, organization: str) -> bytes:
    attributes = [("2.5.4.10", organization), ("2.5.4.3", common_name)]
    return sequence(*(der(0x31, sequence(oid(kind), der(0x0C, text.encode()))) for kind, text in attributes))


@dataclass(frozen=True)
class Identity:
    """A subject and its key."""

    name: bytes
    key: Path

    @staticmethod
    def of_files(certificate: Path, key: Path) -> "Identity":
        signed = members(ssl.PEM_cert_to_DER_cert(certificate.read_text()))[0]
        return Identity(members(signed)[5], key)


@dataclass(frozen=True)
class Profile:
    """What a certificate says beside its names."""

    key: str = "P-256"
    # The hash of the signature on it, or `pss`.
    digest: str = "sha256"
    years: tuple[int, int] = (2020, 2120)
    version: int = 3
    serial: int = 1
    # An extension replaces the usual one with its OID.
    extensions: tuple[bytes, ...] = ()
    without: tuple[str, ...] = ()


@cache
def issue(owner: Identity, issuer: Identity, profile: Profile, usual: tuple[bytes, ...]) -> str:
    """A certificate in PEM. `usual` are the extensions that it has unless the profile says otherwise."""
    dropped = {*map(oid, profile.without), *(members(one)[0] for one in profile.extensions)}
    extensions = [*(one for one in usual if members(one)[0] not in dropped), *profile.extensions]
    times = (der(0x17, b"%02d0101000000Z" % (year % 100)) if year < 2050 else der(0x18, b"%d0101000000Z" % year) for year in profile.years)
    algorithm, flags = signature_algorithm(issuer.key, profile.digest)
    fields = [integer(profile.serial), algorithm, issuer.name, sequence(*times), owner.name, public_key(owner.key)]
    if profile.version == 3:
        fields = [der(0xA0, integer(2)), *fields, der(0xA3, sequence(*extensions)) if extensions else b""]
    signed = sequence(*fields)
    signature = openssl("pkeyutl", "-sign", "-rawin", "-inkey", issuer.key, "-in", write(signed), *flags)
    return ssl.DER_cert_to_PEM_cert(sequence(signed, algorithm, der(0x03, b"\0", signature)))
