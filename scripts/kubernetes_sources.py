"""What the generators of control-plane/machinery/data share: a reader of Go's API types, and tables that hold several versions.

In such a table, a line that begins with `>=37 ` holds from 1.37 on, one that begins with `<=36 ` up to 1.36, and one with both for the
versions between them. Every other line holds for all versions. control-plane/machinery/src/versions/lines.rs reads this format.
"""

import glob
import gzip
import itertools
import os
import re
from dataclasses import dataclass, field

DATA = "control-plane/machinery/data/"
VERSIONS = "lib/features/src/version.rs"
Key = tuple[str, ...]
Rows = dict[Key, str]


def supported_minors() -> list[int]:
    with open(VERSIONS, encoding="utf-8") as file:
        return sorted(int(minor) for minor in re.findall(r"pub const V1_(\d+): Self", file.read()))


def read_text(path: str) -> str:
    with (gzip.open if path.endswith(".gz") else open)(path, "rt", encoding="utf-8") as file:
        return file.read()


def write_text(path: str, text: str) -> None:
    with open(path, "wb") as output:
        if not path.endswith(".gz"):
            output.write(text.encode())
            return
        # No file name and no time in the header: the same input gives the same bytes.
        with gzip.GzipFile(filename="", mode="wb", fileobj=output, mtime=0) as stream:
            stream.write(text.encode())


def metrics_documents(minor: int) -> list[str]:
    """Returns the types of metrics.k8s.io, which upstream's API server does not serve, as OpenAPI. Its v1 is a copy of v1beta1."""
    beta = read_text(DATA + "metrics.k8s.io.json")
    return [beta, beta.replace("v1beta1", "v1")] if minor >= 37 else [beta]


def lines_of(text: str, minor: int) -> list[str]:
    """Returns the lines of a table that hold for a version."""
    rows = (re.fullmatch(r"(?:>=(\d+) )?(?:<=(\d+) )?(.*)", line) for line in text.split("\n") if line)
    return [row[3] for row in rows if row and int(row[1] or minor) <= minor <= int(row[2] or minor)]


def keyed(lines: list[str]) -> Rows:
    """Indexes `T type …` lines by type, the `F field …` lines after them by type and field, and other lines by their first two words."""
    rows, definition = {}, ""
    for line in lines:
        first, second = line.split(" ", 2)[:2]
        definition = second if first == "T" else definition
        rows[{"T": (definition,), "F": (definition, second)}.get(first, (first, second))] = line
    return rows


def merged(versions: dict[int, Rows]) -> str:
    """Returns one table for consecutive versions, in which a line that several versions share stands once."""
    minors, lines = sorted(versions), []
    for key in sorted(set().union(*versions.values())):
        texts = {minor: versions[minor].get(key) for minor in minors}
        for line, run in itertools.groupby(minors, texts.get):
            since, *later = run
            until = max([since, *later])
            if line:
                lines.append((f">={since} " if since > minors[0] else "") + (f"<={until} " if until < minors[-1] else "") + line)
    return "\n".join(lines) + "\n"


@dataclass
class GoField:
    name: str | None  # None for an embedded struct
    go_type: str
    tags: str
    markers: list[str]
    imports: dict[str, str]


@dataclass
class GoPackage:
    structs: dict[str, list[GoField]] = field(default_factory=dict)
    # The types that are defined as another type, with the imports of their file.
    named: dict[str, tuple[str, dict[str, str]]] = field(default_factory=dict)
    enum_types: set[str] = field(default_factory=set)
    # The type (empty if there is none) and the value of each constant, which is a quoted string or another constant, and its file's imports.
    constants: dict[str, tuple[str, str, dict[str, str]]] = field(default_factory=dict)
    # The protobuf numbers in generated.proto, by message and lowercase field name.
    numbers: dict[tuple[str, str], str] = field(default_factory=dict)

    def parse_go(self, text: str) -> None:
        block = re.search(r"^import \((.*?)^\)", text, re.DOTALL | re.MULTILINE)
        lines = (block[1] if block else "").splitlines() + re.findall(r"^import (.*\".*\")", text, re.MULTILINE)
        paths = filter(None, (re.match(r'\s*(?:(\w+)\s+)?"([^"]+)"', line) for line in lines))
        imports = {found[1] or found[2].split("/")[-1]: found[2] for found in paths}
        for name, body in re.findall(r"^type (\w+) struct ?\{(?:\}|\n(.*?)^\})", text, re.DOTALL | re.MULTILINE):
            self.structs[name] = []
            markers: list[str] = []
            for line in body.splitlines():
                if found := re.match(r"\s*(?:(\w+)\s+)?([\w.*\[\]]+)\s+`(.*)`", line):
                    self.structs[name].append(GoField(found[1], found[2], found[3], markers, imports))
                if found := re.match(r"\s*//\s*(?:\+(.*))?", line):
                    markers += [found[1].strip()] if found[1] else []
                else:
                    markers = []
        for comment, name, target in re.findall(r"((?:^//.*\n)*)^type (\w+) =? ?([\w\[\].]+)(?: //.*)?$", text, re.MULTILINE):
            self.named[name] = (target, imports)
            if re.search(r"^// \+(k8s:)?enum$", comment, re.MULTILINE):
                self.enum_types.add(name)
        constant = r'^(?:\t|const )(\w+)\s+(?:(\w+)\s+)?= (?:(\w+)\()?("[^"]*"|[\w.]+)'
        for name, declared, converted, value in re.findall(constant, text, re.MULTILINE):
            self.constants[name] = (declared or converted, value, imports)

    def parse_proto(self, text: str) -> None:
        for message, body in re.findall(r"^message (\w+) \{\n(.*?)^\}", text, re.DOTALL | re.MULTILINE):
            for name, number in re.findall(r"^  [^/\n]* (\w+) = (\d+);", body, re.MULTILINE):
                self.numbers[message, name.lower()] = number


class GoSources:
    """The Go packages below folders that stand for `k8s.io`, such as `staging/src/k8s.io`. The first folder that has a package wins."""

    def __init__(self, folders: list[str]) -> None:
        self.folders = folders
        self.packages: dict[str, GoPackage] = {}

    def package(self, path: str) -> GoPackage:
        if path not in self.packages:
            self.packages[path] = package = GoPackage()
            found = (glob.glob(os.path.join(folder, path, "*.*")) for folder in self.folders)
            for name in sorted(next(filter(None, found), [])):
                base = os.path.basename(name)
                if base == "generated.proto":
                    package.parse_proto(read_text(name))
                elif base.endswith(".go") and not re.search("_test|zz_|generated", base):
                    package.parse_go(read_text(name))
        return self.packages[path]

    def constant(self, path: str, name: str) -> str:
        _, value, imports = self.package(path).constants[name]
        return value.strip('"') if value.startswith('"') else self.constant(*locate(value, path, imports))


def locate(go_type: str, path: str, imports: dict[str, str]) -> tuple[str, str]:
    """Returns the package and the name of a type that the package `path` refers to."""
    if "." in go_type:
        alias, name = go_type.split(".")
        return imports[alias].removeprefix("k8s.io/"), name
    return path, go_type
