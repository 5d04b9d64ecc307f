#!/usr/bin/env bash
# Runs shellcheck, ruff, mypy and Deno's linter on every script that .config/unlinted-scripts does not list.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/tools.sh

# Fixed versions: a new release of a linter must not fail an unchanged tree.
packages=('ruff==0.17.8' 'mypy==2.5.0' 'deno==2.9.9')
linters=$TOOLS/linters
stamp="$(python3 --version) ${packages[*]}"
if [ "$(cat "$linters/.installed" 2>/dev/null)" != "$stamp" ]; then
    echo "==> Installing ${packages[*]} into $linters"
    rm -rf "$linters"
    python3 -m pip install --quiet --disable-pip-version-check --root-user-action=ignore --no-warn-conflicts --target "$linters" "${packages[@]}"
    echo "$stamp" >"$linters/.installed"
fi
export PATH=$linters/bin:$PATH PYTHONPATH=$linters

lint() { # lint PATTERN COMMAND...
    echo "==> $2"
    find . \( -name .git -o -name target -o -name dist -o -name node_modules \) -prune -o -name "$1" -printf '%P\n' | sort |
        comm -23 - <(sort .config/unlinted-scripts) | xargs --no-run-if-empty "${@:2}"
}
lint '*.sh' shellcheck --external-sources --source-path=SCRIPTDIR
lint '*.py' ruff check --no-cache
# The clients that tests import are not installed here.
lint '*.py' mypy --strict --ignore-missing-imports --scripts-are-modules --cache-dir=/dev/null
DENO_NO_UPDATE_CHECK=1 DENO_DIR=$linters/deno-cache lint '*.*js' deno lint --quiet --no-config
