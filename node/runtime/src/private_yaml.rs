//! Parses YAML that holds passwords. The parser's own errors quote the text, so they must reach no log and no health check.

use serde::de::DeserializeOwned;

#[derive(Debug, thiserror::Error)]
#[error("line {line}, column {column}: {what}")]
pub struct YamlError {
    line: u64,
    column: u64,
    what: String,
}

pub fn parse<T: DeserializeOwned>(text: &str) -> Result<T, YamlError> {
    serde_saphyr::from_str(text).map_err(|error| {
        let place = error.location();
        let what = about_field(&error.without_snippet().to_string());
        YamlError {
            line: place.map_or(1, |place| place.line()),
            column: place.map_or(1, |place| place.column()),
            what: what.unwrap_or_else(|| "invalid YAML, or a value of the wrong type".into()),
        }
    })
}

/// Returns whether a YAML key looks like a plain field name, and is therefore safe to show in an error. If the space after a colon is
/// missing, YAML parses the value, which may be a secret, as part of the key.
pub fn is_field_name(key: &str) -> bool {
    key.chars().all(|c| c.is_ascii_alphabetic() || matches!(c, '_' | '-'))
}

/// Extracts the part of a YAML parser's error message that names a field.
fn about_field(message: &str) -> Option<String> {
    if message.contains("duplicate mapping key") {
        return Some("this key is set twice; merge the two".to_owned());
    }
    ["unknown field", "missing field"].iter().find_map(|what| {
        let (_, rest) = message.split_once(&format!("{what} `"))?;
        let (name, _) = rest.split_once('`')?;
        Some(if is_field_name(name) { format!("{what} `{name}`") } else { (*what).to_owned() })
    })
}
