"""sbom.py TARGET SBOM LICENSES: writes the crates that are linked into the binary as CycloneDX, and the texts of their licences."""

import json
import re
import subprocess
import sys
from pathlib import Path
from urllib.parse import quote

target, sbom, licenses = sys.argv[1:]


def cargo(*arguments):
    return subprocess.check_output(["cargo", *arguments, "--quiet", "--locked"], text=True)


metadata = json.loads(cargo("metadata", "--format-version=1", "--filter-platform", target))
packages = {(package["name"], package["version"]): package for package in metadata["packages"]}
locked = re.findall(r'name = "(.*)"\nversion = "(.*)"\nsource = .*\nchecksum = "(.*)"', Path("Cargo.lock").read_text())
checksums = {(name, version): checksum for name, version, checksum in locked}

# Unlike the metadata, the tree has only the features that the binary turns on.
tree = cargo("tree", "--package=xebec", "--edges=normal,no-proc-macro", "--prefix=depth", "--target", target)
needs, path = {}, []
for depth, name, version in re.findall(r"^(\d+)(\S+) v(\S+)", tree, re.MULTILINE):
    path[int(depth) :] = [(name, version)]
    needs.setdefault(path[-1], set())
    if len(path) > 1:
        needs[path[-2]].add(path[-1])
root, crates = path[0], sorted(needs)


def component(crate):
    name, version = crate
    found = {
        "type": "application" if crate == root else "library",
        "bom-ref": "@".join(crate),
        "name": name,
        "version": version,
        "licenses": [{"expression": packages[crate]["license"].replace("/", " OR ")}],
    }
    # Our own crates are in no registry, where others may have their names.
    if crate in checksums:
        found["purl"] = f"pkg:cargo/{name}@{quote(version)}"
        found["hashes"] = [{"alg": "SHA-256", "content": checksums[crate]}]
    elif name == "librocksdb-sys":
        found["purl"] = "pkg:github/facebook/rocksdb@v" + version.split("+")[1]
    return found


document = {
    "bomFormat": "CycloneDX",
    "specVersion": "1.5",
    "version": 1,
    "metadata": {"component": component(root)},
    "components": [component(crate) for crate in crates if crate != root],
    "dependencies": [{"ref": "@".join(crate), "dependsOn": sorted(map("@".join, needs[crate]))} for crate in crates],
}
Path(sbom).write_text(json.dumps(document, indent=1) + "\n")

users = {}
for crate in crates:
    for file in sorted(Path(packages[crate]["manifest_path"]).parent.iterdir()):
        if crate != root and file.is_file() and re.match("LICEN[CS]E|NOTICE|COPYRIGHT", file.name.upper()):
            users.setdefault(file.read_bytes(), []).append(" ".join(crate))
Path(licenses).write_bytes(b"".join(f"== {', '.join(names)}\n\n".encode() + text + b"\n" for text, names in users.items()))
