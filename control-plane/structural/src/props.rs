//! A view of a schema in a CRD (`JSONSchemaProps`), read field by field. Malformed fields are treated as unset.
//!
//! Upstream: `staging/src/k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/types_jsonschema.go`.

use serde_json::{Map, Value};

#[derive(Debug, Clone, Copy)]
pub(crate) struct Props<'v>(pub(crate) &'v Value);

/// The value of a schema's `additionalProperties`.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Additional<'v> {
    Allowed(bool),
    Schema(Props<'v>),
}

impl<'v> Props<'v> {
    /// Returns the value of the schema keyword `name`. A null counts as unset.
    pub(crate) fn get(self, name: &str) -> Option<&'v Value> {
        self.0.get(name).filter(|value| !value.is_null())
    }

    pub(crate) fn text(self, name: &str) -> &'v str {
        self.get(name).and_then(Value::as_str).unwrap_or_default()
    }

    pub(crate) fn type_name(self) -> &'v str {
        self.text("type")
    }

    pub(crate) fn flag(self, name: &str) -> bool {
        self.get(name).and_then(Value::as_bool).unwrap_or_default()
    }

    pub(crate) fn integer(self, name: &str) -> Option<i64> {
        self.get(name)?.as_i64()
    }

    pub(crate) fn number(self, name: &str) -> Option<f64> {
        self.get(name)?.as_f64()
    }

    pub(crate) fn list(self, name: &str) -> &'v [Value] {
        self.get(name).and_then(Value::as_array).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn texts(self, name: &str) -> impl Iterator<Item = &'v str> {
        self.list(name).iter().filter_map(Value::as_str)
    }

    pub(crate) fn map(self, name: &str) -> Option<&'v Map<String, Value>> {
        self.get(name)?.as_object()
    }

    /// Returns the schema that the keyword `name` holds.
    pub(crate) fn schema(self, name: &str) -> Option<Props<'v>> {
        self.get(name).filter(|value| value.is_object()).map(Props)
    }

    /// Returns the list of schemas that the keyword `name` holds.
    pub(crate) fn schemas(self, name: &str) -> impl Iterator<Item = Props<'v>> {
        self.list(name).iter().map(Props)
    }

    pub(crate) fn properties(self) -> impl Iterator<Item = (&'v str, Props<'v>)> {
        let all = self.map("properties").into_iter().flatten();
        all.map(|(name, schema)| (name.as_str(), Props(schema)))
    }

    pub(crate) fn property(self, name: &str) -> Option<Props<'v>> {
        self.map("properties")?.get(name).map(Props)
    }

    pub(crate) fn has_properties(self) -> bool {
        self.map("properties").is_some_and(|map| !map.is_empty())
    }

    pub(crate) fn additional(self) -> Option<Additional<'v>> {
        Some(match self.get("additionalProperties")? {
            Value::Bool(allowed) => Additional::Allowed(*allowed),
            schema => Additional::Schema(Props(schema)),
        })
    }

    /// Returns the schema's `x-kubernetes-list-type`.
    pub(crate) fn list_type(self) -> Option<&'v str> {
        self.get("x-kubernetes-list-type")?.as_str()
    }

    pub(crate) fn rules(self) -> &'v [Value] {
        self.list("x-kubernetes-validations")
    }

    /// Returns whether `found` accepts this schema or any schema nested in it. Stops at the first match.
    pub(crate) fn any(self, found: &mut dyn FnMut(Props<'v>) -> bool) -> bool {
        if found(self) {
            return true;
        }
        const ONE: [&str; 4] = ["items", "not", "additionalProperties", "additionalItems"];
        const LISTS: [&str; 4] = ["items", "allOf", "anyOf", "oneOf"];
        const MAPS: [&str; 4] = ["properties", "patternProperties", "definitions", "dependencies"];
        ONE.iter().any(|name| self.schema(name).is_some_and(|schema| schema.any(found)))
            || LISTS.iter().any(|name| self.schemas(name).any(|schema| schema.any(found)))
            || MAPS.iter().any(|name| {
                let mut schemas = self.map(name).into_iter().flat_map(Map::values);
                schemas.any(|schema| schema.is_object() && Props(schema).any(found))
            })
    }
}
