//! Serializes responses as JSON or YAML. A list can be serialized whole or item by item, and the bytes are the same either way.

use api_machinery::Status;
use http::header::HeaderValue;
use serde_json::{Value, json};

use crate::endpoints::negotiation::Format;
use crate::endpoints::{JSON, YAML};

/// The text format of a response: compact JSON, indented JSON or YAML.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Serializer {
    Compact,
    Pretty,
    Yaml,
}

/// The delimiters that are written before, between and after the items of a list, when that list is the last field of its document.
struct Frame {
    /// The text that ends the serialized document if its list has no items.
    empty: &'static str,
    /// The text that precedes the first item of a serialized list response. It is not used for a list without items.
    open: &'static str,
    /// The separator between two items of a serialized list response.
    between: &'static str,
    /// The text that follows the last item of a serialized list response, and closes both the list and the document.
    close: &'static str,
}

impl Serializer {
    /// Returns the serializer for a format, or `None` for protobuf, which is not text.
    pub fn of(format: Format, is_pretty: bool) -> Option<Self> {
        match format {
            Format::Json if is_pretty => Some(Self::Pretty),
            Format::Json => Some(Self::Compact),
            Format::Yaml => Some(Self::Yaml),
            Format::Protobuf => None,
        }
    }

    pub fn content_type(self) -> HeaderValue {
        match self {
            Self::Compact | Self::Pretty => JSON,
            Self::Yaml => YAML,
        }
    }

    /// Serializes a whole document.
    pub fn document(self, value: &Value) -> Result<Vec<u8>, Status> {
        match self {
            // Upstream ends this form with a newline, and not the indented one.
            Self::Compact => {
                let mut json = serde_json::to_vec(value).map_err(Status::internal_error)?;
                json.push(b'\n');
                Ok(json)
            }
            Self::Pretty => serde_json::to_vec_pretty(value).map_err(Status::internal_error),
            Self::Yaml => crate::endpoints::yaml::write(value).map(String::into_bytes).map_err(Status::internal_error),
        }
    }

    fn frame(self) -> Frame {
        let (empty, open, between, close) = match self {
            Self::Compact => ("[]}\n", "[", ",", "]}\n"),
            Self::Pretty => ("[]\n}", "[\n", ",\n", "\n  ]\n}"),
            Self::Yaml => (" []\n", "\n", "", ""),
        };
        Frame { empty, open, between, close }
    }

    /// Serializes the part of a list document that precedes its first item, so that the items can be appended. The last field of `document`
    /// must be an empty list.
    pub fn head(self, document: &Value) -> Result<Vec<u8>, Status> {
        let frame = self.frame();
        let mut text = self.document(document)?;
        let end = text.len().saturating_sub(frame.empty.len());
        if text.get(end..) != Some(frame.empty.as_bytes()) {
            return Err(Status::internal_error("the list is not the last field of its document"));
        }
        text.truncate(end);
        text.extend_from_slice(frame.open.as_bytes());
        Ok(text)
    }

    /// Returns the text between two items of a serialized list.
    pub fn separator(self) -> &'static [u8] {
        self.frame().between.as_bytes()
    }

    /// Serializes one list item.
    pub fn item(self, item: Value, out: &mut Vec<u8>) -> Result<(), Status> {
        if self == Self::Compact {
            return serde_json::to_writer(out, &item).map_err(Status::internal_error);
        }
        // Written as the only one of a list at the same depth.
        let list = self.document(&json!({"i": [item]}))?;
        let open = self.head(&json!({"i": []}))?.len();
        let close = list.len().saturating_sub(self.tail().len());
        out.extend_from_slice(list.get(open..close).unwrap_or_default());
        Ok(())
    }

    /// Returns the text that follows the last item of a serialized list and closes the document. It is valid only for a list with at least
    /// one item.
    pub fn tail(self) -> &'static [u8] {
        self.frame().close.as_bytes()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn check(items: Vec<Value>) {
        for serializer in [Serializer::Compact, Serializer::Pretty, Serializer::Yaml] {
            let document =
                |items: Vec<Value>| json!({"kind": "List", "metadata": {"resourceVersion": "7"}, "items": items});
            let whole = serializer.document(&document(items.clone())).expect("whole");
            let mut pieces = serializer.head(&document(Vec::new())).expect("head");
            for (at, item) in items.iter().enumerate() {
                if at > 0 {
                    pieces.extend_from_slice(serializer.separator());
                }
                serializer.item(item.clone(), &mut pieces).expect("item");
            }
            pieces.extend_from_slice(serializer.tail());
            assert_eq!(String::from_utf8_lossy(&pieces), String::from_utf8_lossy(&whole), "{serializer:?}");
        }
    }

    proptest! {
        #[test]
        fn serializing_a_list_item_by_item_gives_the_same_bytes_as_serializing_it_whole(
            texts in prop::collection::vec("[ -~\\né]{0,100}", 1..4), n in any::<i32>()
        ) {
            check(texts.iter().map(|text| json!({
                "metadata": {"name": text, "labels": {text.clone(): text}, "empty": {}, "none": null},
                "spec": {"list": [text, n, {"deeper": [[text], []]}], "on": true},
            })).collect());
        }
    }
}
