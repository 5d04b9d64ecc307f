//! Finds the duplicate keys of a YAML document, and reports them with the messages of upstream's parser.
//!
//! It runs only on documents that are known to have duplicates, and ignores values.

use std::collections::HashSet;
use std::fmt;

use api_machinery::go_quote;
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::{Options, Spanned};

/// Returns one message for each duplicate key, with the line number of its value.
pub(super) fn repeated(text: &str, options: Options) -> Vec<String> {
    let node =
        serde_saphyr::with_deserializer_from_str_with_options(text, options, |document| Node::deserialize(document));
    node.map(|node| node.0).unwrap_or_default()
}

/// The error messages about the duplicate keys in one YAML node and its descendants.
struct Node(Vec<String>);

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Reader)
    }
}

struct Reader;

/// Implements the serde visitor methods for YAML scalars. Each reports nothing, because a scalar cannot have duplicate keys.
macro_rules! scalars {
    ($($visit:ident: $type:ty),*) => {
        $(fn $visit<E>(self, _: $type) -> Result<Node, E> {
            Ok(Node(Vec::new()))
        })*
    };
}

impl<'de> Visitor<'de> for Reader {
    type Value = Node;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("any YAML value")
    }

    scalars!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_f64: f64, visit_str: &str);

    fn visit_none<E>(self) -> Result<Node, E> {
        Ok(Node(Vec::new()))
    }

    fn visit_unit<E>(self) -> Result<Node, E> {
        Ok(Node(Vec::new()))
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Node, D::Error> {
        Node::deserialize(deserializer)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Node, A::Error> {
        let mut found = Vec::new();
        while let Some(item) = access.next_element::<Node>()? {
            found.extend(item.0);
        }
        Ok(Node(found))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Node, A::Error> {
        let (mut found, mut known) = (Vec::new(), HashSet::new());
        while let Some(key) = access.next_key::<String>()? {
            let value = access.next_value::<Spanned<Node>>()?;
            found.extend(value.value.0);
            if known.contains(&key) {
                let (line, key) = (value.referenced.line(), go_quote(&key));
                found.push(format!("line {line}: key {key} already set in map"));
            } else {
                known.insert(key);
            }
        }
        Ok(Node(found))
    }
}
