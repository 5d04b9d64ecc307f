//! Decodes the gateway's requests. The generated decoders are stricter than etcd's, so what only etcd's accepts is rewritten for them.

use std::any::TypeId;

use serde::de::DeserializeOwned;
use serde_json::Value;
use xebec_proto::v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest};
use xebec_proto::v3lockpb::LockRequest;

/// The magnitude from which a number such as `1e15` is not taken for an integer. A larger one may have been rounded, and a rounded id would
/// name another lease or member.
const EXACT_BELOW: f64 = 1e15;

/// Parses the JSON texts of a request body, one after another.
pub(super) fn texts<Q: DeserializeOwned + 'static>(body: &[u8]) -> impl Iterator<Item = serde_json::Result<Q>> {
    let values = serde_json::Deserializer::from_slice(body).into_iter();
    values.map(|value: serde_json::Result<Value>| {
        let mut value = value?;
        normalize(&mut value, is_bytes::<Q>);
        serde_json::from_value(value)
    })
}

/// Returns whether the fields with this name hold bytes in a request of the type `Q`. The name of a user or role is text.
fn is_bytes<Q: 'static>(field: &str) -> bool {
    let of_locks_and_elections = [
        TypeId::of::<LockRequest>(),
        TypeId::of::<CampaignRequest>(),
        TypeId::of::<LeaderRequest>(),
        TypeId::of::<ProclaimRequest>(),
        TypeId::of::<ResignRequest>(),
    ];
    match field {
        "key" | "range_end" | "rangeEnd" | "value" => true,
        "name" => of_locks_and_elections.contains(&TypeId::of::<Q>()),
        _ => false,
    }
}

/// Removes null fields and the line breaks in base64, and turns a number such as `30.0` into an integer.
fn normalize(value: &mut Value, is_bytes: fn(&str) -> bool) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            for (name, value) in fields {
                match value {
                    Value::String(text) if is_bytes(name) => text.retain(|letter| !matches!(letter, '\r' | '\n')),
                    _ => normalize(value, is_bytes),
                }
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|item| normalize(item, is_bytes)),
        Value::Number(number) if number.is_f64() => {
            if let Some(whole) = number.as_f64().filter(|float| float.fract() == 0.0 && float.abs() < EXACT_BELOW) {
                *number = (whole as i64).into();
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde::Serialize;
    use xebec_proto::etcdserverpb as pb;

    use super::*;

    /// Checks that `body` is decoded to the same request as `expect`, or is rejected if that is `None`.
    fn check<Q: DeserializeOwned + Serialize + 'static>(body: &str, expect: Option<&str>) {
        let show = |request: Q| serde_json::to_string(&request).unwrap();
        let found = texts::<Q>(body.as_bytes()).next().unwrap().ok().map(show);
        assert_eq!(found, expect.map(|text| show(serde_json::from_str(text).unwrap())), "{body}");
    }

    #[test]
    fn line_breaks_are_ignored_in_bytes_and_kept_in_text() {
        check::<pb::TxnRequest>(
            r#"{"success":[{"request_put":{"key":"Zm\r\n9v\n","value":"YQ=\n="}},{"request_range":{"rangeEnd":"Yg==\n"}}]}"#,
            Some(
                r#"{"success":[{"request_put":{"key":"Zm9v","value":"YQ=="}},{"request_range":{"rangeEnd":"Yg=="}}]}"#,
            ),
        );
        check::<pb::PutRequest>(r#"{"key":"Zm 9v"}"#, None);
        check::<LockRequest>(r#"{"name":"YQ==\n"}"#, Some(r#"{"name":"YQ=="}"#));
        check::<ResignRequest>(r#"{"leader":{"name":"YQ==\n"}}"#, Some(r#"{"leader":{"name":"YQ=="}}"#));
        let login = r#"{"name":"a\n","password":"b\n"}"#;
        check::<pb::AuthenticateRequest>(login, Some(login));
        check::<pb::AuthRoleGrantPermissionRequest>(
            r#"{"name":"a\n","perm":{"key":"YQ==\n","range_end":"Yg==\n"}}"#,
            Some(r#"{"name":"a\n","perm":{"key":"YQ==","range_end":"Yg=="}}"#),
        );
    }

    #[test]
    fn a_float_is_taken_for_an_integer_only_if_it_is_exact() {
        let check = check::<pb::LeaseGrantRequest>;
        check(r#"{"TTL":30.0,"ID":-7e3}"#, Some(r#"{"TTL":30,"ID":-7000}"#));
        check(r#"{"TTL":null,"ID":9007199254740993}"#, Some(r#"{"ID":"9007199254740993"}"#));
        check(r#"{"TTL":30.5}"#, None);
        check(r#"{"ID":9007199254740993.0}"#, None);
    }
}
