#!/usr/bin/env bash
# setup-containerd.sh VERSION: puts a containerd into the cache, unless it is there, and prints the folder to put first on the PATH.
# 1.7 and 2 are Debian's, and need mmdebstrap, which scripts/setup-tests.sh installs. 2.3 and 2.4 are its makers' releases, or else the
# programs in the folders CONTAINERD_2_3 and CONTAINERD_2_4. Nothing is installed, and no service starts.
set -euo pipefail
folder="${XDG_CACHE_HOME:-$HOME/.cache}/xebec/containerd-${1-}"

from_debian() { # from_debian SUITE
    local unpacked
    [ ! -x "$folder/bin/containerd" ] || return 0
    echo "==> Unpacking containerd from Debian $1" >&2
    unpacked=$(mktemp -d)
    mmdebstrap --quiet --mode=chrootless --variant=extract --keyring=/usr/share/keyrings/debian-archive-keyring.gpg \
        --include=containerd "$1" "$unpacked" >&2
    install -D -m 755 -t "$folder/bin" "$unpacked"/usr/bin/{ctr,containerd-shim-runc-v2,containerd}
    rm -rf --one-file-system "$unpacked"
}

from_makers() { # from_makers VERSION FOLDER
    if [ -n "$2" ]; then
        install -D --compare -m 755 -t "$folder/bin" "$2"/{ctr,containerd-shim-runc-v2,containerd}
    elif ! "$folder/bin/containerd" --version 2>/dev/null | grep -qF " v$1 "; then
        echo "==> Downloading containerd $1" >&2
        "$(dirname "$0")/fetch-containerd.sh" "$folder/bin" "$1"
    fi
}

case ${1-} in
1.7) from_debian trixie ;;
2) from_debian sid ;;
2.3) from_makers 2.3.9 "${CONTAINERD_2_3-}" ;;
2.4) from_makers 2.4.4 "${CONTAINERD_2_4-}" ;;
*)
    echo "usage: $0 1.7|2|2.3|2.4" >&2
    exit 2
    ;;
esac
# User namespaces need runc 1.2. That of Debian sid needs a newer C library than the host may have.
if [ "$1" != 1.7 ] && [ ! -x "$folder/bin/runc" ] && command -v micromamba >/dev/null; then
    micromamba create --yes --quiet --prefix "$folder/runc" --channel conda-forge runc >&2
    ln -sf "$folder/runc/bin/runc" "$folder/bin/runc"
fi
echo "$folder/bin"
