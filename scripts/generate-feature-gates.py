#!/usr/bin/env python3
"""Generates operations/flag-sources/src/k3s/feature-gates.txt: each feature gate of a Kubernetes version, and its default.

Usage: scripts/generate-feature-gates.py KUBERNETES_SOURCE MINOR
Input, facts only: the files kube_features.go of that source tree.
"""

import re
import sys
from pathlib import Path

OUTPUT = Path(__file__).parent.parent / "operations/flag-sources/src/k3s/feature-gates.txt"
GATE = re.compile(r"\n\t+(?:\w+\.)?(\w+): \{(\n.*?)\n\t+\},", re.DOTALL)
STAGE = re.compile(r'^\t+\{Version: version\.MustParse\("1\.(\d+)"\), Default: (true|false)', re.MULTILINE)


def defaults(source: str, minor: int) -> dict[str, str]:
    """The gates that a Go file declares, each with the default of its last stage up to that version."""
    stages = ((name, STAGE.findall(body)) for name, body in GATE.findall(source))
    return {name: default for name, history in stages for since, default in history if int(since) <= minor}


def main(tree: Path, minor: int) -> None:
    gates: dict[str, str] = {}
    for folder in ("staging", "pkg"):
        for file in sorted((tree / folder).rglob("kube_features.go")):
            gates |= defaults(file.read_text(), minor)
    OUTPUT.write_text("".join(f"{name}={default}\n" for name, default in sorted(gates.items())))


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]))
