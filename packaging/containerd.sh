# A step of package.sh: puts the node archive's containerd into $containerd/bin, and its version beside that. It comes before the long build.
# shellcheck shell=bash disable=SC2154
[[ " $FORMATS " = *" node "* ]] || return 0
containerd=$work/containerd
if [ -n "${CONTAINERD-}" ]; then
    install -D -t "$containerd/bin" "$CONTAINERD"/{containerd,containerd-shim-runc-v2,ctr} ||
        fail "CONTAINERD: $CONTAINERD must have containerd, containerd-shim-runc-v2 and ctr"
else
    ARCH=$ARCH scripts/fetch-containerd.sh "$containerd/bin" ||
        fail "cannot download containerd; name a folder with its programs as CONTAINERD=FOLDER, or build only FORMATS='deb rpm bundle'"
fi
"${runner[@]}" "$containerd/bin/containerd" --version | awk '{ sub(/^v/, "", $3); print $3 }' >"$containerd/version" ||
    fail "this containerd does not run on $ARCH"
# The makers' support of all earlier versions has ended, or ends before that of this release.
dpkg --compare-versions "$(<"$containerd/version")" ge 2.3 ||
    fail "the node archive needs containerd 2.3 or newer, not $(<"$containerd/version")"
