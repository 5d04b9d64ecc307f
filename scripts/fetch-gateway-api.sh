#!/usr/bin/env bash
# fetch-gateway-api.sh FILE: downloads the standard channel of the Gateway API, in the release that the bundled Traefik is built for.
set -euo pipefail
target=${1:?name the file to write}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# shellcheck source=pinned-git.sh
. "$(dirname "$0")/pinned-git.sh"

check_out kubernetes-sigs/gateway-api v1.5.1 config/crd/standard 612fe4243281a028a363ede675f8b49f6188f7b1
print_yaml 'gateway*.yaml' >"$work/joined"
install -D -m 644 "$work/joined" "$target"
echo "==> Fetched $target"
