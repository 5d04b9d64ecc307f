//! A row of the UI: the data that is shown for one object, master, certificate or problem.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;
use serde_json::{Map, Value};

/// Rows keyed by [`Row::key`].
pub type Rows = BTreeMap<Arc<str>, Arc<Row>>;

/// How much attention a row needs, least first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// The object has finished, or is turned off.
    Idle,
    #[default]
    Ok,
    Warning,
    Error,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Row {
    pub kind: &'static str,
    pub namespace: String,
    pub name: String,
    pub level: Level,
    /// The status in one word, as kubectl shows it.
    pub status: String,
    /// The cause of the status, if the status needs an explanation.
    pub why: String,
    /// The key of the object that this row belongs to: for a pod its workload, and for an Event the object that the Event is about.
    pub owner: String,
    /// The fields that are specific to the row's kind.
    #[serde(flatten)]
    pub fields: Map<String, Value>,
}

pub(crate) fn key(kind: &str, namespace: &str, name: &str) -> String {
    format!("{kind}/{namespace}/{name}")
}

impl Row {
    pub fn new(kind: &'static str, name: impl Into<String>) -> Self {
        Self {
            kind,
            name: name.into(),
            ..Self::default()
        }
    }

    pub fn status(self, level: Level, status: impl Into<String>) -> Self {
        Self {
            level,
            status: status.into(),
            ..self
        }
    }

    pub fn why(self, why: impl Into<String>) -> Self {
        Self {
            why: why.into(),
            ..self
        }
    }

    pub fn with(mut self, field: &str, value: impl Into<Value>) -> Self {
        self.fields.insert(field.to_owned(), value.into());
        self
    }

    /// Returns the row's key, `KIND/NAMESPACE/NAME`.
    pub fn key(&self) -> String {
        key(self.kind, &self.namespace, &self.name)
    }

    /// Returns the text of a kind-specific field, or an empty string if there is none.
    pub fn text(&self, field: &str) -> &str {
        self.fields
            .get(field)
            .and_then(Value::as_str)
            .unwrap_or_default()
    }

    pub(crate) fn needs_attention(&self) -> bool {
        self.level >= Level::Warning
    }

    pub(crate) fn entry(self) -> (Arc<str>, Arc<Self>) {
        (self.key().into(), Arc::new(self))
    }
}
