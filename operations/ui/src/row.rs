//! A row of the UI: the data that is shown for one object, master, certificate or problem.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;
use serde_json::{Map, Value};

/// Rows keyed by [`Row::key`].
pub type Rows = BTreeMap<Arc<str>, Arc<Row>>;

/// The severity of an object's status in the UI, ordered from least to most severe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// The object is inactive without having a problem, like a completed pod, a workload without replicas or a cordoned Node.
    Idle,
    #[default]
    Ok,
    Warning,
    Error,
}

/// The place of a row in the list of what needs attention, from first to last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Place {
    Error,
    Warning,
    /// A pod or a Job that has failed, and whose owner has gone on without it.
    Replaced,
}

impl From<Level> for Place {
    fn from(level: Level) -> Self {
        if level == Level::Error { Self::Error } else { Self::Warning }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Row {
    pub kind: &'static str,
    pub namespace: String,
    pub name: String,
    pub level: Level,
    /// The status in one word, as kubectl shows it.
    pub status: String,
    /// The reason for the status that the UI shows for an object, if that status needs an explanation.
    pub why: String,
    /// The key (`KIND/NAMESPACE/NAME`) of the object under which the UI groups this table row. For a pod that is its workload, and for an
    /// Event it is the object that the Event is about.
    pub owner: String,
    /// Where the page and `xebec status` list a problem of the cluster's users. It is `None` if the row has none, or if another row
    /// reports it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub place: Option<Place>,
    /// The fields of a UI table row that depend on the kind of the object that it shows.
    #[serde(flatten)]
    pub fields: Map<String, Value>,
}

pub(crate) fn key(kind: &str, namespace: &str, name: &str) -> String {
    format!("{kind}/{namespace}/{name}")
}

impl Row {
    pub fn new(kind: &'static str, name: impl Into<String>) -> Self {
        Self { kind, name: name.into(), ..Self::default() }
    }

    pub fn status(self, level: Level, status: impl Into<String>) -> Self {
        Self { level, status: status.into(), ..self }
    }

    pub fn why(self, why: impl Into<String>) -> Self {
        Self { why: why.into(), ..self }
    }

    pub fn with(mut self, field: &str, value: impl Into<Value>) -> Self {
        self.fields.insert(field.to_owned(), value.into());
        self
    }

    /// Returns the row's key, `KIND/NAMESPACE/NAME`.
    pub fn key(&self) -> String {
        key(self.kind, &self.namespace, &self.name)
    }

    /// Returns the text of `field`, one of the fields of this UI table row that depend on the object's kind. Returns an empty string if the
    /// row has no such text.
    pub fn text(&self, field: &str) -> &str {
        self.fields.get(field).and_then(Value::as_str).unwrap_or_default()
    }

    /// Returns the texts of a `field` that is a list.
    pub(crate) fn texts(&self, field: &str) -> impl Iterator<Item = &str> {
        self.fields.get(field).and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str)
    }

    pub(crate) fn needs_attention(&self) -> bool {
        self.level >= Level::Warning
    }

    /// Returns whether this is a pod or a Job that has succeeded or failed for good.
    pub(crate) fn has_finished(&self) -> bool {
        match self.kind {
            "Job" => matches!(&*self.status, "Complete" | "Failed"),
            _ => matches!(self.text("phase"), "Succeeded" | "Failed"),
        }
    }

    /// Gives the row a place among the problems if it needs attention.
    pub(crate) fn listed(self) -> Self {
        Self { place: self.needs_attention().then_some(self.level.into()), ..self }
    }

    pub(crate) fn entry(self) -> (Arc<str>, Arc<Self>) {
        (self.key().into(), Arc::new(self))
    }
}
