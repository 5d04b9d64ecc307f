//! Formats values as upstream's error messages show them: as the API server's internal Go types.
//!
//! Those types differ from the published ones in the names, order and nesting of fields, and they show `null` for unset fields. They are
//! described by a generated table (`scripts/generate-internal-types.py`), which is read when the first such message is made, so an accepted
//! write pays nothing. This module knows no kinds and no validation rules.
//!
//! The table has a line for each struct: its name (`core.Toleration`), then its fields in order, each `Name:json_path:type` and optionally
//! `:flags`. An empty path means the name itself, `a.b` is nested, `^a` is in the parent object, `.` is the value itself, and `-` has no
//! published field. Types: `s` string, `t` bool, `n` number, `q` Quantity, `x` IntOrString, `T` and `M` times, `b` bytes, `a` anything, `*`
//! pointer to, `[]` list of, `{}` map of, or a struct's name. Flags: `e` omitempty, `z` omitzero.
//!
//! Upstream: `pkg/apis`.

mod diff;

use std::collections::HashMap;
use std::io::Read;
use std::sync::LazyLock;

use features::KubernetesVersion;
use serde::Serialize;
use serde_json::ser::{PrettyFormatter, Serializer};
use serde_json::{Map, Value};

use crate::canonical_quantity;
use crate::status::escape_html;
use crate::versions::{PerVersion, lines_of};

static TABLE: &[u8] = include_bytes!("../data/internal-types.txt.gz");

struct Field {
    name: &'static str,
    json_path: &'static str,
    go_type: &'static str,
    flags: &'static str,
}

type Table = HashMap<&'static str, Vec<Field>>;

/// The internal types of one Kubernetes version.
#[derive(Clone, Copy)]
pub struct InternalTypes(&'static Table);

impl InternalTypes {
    pub fn of(version: KubernetesVersion) -> Self {
        static PARSED: PerVersion<Table> = PerVersion::new();
        static TEXT: LazyLock<String> = LazyLock::new(|| {
            let mut text = String::new();
            flate2::read::GzDecoder::new(TABLE).read_to_string(&mut text).expect("the compiled-in table inflates");
            text
        });
        let row = |line: &'static str| {
            let mut words = line.split(' ');
            Some((words.next()?, words.map(field).collect()))
        };
        Self(PARSED.get(version, || lines_of(&TEXT, version).filter_map(row).collect()))
    }

    /// Converts a value from its API form to the form of upstream's internal type, which is how a `FieldError` shows values. `go_type` is
    /// upstream's type with its package, such as `core.Toleration`, `[]core.NodeSelectorTerm` or `*core.SecurityContext`. An unset struct
    /// that is not a pointer is shown with all of its fields.
    pub fn show<'v>(self, go_type: &str, value: impl Into<Option<&'v Value>>) -> Value {
        debug_assert!(is_internal_type(go_type), "no type {go_type}");
        print(self.0, go_type, value.into(), None)
    }

    /// Returns the diff between `old` and `new` that upstream appends to the message of a rejected update.
    pub fn diff<'v>(
        self,
        go_type: &str,
        old: impl Into<Option<&'v Value>>,
        new: impl Into<Option<&'v Value>>,
    ) -> String {
        let text = |value| escape_html(indented(&self.show(go_type, value)));
        diff::unified(&text(old.into()), &text(new.into()))
    }
}

/// Like [`InternalTypes::show`], for a type that is the same in all supported versions.
pub fn as_internal<'v>(go_type: &str, value: impl Into<Option<&'v Value>>) -> Value {
    InternalTypes::of(KubernetesVersion::OLDEST).show(go_type, value)
}

/// Like [`InternalTypes::diff`], for a type that is the same in all supported versions.
pub fn internal_diff<'v>(
    go_type: &str,
    old: impl Into<Option<&'v Value>>,
    new: impl Into<Option<&'v Value>>,
) -> String {
    InternalTypes::of(KubernetesVersion::OLDEST).diff(go_type, old, new)
}

/// Returns whether `go_type` names one of upstream's internal types that [`as_internal`] can format, such as `[]core.Toleration`.
/// One-letter codes for scalar types count too.
pub fn is_internal_type(go_type: &str) -> bool {
    match go_type.trim_start_matches(['*', '[', ']', '{', '}']) {
        name if name.contains('.') => InternalTypes::of(KubernetesVersion::OLDEST).0.contains_key(name),
        scalar => scalar.len() == 1,
    }
}

fn field(word: &'static str) -> Field {
    let mut parts = word.split(':');
    let mut part = || parts.next().unwrap_or_default();
    let (name, json_path, go_type, flags) = (part(), part(), part(), part());
    let json_path = if json_path.is_empty() { name } else { json_path };
    Field { name, json_path, go_type, flags }
}

/// Converts a value from its public API form to the form of upstream's internal Go type `go_type`, for use in error messages. `holder` is
/// the object, in its public API form, that contains the value.
fn print(table: &Table, go_type: &str, value: Option<&Value>, holder: Option<&Value>) -> Value {
    let value = value.filter(|value| !value.is_null());
    if let Some(target) = go_type.strip_prefix('*') {
        return value.map_or(Value::Null, |value| print(table, target, Some(value), holder));
    }
    if let Some(item) = go_type.strip_prefix("[]") {
        let list = value.and_then(Value::as_array);
        let each = |list: &Vec<Value>| list.iter().map(|v| print(table, item, Some(v), None)).collect();
        return list.map_or(Value::Null, each);
    }
    if let Some(item) = go_type.strip_prefix("{}") {
        return value.and_then(Value::as_object).map_or(Value::Null, |map| {
            let mut entries: Vec<_> = map.iter().collect();
            entries.sort_by_key(|(key, _)| *key);
            let entries = entries.into_iter();
            entries.map(|(key, value)| (key.clone(), print(table, item, Some(value), None))).collect()
        });
    }
    match (go_type, value) {
        ("t", value) => value.is_some_and(|value| *value != false).into(),
        ("q", Some(Value::String(text))) => {
            canonical_quantity(text).map_or_else(|_| text.clone(), |canonical| canonical.into_owned()).into()
        }
        ("s", None) => "".into(),
        ("q", None) => "0".into(),
        ("n" | "x", None) => 0.into(),
        (name, value) => match table.get(name) {
            Some(fields) => structure(table, fields, value, holder),
            None => value.cloned().unwrap_or_default(),
        },
    }
}

fn structure(table: &Table, fields: &[Field], value: Option<&Value>, holder: Option<&Value>) -> Value {
    let mut map = Map::new();
    for field in fields {
        let found = field.find(value, holder);
        let printed = print(table, field.go_type, found, value);
        if !field.omits(&printed) {
            map.insert(field.name.to_owned(), printed);
        }
    }
    Value::Object(map)
}

impl Field {
    fn find<'v>(&self, value: Option<&'v Value>, holder: Option<&'v Value>) -> Option<&'v Value> {
        if self.json_path == "." {
            return value.filter(|value| self.fits(value));
        }
        match self.json_path.strip_prefix('^') {
            Some(json_path) => holder?.get(json_path),
            None => {
                let within = |v: &'v Value| self.json_path.split('.').try_fold(v, |v, s| v.get(s));
                let value = value?;
                // What is published as `metadata` stands among the other fields.
                within(value).or_else(|| value.get("metadata").and_then(within))
            }
        }
    }

    /// Returns whether `value` has the JSON type (array, object or other) that this field's Go type needs. It selects the field that holds
    /// the value in a Go struct that represents a union of several types.
    fn fits(&self, value: &Value) -> bool {
        match self.go_type.trim_start_matches('*') {
            list if list.starts_with("[]") => value.is_array(),
            name if name.contains('.') => value.is_object(),
            _ => true,
        }
    }

    fn omits(&self, printed: &Value) -> bool {
        let empty = match printed {
            Value::Null => true,
            Value::Bool(value) => !value,
            Value::Number(number) => number.as_f64() == Some(0.0),
            Value::String(text) => text.is_empty(),
            Value::Array(list) => list.is_empty(),
            Value::Object(map) => map.is_empty() && self.go_type.starts_with("{}"),
        };
        empty && !self.flags.is_empty()
    }
}

/// Formats JSON with one space of indentation per level, as Go does.
fn indented(value: &Value) -> String {
    let mut out = Vec::new();
    let mut writer = Serializer::with_formatter(&mut out, PrettyFormatter::with_indent(b" "));
    value.serialize(&mut writer).expect("a value of JSON is written to memory");
    String::from_utf8(out).expect("JSON is UTF-8")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_are_formatted_as_upstreams_internal_go_types() {
        for (go_type, value, expected) in [
            // Order of declaration, Go's names, unset things.
            (
                "core.Toleration",
                json!({"effect": "NoSchedule", "key": "sandbox"}),
                r#"{"Key":"sandbox","Operator":"","Value":"","Effect":"NoSchedule","TolerationSeconds":null}"#,
            ),
            (
                "core.PersistentVolumeClaimTemplate",
                json!({"metadata": {"labels": {"a": "b"}}, "spec": {"accessModes": ["ReadWriteOnce"]}}),
                r#"{"labels":{"a":"b"},"Spec":{"AccessModes":["ReadWriteOnce"],"Selector":null,"Resources":{"Limits":null,"Requests":null},"VolumeName":"","StorageClassName":null,"VolumeMode":null,"DataSource":null,"DataSourceRef":null,"VolumeAttributesClassName":null}}"#,
            ),
            // An embedded struct's fields stand among the others; a target port is never null.
            (
                "[]core.ServicePort",
                json!([{"port": 443, "protocol": "TCP"}]),
                r#"[{"Name":"","Protocol":"TCP","AppProtocol":null,"Port":443,"TargetPort":0,"NodePort":0}]"#,
            ),
            // The types of metav1 have JSON names and leave out what is empty.
            (
                "*metav1.LabelSelector",
                json!({"matchLabels": {"b": "1", "a": "2"}, "matchExpressions": []}),
                r#"{"matchLabels":{"a":"2","b":"1"}}"#,
            ),
            // Fields that are elsewhere in the published type.
            ("apiextensions.JSONSchemaPropsOrBool", json!(true), r#"{"Allows":true,"Schema":null}"#),
            (
                "core.ResourceRequirements",
                json!({"limits": {"cpu": "1000m"}}),
                r#"{"Limits":{"cpu":"1"},"Requests":null,"Claims":null}"#,
            ),
            ("*core.SecurityContext", Value::Null, "null"),
            ("[]core.Volume", json!([]), "[]"),
        ] {
            assert_eq!(as_internal(go_type, &value).to_string(), expected);
        }
    }

    #[test]
    fn pod_spec_formatted_as_upstreams_internal_go_type_has_host_network_in_its_security_context() {
        let spec = json!({"hostNetwork": true, "shareProcessNamespace": false});
        let shown = as_internal("core.PodSpec", &spec);
        let context = &shown["SecurityContext"];
        assert_eq!(context["HostNetwork"], json!(true));
        assert_eq!(context["HostPID"], json!(false));
        assert_eq!(context["ShareProcessNamespace"], json!(false));
        assert_eq!(context["HostUsers"], Value::Null);
        assert!(shown.get("HostNetwork").is_none());
    }

    #[test]
    fn diff_in_a_validation_error_shows_context_lines_around_the_change() {
        let source = |server: &str| json!({"nfs": {"server": server, "path": "/export"}});
        let diff = internal_diff("core.PersistentVolumeSource", &source("a<b"), &source("nfs2"));
        let expected = r#"@@ -4,7 +4,7 @@
  "HostPath": null,
  "Glusterfs": null,
  "NFS": {
-  "Server": "a\u003cb",
+  "Server": "nfs2",
   "Path": "/export",
   "ReadOnly": false
  },
"#;
        assert_eq!(diff, expected);
        assert_eq!(internal_diff("core.PodSpec", None, None), "");
    }

    #[test]
    fn every_field_type_in_the_table_of_upstreams_internal_go_types_is_itself_a_known_type() {
        for InternalTypes(table) in KubernetesVersion::SUPPORTED.map(InternalTypes::of) {
            for (name, field) in table.iter().flat_map(|(name, fields)| fields.iter().map(move |field| (name, field))) {
                let inner = field.go_type.trim_start_matches(['*', '[', ']', '{', '}']);
                assert!(inner.len() == 1 || table.contains_key(inner), "{name}.{}", field.name);
            }
        }
    }
}
