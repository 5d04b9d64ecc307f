#!/usr/bin/env python3
"""Generates control-plane/machinery/data/enums.txt: the values that fields of built-in types take, for OpenAPI.

Input, facts only: pkg/generated/openapi/zz_generated.openapi.go of Kubernetes. The OpenAPI documents in its repository leave
enums out; a running API server publishes them. One line per field: definition, field, values as JSON.
"""

import gzip
import json
import re
import sys

DATA = "control-plane/machinery/data/"
PACKAGES = {"k8sio.": "io.k8s.", "pkg.apis.apiextensions.": "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions."}


def main(source):
    with gzip.open(DATA + "schema.txt.gz", "rt") as table:
        known = {line.split()[1] for line in table if line.startswith("T ")}
    rows, definition, field = [], None, None
    for line in open(source):
        if found := re.match(r"func schema_(\w+)\(", line):
            definition = found[1].replace("_", ".")
            for short, full in PACKAGES.items():
                definition = definition.replace(short, full)
        elif found := re.match(r'\t{5}"(\w+)": \{', line):
            field = found[1]
        elif (found := re.match(r"\s+Enum:\s+\[\]interface\{\}\{(.*)\},", line)) and definition in known:
            values = json.dumps(json.loads(f"[{found[1]}]"), separators=(",", ":"))
            rows.append(f"{definition} {field} {values}\n")
    with open(DATA + "enums.txt", "w") as out:
        out.writelines(sorted(rows))


if __name__ == "__main__":
    main(sys.argv[1])
