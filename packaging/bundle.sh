# A step of package.sh: one file for a machine without a network. It holds a repository of apt with the deb, and all that it depends on
# in the distribution that builds it.
system=$(. /etc/os-release && echo "$ID$VERSION_ID")
bundle=$work/xebec-bundle
download "$bundle/packages" "$depends, wireguard-tools"
cp "$OUT/xebec_${version}_$debian_arch.deb" "$bundle/packages"
(cd "$bundle/packages" && dpkg-scanpackages . >Packages 2>/dev/null)
sed "s/@SYSTEM@/$system $ARCH/" packaging/install-bundle.sh | install /dev/stdin "$bundle/install"
pack "$work" xebec-bundle >"$OUT/xebec-bundle-$version-$system-$ARCH.tar"
