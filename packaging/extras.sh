# A part of deb.sh and rpm.sh: `extras` has the clients and the example's image, as both packages install them.
# The clients are outside of the PATH, so that they conflict with no other package. deb/postinst links those that a machine lacks.
# shellcheck shell=bash disable=SC2154
extras=$work/extras
[ ! -d "$extras" ] || return 0
documents=$extras/usr/share/doc/xebec/programs
mkdir -p "$extras/usr/libexec/xebec" "$documents"

download "$work/busybox" busybox-static
dpkg-deb --extract "$work"/busybox/busybox-static_* "$work/busybox/files"
ARCH=$ARCH RUNNER=${runner[*]} BUSYBOX=$(find "$work/busybox/files" -path '*/bin/busybox') \
    scripts/build-example-image.sh "$extras/usr/share/xebec/images/xebec-example.tar"
{
    # shellcheck disable=SC2016
    dpkg-deb --show --showformat 'The example image holds busybox-static. Its sources: apt-get source ${source:Package}=${source:Version}\n\n' \
        "$work"/busybox/busybox-static_*
    cat "$work/busybox/files/usr/share/doc/busybox-static/copyright" /usr/share/common-licenses/GPL-2
} >"$documents/busybox"

# client PROGRAM [PACKAGE OF CONDA-FORGE]: takes the file that the variable of the program's name holds, the one on the PATH, or that package.
client() {
    local variable=${1^^}
    local file=${!variable:-}
    if [ -z "$file${runner[*]}" ]; then
        file=$(command -v "$1" || true)
        # A script would look for the real program on this machine.
        readelf --file-header "$file" >/dev/null 2>&1 || file=
    fi
    if [[ -z $file && $# = 2 ]] && has_conda; then
        from_conda "$work/conda-$1" "$2"
        file=$work/conda-$1/bin/$1
    fi
    if [ -z "$file" ]; then
        echo "warning: the deb, the rpm and the bundle have no $1; name one for $ARCH with $variable=FILE" >&2
        return
    fi
    install "$file" "$extras/usr/libexec/xebec/$1"
    echo "$1 is a separate program of its own authors, under the Apache License 2.0 (../LICENSE)." >"$documents/$1"
}
client kubectl kubernetes-client
client helm kubernetes-helm=4
client crictl
