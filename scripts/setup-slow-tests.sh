#!/usr/bin/env bash
# Installs the outside programs of the slow and the long tests: those of scripts/setup-tests.sh, and also PostgreSQL, Prometheus, upstream's
# control plane, two firewalls, Ansible, kopf, and the roots of fresh machines.
set -euo pipefail
. "$(dirname "$0")/tools.sh"
"$(dirname "$0")/setup-tests.sh"

# Where micromamba cannot bring these, their tests are skipped.
if [ ! -x "$TOOLS/conda/bin/postgres" ] && command -v micromamba >/dev/null; then
    echo "==> Installing prometheus and postgresql"
    micromamba install --yes --quiet --prefix "$TOOLS/conda" --channel conda-forge prometheus postgresql >/dev/null
fi
if [ ! -d "$TOOLS/kubernetes/bin" ] && command -v micromamba >/dev/null; then
    echo "==> Installing Kubernetes 1.34"
    micromamba create --yes --quiet --prefix "$TOOLS/kubernetes" --channel conda-forge kubernetes-server=1.34 >/dev/null
fi

# Debian 12's ufw, likewise only unpacked: a test turns it on in a network namespace, with a configuration of its own.
folder="$TOOLS/ufw"
if [ ! -x "$folder/usr/sbin/ufw" ]; then
    echo "==> Unpacking ufw"
    unpacked=$(mktemp -d)
    mmdebstrap --quiet --mode=chrootless --variant=extract --keyring="$DEBIAN_KEYS" --include=ufw bookworm "$unpacked"
    mkdir -p "$folder"
    (cd "$unpacked" && cp -a --parents etc/ufw etc/default/ufw lib/ufw usr/share/ufw usr/lib/python3/dist-packages/ufw usr/sbin/ufw "$folder")
    rm -rf --one-file-system "$unpacked"
fi

# Debian 12's firewalld with its Python and D-Bus, as a root that a test changes into.
folder="$TOOLS/firewalld"
if [ ! -d "$folder" ]; then
    echo "==> Unpacking firewalld"
    rm -rf --one-file-system "$folder.part"
    mmdebstrap --quiet --mode=chrootless --variant=extract --keyring="$DEBIAN_KEYS" --include=firewalld,netbase bookworm "$folder.part"
    mkdir -p "$folder.part"/{dev,proc}
    echo 'root:x:0:0::/root:/bin/sh' >"$folder.part/etc/passwd"
    mv "$folder.part" "$folder"
fi

install_python_client ansible 'ansible-core>=2.19,<2.20'
install_python_client kopf 'kopf>=1.45' 'pykube-ng>=23'

# make_root NAME PACKAGES: a fresh root of this distribution, with systemd, SSH and no compiler.
make_root() {
    local folder="$TOOLS/$1" included=systemd,dbus,openssh-server,iproute2,procps,$2 components=main
    ! is_ubuntu || components+=,universe
    if [ "$(cat "$folder/.installed" 2>/dev/null)" != "$included" ] && [ "$(id -u)" = 0 ]; then
        echo "==> Making a fresh $1"
        rm -rf --one-file-system "$folder" "$folder.part"
        # shellcheck source=/dev/null
        unshare --mount mmdebstrap --quiet --variant=minbase --components="$components" --include="$included" \
            "$(. /etc/os-release && echo "$VERSION_CODENAME")" "$folder.part"
        echo "$included" >"$folder.part/.installed"
        mv "$folder.part" "$folder"
    fi
}
# The tests of the packages boot both, and `chaos operator` the second.
make_root root curl,rpm
make_root node-root containerd,runc,containernetworking-plugins,nftables,xfsprogs,ca-certificates,curl,python3
