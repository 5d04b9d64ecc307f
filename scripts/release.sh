#!/usr/bin/env bash
# release.sh [STEP]...: builds and checks the release of the tagged commit, and leaves its files in dist/. Without names, it runs all steps.
# It stops at the first failure, and publishes nothing. docs/development/README.md#make-a-release describes the steps and the variables.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/tools.sh
all=(notes advisories gate long package platforms costs reference checksums)
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
archive=dist/xebec-$version-$(uname -m).tar.gz
# Names the commit of the packages, once all are written.
stamp=dist/$(uname -m).commit
: "${TAG:=v$version}" "${CARGO_TARGET_DIR:=$TOOLS/target}"
export CARGO_TARGET_DIR

fail() { echo "error: $*" >&2; exit 1; }

require_tagged_commit() {
    local changes
    changes=$(git --no-optional-locks status --porcelain --untracked-files=normal)
    [ -z "$changes" ] || fail "commit or remove these changes first:"$'\n'"$changes"
    [ "$TAG" = "v$version" ] || fail "the tag is $TAG, but Cargo.toml has version $version"
    [ -n "$(git tag --list "$TAG" --points-at HEAD)" ] || fail "this commit does not have the tag $TAG"
    # The checks of upgrades and costs would compare this version with itself.
    ! grep -qF "## $version (commit " CHANGELOG.md || fail "CHANGELOG.md says that $version is already released"
    # The packages contain the changelog.
    ! grep -qi "^## $version\b.*unreleased" CHANGELOG.md ||
        fail "CHANGELOG.md calls $version unreleased: remove that word from the heading, commit, and move the tag"
}

# What the step `package` needs. It is checked first, because the tests before that step take hours.
require_inputs_of_package() {
    ! compgen -G 'dist/xebec[-_]*' >/dev/null ||
        fail "dist/ has files of an earlier build, which would be published too: remove them, or name the steps after 'package' in STEPS"
    [[ ${PGO:-yes} = yes || -f $PGO ]] || fail "PGO=$PGO: no such file"
}

require_packages() {
    [ -s "$archive" ] || fail "$archive is missing: run the step 'package' first"
    grep -qsxF "$(git rev-parse HEAD)" "$stamp" || fail "the packages in dist/ are incomplete or of another commit: run the step 'package' again"
}

# unpack ARCHIVE FOLDER: the binary is then FOLDER/bin/xebec.
unpack() { mkdir -p "$2" && tar --extract --strip-components 1 --file "$1" --directory "$2"; }

provide_test_data() {
    export XEBEC_REQUIRE_TEST_DATA=1
    [ -z "${XEBEC_TEST_DATA-}" ] || return 0
    export XEBEC_TEST_DATA=$TOOLS/test-data
    make root setup
    scripts/fetch-test-data.sh
    scripts/build-last-release.sh
}

step_notes() {
    local notes
    notes=$(awk -v version="$version" '/^## / { on = ($2 == version || $2 == version ","); next } on' CHANGELOG.md)
    grep -qvE '^(#|\s*$)' <<<"$notes" || fail "CHANGELOG.md has no text below a heading '## $version'"
    mkdir -p dist
    echo "$notes" >dist/notes.md
}

step_advisories() {
    cargo_tool deny
    cargo deny check advisories
}

step_gate() {
    provide_test_data
    .ci/run
    make test-all
}

step_long() {
    provide_test_data
    make test-long
}

step_package() {
    rm -f "$stamp"
    [ -n "${CRICTL-}" ] || scripts/fetch-crictl.sh "$work"
    CRICTL=${CRICTL:-$work/crictl} PGO=${PGO-yes} make kubectl package OUT=dist
    [ -s "$archive" ] || fail "'make package' did not write $archive"
    require_tagged_commit
    git rev-parse HEAD >"$stamp"
}

step_platforms() {
    require_packages
    XEBEC_PACKAGES=$PWD/dist make test-long PARTS=platforms
}

step_costs() {
    install_packages valgrind
    if [ -n "${RELEASED_ARCHIVE-}" ]; then
        require_packages
        unpack "$RELEASED_ARCHIVE" "$work/released"
        unpack "$archive" "$work/new"
        [ "$("$work/released/bin/xebec" --version)" != "$("$work/new/bin/xebec" --version)" ] ||
            fail "RELEASED_ARCHIVE has version $version: name the archive of the last release"
        make check-costs "RELEASED=$work/released/bin/xebec" "NEW=$work/new/bin/xebec"
    else
        # The packaged binary is profile-guided, which would hide a regression against a build without a profile.
        echo "==> RELEASED_ARCHIVE is not set, so both versions are built without a profile"
        local target
        target=$CARGO_TARGET_DIR/released-$(last_release)
        git archive --prefix released/ "$(last_release)" | tar --extract --directory "$work"
        make -C "$work/released" build "CARGO_TARGET_DIR=$target"
        make build
        make check-costs "RELEASED=$target/release/xebec" "NEW=$CARGO_TARGET_DIR/release/xebec"
    fi
}

step_reference() {
    require_packages
    unpack "$archive" "$work/new"
    provide_test_data
    if [ -z "${REFERENCE_PROGRAMS-}" ]; then
        install_packages skopeo
        scripts/fetch-reference-programs.sh "$work/programs"
    fi
    REFERENCE_PROGRAMS=${REFERENCE_PROGRAMS:-$work/programs} make test-long PARTS=reference "XEBEC=$work/new/bin/xebec"
}

step_checksums() {
    local installer
    require_packages
    installer=$(<packaging/install.sh)
    if [ -n "${RELEASE_URL-}" ]; then
        installer=${installer/@RELEASE_URL@/"$RELEASE_URL"}
    else
        echo "warning: RELEASE_URL is not set, so users of dist/install.sh must set XEBEC_URL" >&2
    fi
    echo "$installer" >dist/install.sh
    (cd dist && sha256sum xebec[-_]* install.sh | tee SHA256SUMS)
}

[ $# -gt 0 ] || set -- "${all[@]}"
for step; do
    declare -F "step_$step" >/dev/null || fail "there is no step '$step'; there are: ${all[*]}"
done
[[ -z ${RELEASED_ARCHIVE-} || -f $RELEASED_ARCHIVE ]] || fail "RELEASED_ARCHIVE=$RELEASED_ARCHIVE: no such file"
require_tagged_commit
[[ " $* " != *" package "* ]] || require_inputs_of_package
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
for step; do
    echo "==> Release $version: $step"
    "step_$step"
    # The tree may have changed during the step.
    require_tagged_commit
done
echo "==> Release $version: these steps passed: $*"
