"""The table of certificate chains. Each is a root, an intermediate and a leaf, with one thing changed, for a server or for a client."""

import socket
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path

from testbed import ADDRESS

from tls.certificates import (
    NULL,
    TRUE,
    Identity,
    Profile,
    der,
    extension,
    integer,
    issue,
    key_file,
    oid,
    sequence,
    subject,
    write,
)

# Verifiers ask for one of these, or for ADDRESS.
NAME = "app.default.svc"
MASTER_NAME = "kubernetes.default.svc"
KEY_USAGE, NAMES, BASIC_CONSTRAINTS = "2.5.29.15", "2.5.29.17", "2.5.29.19"
SERVER, CLIENT, ANY = "1.3.6.1.5.5.7.3.1", "1.3.6.1.5.5.7.3.2", "2.5.29.37.0"
DIGITAL_SIGNATURE, KEY_ENCIPHERMENT = b"\x07\x80", b"\x05\x20"
USUAL = Profile()


def dns_name(name: str) -> bytes:
    return der(0x82, name.encode())


def names(*domains: str, address: str = ADDRESS, critical: bool = False) -> bytes:
    return extension(NAMES, sequence(*map(dns_name, domains), der(0x87, socket.inet_aton(address))), critical)


def ca(path_length: int | None = None) -> bytes:
    return extension(BASIC_CONSTRAINTS, sequence(TRUE, b"" if path_length is None else integer(path_length)), critical=True)


def having(*extensions: bytes) -> Profile:
    return Profile(extensions=extensions)


def for_usage(usage: str) -> Profile:
    return having(extension("2.5.29.37", sequence(oid(usage))))


def constrained(tag: int, name: bytes) -> Profile:
    return having(extension("2.5.29.30", sequence(der(tag, sequence(name))), critical=True))


@dataclass(frozen=True)
class Chain:
    root: Profile = USUAL
    intermediate: Profile = USUAL
    leaf: Profile = USUAL
    # What the peer sends, and what the verifier trusts. The impostor has the root's name and another key.
    sent: tuple[str, ...] = ("leaf", "intermediate")
    trusted: tuple[str, ...] = ("root",)
    issuer_of_leaf: str = "intermediate"

    def needs_own_root(self) -> bool:
        """Whether a cluster's CA cannot be its root."""
        return self.root != USUAL or self.trusted != ("root",) or "root" in self.sent


@dataclass(frozen=True)
class Files:
    # The certificates that are sent, and the leaf's key.
    identity: Path
    bundle: Path
    # The key of the bundle's first certificate.
    trusted_key: Path


@cache
def build(chain: Chain, root: Identity | None = None) -> Files:
    """Chains with other roots have other names, so that one bundle can hold them all."""
    group = f"{hash(chain):x}" if chain.needs_own_root() else "usual"
    profiles = {"root": chain.root, "impostor": chain.root, "intermediate": chain.intermediate, "leaf": chain.leaf}
    owners = {
        part: Identity(subject(f"{part.replace('impostor', 'root')} {group}", "system:masters"), key_file(profile.key, part))
        for part, profile in profiles.items()
    }
    owners["root"] = root or owners["root"]
    issuers = {"intermediate": "root", "leaf": chain.issuer_of_leaf}

    def pem(parts: tuple[str, ...]) -> bytes:
        usual = {"leaf": names(NAME, MASTER_NAME)}
        issued = (issue(owners[part], owners[issuers.get(part, part)], profiles[part], (usual.get(part, ca()),)) for part in parts)
        return "".join(issued).encode()

    return Files(write(pem(chain.sent) + owners["leaf"].key.read_bytes()), write(pem(chain.trusted)), owners[chain.trusted[0]].key)


ANY_POLICY = sequence(sequence(oid("2.5.29.32.0")))
OF_EVERY_PART = {
    "expired": Profile(years=(2000, 2001)),
    "not valid yet": Profile(years=(2110, 2120)),
    "version 1": Profile(version=1),
    "for servers": for_usage(SERVER),
    "for clients": for_usage(CLIENT),
    "for any usage": for_usage(ANY),
    "critical policies": having(extension("2.5.29.32", ANY_POLICY, critical=True)),
    "unknown critical extension": having(extension("1.2.3.4", NULL, critical=True)),
    "RSA-1024": Profile(key="RSA-1024"),
    "P-521": Profile(key="P-521"),
}
OF_CAS = {
    "CA:FALSE": having(extension(BASIC_CONSTRAINTS, sequence(), critical=True)),
    "no basic constraints": Profile(without=(BASIC_CONSTRAINTS,)),
    "no keyCertSign": having(extension(KEY_USAGE, der(0x03, DIGITAL_SIGNATURE), critical=True)),
    "path length 0": having(ca(0)),
    "permits its domain": constrained(0xA0, dns_name("default.svc")),
    "permits another domain": constrained(0xA0, dns_name("example.org")),
}
OF_INTERMEDIATES = {
    "excludes its address": constrained(0xA1, der(0x87, socket.inet_aton(ADDRESS), b"\xff" * 4)),
    "critical policy constraints": having(extension("2.5.29.36", sequence(der(0x81, b"\0")), critical=True)),
    "Ed25519": Profile(key="Ed25519"),
}
OF_LEAVES = {
    "CA:TRUE": having(ca()),
    "no names": Profile(without=(NAMES,)),
    "other names": having(names("other.default.svc", address="192.0.2.1")),
    "wildcard": having(names("*.default.svc")),
    "upper case": having(names(NAME.upper(), MASTER_NAME.upper())),
    "critical names": having(names(NAME, MASTER_NAME, critical=True)),
    "also an invalid name": having(names("not a name", NAME, MASTER_NAME)),
    "only keyEncipherment": having(extension(KEY_USAGE, der(0x03, KEY_ENCIPHERMENT), critical=True)),
    "serial number 0": Profile(serial=0),
    "negative serial number": Profile(serial=-5),
    "RSA-2048": Profile(key="RSA-2048"),
    "P-384": Profile(key="P-384"),
    "Ed25519": Profile(key="Ed25519"),
    "signed with SHA-1": Profile(digest="sha1"),
    "signed with SHA-512": Profile(digest="sha512"),
}
SELF_SIGNED = Chain(sent=("leaf",), trusted=("leaf",), issuer_of_leaf="leaf")
CHAINS = {
    "usual": Chain(),
    **{f"root {name}": Chain(root=profile) for name, profile in (OF_EVERY_PART | OF_CAS).items()},
    **{f"intermediate {name}": Chain(intermediate=profile) for name, profile in (OF_EVERY_PART | OF_CAS | OF_INTERMEDIATES).items()},
    **{f"leaf {name}": Chain(leaf=profile) for name, profile in (OF_EVERY_PART | OF_LEAVES).items()},
    "leaf signed with RSA-PSS": Chain(intermediate=Profile(key="RSA-2048"), leaf=Profile(digest="pss")),
    "leaf signed by the root": Chain(sent=("leaf",), issuer_of_leaf="root"),
    "intermediate not sent": Chain(sent=("leaf",)),
    "intermediate trusted": Chain(sent=("leaf",), trusted=("intermediate",)),
    "root sent first, path length 1": Chain(root=having(ca(1)), sent=("leaf", "root", "intermediate")),
    "root with another key": Chain(trusted=("impostor",)),
    "self-signed and trusted": SELF_SIGNED,
    "self-signed and trusted, CA:TRUE": replace(SELF_SIGNED, leaf=having(ca())),
    "self-signed and not trusted": replace(SELF_SIGNED, trusted=("root",)),
}
