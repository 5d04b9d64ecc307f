# A step of package.sh: the container image. Its first layer is a small root, and its second the files of the node archive.
# shellcheck shell=bash disable=SC2154
base=$work/base
mkdir -p "$base"/{bin,dev,proc,sys,run,root,etc/ssl/certs,var/log,var/lib/{xebec,rancher/k3s/server/manifests}}
mkdir -m 1777 "$base/tmp"
ln -s ../run "$base/var/run"
for applet in $("${runner[@]}" "$node/libexec/fallback/busybox" --list); do ln -s /opt/xebec/libexec/fallback/busybox "$base/bin/$applet"; done
install packaging/image/entrypoint.sh "$base/bin/entrypoint"
echo 'root:x:0:0::/root:/bin/sh' >"$base/etc/passwd"
echo 'root:x:0:' >"$base/etc/group"
echo 'hosts: files dns' >"$base/etc/nsswitch.conf"
printf '%s\n' ID=xebec "PRETTY_NAME=\"Xebec $version\"" >"$base/etc/os-release"
awk 1 "$debs"/ca-certificates_*/usr/share/ca-certificates/mozilla/*.crt >"$base/etc/ssl/certs/ca-certificates.crt"
install -D -m 644 -t "$base/usr/share/doc/ca-certificates" "$debs"/ca-certificates_*/usr/share/doc/ca-certificates/copyright

pack "$base" . >"$work/base.tar"
pack "$work/node" opt >"$work/node.tar"
python3 packaging/image/layout.py "$work/image" "$debian_arch" "$version" "$LEVEL" "$work"/{base,node}.tar
pack "$work/image" blobs index.json manifest.json oci-layout >"$OUT/xebec-image-$version-$ARCH.tar"
sed "s,localhost/xebec:VERSION,localhost/xebec:$version," packaging/image/compose.yaml >"$OUT/xebec-compose.yaml"
