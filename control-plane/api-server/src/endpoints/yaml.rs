//! Parses and writes YAML, as an alternative syntax for JSON.
//!
//! The parser limits nesting, nodes and the number of aliases. This module also limits the text that aliases expand to, because a few
//! hundred of them can turn one string into gigabytes.

mod repeated;

use std::cell::Cell;
use std::fmt;

use api_machinery::{StrictError, any_value, parse_json};
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value};
use serde_saphyr::budget::BudgetBreach;
use serde_saphyr::options::{DuplicateKeyPolicy, NonFiniteFloatPolicy};
use serde_saphyr::{Budget, Options};

/// The maximum total size of a document's strings after its aliases are expanded.
const MAX_TEXT_BYTES: usize = 16 * 1024 * 1024;

/// Why a body is not YAML.
#[derive(Debug, thiserror::Error)]
pub enum YamlError {
    #[error(transparent)]
    Utf8(#[from] std::str::Utf8Error),
    #[error(transparent)]
    Parse(Box<serde_saphyr::Error>),
    /// The document exceeds a limit of the parser. The text says what it has too much of.
    #[error("the YAML document has {0}; write it as JSON")]
    Limit(String),
}

impl From<serde_saphyr::Error> for YamlError {
    fn from(error: serde_saphyr::Error) -> Self {
        match exceeded_limit(&error) {
            Some(excess) => Self::Limit(excess),
            None => Self::Parse(Box::new(error)),
        }
    }
}

/// Returns a readable description of the parser limit that was exceeded, or `None` if `error` has another cause. The parser's own message
/// for such an error is only Rust's `Debug` output.
fn exceeded_limit(error: &serde_saphyr::Error) -> Option<String> {
    use serde_saphyr::Error as ParseError;
    let breach = match error {
        ParseError::WithSnippet { error, .. } | ParseError::AliasError { error, .. } => {
            return exceeded_limit(error);
        }
        ParseError::Budget { breach, .. } => breach,
        _ => return None,
    };
    let budget = Budget::default();
    Some(match breach {
        BudgetBreach::Nodes { .. } => format!("more than {} keys and values", budget.max_nodes),
        BudgetBreach::Depth { .. } => format!("more than {} levels", budget.max_depth),
        BudgetBreach::Aliases { .. } | BudgetBreach::AliasAnchorRatio { .. } => "too many aliases".to_owned(),
        BudgetBreach::Anchors { .. } => "too many anchors".to_owned(),
        BudgetBreach::MergeKeys { .. } => "too many merge keys".to_owned(),
        _ => "more content than the parser accepts".to_owned(),
    })
}

/// Parses a YAML document into JSON. If a key is duplicated, its last value wins, and the returned `StrictError` names it.
///
/// # Errors
///
/// Returns the parser's error.
pub fn parse(body: &[u8]) -> Result<(Value, Option<StrictError>), YamlError> {
    let text = std::str::from_utf8(body)?;
    parse_as_json(text).map_or_else(|| parse_as_yaml(text), |value| Ok((value, None)))
}

/// Parses a document that another program has accepted, to learn which object it is. A value that looks like an infinite number, as the
/// commit id `4821e937` does, is no error, and becomes the text `.inf`.
///
/// # Errors
///
/// Returns the parser's error.
pub fn parse_leniently(text: &str) -> Result<Value, YamlError> {
    let mut options = options(DuplicateKeyPolicy::LastWins);
    options.non_finite_float_policy = NonFiniteFloatPolicy::AsString;
    parse_as_json(text).map_or_else(|| read(text, options), Ok)
}

/// Tries to parse the text as JSON, which programs send for applies and which parses several times faster than YAML. Returns `None` if the
/// text is not a JSON object. It also returns `None` if the text has floats or duplicate keys, because the YAML parser treats those
/// differently.
fn parse_as_json(text: &str) -> Option<Value> {
    let parsed = text.starts_with('{').then(|| parse_json(text.as_bytes()))?.ok()?;
    (parsed.duplicates.is_empty() && !any_value(&parsed.value, Value::is_f64)).then_some(parsed.value)
}

fn parse_as_yaml(text: &str) -> Result<(Value, Option<StrictError>), YamlError> {
    let error = match read(text, options(DuplicateKeyPolicy::Error)) {
        Ok(value) => return Ok((value, None)),
        Err(error) => error,
    };
    let value = read(text, options(DuplicateKeyPolicy::LastWins)).map_err(|_| error)?;
    let repeated = repeated::repeated(text, options(DuplicateKeyPolicy::LastWins));
    Ok((value, Some(StrictError::Yaml(repeated))))
}

/// Returns parser options that read numbers as upstream's parser does, so that `0400` is octal.
fn options(duplicate_keys: DuplicateKeyPolicy) -> Options {
    serde_saphyr::options! {
        duplicate_keys: duplicate_keys,
        legacy_octal_numbers: true,
    }
}

fn read(text: &str, options: Options) -> Result<Value, YamlError> {
    let left = Cell::new(MAX_TEXT_BYTES);
    serde_saphyr::with_deserializer_from_str_with_options(text, options, |document| {
        Builder(&left).deserialize(document)
    })
    .map_err(YamlError::from)
}

/// Serializes a JSON value as a YAML document.
///
/// # Errors
///
/// Returns the serializer's error, which never occurs for JSON values.
pub(crate) fn write(value: &Value) -> Result<String, serde_saphyr::ser::Error> {
    serde_saphyr::to_string(value)
}

/// A deserializer visitor that builds a JSON value as `serde_json` does, but limits the total size of the strings. The cell holds the
/// number of bytes that are still allowed.
#[derive(Clone, Copy)]
struct Builder<'a>(&'a Cell<usize>);

impl Builder<'_> {
    fn text<E: Error>(self, text: String) -> Result<String, E> {
        let left = self.0.get().checked_sub(text.len());
        self.0.set(left.ok_or_else(|| {
            E::custom(format!(
                "the document holds more than {MAX_TEXT_BYTES} bytes of text once its aliases are replaced"
            ))
        })?);
        Ok(text)
    }
}

impl<'de> DeserializeSeed<'de> for Builder<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Builder<'_> {
    type Value = Value;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("any valid JSON value")
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    /// Converts a whole float such as `1e3` or `008` to an integer, because Go writes whole numbers without a decimal point even if its
    /// YAML parser read them as floats.
    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        const EXACT: f64 = 9_007_199_254_740_992.0;
        if value.fract() == 0.0 && value.abs() < EXACT {
            return Ok((value as i64).into());
        }
        Ok(Number::from_f64(value).map_or(Value::Null, Value::Number))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Value, E> {
        self.visit_string(value.to_owned())
    }

    fn visit_string<E: Error>(self, value: String) -> Result<Value, E> {
        self.text(value).map(Value::String)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        self.deserialize(deserializer)
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = access.next_element_seed(self)? {
            items.push(item);
        }
        Ok(Value::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut map = Map::new();
        while let Some(key) = access.next_key::<String>()? {
            map.insert(self.text(key)?, access.next_value_seed(self)?);
        }
        Ok(Value::Object(map))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn yaml_parser_produces_the_same_json_values_as_plain_serde_deserialization() {
        for text in [
            "a: 1\nb: [x, 1.5, null, true, ~]\nc: {d: -3, e: \"\"}\nf: 18446744073709551615\n",
            "kind: ConfigMap\ndata:\n  1: a\n  yes: b\n  text: |\n    two\n    lines\n",
            "base: &b {x: 1}\nmore:\n  <<: *b\n  y: 2\ncopy: *b\n",
            "- .inf\n- 2026-01-01\n- 0x10\n- 0o7\n",
            "a: [1\n",
            "",
        ] {
            let expect = serde_saphyr::from_str::<Value>(text).map_err(|e| e.to_string());
            assert_eq!(parse(text.as_bytes()).map(|p| p.0).map_err(|e| e.to_string()), expect, "{text}");
        }
        let mode = parse(b"defaultMode: 0400").expect("valid");
        assert_eq!(mode.0, json!({"defaultMode": 256}));
        let aliased = parse(b"a: &x b\nc: *x").expect("valid");
        assert_eq!(aliased, (json!({"a": "b", "c": "b"}), None));
    }

    #[test]
    fn last_duplicate_yaml_key_wins_and_each_duplicate_is_reported() {
        let text = "a: 1\na: 2\nb:\n- c: x\n  d: &d {e: 1}\n  c: z\nf:\n  <<: *d\n  e: 2\na:\n  g: 3\n";
        let (value, repeated) = parse(text.as_bytes()).expect("valid");
        let expect = json!({"a": {"g": 3}, "b": [{"c": "z", "d": {"e": 1}}], "f": {"e": 2}});
        assert_eq!(value, expect);
        let lines = [
            "line 2: key \"a\" already set in map",
            "line 6: key \"c\" already set in map",
            "line 11: key \"a\" already set in map",
        ];
        let expect = StrictError::Yaml(lines.map(String::from).into());
        assert_eq!(repeated, Some(expect));
    }

    #[test]
    fn exceeded_yaml_parser_limit_has_a_readable_message() {
        let deep = format!("a: {}{}", "[".repeat(70), "]".repeat(70));
        // Without optimization, the parser needs much stack for each level.
        let thread = std::thread::Builder::new().stack_size(32 << 20);
        let parsed = thread.spawn(move || parse(deep.as_bytes()).map(drop).map_err(|e| e.to_string()));
        let outcome = parsed.expect("a thread").join().expect("no panic");
        let expected = "the YAML document has more than 64 levels; write it as JSON";
        assert_eq!(outcome, Err(expected.to_owned()));
    }

    #[test]
    fn yaml_floats_without_a_fractional_part_become_integers() {
        let left = Cell::new(0);
        for (number, text) in [(1e3, "1000"), (-2.0, "-2"), (2.5, "2.5")] {
            let value = Builder(&left).visit_f64::<serde::de::value::Error>(number);
            assert_eq!(value.expect("a number").to_string(), text);
        }
    }

    #[test]
    fn yaml_alias_expansion_is_limited_in_size() {
        let long = "x".repeat(100_000);
        let aliases = "*t, ".repeat(40_000);
        let error = parse(format!("a: &t {long}\nb: [{aliases}]\n").as_bytes()).expect_err("4 GB").to_string();
        assert!(error.contains("bytes of text once its aliases are replaced"), "{error}");
        let ten = |of: &str| format!("[{}]", [of; 10].join(","));
        let mut nested = format!("l0: &l0 {}\n", "y".repeat(1000));
        for level in 1..9 {
            let list = ten(&format!("*l{}", level - 1));
            nested += &format!("l{level}: &l{level} {list}\n");
        }
        assert!(parse(nested.as_bytes()).is_err());
    }

    /// Generates JSON text with duplicate keys, and with strings that YAML would read differently without their quotes.
    fn json_text() -> impl Strategy<Value = String> {
        let string = || r#""(a|b|<<|null|~|yes|010|\.inf|\*a|[ :#é😀]{0,3}|\\[nt/"\\]|\\u00[0-9a-f]{2})""#;
        let scalar = r"null|true|-?(0|[1-9][0-9]{0,20})(\.[05]|e2)?";
        let object = move |values: BoxedStrategy<String>| {
            let member = (string(), " ?", values).prop_map(|(key, space, value)| format!("{key}:{space}{value}"));
            prop::collection::vec(member, 0..4).prop_map(|members| format!("{{{}}}", members.join(",")))
        };
        let values = prop_oneof![string(), scalar].prop_recursive(3, 12, 3, move |inner| {
            let list = prop::collection::vec(inner.clone(), 0..3).prop_map(|items| format!("[{}]", items.join(",\n ")));
            prop_oneof![list, object(inner)]
        });
        object(values.boxed())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        #[test]
        fn yaml_and_json_parsers_give_the_same_value_for_json_text(text in json_text()) {
            if let Some(value) = parse_as_json(&text) {
                prop_assert_eq!(parse_as_yaml(&text).ok(), Some((value, None)));
            }
        }
    }

    #[test]
    fn upstream_yaml_fixtures_parse_to_the_same_objects_as_their_json_counterparts() {
        for version in features::KubernetesVersion::SUPPORTED {
            let Some(folder) = testbed_core::skip::golden_objects(version.minor()) else {
                continue;
            };
            let files = std::fs::read_dir(folder).expect("a folder");
            let files = files.map(|file| file.expect("an entry").path());
            let mut compared = 0;
            for path in files.filter(|path| path.extension().is_some_and(|end| end == "yaml")) {
                let read = |end| std::fs::read(path.with_extension(end)).expect("readable");
                let expected: Value = serde_json::from_slice(&read("json")).expect("JSON");
                let (parsed, _) = parse(&read("yaml")).expect("YAML");
                assert!(parsed == expected, "{}", path.display());
                compared += 1;
            }
            assert!(compared > 100, "{version}: only {compared} objects");
        }
    }
}
