# Tools that no distribution packages: kept in Xebec's cache, and put on the PATH from there. Sourced, not run.
TOOLS=${XDG_CACHE_HOME:-$HOME/.cache}/xebec
# The binary and all tests in one go, with the features of `make up`.
TEST_TARGETS=(--workspace --lib --bins --tests)
# The store's simulation needs the planted bugs. It is built apart, because cargo would otherwise put them into the binary too.
SIMULATION_TARGETS=(--workspace --test sim --features etcd-api/planted-bugs)
DEBIAN_KEYS=/usr/share/keyrings/debian-archive-keyring.gpg
# pip gives up after 15 seconds, which is too soon for a mirror that first fetches a large wheel.
export PIP_DEFAULT_TIMEOUT=${PIP_DEFAULT_TIMEOUT:-180}

is_ubuntu() { grep -qx ID=ubuntu /etc/os-release; }

# from_conda PACKAGE: into $TOOLS/PACKAGE/bin. Fails without micromamba.
from_conda() {
    micromamba create --yes --quiet --prefix "$TOOLS/$1" --channel conda-forge "$1" >/dev/null 2>&1
}

# cargo_tool NAME: makes `cargo NAME` work.
cargo_tool() {
    PATH=$PATH:$TOOLS/cargo-$1/bin
    ! cargo "$1" --version >/dev/null 2>&1 || return 0
    echo "==> Installing cargo-$1 into $TOOLS"
    # Compiling it takes minutes, even unoptimised.
    from_conda "cargo-$1" || cargo install --locked --debug "cargo-$1" --root "$TOOLS/cargo-$1"
}

# A minimal toolchain, which scripts/setup.sh installs, has neither rustfmt nor clippy.
install_rust_linters() {
    { cargo fmt --version && cargo clippy --version; } >/dev/null 2>&1 || rustup component add rustfmt clippy
}

# install_packages NAME...: installs Debian's packages, unless all are there.
install_packages() {
    ! dpkg --status "$@" >/dev/null 2>&1 || return 0
    echo "==> Installing $*"
    apt-get update -q >/dev/null
    DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "$@" >/dev/null
}

# install_python_client NAME PACKAGE...: each in a folder of its own, since what they depend on differs. A wheel fits one version of Python,
# so another one installs them again.
install_python_client() {
    local folder="$TOOLS/python/$1" name=$1 python
    python=$(python3 -c 'import sys; print(sys.version.split()[0])')
    local stamp="$python ${*:2}"
    if [ "$(cat "$folder/.installed" 2>/dev/null)" != "$stamp" ]; then
        echo "==> Installing $name for Python $python"
        rm -rf "$folder"
        python3 -m pip install --quiet --disable-pip-version-check --root-user-action=ignore --no-warn-conflicts --target "$folder" "${@:2}"
        echo "$stamp" >"$folder/.installed"
    fi
}

set_test_limits() {
    # sudo allows 1,024 open files, and some tests hold several stores and their clients in one process.
    ulimit -Sn 65536 2>/dev/null || ulimit -Sn hard
    # Three slots for each core, because many tests mostly wait. .config/nextest.toml says how many slots a test takes.
    export NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$(($(nproc) < 8 ? $(nproc) * 3 : 24))}
}

# check_host_is_unchanged BEFORE: compares with an earlier output of scripts/host-state.sh.
check_host_is_unchanged() {
    ! diff <(echo "$1") <(scripts/host-state.sh) || return 0
    echo "error: the host changed during the tests (< before, > after); a test that does this belongs in the sandbox (.config/nextest.toml)" >&2
    return 1
}

# Creates the directory that keeps the reports of one run of the tests, and prints its path.
new_reports_directory() {
    local directory
    directory=${CARGO_TARGET_DIR:-target}/test-reports/$(date --utc +%Y%m%dT%H%M%SZ)
    mkdir -p "$directory"
    echo "$directory"
}

# run_nextest REPORT ARGUMENT...: runs tests, and moves their JUnit report, if there is one, to the file REPORT.
run_nextest() {
    local status=0
    rm -f target/nextest/*/junit.xml
    # nextest handles Ctrl-C itself, so bash would go on with the script.
    trap 'exit 130' INT
    cargo nextest run --cargo-profile quick "${@:2}" || status=$?
    if compgen -G 'target/nextest/*/junit.xml' >/dev/null; then
        mv target/nextest/*/junit.xml "$1"
    fi
    return $status
}

# The value of GATEWAY_API for the packages of tests, which download nothing but from package registries.
gateway_api_for_tests() {
    local file=${XEBEC_TEST_DATA-}/software/gateway-api.yaml
    if [ -f "$file" ]; then echo "${GATEWAY_API:-$file}"; else echo "${GATEWAY_API:-no}"; fi
}

# The commit of the newest release in the changelog.
last_release() { sed -n 's/^## .* (commit \(.*\))$/\1/p' CHANGELOG.md | sed -n 1p; }
