#!/usr/bin/env bash
# setup-containerd.sh VERSION: unpacks Debian's containerd 1.7 or 2 into the cache, and prints the folder to put first on the PATH.
# It needs mmdebstrap, which scripts/setup-tests.sh installs. Nothing is installed, and no service starts.
set -euo pipefail

case ${1-} in
1.7) suite=trixie ;;
2) suite=sid ;;
*)
    echo "usage: $0 1.7|2" >&2
    exit 2
    ;;
esac

folder="${XDG_CACHE_HOME:-$HOME/.cache}/xebec/containerd-$1"
if [ ! -x "$folder/bin/containerd" ]; then
    echo "==> Unpacking containerd $1 from Debian $suite" >&2
    unpacked=$(mktemp -d)
    mmdebstrap --quiet --mode=chrootless --variant=extract --keyring=/usr/share/keyrings/debian-archive-keyring.gpg \
        --include=containerd $suite "$unpacked" >&2
    install -D -m 755 -t "$folder/bin" "$unpacked"/usr/bin/{ctr,containerd-shim-runc-v2,containerd}
    rm -rf --one-file-system "$unpacked"
fi
# User namespaces need runc 1.2. That of Debian sid needs a newer C library than the host may have.
if [ "$1" = 2 ] && [ ! -x "$folder/bin/runc" ] && command -v micromamba >/dev/null; then
    micromamba create --yes --quiet --prefix "$folder/runc" --channel conda-forge runc >&2
    ln -sf "$folder/runc/bin/runc" "$folder/bin/runc"
fi
echo "$folder/bin"
