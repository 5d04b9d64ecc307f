#!/usr/bin/env bash
# Builds all packages of one architecture into $OUT. Nothing in them depends on this machine's clock, users or paths.
#
#   ARCH=aarch64    cross-compiles
#   PGO=yes         profile-guided: trains a build under load first, and leaves the profile beside the packages
#   PGO=FILE        profile-guided by such a profile
#   BINARY=FILE     packs that binary, and compiles nothing
#   KUBECTL=FILE    goes into deb, rpm and bundle [default: the one on the PATH, or conda-forge's]; so do HELM and CRICTL
#   CONTAINERD=DIR  has containerd, its shim and ctr for the node archive and the image [default: downloads the pinned release]
#   GATEWAY_API=…   a file with the CRDs of the Gateway API, or "no" [default: downloads the pinned release]
#   FORMATS=…       some of "deb rpm bundle node image"; the bundle needs the deb, and the image needs the node archive
#   CONDA=no        takes nothing from conda-forge
#   LEVEL=1         compresses sooner
set -euo pipefail
cd "$(dirname "$0")/.."
umask 022
: "${ARCH:=$(uname -m)}" "${OUT:=dist}" "${CARGO_TARGET_DIR:=$PWD/target}" "${LEVEL:=9}" "${FORMATS:=deb rpm bundle node image}"
: "${SOURCE_DATE_EPOCH:=$(git log -1 --format=%ct)}"
export LC_ALL=C TZ=UTC SOURCE_DATE_EPOCH

fail() { echo "error: $*" >&2; exit 1; }
# compile [FLAG]...: builds $compiled, statically linked and without this machine's paths in it.
compile() {
    [ "$ARCH" != x86_64 ] || printf '%s\n' 'glibc 2.36' "$(getconf GNU_LIBC_VERSION)" | sort --check=quiet --version-sort ||
        fail "a binary with a glibc before 2.36 cannot read its packed relocations: build on Debian 12 or later, or give BINARY=FILE"
    local home=${CARGO_HOME:-$HOME/.cargo}
    local flags=("--remap-path-prefix=$home=/cargo" "--remap-path-prefix=$CARGO_TARGET_DIR=/target" "$@")
    # Otherwise the crate getrandom looks for the system call by dlsym, which finds nothing in a static binary, and needs /dev/random.
    flags+=('--cfg=getrandom_backend="linux_getrandom"')
    # Position-independent code fills the global offset table, of which the static glibc of aarch64 reaches only 4,096 entries.
    # A static binary has a fixed address there anyway. With crt-static, no dependency is also built as a shared library.
    [ "$ARCH" != aarch64 ] || flags+=(-Ctarget-feature=+crt-static -Crelocation-model=static)
    # With full RELRO, rustc calls every function of another crate through that table. The linker's `-z now` gives the same protection.
    # Packed relocations take 5 MB less.
    [ "$ARCH" != x86_64 ] || flags+=(-Crelro-level=partial "-Clink-arg=-Wl,-z,now,-z,pack-relative-relocs")
    # With the commit's date, each commit would compile the C libraries again, and every crate that uses them.
    SOURCE_DATE_EPOCH=0 CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && echo "${flags[*]}") \
        TARGET_CFLAGS="-ffile-prefix-map=$home=/cargo" HOST_CFLAGS="-ffile-prefix-map=$home=/cargo" \
        cargo rustc --release --locked --bin xebec --target "$triple" -- -Ctarget-feature=+crt-static
}
# pack FOLDER NAME...: a tar stream in which only names, modes and contents count.
pack() { tar --create --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner --directory "$@"; }
# download FOLDER DEPENDENCIES [OPTION OF APT]...: the debs that a machine of $ARCH needs on which nothing is installed.
download() {
    mkdir -p "$1/partial" "$work/lists/partial"
    local apt=(apt-get -qq -o "APT::Architecture=$debian_arch" -o "APT::Architectures=$debian_arch" -o APT::Sandbox::User=root
        -o Dir::State::status=/dev/null -o "Dir::State::lists=$work/lists" -o "Dir::Cache=$work" -o "Dir::Cache::archives=$1"
        -o Debug::NoLocking=1 "${@:3}")
    "${apt[@]}" update >/dev/null
    "${apt[@]}" satisfy --download-only --no-install-recommends "$2" >/dev/null
    rmdir "$1/partial"
}
has_conda() { [ "${CONDA-}" != no ] && command -v micromamba >/dev/null; }
# from_conda FOLDER PACKAGE...: unpacks conda-forge's packages for $ARCH.
from_conda() {
    micromamba create --yes --quiet --no-deps --prefix "$1" --platform "linux-${ARCH#x86_}" --channel conda-forge "${@:2}" >/dev/null ||
        fail "cannot get ${*:2} for $ARCH from conda-forge; CONDA=no builds without"
}

case $ARCH in
    x86_64) debian_arch=amd64 ;;
    aarch64) debian_arch=arm64 ;;
    *) fail "ARCH=$ARCH: there are x86_64 and aarch64" ;;
esac
triple=$ARCH-unknown-linux-gnu
compiled=$CARGO_TARGET_DIR/$triple/release/xebec
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
name=xebec-$version-$ARCH
summary='Kubernetes control plane and node agent in one binary'
description='Xebec runs the API server, scheduler, controllers and node agent of Kubernetes,
with an embedded Raft datastore in place of etcd. The package starts nothing:
"xebec install" makes the machine a master or a node.'
mkdir -p "$OUT"
OUT=$(realpath "$OUT")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

for step in tools gateway-api containerd training binary tree $FORMATS; do
    echo "==> Packages for $ARCH: $step"
    . "packaging/$step.sh"
done
(cd "$OUT" && sha256sum xebec[-_]* >SHA256SUMS && ls -lh)
