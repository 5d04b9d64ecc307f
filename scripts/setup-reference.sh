#!/usr/bin/env bash
# Packs the images of the reference cluster from Debian's and conda-forge's builds, each as reference/NAME:1 in NAME.tar of the cache,
# and makes the root file system of its machines. It needs root, micromamba, and what scripts/setup-slow-tests.sh installs.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=tools.sh
. scripts/tools.sh

command -v micromamba >/dev/null || { echo "error: the reference cluster needs micromamba, for Argo CD, Prometheus, Traefik and Helm" >&2; exit 1; }
command -v git >/dev/null || install_packages git

folder=$TOOLS/reference
stamp=$(sha256sum <scripts/setup-reference.sh)
[ "$(cat "$folder/.installed" 2>/dev/null)" != "$stamp" ] || exit 0

echo "==> Packing the images of the reference cluster"
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT
debian=$work/debian
mmdebstrap --quiet --mode=chrootless --variant=extract --keyring=/usr/share/keyrings/debian-archive-keyring.gpg \
    --include=git,postgresql-15,prometheus-alertmanager,prometheus-node-exporter,redis-server,socat bookworm "$debian"
# Debian's Prometheus cannot discover targets in Kubernetes.
micromamba create --yes --quiet --prefix "$work/conda" --channel conda-forge argocd-cli=3 prometheus >/dev/null
install --strip -t "$debian/usr/bin" "$work"/conda/bin/{argocd,prometheus}
loader=$(ldd /bin/sh | grep -o '/[^ ]*/ld-linux[^ ]*')

# pack NAME PATH...: an image of busybox, these files and folders, and the libraries that they load.
pack() {
    local name=$1 image=$work/$1 path libraries
    shift
    mkdir -p "$image"/root/{bin,etc} && mkdir -m 1777 "$image/root/tmp"
    cp /bin/busybox "$image/root/bin"
    chroot "$image/root" /bin/busybox --install -s /bin
    printf '%s\n' root:x:0:0::/:/bin/sh user:x:999:999::/tmp:/bin/sh >"$image/root/etc/passwd"
    for path; do
        # A folder, or a program that is linked statically, has no libraries.
        mapfile -t libraries < <(chroot "$debian" "$loader" --list "$path" 2>/dev/null | grep -o '/[^ ]*')
        (cd "$debian" && cp -RL --parents --update "${path#/}" "${libraries[@]#/}" "$image/root")
    done
    install -D "$debian/lib/$(uname -m)-linux-gnu/${loader##*/}" "$image/root$loader"
    tar --create --file "$image/layer.tar" --directory "$image/root" .
    printf '{"architecture":"%s","os":"linux","config":{"Env":["PATH=/usr/bin:/bin"]},"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
        "$(dpkg --print-architecture)" "$(sha256sum "$image/layer.tar" | cut -d ' ' -f 1)" >"$image/config.json"
    printf '[{"Config":"config.json","RepoTags":["docker.io/reference/%s:1"],"Layers":["layer.tar"]}]' "$name" >"$image/manifest.json"
    tar --create --file "$folder/$name.tar" --directory "$image" manifest.json config.json layer.tar
}

# The link to the loader is absolute, and would lead to the machine's own.
cp --remove-destination "$debian/lib/$(uname -m)-linux-gnu/${loader##*/}" "$work/loader"
install "$work/loader" "$debian$loader"
mkdir -p "$folder"
postgresql=/usr/lib/postgresql/15
pack socat /usr/bin/socat
pack node-exporter /usr/bin/prometheus-node-exporter
pack prometheus /usr/bin/prometheus
pack alertmanager /usr/bin/prometheus-alertmanager /usr/share/prometheus/alertmanager
pack redis /usr/bin/redis-server
pack argocd /usr/bin/{argocd,git}
pack postgresql $postgresql/bin/{postgres,initdb,pg_isready} $postgresql/lib/{plpgsql,dict_snowball}.so /usr/share/postgresql/15

echo "==> Making the root file system of its machines"
rm -rf --one-file-system "$folder/root"
unshare --mount mmdebstrap --quiet --variant=minbase --include=systemd,dbus,openssh-server,iproute2,procps,curl,ufw \
    --include=containerd,runc,containernetworking-plugins,nftables,e2fsprogs,mount,ca-certificates bookworm "$folder/root"
echo "$stamp" >"$folder/.installed"
