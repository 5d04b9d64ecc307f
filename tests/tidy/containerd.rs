//! Checks how the packages get containerd, with a folder of stand-ins in place of its makers' releases.

use crate::repository::Repository;

/// Publishes a release for aarch64 in the makers' layout. The script `step` runs `packaging/containerd.sh` as `package.sh` does.
const SETUP: &str = r#"
    mkdir -p scripts bin releases/v2.3.9 && cp "$SOURCES"/scripts/fetch-containerd.sh scripts
    for name in containerd containerd-shim-runc-v2 ctr; do printf '#!/bin/sh\necho containerd package v2.3.9 0\n' >bin/$name; done
    chmod +x bin/*
    archive=containerd-static-2.3.9-linux-arm64.tar.gz
    tar -czf releases/v2.3.9/$archive bin && (cd releases/v2.3.9 && sha256sum $archive >$archive.sha256sum)
    cat >step <<'END'
set -euo pipefail
export CONTAINERD_RELEASES=file://$PWD/releases
ARCH=aarch64 FORMATS=${FORMATS:-node image} work=work runner=()
fail() { echo "error: $*" >&2; exit 1; }
. "$SOURCES"/packaging/containerd.sh
END
"#;

fn check_failure(repository: &Repository, script: &str, reason: &str) {
    let output = repository.run(script);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && errors.contains(reason), "{errors}");
}

#[test]
fn node_archive_takes_the_release_of_containerd_only_if_its_checksum_matches() {
    let repository = Repository::new("containerd-release", SETUP);
    repository
        .succeeds("bash step; diff -r bin work/containerd/bin; grep -x 2.3.9 work/containerd/version; rm -r work");
    check_failure(&repository, "echo >>$(echo releases/*/*.gz); bash step", "did NOT match");
    check_failure(&repository, "rm releases/*/*.sha256sum; bash step", "CONTAINERD=FOLDER");
    repository.succeeds("FORMATS='deb rpm bundle' bash step; test ! -e work");
}

#[test]
fn node_archive_takes_a_folder_only_with_a_whole_and_supported_containerd() {
    let repository = Repository::new("containerd-folder", SETUP);
    repository.succeeds("rm -r releases; CONTAINERD=bin bash step; diff -r bin work/containerd/bin");
    check_failure(&repository, "sed -i s/v2.3.9/1.7.24~ds1/ bin/*; CONTAINERD=bin bash step", "not 1.7.24~ds1");
    check_failure(&repository, "echo 'exit 1' >>bin/containerd; CONTAINERD=bin bash step", "does not run on aarch64");
    check_failure(&repository, "rm bin/ctr; CONTAINERD=bin bash step", "must have containerd");
}
