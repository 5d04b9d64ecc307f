//! Parses the JSON responses of other servers: webhooks, aggregated APIs, metrics APIs and nodes.
//!
//! A response is subject to the same limits as a request, since the whole control plane shares one process. As in upstream, `null` means
//! that a field is unset, so the types that are decoded here must have defaults for their fields.

use std::fmt;

use serde::de::{DeserializeOwned, Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::nesting::MAX_VALUES;
use crate::schema::{SyntaxError, parse_json};

/// The reason why the JSON response of another server, such as a webhook, cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ResponseError {
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
    #[error(transparent)]
    Shape(#[from] serde_json::Error),
    #[error("the response is not a JSON object")]
    NoObject,
}

/// Parses one JSON object and drops every `null` in it.
///
/// # Errors
///
/// Fails if the input is not a JSON object, or has more values than a request may hold.
pub fn parse_response(json: &[u8]) -> Result<Value, ResponseError> {
    let mut value = parse_json(json)?.value;
    if !value.is_object() {
        return Err(ResponseError::NoObject);
    }
    drop_null_members_and_items(&mut value);
    Ok(value)
}

/// Parses a response with [`parse_response`] and deserializes it into `T`.
///
/// # Errors
///
/// Fails if parsing fails or the object does not fit the type.
pub fn decode_response<T: DeserializeOwned>(json: &[u8]) -> Result<T, ResponseError> {
    Ok(serde_json::from_value(parse_response(json)?)?)
}

fn drop_null_members_and_items(value: &mut Value) {
    match value {
        Value::Array(items) => {
            items.retain(|item| !item.is_null());
            items.iter_mut().for_each(drop_null_members_and_items);
        }
        Value::Object(members) => {
            members.retain(|_, member| !member.is_null());
            members.values_mut().for_each(drop_null_members_and_items);
        }
        _ => {}
    }
}

/// A list response whose items are still unparsed JSON. They are parsed one by one, because together they may hold more values than the
/// parser allows in one document.
#[derive(Debug)]
pub struct ListResponse<'a> {
    pub api_version: String,
    pub kind: String,
    pub resource_version: String,
    /// The token for requesting the next page. It is empty on the last page.
    pub continue_token: String,
    pub items: Vec<&'a [u8]>,
}

impl<'a> ListResponse<'a> {
    /// Parses a list response, leaving its items unparsed.
    ///
    /// # Errors
    ///
    /// Fails if the input is not a list, or if its number of items exceeds the limit on the number of JSON values in a request.
    pub fn parse(json: &'a [u8]) -> Result<Self, ResponseError> {
        if !json.trim_ascii_start().starts_with(b"{") {
            return Err(ResponseError::NoObject);
        }
        let list: List<'a> = serde_json::from_slice(json)?;
        let metadata = list.metadata.unwrap_or_default();
        Ok(Self {
            api_version: list.api_version.unwrap_or_default(),
            kind: list.kind.unwrap_or_default(),
            resource_version: metadata.resource_version.unwrap_or_default(),
            continue_token: metadata.r#continue.unwrap_or_default(),
            items: list.items.unwrap_or_default().0,
        })
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct List<'a> {
    api_version: Option<String>,
    kind: Option<String>,
    metadata: Option<ListMetadata>,
    #[serde(borrow)]
    items: Option<Items<'a>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListMetadata {
    resource_version: Option<String>,
    r#continue: Option<String>,
}

#[derive(Default)]
struct Items<'a>(Vec<&'a [u8]>);

impl<'de: 'a, 'a> Deserialize<'de> for Items<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(Self::default())
    }
}

impl<'de: 'a, 'a> Visitor<'de> for Items<'a> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut access: A) -> Result<Self, A::Error> {
        while let Some(item) = access.next_element::<Option<&'de RawValue>>()? {
            if self.0.len() == MAX_VALUES {
                let text = format!("exceeded max number of items, {MAX_VALUES}");
                return Err(A::Error::custom(text));
            }
            self.0.extend(item.map(|item| item.get().as_bytes()));
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn null_values_in_a_response_are_parsed_as_absent() {
        let json = br#"{"a": null, "b": [null, {"c": null, "d": 0}]}"#;
        assert_eq!(parse_response(json).expect("JSON"), json!({"b": [{"d": 0}]}));
        for list in [
            "{}",
            r#"{"kind": null, "metadata": null, "items": null}"#,
            r#" {"metadata": {"continue": null}, "items": [null]}"#,
        ] {
            let list = ListResponse::parse(list.as_bytes()).expect(list);
            assert!(list.items.is_empty() && list.continue_token.is_empty());
        }
        assert!(ListResponse::parse(b"[]").is_err() && parse_response(b"[]").is_err());
    }

    #[test]
    fn limit_on_json_values_applies_per_list_item_and_also_to_the_number_of_items() {
        let values = |count| format!("[{}0]", "0,".repeat(count));
        let item = format!(r#"{{"x": {}}}"#, values(MAX_VALUES / 2));
        let list = format!(r#"{{"items": [{item}, {item}]}}"#);
        assert!(parse_response(list.as_bytes()).is_err());
        let items = ListResponse::parse(list.as_bytes()).expect("a list").items;
        assert_eq!(items, [item.as_bytes(); 2]);
        assert!(parse_response(items[0]).is_ok());

        let many = format!(r#"{{"items": {}}}"#, values(MAX_VALUES));
        let error = ListResponse::parse(many.as_bytes()).expect_err("too many");
        assert!(error.to_string().starts_with("exceeded max number"));
    }
}
