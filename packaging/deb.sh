# A step of package.sh: the package for Debian and Ubuntu.

# deb FOLDER NAME INTO, with further fields of the control file on standard input.
deb() {
    local size
    size=$(find "$1" -type f -printf '%s\n' | awk '{sum += $1} END {print int(sum / 1024) + 1}')
    mkdir -p "$1/DEBIAN"
    (cd "$1" && find * -type f ! -path 'DEBIAN/*' | sort | xargs md5sum >DEBIAN/md5sums)
    {
        printf '%s\n' "Package: $2" "Version: $version" "Architecture: $debian_arch" "Maintainer: The Xebec authors" \
            "Section: admin" "Priority: optional" "Installed-Size: $size"
        cat
    } >"$1/DEBIAN/control"
    dpkg-deb --root-owner-group -Zgzip "-z$LEVEL" --build "$1" "$3/${2}_${version}_$debian_arch.deb" >/dev/null
}

depends='containerd (>= 1.6) | containerd.io, runc | containerd.io'
depends+=', containernetworking-plugins, nftables, e2fsprogs, mount, ca-certificates'
. packaging/extras.sh
cp -al "$root" "$work/deb"
cp -al "$extras/usr" "$work/deb"
mv "$work/deb/usr/lib" "$work/deb/lib"
mv "$work"/deb/usr/share/zsh/{site-functions,vendor-completions}
cat NOTICE LICENSE >"$work/deb/usr/share/doc/xebec/copyright"
install -D -t "$work/deb/DEBIAN" packaging/deb/*
install -D -m 644 packaging/needrestart.conf "$work/deb/etc/needrestart/conf.d/xebec.conf"
echo /etc/needrestart/conf.d/xebec.conf >"$work/deb/DEBIAN/conffiles"
deb "$work/deb" xebec "$OUT" <<FIELDS
Depends: $depends
Replaces: xebec-example
Recommends: wireguard-tools
Suggests: openssh-client, xfsprogs, nfs-common, slirp4netns
Description: $summary
$(sed 's/^/ /' <<<"$description")
FIELDS
