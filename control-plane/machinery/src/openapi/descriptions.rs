//! The descriptions of types and fields, taken from the k8s-openapi crate and compressed (see `data/README.md`).
//!
//! They are inflated for each document that is written and dropped afterwards, because the text is most of a megabyte and rarely needed.

use std::collections::HashMap;
use std::io::Read;

use features::KubernetesVersion;

use crate::versions::lines_of;

static PACKED: &[u8] = include_bytes!("../../data/descriptions.txt.gz");

/// The OpenAPI descriptions of the built-in types and their fields, for one Kubernetes version.
pub(super) struct Descriptions {
    text: String,
    /// For each OpenAPI definition, by name, the byte offset in `text` at which its descriptions begin.
    definitions: HashMap<String, usize>,
}

impl Descriptions {
    pub(super) fn load(version: KubernetesVersion) -> Descriptions {
        let mut text = String::new();
        flate2::read::GzDecoder::new(PACKED).read_to_string(&mut text).expect("the compiled-in descriptions inflate");
        let lines = lines_of(&text, version);
        let text: String = lines.flat_map(|line| [line, "\n"]).collect();
        let mut definitions = HashMap::new();
        let mut at = 0;
        for line in text.split_inclusive('\n') {
            if let Some((name, _)) = line.strip_prefix("T ").and_then(|rest| rest.split_once(' ')) {
                definitions.insert(name.to_owned(), at);
            }
            at += line.len();
        }
        Descriptions { text, definitions }
    }

    /// The descriptions of a definition and its fields.
    pub(super) fn definition(&self, name: &str) -> DefinitionText {
        let mut found = DefinitionText::default();
        let Some(start) = self.definitions.get(name) else {
            return found;
        };
        for (index, line) in self.text[*start..].lines().enumerate() {
            let mut words = line.splitn(3, ' ');
            let (Some(tag), Some(name), Some(text)) = (words.next(), words.next(), words.next()) else {
                break;
            };
            let text: String = serde_json::from_str(text).expect("a compiled-in description is a JSON string");
            match (index, tag) {
                (0, _) => found.own = Some(text).filter(|text| !text.is_empty()),
                (_, "F") => {
                    found.fields.insert(name.to_owned(), text);
                }
                _ => break,
            }
        }
        found
    }
}

/// The OpenAPI descriptions of one API type and of its fields.
#[derive(Default)]
pub(super) struct DefinitionText {
    pub(super) own: Option<String>,
    pub(super) fields: HashMap<String, String>,
}

/// Returns a number that changes whenever the embedded OpenAPI descriptions change. It is the checksum in the trailer of their compressed
/// data.
pub(super) fn fingerprint() -> u64 {
    PACKED.last_chunk::<8>().map_or(0, |tail| u64::from_le_bytes(*tail))
}
