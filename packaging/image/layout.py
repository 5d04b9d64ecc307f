"""layout.py FOLDER ARCHITECTURE VERSION LEVEL LAYER...: writes an OCI image layout, with the manifest that `docker load` reads."""

import gzip
import hashlib
import json
import os
import sys
import time
from pathlib import Path

MEDIA_TYPE = "application/vnd.oci.image."
CONFIG = {
    "Entrypoint": ["/bin/entrypoint"],
    "Env": ["PATH=/opt/xebec/bin:/opt/xebec/libexec:/opt/xebec/libexec/fallback:/bin", "CONTAINERD_NAMESPACE=k8s.io"],
    "ExposedPorts": {"6443/tcp": {}},
    # containerd cannot put overlayfs on the container's own overlayfs.
    "Volumes": {"/var/lib/xebec": {}},
}


def digest(content: bytes) -> str:
    return "sha256:" + hashlib.sha256(content).hexdigest()


def path(descriptor: dict[str, object]) -> str:
    return "blobs/" + str(descriptor["digest"]).replace(":", "/")


def main() -> None:
    folder = Path(sys.argv[1])
    architecture, version, level = sys.argv[2:5]
    (folder / "blobs/sha256").mkdir(parents=True)

    def blob(kind: str, content: bytes) -> dict[str, object]:
        descriptor = {"mediaType": MEDIA_TYPE + kind, "digest": digest(content), "size": len(content)}
        (folder / path(descriptor)).write_bytes(content)
        return descriptor

    archives = [Path(file).read_bytes() for file in sys.argv[5:]]
    layers = [blob("layer.v1.tar+gzip", gzip.compress(archive, int(level), mtime=0)) for archive in archives]
    platform = {"architecture": architecture, "os": "linux"}
    created = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(int(os.environ["SOURCE_DATE_EPOCH"])))
    image = {
        **platform,
        "created": created,
        "config": {**CONFIG, "Labels": {"org.opencontainers.image.title": "Xebec", "org.opencontainers.image.version": version}},
        "rootfs": {"type": "layers", "diff_ids": [digest(archive) for archive in archives]},
        "history": [{"created": created} for _ in archives],
    }
    config = blob("config.v1+json", json.dumps(image).encode())
    manifest = {"schemaVersion": 2, "mediaType": MEDIA_TYPE + "manifest.v1+json", "config": config, "layers": layers}
    name = f"localhost/xebec:{version}"
    names = {"io.containerd.image.name": name, "org.opencontainers.image.ref.name": name}
    entry = {**blob("manifest.v1+json", json.dumps(manifest).encode()), "platform": platform, "annotations": names}
    for file, content in {
        "oci-layout": {"imageLayoutVersion": "1.0.0"},
        "index.json": {"schemaVersion": 2, "manifests": [entry]},
        "manifest.json": [{"Config": path(config), "RepoTags": [name], "Layers": [path(layer) for layer in layers]}],
    }.items():
        (folder / file).write_text(json.dumps(content))


if __name__ == "__main__":
    main()
