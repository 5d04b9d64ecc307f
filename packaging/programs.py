"""programs.py DEBS CONDA CONTAINERD TREE SBOM PATH...: copies programs with their libraries and licences into TREE, which will be /opt/xebec.

DEBS holds each NAME.deb beside a folder NAME with its files; CONDA is an environment, or does not exist. CONTAINERD is the
folder of containerd.sh. Each PATH is a program's place below TREE. Nothing is run, so the programs may be for another processor.
"""

import json
import re
import shutil
import subprocess
import sys
from dataclasses import dataclass
from email import message_from_string
from pathlib import Path
from urllib.parse import quote

LIBRARIES = "/opt/xebec/lib"
FOLDERS = ["bin", "usr/bin", "usr/sbin", "usr/lib/cni", "usr/lib/*-linux-gnu"]


@dataclass(frozen=True)
class Package:
    name: str
    version: str
    purl: str
    root: Path
    licenses: Path
    sources: str


def output(*command: str | Path) -> str:
    return subprocess.check_output(command, text=True).strip()


def debian_package(deb: Path) -> Package:
    fields = message_from_string(output("dpkg-deb", "--field", deb))
    name, version, root = fields["Package"], fields["Version"], deb.with_suffix("")
    source, _, source_version = fields.get("Source", name).rstrip(")").partition(" (")
    sources = f"https://snapshot.debian.org/package/{source}/{quote(source_version or version)}/"
    for field in ["Built-Using", "Static-Built-Using"]:
        if field in fields:
            sources += f"\n  {field}: {fields[field]}"
    # A package's folder of documents may be a link to that of another package.
    documents = (root / "usr/share/doc" / name).resolve().name
    licenses = next(deb.parent.glob(f"*/usr/share/doc/{documents}/copyright"))
    return Package(name, version, f"pkg:deb/debian/{name}@{quote(version)}?distro=debian-13", root, licenses, sources)


def conda_package(record: Path) -> Package:
    fields = json.loads(record.read_text())
    name, version, root = fields["name"], fields["version"], Path(fields["extracted_package_dir"])
    sources = f"the recipe in info/recipe of conda-forge's {fields['subdir']}/{fields['fn']}"
    return Package(name, version, f"pkg:conda/{name}@{version}?channel=conda-forge", root, root / "info/licenses", sources)


def containerd_package(root: Path) -> Package:
    version = (root / "version").read_text().strip()
    sources = f"https://github.com/containerd/containerd/tree/v{version}, with its NOTICE, and its libraries' licences in vendor/"
    purl = f"pkg:golang/github.com/containerd/containerd/v2@v{version}"
    return Package("containerd", version, purl, root, Path("/usr/share/common-licenses/Apache-2.0"), sources)


class Tree:
    def __init__(self, root: Path, packages: list[Package]) -> None:
        self.root = root
        self.used: set[Package] = set()
        self.files = {
            file.name: (file, package) for package in packages for folder in FOLDERS for file in package.root.glob(f"{folder}/*")
        }

    def add(self, path: str) -> None:
        target = self.root / path
        if target.exists():
            return
        if target.name not in self.files:
            sys.exit(f"error: no package has {target.name}")
        file, package = self.files[target.name]
        self.used.add(package)
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(file, target)
        headers = output("readelf", "--program-headers", "--dynamic", "--wide", target)
        libraries = re.findall(r"\(NEEDED\).*\[(.*)]", headers)
        for library in libraries:
            self.add(f"lib/{library}")
        loader = re.search(r"program interpreter: (.*)]", headers)
        if loader and target.parent.name != "lib":
            self.set_loader(target, loader[1])
            if libraries and not (target.parent.name == "bin" and "[$ORIGIN/../lib]" in headers):
                # Unlike RUNPATH, RPATH also holds for the libraries' own dependencies. ARM kernels have pages of up to 64 K.
                page_size = "65536" if "aarch64" in loader[1] else "4096"
                output("patchelf", "--page-size", page_size, "--force-rpath", "--set-rpath", LIBRARIES, target)

    def set_loader(self, program: Path, loader: str) -> None:
        """The new path is shorter, and is written over the old one: patchelf corrupts some programs of Go's linker."""
        self.add(f"lib/{Path(loader).name}")
        link = self.root / "lib/ld.so"
        if not link.exists():
            link.symlink_to(Path(loader).name)
        ours = f"{LIBRARIES}/ld.so".ljust(len(loader), "\0")
        program.write_bytes(program.read_bytes().replace(f"{loader}\0".encode(), f"{ours}\0".encode()))

    def describe(self, sbom: Path) -> None:
        packages = sorted(self.used, key=lambda package: package.name)
        documents = self.root / "share/doc/programs"
        # Debian's copyright files refer to these.
        shutil.copytree("/usr/share/common-licenses", documents / "common-licenses")
        for package in packages:
            if package.licenses.is_dir():
                shutil.copytree(package.licenses, documents / package.name)
            else:
                shutil.copy(package.licenses, documents / package.name)
        heading = f"The sources of these separate programs. Only the path of their libraries was changed, to {LIBRARIES}.\n\n"
        (documents / "SOURCES").write_text(heading + "".join(f"{one.name} {one.version}\n  {one.sources}\n" for one in packages))
        components = [{"type": "application", "name": one.name, "version": one.version, "purl": one.purl} for one in packages]
        document = {"bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1, "components": components}
        sbom.write_text(json.dumps(document, indent=1) + "\n")


def main() -> None:
    debs, conda, containerd, root, sbom = map(Path, sys.argv[1:6])
    packages = [*map(debian_package, sorted(debs.glob("*.deb"))), *map(conda_package, sorted(conda.glob("conda-meta/*.json")))]
    tree = Tree(root, [*packages, containerd_package(containerd)])
    for path in sys.argv[6:]:
        tree.add(path)
    tree.describe(sbom)


if __name__ == "__main__":
    main()
