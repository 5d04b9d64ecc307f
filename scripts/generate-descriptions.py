#!/usr/bin/env python3
"""Generates control-plane/machinery/data/descriptions.txt.gz: the sentences that `kubectl explain` shows.

They are those of the `k8s-openapi` crate (Apache-2.0): its `schemars` output for every type, read here from the crate's
source, so that neither the crate's slow build nor `schemars` is part of ours. Those of metrics.k8s.io are our own. Data, see
data/README.md.

The format is one line per definition, `T name "text"`, followed by one line per property, `F name "text"`; the texts are
JSON strings. It holds all versions of lib/features, as kubernetes_sources.py describes.
control-plane/machinery/src/openapi/descriptions.rs reads it.
"""

import argparse
import glob
import json
import os
import re

from kubernetes_sources import DATA, Rows, keyed, merged, metrics_documents, supported_minors, write_text

# Our own sentences for the fields that the crate lacks and that a cluster accepts.
NEWER_THAN_THE_CRATE = {
    ("io.k8s.api.resource.v1.DeviceTaintSelector", "all"):
        "Set it to true to select every device of every driver on purpose. It excludes driver, pool and device.",
}
STRING = r'"((?:[^"\\]|\\.)*)"'


def unescape(text):
    """Rust's string escapes are JSON's but for \\u{...} and \\'."""
    text = re.sub(r"\\u\{([0-9a-f]+)\}", lambda found: chr(int(found.group(1), 16)), text)
    return json.loads('"' + text.replace("\\'", "'") + '"')


def read(path):
    """The schema name, the description and the fields' descriptions of one source file."""
    text = open(path).read()
    name = re.search(r"fn schema_name\(\).*?" + STRING + r"\.into\(\)", text, re.S)
    body = re.search(r"crate::schemars::json_schema!\(\{\n(.*?)^        \}\)", text, re.S | re.M)
    if not name or not body:
        return None
    body = body.group(1)
    own = re.search(r'^            "description": ' + STRING, body, re.M)
    fields = {}
    for field, rest in re.findall(r'^                ' + STRING + r': (.*?)^                \}', body, re.S | re.M):
        found = re.match(r'(?:\{|\(\{)\n(?:.*?)(?:"description": |insert\("description"\.into\(\), )' + STRING, rest, re.S)
        if found:
            fields[field] = unescape(found.group(1))
    return name.group(1), unescape(own.group(1)) if own else "", fields


def own(minor: int):
    for document in metrics_documents(minor):
        for name, schema in json.loads(document)["components"]["schemas"].items():
            yield name, schema["description"], {field: of["description"] for field, of in schema["properties"].items()}


def rows_of(crate: str, minor: int) -> Rows:
    """The descriptions of a version. One that is newer than the crate gets those of the crate's newest version."""
    known = [int(folder.rsplit("_", 1)[1]) for folder in glob.glob(os.path.join(crate, "src", "v1_*"))]
    if not known:
        raise SystemExit(f"{crate} is not the source folder of k8s-openapi")
    paths = glob.glob(os.path.join(crate, "src", f"v1_{min(minor, max(known))}", "**/*.rs"), recursive=True)
    lines = []
    for name, about, fields in [*filter(None, map(read, paths)), *own(minor)]:
        lines.append(f"T {name} {json.dumps(about, ensure_ascii=False)}")
        lines += [f"F {field} {json.dumps(text, ensure_ascii=False)}" for field, text in fields.items()]
    added = {key: f"F {key[1]} {json.dumps(text)}" for key, text in NEWER_THAN_THE_CRATE.items() if minor > max(known)}
    return keyed(lines) | added


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--crate", required=True, help="source folder of k8s-openapi")
    crate = parser.parse_args().crate
    write_text(DATA + "descriptions.txt.gz", merged({minor: rows_of(crate, minor) for minor in supported_minors()}))


main()
