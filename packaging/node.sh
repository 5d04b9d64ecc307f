# A step of package.sh: the node archive. It is unpacked into /opt, and brings the programs that a node needs (docs/adr/0120).
# shellcheck shell=bash disable=SC2154
node=$work/node/opt/xebec
debs=$work/debian-13
mkdir -p "$node" "$debs"

signed='deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org'
printf '%s\n' "$signed/debian trixie main" "$signed/debian-security trixie-security main" >"$work/debian-13.list"
needed='runc, containernetworking-plugins, nftables, wireguard-tools, mount, util-linux, e2fsprogs'
download "$debs" "$needed, busybox-static, tini, ca-certificates" -o "Dir::Etc::SourceList=$work/debian-13.list" -o Dir::Etc::SourceParts=-
for file in "$debs"/*.deb; do dpkg-deb --extract "$file" "${file%.deb}"; done

# node/io/src/program.rs says which of these come before the host's programs.
programs=(
    libexec/{containerd,containerd-shim-runc-v2,ctr,runc,mount,losetup,blkid,fsck,mkfs.ext4,e2fsck,resize2fs}
    libexec/cni/{bridge,host-local,loopback,portmap,bandwidth,tuning}
    libexec/fallback/{nft,wg,unshare,flock,busybox,tini}
)
if has_conda; then
    # This runc replaces Debian's 1.1, which is no longer maintained upstream.
    from_conda "$work/conda" kubernetes-helm=4 kubernetes-client runc
    programs+=(libexec/fallback/helm bin/kubectl)
else
    echo "warning: without micromamba, or with CONDA=no, the node archive and the image have no helm, no kubectl, and an older runc" >&2
fi

cp -al "$root"/usr/{bin,share} "$node"
python3 packaging/programs.py "$debs" "$work/conda" "$containerd" "$node" "$OUT/xebec-node-$version-$ARCH.cdx.json" "${programs[@]}"
# Neither Debian nor conda-forge has crictl. Its makers link it statically.
[ -z "${CRICTL-}" ] || install "$CRICTL" "$node/libexec/fallback/crictl"
ARCH=$ARCH RUNNER=${runner[*]} BUSYBOX=$node/libexec/fallback/busybox scripts/build-example-image.sh "$node/share/xebec/images/xebec-example.tar"
pack "$work/node/opt" xebec | gzip "-${LEVEL}n" >"$OUT/xebec-node-$version-$ARCH.tgz"
