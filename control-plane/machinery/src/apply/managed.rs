//! Reads and writes `metadata.managedFields`, which records which manager owns which fields.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/util/managedfields/internal/managedfields.go`.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::field_set::FieldSet;
use crate::meta::ObjectExt;
use crate::status::{MAX_PATH_BYTES, shown};

pub(super) const APPLY: &str = "Apply";
pub(super) const UPDATE: &str = "Update";

/// The identity of a field manager. The API version is not part of the identity of a manager that uses server-side apply, so it keeps its
/// fields when it applies in another version.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Manager {
    pub(super) name: String,
    pub(super) applies: bool,
    /// The API version in which the field manager updated the object. It is empty for a manager that uses server-side apply.
    pub(super) api_version: String,
    pub(super) subresource: String,
}

/// The fields that a manager owns, with the API version and time of its write.
#[derive(Clone, Debug, Default)]
pub(super) struct VersionedSet {
    pub(super) fields: FieldSet,
    pub(super) api_version: String,
    /// The time of the manager's write, in RFC 3339 with whole seconds.
    pub(super) time: Option<String>,
}

pub(super) type Managers = BTreeMap<Manager, VersionedSet>;

impl Manager {
    pub(super) fn new(name: &str, applies: bool, api_version: &str, subresource: &str) -> Manager {
        Manager {
            name: if name.is_empty() { "unknown" } else { name }.to_owned(),
            applies,
            api_version: if applies { "" } else { api_version }.to_owned(),
            subresource: subresource.to_owned(),
        }
    }

    fn operation(&self) -> &'static str {
        if self.applies { APPLY } else { UPDATE }
    }

    /// Returns whether a `managedFields` entry belongs to this manager. For appliers the API version is ignored.
    pub(super) fn has(&self, entry: &Value) -> bool {
        text(entry, "manager") == self.name
            && text(entry, "operation") == self.operation()
            && text(entry, "subresource") == self.subresource
            && (self.applies || text(entry, "apiVersion") == self.api_version)
    }

    /// Formats the manager as conflict messages name it.
    pub(super) fn show(&self) -> String {
        let mut text = format!("{:?}", shown(&self.name, MAX_PATH_BYTES));
        if !self.subresource.is_empty() {
            let subresource = shown(&self.subresource, MAX_PATH_BYTES);
            text += &format!(" with subresource {subresource:?}");
        }
        if !self.applies {
            text += &format!(" using {}", shown(&self.api_version, MAX_PATH_BYTES));
        }
        text
    }
}

/// Parses a `managedFields` list.
///
/// # Errors
///
/// Fails if an entry is invalid.
pub(super) fn decode(list: Option<&Value>) -> Result<Managers, String> {
    let mut managers = Managers::new();
    for (index, entry) in list.and_then(Value::as_array).into_iter().flatten().enumerate() {
        let text = |name| text(entry, name);
        let applies = match text("operation") {
            APPLY => true,
            UPDATE => false,
            _ => return Err("operation must be `Apply` or `Update`".to_owned()),
        };
        if text("apiVersion").is_empty() {
            return Err("apiVersion must not be empty".to_owned());
        }
        match text("fieldsType") {
            "FieldsV1" => {}
            "" => {
                return Err(format!("missing fieldsType in managed fields entry {index}"));
            }
            other => {
                return Err(format!("invalid fieldsType {other:?} in managed fields entry {index}"));
            }
        }
        let manager = Manager {
            name: text("manager").to_owned(),
            ..Manager::new("", applies, text("apiVersion"), text("subresource"))
        };
        let owned = VersionedSet {
            fields: entry.get("fieldsV1").map_or(Ok(FieldSet::default()), FieldSet::from_json)?,
            api_version: text("apiVersion").to_owned(),
            time: entry.get("time").and_then(Value::as_str).map(str::to_owned),
        };
        managers.insert(manager, owned);
    }
    Ok(managers)
}

/// Encodes the managers as a `managedFields` list.
pub(super) fn encode(managers: &Managers) -> Option<Value> {
    let mut entries: Vec<Value> = managers.iter().map(|(manager, owned)| entry(manager, owned)).collect();
    sort(&mut entries);
    (!entries.is_empty()).then_some(Value::Array(entries))
}

/// Encodes one entry of a `managedFields` list.
pub(super) fn entry(manager: &Manager, owned: &VersionedSet) -> Value {
    let mut entry = Map::with_capacity(7);
    let mut put = |name: &str, value: Value| drop(entry.insert(name.to_owned(), value));
    put("manager", manager.name.as_str().into());
    put("operation", manager.operation().into());
    put("apiVersion", owned.api_version.as_str().into());
    if let Some(time) = &owned.time {
        put("time", time.as_str().into());
    }
    put("fieldsType", "FieldsV1".into());
    put("fieldsV1", owned.fields.to_json());
    if !manager.subresource.is_empty() {
        put("subresource", manager.subresource.as_str().into());
    }
    Value::Object(entry)
}

/// Sorts `managedFields` entries. Entries with the operation `Apply` come before the others, and each of the two groups is sorted by time,
/// the oldest first.
pub(super) fn sort(entries: &mut [Value]) {
    entries.sort_by(|a, b| {
        let updates = |entry| text(entry, "operation") != APPLY;
        let key = |entry| ["time", "manager", "apiVersion", "subresource"].map(|name| text(entry, name));
        (updates(a), key(a)).cmp(&(updates(b), key(b)))
    });
}

fn text<'a>(entry: &'a Value, name: &str) -> &'a str {
    entry.text(&[name])
}

/// Returns whether the `managedFields` that a client sent request a reset of all field ownership: the list is empty, or has exactly one
/// empty entry.
pub(super) fn is_reset(list: Option<&Value>) -> bool {
    match list.and_then(Value::as_array).map(Vec::as_slice) {
        Some([]) => true,
        Some([only]) => only.as_object().is_some_and(|entry| entry.is_empty()),
        _ => false,
    }
}
