//! Parses the text of a manifest file into objects, and compresses them for storage. It does no I/O.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, Read};
use std::sync::Arc;

use api_machinery::{ObjectExt, ObjectMutExt, strict_decoding_message};
use bytes::Bytes;
use flate2::Compression;
use flate2::read::{GzDecoder, GzEncoder};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::objects::ObjectId;

/// The maximum size of a manifest file, and of its objects as JSON.
pub const MAX_BYTES: u64 = 32 << 20;
/// The maximum size of a compressed manifest. A Secret holds 1 MiB, and the list of objects needs part of that.
const MAX_COMPRESSED_BYTES: usize = 800 << 10;
/// The server-set metadata fields that `kubectl get -o yaml` prints and that an apply must not send.
const SERVER_METADATA: [&str; 6] =
    ["creationTimestamp", "generation", "managedFields", "resourceVersion", "selfLink", "uid"];

#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{0}")]
    Syntax(String),
    #[error("{0}; is a `---` missing between two objects?")]
    DuplicateKey(String),
    #[error("the object at line {line} needs a string in {field}")]
    Missing { line: usize, field: &'static str },
    #[error(
        "it contains no objects; to remove an add-on, delete its file, and run the commands that `xebec status` then lists"
    )]
    Empty,
    #[error("it is too large; split it into several files")]
    TooLarge,
    #[error("a process still has it open for writing")]
    BeingWritten,
}

/// The parsed objects of one manifest file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    /// A digest of the manifest's objects, which does not depend on the file's formatting or encoding.
    pub digest: String,
    /// The objects as a gzip-compressed JSON array.
    pub compressed: Bytes,
    /// The ids of the objects, with their namespaces as written in the file.
    pub objects: Arc<BTreeSet<ObjectId>>,
    /// Whether the file ends with a newline, which a partly copied file seldom does.
    pub ends_with_newline: bool,
}

impl Manifest {
    pub fn parse(text: &str) -> Result<Self, ManifestError> {
        Self::parse_some(text, |_| true)
    }

    /// Parses the file, and keeps only the objects that are wanted.
    pub fn parse_some(text: &str, is_wanted: impl Fn(&Value) -> bool) -> Result<Self, ManifestError> {
        let mut objects = Vec::new();
        for (line, document) in documents(text) {
            for value in values(line, document)? {
                collect(line, value, &mut objects)?;
            }
        }
        objects.retain(is_wanted);
        if objects.is_empty() {
            return Err(ManifestError::Empty);
        }
        let ids = objects.iter().map(ObjectId::of).collect();
        let json = Value::Array(objects).to_string();
        let mut compressed = Vec::new();
        GzEncoder::new(json.as_bytes(), Compression::default()).read_to_end(&mut compressed)?;
        if json.len() as u64 > MAX_BYTES || compressed.len() > MAX_COMPRESSED_BYTES {
            return Err(ManifestError::TooLarge);
        }
        Ok(Self {
            digest: digest(&json),
            compressed: compressed.into(),
            objects: Arc::new(ids),
            ends_with_newline: text.ends_with('\n'),
        })
    }
}

pub fn digest(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..8])
}

pub fn decompress(compressed: &[u8]) -> io::Result<Vec<Value>> {
    if compressed.is_empty() {
        return Ok(Vec::new());
    }
    let mut json = Vec::new();
    GzDecoder::new(compressed).take(MAX_BYTES).read_to_end(&mut json)?;
    Ok(serde_json::from_slice(&json)?)
}

/// Splits YAML text into its documents, and returns each with the number of its first line. Documents that contain only comments are left
/// out.
pub fn documents(text: &str) -> Vec<(usize, &str)> {
    let (mut documents, mut first, mut start, mut at) = (Vec::new(), 1, 0, 0);
    for (number, line) in (1..).zip(text.split_inclusive('\n')) {
        if matches!(line.split(char::is_whitespace).next(), Some("---" | "...")) {
            documents.push((first, &text[start..at]));
            (first, start) = (number, at + "---".len());
        }
        at += line.len();
    }
    documents.push((first, &text[start..]));
    let is_content = |line: &str| line.trim().starts_with(|c| c != '#' && c != '%');
    documents.retain(|(_, document)| document.lines().any(is_content));
    documents
}

/// Parses a document as one YAML value, or as a sequence of JSON values.
fn values(line: usize, document: &str) -> Result<Vec<Value>, ManifestError> {
    if let Ok(values) = serde_json::Deserializer::from_str(document).into_iter().collect() {
        return Ok(values);
    }
    // Once more at its place in the file, for the line numbers of the error.
    let value = yaml(document).or_else(|_| yaml(&("\n".repeat(line - 1) + document)))?;
    Ok(vec![value])
}

fn yaml(document: &str) -> Result<Value, ManifestError> {
    match api_server::parse_yaml(document.as_bytes()) {
        Ok((value, None)) => Ok(value),
        Ok((_, Some(repeated))) => {
            let message = strict_decoding_message(&[repeated]);
            let first = message.lines().nth(1).unwrap_or(&message);
            Err(ManifestError::DuplicateKey(first.trim().to_owned()))
        }
        Err(error) => Err(ManifestError::Syntax(first_line(error))),
    }
}

/// Returns only the first line of a parser error. The other lines quote the file, which may contain passwords.
fn first_line(error: impl fmt::Display) -> String {
    let text = error.to_string();
    text.lines().next().unwrap_or_default().trim_start_matches("error: ").to_owned()
}

/// Adds the object in `value` to `objects`, or the items of a list.
pub fn collect(line: usize, mut value: Value, objects: &mut Vec<Value>) -> Result<(), ManifestError> {
    if let Some(kind) = value.kind().strip_suffix("List").map(str::to_owned)
        && matches!(value.get("items"), Some(Value::Array(_) | Value::Null))
    {
        let api_version = value.api_version().to_owned();
        value = value["items"].take();
        // The items of a list from the API, such as a SecretList, do not repeat their type.
        for item in value.as_array_mut().into_iter().flatten() {
            if item.is_object() && item.kind().is_empty() && item.api_version().is_empty() {
                item["kind"] = kind.as_str().into();
                item["apiVersion"] = api_version.as_str().into();
            }
        }
    }
    match value {
        Value::Null => Ok(()),
        Value::Array(items) => items.into_iter().try_for_each(|item| collect(line, item, objects)),
        object => normalize(line, object).map(|object| objects.push(object)),
    }
}

fn normalize(line: usize, mut object: Value) -> Result<Value, ManifestError> {
    let namespace = &object["metadata"]["namespace"];
    let missing = [
        ("apiVersion", object.api_version().is_empty()),
        ("kind", object.kind().is_empty()),
        ("metadata.name", object.name().is_empty()),
        ("metadata.namespace", !namespace.is_null() && !namespace.is_string()),
    ];
    if let Some((field, _)) = missing.into_iter().find(|(_, is_missing)| *is_missing) {
        return Err(ManifestError::Missing { line, field });
    }
    object.map_mut(&["metadata"]).retain(|field, _| !SERVER_METADATA.contains(&field.as_str()));
    // A controller fills them in: applying them would revoke the role's permissions for a moment.
    if object.kind() == "ClusterRole" && object["aggregationRule"].is_object() {
        object.remove_field(&["rules"]);
    }
    object.sort_all_objects();
    Ok(object)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const YAML: &str = "apiVersion: v1\nkind: Secret\nmetadata:\n  name: a\n";
    const JSON: &str = r#"{"kind": "Secret", "apiVersion": "v1", "metadata": {"name": "a", "uid": "1"}}"#;

    #[test]
    fn addon_manifest_parses_to_the_same_objects_whether_written_as_yaml_json_or_a_list() {
        let plain = Manifest::parse(&format!("{YAML}---\n{YAML}")).unwrap();
        assert_eq!(decompress(&plain.compressed).unwrap().len(), 2);
        for text in [
            format!("%YAML 1.1\n--- # one\n{YAML}...\n---\n# none\n---  \n{YAML}---"),
            format!("{JSON}\n\t{JSON}"),
            format!("[{JSON}, {JSON}]"),
            format!("--- {JSON}\n---\nnull\n---\n{YAML}"),
            format!("kind: List\nitems:\n- {JSON}\n- {JSON}"),
            format!("apiVersion: v1\nkind: SecretList\nitems:\n- metadata: {{name: a}}\n- {JSON}"),
            format!("{YAML}---\nkind: List\nitems:\n---\n{YAML}"),
        ] {
            assert_eq!(Manifest::parse(&text).unwrap().digest, plain.digest, "{text}");
        }
    }

    #[test]
    fn manifest_errors_say_where_the_problem_is_and_never_quote_a_value() {
        for (text, expect) in [
            (format!("{YAML}---\nkey: hunter2: x"), "line 6"),
            (format!("{YAML}{YAML}"), "is a `---` missing"),
            (format!("{YAML}---\nhunter2"), "line 5 needs a string in apiVersion"),
            (format!("{YAML}  namespace: 7"), "metadata.namespace"),
            ("# hunter2".to_owned(), "no objects"),
        ] {
            let error = Manifest::parse(&text).unwrap_err().to_string();
            assert!(error.contains(expect) && !error.contains("hunter2"), "{error}");
        }
    }

    proptest! {
            #[test]
            fn document_markers_inside_a_yaml_value_do_not_split_the_document(lines in prop::collection::vec("(---|\\.\\.\\.|#|%|ä){1,2}", 1..5)) {
                let text = format!("{YAML}text: |-\n  {}\n---\n{YAML}", lines.join("\n  "));
                let objects = decompress(&Manifest::parse(&text).unwrap().compressed).unwrap();
                prop_assert_eq!(objects.len(), 2);
    prop_assert_eq!(objects[0].text(&["text"]), lines.join("\n"));
            }
        }
}
