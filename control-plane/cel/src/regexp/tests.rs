//! Tests the semantics and the cost limits of regular expressions. Also tests that reducing Unicode to the characters that an expression
//! can distinguish does not change what it matches.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

#[test]
fn regular_expressions_match_the_same_strings_as_go_regexp() {
    for (pattern, yes, no) in [
        (r"^\d+$", "12", "1٣"),
        (r"^[\w.-]+$", "a-b.c", "ä"),
        (r"^[^\s]$", "a", " "),
        (r"^[[]a]$", "[a]", "a"),
        (r"^[a&&b]$", "&", "c"),
        (r"^a{,2}$", "a{,2}", "a"),
        (r"^(?P<0x>a)(?i:B)$", "ab", "AB"),
        (r"^\Qa.b\E$", "a.b", "axb"),
        (r"^[a-]$", "-", "b"),
        (r"^[\-+/]\/$", "+/", "a/"),
        (r"^\x41\101$", "AA", "A"),
        (r"^[\p{L}\D]+$", "ä", "1"),
        (r"^[[:alpha:]]$", "a", "1"),
        (r"^[]a]+$", "]a", "b"),
        (r"^\Qa.\E\Qb+\E$", "a.b+", "a.bb"),
        (r"\bword\b", "éword", "swords"),
        (r"a\B", "ab", "aé"),
        (r"^\p{^Greek}\P{^Greek}$", "aβ", "ββ"),
        (r"^[\pL-_]+$", "é-_", "1"),
        (r"^(?)(?ii)a(?i-i:b)$", "Ab", "AB"),
        (r"^(?i)\p{Lu}é$", "äÉ", "1é"),
    ] {
        let regex = Regexp::new(pattern).expect(pattern);
        assert_eq!(regex.is_match(yes), Ok(true), "{pattern} {yes}");
        assert_eq!(regex.is_match(no), Ok(false), "{pattern} {no}");
    }
}

#[test]
fn regexp_syntax_errors_have_the_same_messages_as_the_go_regexp_package() {
    for (pattern, words) in [
        ("(", "missing closing ): `(`"),
        ("a)", "unexpected ): `a)`"),
        ("x[a", "missing closing ]: `[a`"),
        ("(?!x)y", "invalid or unsupported Perl syntax: `(?!`"),
        ("(?<=x)y", "invalid named capture: `(?<=x)y`"),
        ("(?i-)a", "invalid or unsupported Perl syntax: `(?i-)`"),
        ("*a", "missing argument to repetition operator: `*`"),
        ("a**", "invalid nested repetition operator: `**`"),
        ("a{2,1}", "invalid repeat count: `{2,1}`"),
        ("a{1001}", "invalid repeat count: `{1001}`"),
        (r"\y", r"invalid escape sequence: `\y`"),
        ("[z-a]", "invalid character class range: `z-a`"),
        ("a\\", "trailing backslash at end of expression: ``"),
    ] {
        let problem = Regexp::new(pattern).expect_err(pattern).to_string();
        assert_eq!(problem, format!("error parsing regexp: {words}"));
    }
}

#[test]
fn unicode_character_classes_accept_the_same_repeat_counts_as_in_go() {
    for (pattern, most) in [
        (r"^\pL{1,253}$", 253),
        (r"^[\p{L}\p{Z}\p{N}_.:/=+\-@]{0,256}$", 256),
        (r"^(\p{Lu}|\p{Ll}|\p{Lo}){1,1000}$", 1000),
    ] {
        let regexp = Regexp::new(pattern).expect(pattern);
        let letters = |count| -> String { "aÉ語𐐀".chars().cycle().take(count).collect() };
        assert_eq!(regexp.is_match(&letters(most)), Ok(true), "{pattern}");
        assert_eq!(regexp.is_match(&letters(most + 1)), Ok(false), "{pattern}");
        assert_eq!(regexp.is_match("a€"), Ok(false), "{pattern}");
        assert!(regexp.size() < 20 * most, "{pattern}: {}", regexp.size());
    }
}

#[test]
fn regular_expressions_that_need_too_much_time_or_memory_are_rejected() {
    for pattern in [
        "(a{1000}){1000}".to_owned(),
        ".{1000}".repeat(100),
        r"\pL".repeat(10_000),
        format!("(?i){}", r"[\x00-\x{10ffff}]".repeat(1000)),
        "a".repeat(MAX_LENGTH + 1),
    ] {
        assert_eq!(Regexp::new(&pattern).err(), Some(RegexpError::TooLarge));
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 64,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn regexp_finds_the_same_matches_after_equivalent_unicode_characters_are_merged(
        pattern in concat!(
            r"\\p\{Greek\}\?((\\p\{Greek\}|\\P\{Han\}|\\p\{Nd\}|\[\^é語\]|\[à-ω\]|\[\x{d7ff}-\x{e000}\]|\.|é|語|𐐀|a|\\b)",
            r"(\+|\*\?|\{2\}|\|)?){1,4}",
        ),
        texts in prop::collection::vec("[a 1àéωβ٣語言𐐀😀\u{7ff}\u{800}\u{d7ff}\u{e000}\u{10ffff}]{0,8}", 20),
    ) {
        let regexp = Regexp::new(&pattern).expect("valid");
        let plain = Regex::new(&regexp.translated).expect("valid");
        for text in texts {
            let expected: Vec<_> = plain.find_iter(&text).map(|found| found.range()).collect();
            prop_assert_eq!(regexp.find(&text, usize::MAX), Ok(expected), "{}", text);
        }
    }
}
