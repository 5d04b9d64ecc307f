//! Checks that clones which share cargo's target directory do not run each other's code.

use crate::repository::Repository;

/// Creates the clones `older` and `newer` with the real Makefile. Each has a program that prints the clone's name.
const SETUP: &str = r#"
    for clone in older newer; do
        mkdir -p $clone/{src,scripts}
        cp "$SOURCES"/Makefile $clone && cp "$SOURCES"/scripts/invalidate-other-clone.sh $clone/scripts
        ln -s /bin/true $clone/scripts/setup.sh
        printf '[package]\nname = "program"\nedition = "2024"\n[workspace]\n' >$clone/Cargo.toml
        echo "fn main() { print!(\"$clone \") }" >$clone/src/main.rs
        (cd $clone && cargo generate-lockfile --offline --quiet)
    done
"#;

/// Defines `run CLONE`, which runs that clone's program after `make setup`.
const RUN: &str = r#"export CARGO_TARGET_DIR=$PWD/target; run() { (cd "$1" && make setup && cargo run --offline); }"#;

/// Returns what the script prints, and how often cargo has compiled the program.
fn run(name: &str, script: &str) -> (String, usize) {
    let output = Repository::new(name, SETUP).succeeds(&format!("{RUN}; {script}"));
    let log = String::from_utf8_lossy(&output.stderr);
    (String::from_utf8_lossy(&output.stdout).into_owned(), log.matches("Compiling program").count())
}

#[test]
fn a_clone_runs_its_own_code_after_another_clone_has_built() {
    assert_eq!(run("clones", "run newer; run older; run newer").0, "newer older newer ");
    let for_a_triple = "export CARGO_BUILD_TARGET=$(rustc --print host-tuple); run newer; run older";
    assert_eq!(run("triple", for_a_triple).0, "newer older ");
}

#[test]
fn a_clone_does_not_compile_its_unchanged_code_again() {
    assert_eq!(run("same-clone", "run older; run older"), ("older older ".to_owned(), 1));
}
