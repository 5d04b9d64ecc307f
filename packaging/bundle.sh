# A step of package.sh: one file for a machine without a network. It holds a repository of apt with Xebec, the example's image, the
# clients, and all that they depend on in the distribution that builds it.
system=$(. /etc/os-release && echo "$ID$VERSION_ID")
bundle=$work/xebec-bundle
download "$bundle/packages" "$depends, busybox-static, wireguard-tools"

dpkg-deb --extract "$bundle"/packages/busybox-static_* "$work/busybox"
rm "$bundle"/packages/busybox-static_*
ARCH=$ARCH RUNNER=${runner[*]} BUSYBOX=$(find "$work/busybox" -path '*/bin/busybox') \
    scripts/build-example-image.sh "$work/example/usr/share/xebec/images/xebec-example.tar"
install -D -m 644 -t "$work/example/usr/share/doc/xebec-example" "$work/busybox/usr/share/doc/busybox-static/copyright"
printf '%s\n' "Depends: xebec" "Description: image of Xebec's example, made of the distribution's busybox-static" |
    deb "$work/example" xebec-example "$bundle/packages"

# client PROGRAM CONFLICTS: packs the file that the variable of the program's name holds, or else the one on the PATH.
client() {
    local variable=${1^^}
    local file=${!variable:-}
    [ -n "$file${runner[*]}" ] || file=$(command -v "$1" || true)
    if [ -z "$file" ]; then
        echo "warning: the bundle has no $1; name one for $ARCH with $variable=FILE" >&2
        return
    fi
    install -D "$file" "$work/$1/usr/bin/$1"
    printf '%s\n' "Depends: xebec" "Conflicts: $2" "Description: $1 for a machine that has none" | deb "$work/$1" "xebec-$1" "$bundle/packages"
}
client kubectl "kubectl, kubernetes-client"
client helm helm
client crictl cri-tools

cp "$OUT/xebec_${version}_$debian_arch.deb" "$bundle/packages"
(cd "$bundle/packages" && dpkg-scanpackages . >Packages 2>/dev/null)
sed "s/@SYSTEM@/$system $ARCH/" packaging/install-bundle.sh | install /dev/stdin "$bundle/install"
pack "$work" xebec-bundle >"$OUT/xebec-bundle-$version-$system-$ARCH.tar"
