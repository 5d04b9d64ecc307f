//! Defaulting and validation of Secrets. Their data never appears in a message.
//!
//! Upstream: `pkg/registry/core/secret`.

use api_machinery::{FieldError, FieldPath, ObjectExt, config_map_key_errors, parse_json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value};

use super::RestStrategy;
use super::checks::{Errors, immutable, invalid_each};
use super::config_map::{MAX_SIZE, decoded_length, frozen};
use super::key_pairs::key_pair_error;
use super::values::fill_text;

const ACCOUNT: &str = "kubernetes.io/service-account.name";
const TLS: &str = "kubernetes.io/tls";

pub(super) struct Secret;

impl RestStrategy for Secret {
    fn default(&self, object: &mut Value) {
        merge_plain_data(object);
        fill_text(object, "type", "Opaque");
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let path = FieldPath::root("data");
        let mut size = 0;
        for (key, value) in object.map(&["data"]).into_iter().flatten() {
            invalid_each(&path.key(key), key, config_map_key_errors(key), errors);
            size += decoded_length(value);
        }
        if size > MAX_SIZE {
            errors.push(FieldError::too_long(&path, MAX_SIZE));
        }
        typed(object, errors);
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        immutable(object, old, &["type"], errors);
        frozen(object, old, &["data"], errors);
        self.validate_create(object, errors);
    }

    fn warnings(&self, object: &Value, _old: Option<&Value>) -> Vec<String> {
        if object.text(&["type"]) != TLS {
            return Vec::new();
        }
        let [certificate, key] = ["tls.crt", "tls.key"].map(|key| bytes(object, key));
        let problem = key_pair_error(&certificate, &key);
        problem.into_iter().collect()
    }
}

fn bytes(object: &Value, key: &str) -> Vec<u8> {
    let text = object.text(&["data", key]);
    STANDARD.decode(text).unwrap_or_default()
}

/// Merges a Secret's `stringData` into its `data`, and removes `stringData`, which is a write-only field.
fn merge_plain_data(object: &mut Value) {
    let Some(plain) = object.as_object_mut().and_then(|map| map.shift_remove("stringData")) else {
        return;
    };
    let Value::Object(plain) = plain else { return };
    let Some(map) = object.as_object_mut() else {
        return;
    };
    let data = map.entry("data").or_insert_with(|| Map::new().into());
    if data.is_null() {
        *data = Map::new().into();
    }
    if let Some(data) = data.as_object_mut() {
        for (key, value) in plain {
            let text = STANDARD.encode(value.as_str().unwrap_or_default());
            data.insert(key, text.into());
        }
    }
}

/// Checks that a Secret has what its type requires.
fn typed(object: &Value, errors: &mut Errors) {
    let path = FieldPath::root("data");
    let has = |key: &str| object.field(&["data", key]).is_some();
    let mut require = |keys: &[&str]| {
        for key in keys.iter().filter(|key| !has(key)) {
            errors.push(FieldError::required(&path.key(key), ""));
        }
    };
    match object.text(&["type"]) {
        "kubernetes.io/dockercfg" => registries(object, ".dockercfg", errors),
        "kubernetes.io/dockerconfigjson" => registries(object, ".dockerconfigjson", errors),
        "kubernetes.io/basic-auth" if !has("username") && !has("password") => require(&["username", "password"]),
        "kubernetes.io/ssh-auth" if object.text(&["data", "ssh-privatekey"]).is_empty() => {
            let path = path.key("ssh-privatekey");
            errors.push(FieldError::required(&path, ""));
        }
        TLS => require(&["tls.crt", "tls.key"]),
        "kubernetes.io/service-account-token" if object.annotation(ACCOUNT).is_none_or(str::is_empty) => {
            let annotations = FieldPath::root("metadata.annotations");
            errors.push(FieldError::required(&annotations.key(ACCOUNT), ""));
        }
        _ => {}
    }
}

/// Checks that the registry credentials under `key` are a JSON object.
fn registries(object: &Value, key: &str, errors: &mut Errors) {
    let data = FieldPath::root("data");
    let path = data.key(key);
    if object.field(&["data", key]).is_none() {
        errors.push(FieldError::required(&path, ""));
        return;
    }
    let kind = match parse_json(&bytes(object, key)).map(|parsed| parsed.value) {
        Ok(Value::Object(_) | Value::Null) => return,
        Ok(Value::Array(_)) => Ok("array"),
        Ok(Value::String(_)) => Ok("string"),
        Ok(Value::Number(_)) => Ok("number"),
        Ok(Value::Bool(_)) => Ok("bool"),
        Err(error) => Err(error.0),
    };
    let why = match kind {
        Ok(kind) => {
            format!("json: cannot unmarshal {kind} into Go value of type map[string]interface {{}}")
        }
        Err(why) => why,
    };
    errors.push(FieldError::invalid(&path, "<secret contents redacted>", why));
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::{created, stored, updated};

    #[test]
    fn string_data_of_a_secret_is_base64_encoded_into_its_data() {
        let object =
            stored(&Secret, json!({"metadata": {}, "data": {"a": "eA=="}, "stringData": {"a": "y", "b": "z"}}));
        assert_eq!(object, json!({"metadata": {}, "data": {"a": "eQ==", "b": "eg=="}, "type": "Opaque"}));
    }

    #[test]
    fn secret_must_have_the_data_keys_that_its_type_requires() {
        const REDACTED: &str = "Invalid value: \"<secret contents redacted>\"";
        for (kind, data, expected) in [
            ("tls", json!({"tls.crt": ""}), "data[tls.key]: Required value".to_owned()),
            ("ssh-auth", json!({"ssh-privatekey": ""}), "data[ssh-privatekey]: Required value".to_owned()),
            ("dockercfg", json!({".dockercfg": "e30="}), String::new()),
            ("dockercfg", json!({}), "data[.dockercfg]: Required value".to_owned()),
            (
                "dockerconfigjson",
                json!({".dockerconfigjson": ""}),
                format!("data[.dockerconfigjson]: {REDACTED}: unexpected end of JSON input"),
            ),
            (
                "dockercfg",
                json!({".dockercfg": "W10="}),
                format!(
                    "data[.dockercfg]: {REDACTED}: json: cannot unmarshal array into Go value of type map[string]interface {{}}"
                ),
            ),
        ] {
            let object = json!({"metadata": {}, "type": format!("kubernetes.io/{kind}"), "data": data});
            assert_eq!(created(&Secret, object).concat(), expected);
        }
        let of_type = |kind: &str| json!({"metadata": {}, "type": kind});
        assert_eq!(updated(&Secret, of_type("b"), &of_type("a")), ["type: Invalid value: \"b\": field is immutable"]);
    }

    #[test]
    fn tls_secret_with_an_invalid_key_pair_causes_a_warning() {
        let object = json!({"type": TLS, "data": {"tls.crt": "eA==", "tls.key": "eA=="}});
        let why = "tls: failed to find any PEM data in certificate input";
        assert_eq!(Secret.warnings(&object, None), [why]);
    }
}
