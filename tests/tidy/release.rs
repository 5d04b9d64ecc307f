//! Checks the guards of `scripts/release.sh`, in a small repository whose `make` only pretends to build.

use crate::repository::Repository;

/// Creates a tagged repository with the real scripts. Its `make package` writes an archive, and then runs `$DURING_BUILD`.
/// Its `make test-long` fails if it is to run the part `$FAILING_PART`, and its `make test-all` if that is `all`.
const SETUP: &str = r#"
    mkdir scripts .ci && cp "$SOURCES"/scripts/{release,tools}.sh scripts
    echo 'version = "9.0.0"' >Cargo.toml
    printf '## 9.0.0\n\nNew.\n' >CHANGELOG.md
    echo /dist >.gitignore
    printf '#!/bin/sh\necho the gate ran >&2\n' >.ci/run
    mkdir -p xebec/bin && printf '#!/bin/sh\necho xebec 9.0.0\n' >xebec/bin/xebec && chmod +x .ci/run xebec/bin/xebec
    printf 'kubectl check-costs:\npackage:\n\tmkdir -p dist; tar -czf dist/xebec-9.0.0-$$(uname -m).tar.gz xebec; $(DURING_BUILD)\n' >Makefile
    printf 'test-all:\n\ttest "$(FAILING_PART)" != all\ntest-long:\n\ttest "$(FAILING_PART)" != long\n' >>Makefile
    echo 'install_packages() { :; }' >>scripts/tools.sh
    git init --quiet && git config user.name test && git config user.email test@example.com
    git add . && git commit --quiet --message release && git tag v9.0.0
"#;

impl Repository {
    /// Asserts that the script fails with `reason`, and that the gate has not run.
    fn fails(&self, script: &str, reason: &str) {
        let output = self.run(script);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && errors.contains(reason) && !errors.contains("the gate ran"), "{errors}");
    }
}

#[test]
fn release_rejects_a_changelog_that_calls_the_version_unreleased() {
    let repository = Repository::new("unreleased", SETUP);
    repository.succeeds("scripts/release.sh notes; grep New. dist/notes.md");
    repository.succeeds("sed -i '1s/$/, unreleased/' CHANGELOG.md; git commit -am edit; git tag --force v9.0.0");
    repository.fails("scripts/release.sh notes", "calls 9.0.0 unreleased");
}

#[test]
fn release_rejects_packages_if_the_commit_changed_during_their_build() {
    let repository = Repository::new("changed", SETUP);
    repository.fails("DURING_BUILD='git commit --allow-empty -m later' scripts/release.sh package", "the tag v9.0.0");
    repository.fails("git tag --force v9.0.0; scripts/release.sh checksums", "incomplete or of another commit");
}

#[test]
fn release_checks_the_inputs_of_its_build_before_the_gate() {
    let repository = Repository::new("inputs", SETUP);
    repository.fails("PGO=missing scripts/release.sh gate package", "PGO=missing: no such file");
    repository.succeeds("scripts/release.sh gate package");
    repository.fails("scripts/release.sh gate package", "files of an earlier build");
}

#[test]
fn release_builds_no_packages_if_a_test_outside_the_gate_fails() {
    let repository = Repository::new("slow", SETUP);
    assert!(!repository.run("FAILING_PART=all scripts/release.sh gate package").status.success());
    assert!(!repository.run("FAILING_PART=long scripts/release.sh gate long package").status.success());
    repository.succeeds("test ! -e dist; scripts/release.sh gate long package");
}

#[test]
fn release_does_not_compare_the_costs_of_a_version_with_itself() {
    let repository = Repository::new("costs", SETUP);
    repository.succeeds("scripts/release.sh package");
    repository.fails("RELEASED_ARCHIVE=$(echo dist/*.tar.gz) scripts/release.sh costs", "has version 9.0.0");
}
