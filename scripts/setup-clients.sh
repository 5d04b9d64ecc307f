#!/usr/bin/env bash
# Installs what the long test `clients` runs: the official Python and JavaScript clients, and Ansible with kubernetes.core.
set -euo pipefail

# The two Python clients come from different generators, and write their queries differently.
python=(kubernetes==35.0.0 ansible==12.3.0)
new_python=kubernetes==37.0.3
javascript=@kubernetes/client-node@2.0.2
folder="${XDG_CACHE_HOME:-$HOME/.cache}/xebec/clients"
stamp="$(python3 --version) ${python[*]} $new_python $javascript"

if ! command -v npm >/dev/null; then
    apt-get update -q >/dev/null
    DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends nodejs npm >/dev/null
fi
if [ "$(cat "$folder/.installed" 2>/dev/null)" != "$stamp" ]; then
    echo "==> Installing ${python[*]} $new_python $javascript"
    rm -rf "$folder"
    pip=(python3 -m pip install --quiet --disable-pip-version-check --root-user-action=ignore --no-warn-conflicts --no-compile)
    "${pip[@]}" --target "$folder/python" "${python[@]}"
    "${pip[@]}" --target "$folder/new-python" "$new_python"
    npm install --silent --no-audit --no-fund --ignore-scripts --prefix "$folder" "$javascript"
    echo "$stamp" >"$folder/.installed"
fi
