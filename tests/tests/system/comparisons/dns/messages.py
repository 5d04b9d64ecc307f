"""DNS messages: a client that puts each response into one line of text, and the resolver outside the cluster."""

import ipaddress
import socket
import struct
import threading
from contextlib import suppress

from one_master import TIMEOUT_SECONDS
from testbed import ADDRESS

TYPES = {"A": 1, "NS": 2, "CNAME": 5, "SOA": 6, "PTR": 12, "MX": 15, "TXT": 16, "AAAA": 28, "SRV": 33, "OPT": 41, "HTTPS": 65, "ANY": 255}
TYPE_NAMES = {number: name for name, number in TYPES.items()}
CODES = {0: "NOERROR", 1: "FORMERR", 2: "SERVFAIL", 3: "NXDOMAIN", 4: "NOTIMP", 5: "REFUSED", 16: "BADVERS"}
AUTHORITATIVE, TRUNCATED, RECURSION_DESIRED, RECURSION_AVAILABLE, DNSSEC_OK = 0x400, 0x200, 0x100, 0x80, 0x8000
# The OPT record that each option of a query stands for: the payload size, the version and flags, and the options.
EDNS = {
    "+edns": (4096, 0, b""),
    "+edns1": (4096, 1 << 16, b""),
    "+dnssec": (4096, DNSSEC_OK, b""),
    "+subnet0": (4096, 0, bytes.fromhex("0008 0004 00000000")),
}


def encode_name(name: str) -> bytes:
    return b"".join(bytes([len(label)]) + label.encode() for label in name.split(".") if label) + b"\0"


def decode_name(message: bytes, at: int) -> tuple[str, int]:
    """The name, and where the next field begins."""
    if message[at] >= 0xC0:
        return decode_name(message, int.from_bytes(message[at : at + 2], "big") & 0x3FFF)[0], at + 2
    if message[at] == 0:
        return "", at + 1
    end = at + 1 + message[at]
    rest, after = decode_name(message, end)
    return f"{message[at + 1 : end].decode()}.{rest}", after


def encode_query(query: str) -> bytes:
    """`TYPE NAME OPTION...`. An address stands for its reverse name. `+cut` ends it within the name, and `+status` is another opcode."""
    kind, name, *options = query.split()
    with suppress(ValueError):
        name = ipaddress.ip_address(name).reverse_pointer
    extra = [b"\0" + struct.pack(">HHIH", TYPES["OPT"], *EDNS[one][:2], len(EDNS[one][2])) + EDNS[one][2] for one in options if one in EDNS]
    flags = RECURSION_DESIRED | (2 << 11 if "+status" in options else 0)
    message = struct.pack(">6H", 7, flags, 1, 0, 0, len(extra)) + encode_name(name) + struct.pack(">HH", TYPES[kind], 1) + b"".join(extra)
    return message[:20] if "+cut" in options else message


def describe_data(message: bytes, kind: str, at: int, end: int) -> str:
    if kind in ("A", "AAAA"):
        return str(ipaddress.ip_address(message[at:end]))
    if kind == "TXT":
        return message[at + 1 : end].decode()
    if kind == "SOA":
        return f"{decode_name(message, at)[0]} {int.from_bytes(message[end - 4 : end], 'big')}"
    count = {"MX": 1, "SRV": 3}.get(kind, 0)
    return " ".join([*map(str, struct.unpack_from(f">{count}H", message, at)), decode_name(message, at + 2 * count)[0]])


def describe(message: bytes, options: list[str]) -> str:
    """The code and the sorted records. `+ttl` adds their lifetimes, and `+flags` shows only the flags."""
    _, flags, questions, *counts = struct.unpack_from(">6H", message)
    at, code, words = 12, flags & 0xF, ["truncated"] if flags & TRUNCATED else []
    for _ in range(questions):
        at = decode_name(message, at)[1] + 4
    sections: list[list[str]] = [[], [], []]
    for section in (section for section, count in zip(sections, counts, strict=True) for _ in range(count)):
        name, at = decode_name(message, at)
        number, _, ttl, length = struct.unpack_from(">HHIH", message, at)
        kind, at = TYPE_NAMES[number], at + 10 + length
        if kind == "OPT":
            code |= ttl >> 24 << 4
            words.append("EDNS with DO" if ttl & DNSSEC_OK else "EDNS")
        else:
            lifetime = f" {ttl}" if "+ttl" in options else ""
            section.append(f"{name.lower() or '.'}{lifetime} {kind} {describe_data(message, kind, at - length, at)}")
    if "+flags" in options:
        return " ".join(name for name, bit in {"aa": AUTHORITATIVE, "rd": RECURSION_DESIRED, "ra": RECURSION_AVAILABLE}.items() if flags & bit)
    for title, records in zip(["answer", "authority", "additional"], sections, strict=True):
        # How many records fit into a truncated response depends on the compression.
        shown = "some" if flags & TRUNCATED else f"{len(records)} records" if len(records) > 6 else ", ".join(sorted(records))
        words += [f"{title}: {shown}"] if records else []
    return "; ".join([CODES[code], *words]).replace(".svc.cluster.local.", ".svc")


def receive(connection: socket.socket) -> bytes:
    with connection.makefile("rb") as reader:
        return reader.read(int.from_bytes(reader.read(2), "big"))


def with_length(message: bytes) -> bytes:
    return len(message).to_bytes(2, "big") + message


def ask(server: tuple[str, int], query: str) -> str:
    """Sends the query of `encode_query`, over TCP with `+tcp`. A UDP query is repeated a few times before it counts as unanswered."""
    message, options = encode_query(query), query.split()[2:]
    if "+tcp" in options:
        with socket.create_connection(server, TIMEOUT_SECONDS) as connection:
            connection.sendall(with_length(message))
            return describe(receive(connection), options)
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(5)
        for _ in range(6):
            client.sendto(message, server)
            with suppress(TimeoutError):
                return describe(client.recv(65535), options)
    return "no response"


def resolve(query: bytes) -> bytes:
    """Below `test.`, `manyN` has N addresses, `missing` does not exist, `refused` is refused, and other names have one address."""
    name, end = decode_name(query, 12)
    label, (kind,) = name.split(".")[0], struct.unpack_from(">H", query, end)
    code = 3 if label == "missing" or not name.endswith("test.") else 5 if label == "refused" else 0
    count = 0 if code or kind != TYPES["A"] else int(label[4:]) if label.startswith("many") else 1
    answers = [struct.pack(">HHHIH4B", 0xC00C, kind, 1, 300, 4, 192, 0, 2, number + 1) for number in range(count)]
    start = encode_name("ns.test") + encode_name("hostmaster.test") + struct.pack(">5I", 1, 7200, 1800, 86400, 300)
    authorities = [] if answers or code == 5 else [b"\0" + struct.pack(">HHIH", TYPES["SOA"], 1, 300, len(start)) + start]
    # The query's OPT record is returned as it came.
    header = query[:2] + struct.pack(">4H", 0x8180 | code, 1, len(answers), len(authorities)) + query[10:12]
    return header + query[12 : end + 4] + b"".join(answers + authorities) + query[end + 4 :]


def start_resolver() -> None:
    """Serves at the address in the sandbox's `/etc/resolv.conf`, for as long as the process runs."""
    datagrams, listener = socket.socket(type=socket.SOCK_DGRAM), socket.create_server((ADDRESS, 53))
    datagrams.bind((ADDRESS, 53))

    def serve_udp() -> None:
        while True:
            query, client = datagrams.recvfrom(4096)
            datagrams.sendto(resolve(query), client)

    def serve_tcp() -> None:
        while True:
            with suppress(OSError), listener.accept()[0] as connection:
                if query := receive(connection):
                    connection.sendall(with_length(resolve(query)))

    for serve in (serve_udp, serve_tcp):
        threading.Thread(target=serve, daemon=True).start()
