//! Builds the request to a conversion webhook and validates its response (`ConversionReview`).
//!
//! A webhook gets many objects at once. Of their metadata it may change only labels and annotations.
//!
//! Upstream: `staging/src/k8s.io/apiextensions-apiserver/pkg/apiserver/conversion/webhook_converter.go`.

use api_machinery::{ObjectExt, ObjectMutExt, label_value_errors, qualified_name_errors};
use serde_json::{Value, json};

use crate::props::Props;

const GROUP: &str = "apiextensions.k8s.io";

/// One request to a conversion webhook.
#[derive(Debug)]
pub struct ConversionReview<'o> {
    /// The review's `apiVersion`: `apiextensions.k8s.io/v1`, or an older one that the webhook prefers.
    api_version: String,
    uid: String,
    objects: &'o [Value],
    /// The `apiVersion` to which the conversion webhook must convert the custom resources.
    expected: &'o str,
}

impl<'o> ConversionReview<'o> {
    /// Creates a review that converts `objects` to the version `expected`. `webhook` is the CRD's `spec.conversion.webhook`.
    pub fn new(webhook: &Value, uid: String, objects: &'o [Value], expected: &'o str) -> Self {
        let mut versions = Props(webhook).texts("conversionReviewVersions");
        let version = versions.find(|version| matches!(*version, "v1" | "v1beta1"));
        Self { api_version: format!("{GROUP}/{}", version.unwrap_or("v1")), uid, objects, expected }
    }

    /// Returns the request body to send to the webhook.
    pub fn request(&self) -> Value {
        json!({
            "kind": "ConversionReview",
            "apiVersion": self.api_version,
            "request": {
                "uid": self.uid,
                "desiredAPIVersion": self.expected,
                "objects": self.objects,
            },
        })
    }

    /// Validates the conversion webhook's reply, and returns the converted objects in the order in which the originals were sent.
    ///
    /// # Errors
    ///
    /// Fails with upstream's message if the reply is malformed or one of the objects is invalid.
    pub fn read(&self, mut reply: Value) -> Result<Vec<Value>, String> {
        self.check(&reply).map_err(|why| format!("{} failed: {why}", self.name()))?;
        let found = reply.pointer_mut("/response/convertedObjects");
        let found = match found.map(Value::take) {
            Some(Value::Array(found)) => found,
            _ => Vec::new(),
        };
        if found.len() != self.objects.len() {
            let (found, sent) = (found.len(), self.objects.len());
            let name = self.name();
            return Err(format!("{name} returned {found} objects, expected {sent}"));
        }
        let pairs = found.into_iter().zip(self.objects).enumerate();
        pairs
            .map(|(index, (object, original))| {
                self.accept(object, original).map_err(|why| {
                    let name = self.name();
                    format!("{name} returned invalid converted object at index {index}: {why}")
                })
            })
            .collect()
    }

    /// Returns the webhook's name as error messages show it.
    pub fn name(&self) -> String {
        let first = self.objects.first().unwrap_or(&Value::Null);
        let (version, kind) = (first.api_version(), first.kind());
        format!("conversion webhook for {version}, Kind={kind}")
    }

    fn check(&self, reply: &Value) -> Result<(), String> {
        let response = reply.field(&["response"]).ok_or("no response provided")?;
        // The older version was never held to the first two.
        if self.api_version.ends_with("/v1") {
            let (version, kind) = (reply.api_version(), reply.kind());
            if (version, kind) != (&*self.api_version, "ConversionReview") {
                let expected = &self.api_version;
                return Err(format!(
                    "expected webhook response of {expected}, Kind=ConversionReview, got {version}, Kind={kind}"
                ));
            }
            let uid = response.text(&["uid"]);
            if uid != self.uid {
                return Err(format!("expected response.uid={:?}, got {uid:?}", self.uid));
            }
        }
        let result = response.text(&["result", "status"]);
        match (result, response.text(&["result", "message"])) {
            ("Success", _) => Ok(()),
            (_, "") => Err(format!("response.result.status was '{result}', not 'Success'")),
            (_, message) => Err(message.to_owned()),
        }
    }

    fn accept(&self, mut object: Value, original: &Value) -> Result<Value, String> {
        let version = object.api_version();
        if version != self.expected {
            let expected = self.expected;
            return Err(format!("invalid groupVersion (expected {expected}, received {version})"));
        }
        let same = [
            ("kind", original.kind(), object.kind()),
            ("name", original.name(), object.name()),
            ("namespace", original.namespace(), object.namespace()),
            ("UID", original.uid(), object.uid()),
        ];
        if let Some((field, before, after)) = same.iter().find(|(_, a, b)| a != b) {
            return Err(format!("must have the same {field}: {before} != {after}"));
        }
        let mut metadata = original.field(&["metadata"]).cloned().unwrap_or_default();
        for (field, value_errors) in
            [("labels", label_value_errors as fn(&str) -> Vec<String>), ("annotations", |_| Vec::new())]
        {
            metadata.remove_field(&[field]);
            let Some(given) = object.field(&["metadata", field]) else {
                continue;
            };
            check_texts(field, given, value_errors)?;
            metadata[field] = given.clone();
        }
        object["metadata"] = metadata;
        Ok(object)
    }
}

fn check_texts(field: &str, given: &Value, value_errors: fn(&str) -> Vec<String>) -> Result<(), String> {
    let Value::Object(given) = given else {
        return Err(format!("invalid metadata.{field} in converted object"));
    };
    for (key, value) in given {
        let Some(value) = value.as_str() else {
            return Err(format!("metadata.{field}[{key}] must be a string"));
        };
        let mut wrong = qualified_name_errors(&key.to_lowercase());
        wrong.extend(value_errors(value));
        if let Some(wrong) = wrong.first() {
            return Err(format!("metadata.{field}[{key}]: {wrong}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn widget(version: &str) -> Value {
        json!({
            "apiVersion": format!("example.org/{version}"), "kind": "Widget",
            "metadata": {"name": "a", "uid": "u", "labels": {"old": "1"}, "generation": 3},
        })
    }

    fn reply(converted: Value) -> Value {
        json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "ConversionReview",
            "response": {"uid": "r", "result": {"status": "Success"}, "convertedObjects": [converted]},
        })
    }

    #[test]
    fn conversion_webhook_may_change_labels_but_not_other_metadata() {
        let objects = [widget("v1")];
        let review = ConversionReview::new(&json!({}), "r".into(), &objects, "example.org/v2");
        let request = review.request();
        assert_eq!(request["request"]["desiredAPIVersion"], "example.org/v2");
        assert_eq!(request["request"]["objects"], json!(objects));
        let mut converted = widget("v2");
        converted["metadata"]["labels"] = json!({"new": "2"});
        converted["metadata"]["generation"] = 9.into();
        converted["spec"] = json!({"a": 1});
        let read = review.read(reply(converted)).expect("a valid response");
        assert_eq!(read[0]["metadata"]["labels"], json!({"new": "2"}));
        assert_eq!(read[0]["metadata"]["generation"], 3);
        assert_eq!(read[0]["spec"], json!({"a": 1}));
    }

    #[test]
    fn malformed_conversion_responses_are_rejected() {
        let objects = [widget("v1")];
        let review = ConversionReview::new(&json!({}), "r".into(), &objects, "example.org/v2");
        let rejected = |reply: Value| review.read(reply).expect_err("an invalid response");
        let head = "conversion webhook for example.org/v1, Kind=Widget ";
        let at_first = format!("{head}returned invalid converted object at index 0: ");
        let mut other = widget("v2");
        other["metadata"]["name"] = "b".into();
        let mut failed = reply(Value::Null);
        failed["response"]["result"] = json!({"status": "Failed", "message": "no way"});
        let mut foreign = reply(widget("v2"));
        foreign["response"]["uid"] = "x".into();
        let mut empty = reply(Value::Null);
        empty["response"]["convertedObjects"] = json!([]);
        for (reply, expect) in [
            (json!({}), format!("{head}failed: no response provided")),
            (failed, format!("{head}failed: no way")),
            (foreign, format!(r#"{head}failed: expected response.uid="r", got "x""#)),
            (empty, format!("{head}returned 0 objects, expected 1")),
            (
                reply(widget("v1")),
                format!("{at_first}invalid groupVersion (expected example.org/v2, received example.org/v1)"),
            ),
            (reply(other), format!("{at_first}must have the same name: a != b")),
        ] {
            assert_eq!(rejected(reply), expect);
        }
    }
}
