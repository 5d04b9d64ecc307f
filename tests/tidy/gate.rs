//! Checks how `scripts/gate-filter.sh` chooses the whole-system tests of the gate.

use std::collections::BTreeSet;

use crate::repository::Repository;

/// Creates a repository with 13 tests, of which `make test` runs the last.
const SETUP: &str = r#"
    mkdir scripts .config && cp "$SOURCES"/scripts/gate-filter.sh scripts
    seq 13 >tests && printf '# A promise.\n\n13\n' >.config/smoke-tests
    git init --quiet && git config user.name test && git config user.email test@example.com
"#;
const DRAW: &str = "scripts/gate-filter.sh <tests | grep -oP '=\\K[0-9]+' | xargs";

#[test]
fn every_test_outside_make_test_is_in_one_of_the_six_draws() {
    let repository = Repository::new("draws", SETUP);
    let output = repository.succeeds(&format!("for code in $(seq 40); do echo $code >code; {DRAW}; done"));
    let output = String::from_utf8_lossy(&output.stdout);
    let draws = BTreeSet::from_iter(output.lines());
    let mut tests: Vec<u8> = draws.iter().flat_map(|draw| draw.split(' ')).flat_map(str::parse).collect();
    tests.sort();
    assert_eq!((draws.len(), tests), (6, Vec::from_iter(1..=12)), "{draws:?}");
}

#[test]
fn same_files_get_the_same_draw_whatever_is_committed() {
    let repository = Repository::new("same-draw", SETUP);
    repository.succeeds(&format!(
        r#"for code in $(seq 5); do
            rm -f code-*; echo >code-$code
            before=$({DRAW}); git add --all; git commit --quiet --message change
            [ "$before" = "$({DRAW})" ]
        done"#
    ));
}

#[test]
fn every_module_of_long_tests_is_in_a_part_of_make_test_long() {
    Repository::new("long-parts", SETUP).succeeds(
        r#"cd "$SOURCES"
        for module in $(sed -n 's/^mod \(.*\);/\1/p' tests/tests/system/long.rs); do
            grep -qF "default-filter = 'test(/^long::$module::/)'" .config/nextest.toml
            grep -q "^all=(.*[ (]${module//_/-}[ )]" scripts/test-long.sh
        done"#,
    );
}
