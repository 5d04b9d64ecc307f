//! Checks that clones which share cargo's target directory do not run each other's code.

use std::process::Command;

use crate::root;

/// Creates the clones `older` and `newer` with the real Makefile. Each has a program that prints the clone's name.
/// `run CLONE` runs that program after `make setup`.
const SETUP: &str = r#"
    work=$(mktemp -d) && trap 'rm -rf "$work"' EXIT && cd "$work"
    export CARGO_TARGET_DIR=$work/target
    for clone in older newer; do
        mkdir -p $clone/{src,scripts}
        cp "$SOURCES"/Makefile $clone && cp "$SOURCES"/scripts/invalidate-other-clone.sh $clone/scripts
        ln -s /bin/true $clone/scripts/setup.sh
        printf '[package]\nname = "program"\nedition = "2024"\n[workspace]\n' >$clone/Cargo.toml
        echo "fn main() { print!(\"$clone \") }" >$clone/src/main.rs
        (cd $clone && cargo generate-lockfile --offline --quiet)
    done
    run() { (cd "$1" && make setup && cargo run --offline); }
"#;

/// Returns what the script prints, and how often cargo has compiled the program.
fn run(script: &str) -> (String, usize) {
    let mut bash = Command::new("bash");
    // The variables of the `make` that runs this test would name the real target directory.
    let inherited = ["PATH", "HOME", "TMPDIR", "RUSTUP_HOME", "RUSTUP_TOOLCHAIN"];
    bash.env_clear().envs(std::env::vars_os().filter(|(name, _)| inherited.iter().any(|kept| name == kept)));
    let output = bash.env("SOURCES", root()).args(["-ec", &format!("{SETUP}{script}")]).output().expect("bash runs");
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{log}");
    (String::from_utf8_lossy(&output.stdout).into_owned(), log.matches("Compiling program").count())
}

#[test]
fn a_clone_runs_its_own_code_after_another_clone_has_built() {
    assert_eq!(run("run newer; run older; run newer").0, "newer older newer ");
    let for_a_triple = "export CARGO_BUILD_TARGET=$(rustc --print host-tuple); run newer; run older";
    assert_eq!(run(for_a_triple).0, "newer older ");
}

#[test]
fn a_clone_does_not_compile_its_unchanged_code_again() {
    assert_eq!(run("run older; run older"), ("older older ".to_owned(), 1));
}
