//! The `Table` form of objects (KEP-331), which the server computes and `kubectl get` prints.
//!
//! The columns and cells of a kind come from `columns`, and this module assembles the document. Cells are read from the stored form of an
//! object. Ages are computed relative to a time that the caller passes in.
//!
//! Upstream: `pkg/printers/tablegenerator.go`.

use features::Features;
use serde::Serialize;
use serde_json::{Value, json};

use crate::columns::ColumnSet;
use crate::kind::Kind;
use crate::time::Timestamp;

/// `apiVersion` of tables and partial objects.
pub const META_V1: &str = "meta.k8s.io/v1";

/// The definition of one column of a Table: its name, type, format, description and priority.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct Column {
    pub name: &'static str,
    #[serde(rename = "type")]
    pub column_type: &'static str,
    pub format: &'static str,
    pub description: &'static str,
    /// The column's priority: 0 is always shown, and 1 only with `-o wide`.
    pub priority: i32,
}

impl Column {
    /// Creates a string column with the priority 0, which is shown even without `-o wide`.
    pub const fn text(name: &'static str, description: &'static str) -> Column {
        Column { name, column_type: "string", format: "", description, priority: 0 }
    }

    /// A column of whole numbers that is always shown.
    pub const fn integer(name: &'static str, description: &'static str) -> Column {
        Column { name, column_type: "integer", format: "", description, priority: 0 }
    }

    /// Returns a table column of type `boolean` that is always shown.
    pub const fn boolean(name: &'static str, description: &'static str) -> Column {
        Column { name, column_type: "boolean", format: "", description, priority: 0 }
    }

    /// Makes the column appear only with `-o wide`.
    pub const fn wide(mut self) -> Column {
        self.priority = 1;
        self
    }

    /// Marks the column as holding the object's name.
    pub const fn named(mut self) -> Column {
        self.format = "name";
        self
    }

    /// Sets the column's OpenAPI `format`, which says what its text represents.
    pub const fn formatted(mut self, format: &'static str) -> Column {
        self.format = format;
        self
    }

    /// Marks the column as holding a timestamp.
    pub const fn dated(mut self) -> Column {
        self.column_type = "date";
        self
    }
}

/// How much of its object a table row includes (`includeObject` in the query).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum IncludeObject {
    None,
    #[default]
    Metadata,
    Object,
}

impl IncludeObject {
    /// Parses the `includeObject` query parameter. Returns `None` for an unknown value.
    pub fn parse(text: &str) -> Option<IncludeObject> {
        match text {
            "" | "Metadata" => Some(IncludeObject::Metadata),
            "None" => Some(IncludeObject::None),
            "Object" => Some(IncludeObject::Object),
            _ => None,
        }
    }
}

/// One row of a `Table`, which describes one object.
#[derive(Debug, Clone, Serialize)]
pub struct TableRow {
    pub cells: Vec<Value>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Value>,
    /// The object that is included in the row: the whole object in the served version, only its metadata, or null.
    pub object: Value,
}

/// The metadata of a list or a table.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ListMeta {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub resource_version: String,
    /// The token for the next page. On the last page it is empty for custom resources, and absent for other kinds.
    #[serde(rename = "continue", skip_serializing_if = "Option::is_none")]
    pub continue_token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remaining_item_count: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard_info: Option<ShardInfo>,
}

/// Tells the client that a list holds only the shard that it asked for.
#[derive(Debug, Clone, Serialize)]
pub struct ShardInfo {
    pub selector: String,
}

/// The `Table` document that `kubectl get` prints.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Table {
    kind: &'static str,
    api_version: &'static str,
    pub metadata: ListMeta,
    /// The column headings. In a watch, only the first event has them.
    pub column_definitions: Option<&'static [Column]>,
    pub rows: Vec<TableRow>,
}

impl Table {
    /// Creates a table with these columns and no rows.
    pub fn new(columns: &ColumnSet, metadata: ListMeta) -> Table {
        Table {
            kind: "Table",
            api_version: META_V1,
            metadata,
            column_definitions: Some(columns.columns),
            rows: Vec::new(),
        }
    }
}

impl TableRow {
    /// Builds the table row of an object. The cells are computed from `stored`, the object in its storage version. `served` is the same
    /// object in the requested version, which is included in the row with `IncludeObject::Object`.
    pub fn new(
        columns: &ColumnSet,
        stored: &Value,
        served: &Value,
        include: IncludeObject,
        now: Timestamp,
    ) -> TableRow {
        let object = match include {
            IncludeObject::None => Value::Null,
            IncludeObject::Metadata => partial_object_metadata(served),
            IncludeObject::Object => served.clone(),
        };
        TableRow { cells: (columns.cells)(stored, now), conditions: (columns.conditions)(stored), object }
    }
}

/// An object's metadata alone, as `PartialObjectMetadata`.
pub fn partial_object_metadata(object: &Value) -> Value {
    let metadata = object.get("metadata").cloned().unwrap_or_else(|| json!({}));
    json!({"kind": "PartialObjectMetadata", "apiVersion": META_V1, "metadata": metadata})
}

/// Returns the table columns of a kind. A kind without columns of its own gets the default ones: name and creation time.
pub fn columns_of(kind: &Kind, features: Features) -> &'static ColumnSet {
    crate::columns::find(&kind.group, &kind.kind, features)
}

/// The columns of `Scale`, which is no kind of its own but a subresource of many.
pub fn scale_columns() -> &'static ColumnSet {
    crate::columns::in_all_versions("autoscaling", "Scale")
}

/// Returns the table columns of pods.
pub fn pod_columns() -> &'static ColumnSet {
    crate::columns::in_all_versions("", "Pod")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kind::KindTable;

    #[test]
    fn table_document_matches_upstream() {
        let kinds = KindTable::of(Features::NEWEST);
        let columns = columns_of(kinds.kind("", "LimitRange").expect("LimitRange"), Features::NEWEST);
        let object =
            json!({"kind": "LimitRange", "metadata": {"name": "l", "creationTimestamp": "2026-01-01T00:00:00Z"}});
        let metadata = ListMeta { resource_version: "7".into(), ..ListMeta::default() };
        let mut table = Table::new(columns, metadata);
        table.rows.push(TableRow::new(columns, &object, &object, IncludeObject::Metadata, Timestamp::UNIX_EPOCH));
        table.column_definitions = None;
        let text = serde_json::to_string(&table).expect("plain data");
        assert_eq!(
            text,
            r#"{"kind":"Table","apiVersion":"meta.k8s.io/v1","metadata":{"resourceVersion":"7"},"columnDefinitions":null,"rows":[{"cells":["l","2026-01-01T00:00:00Z"],"object":{"kind":"PartialObjectMetadata","apiVersion":"meta.k8s.io/v1","metadata":{"name":"l","creationTimestamp":"2026-01-01T00:00:00Z"}}}]}"#
        );
    }

    #[test]
    fn table_rows_of_every_kind_have_one_cell_for_each_column() {
        let empty = json!({"metadata": {"name": "x", "creationTimestamp": "2026-01-01T00:00:00Z"}});
        for kind in KindTable::all().iter() {
            let columns = columns_of(kind, Features::NEWEST);
            let cells = (columns.cells)(&empty, Timestamp::UNIX_EPOCH);
            assert_eq!(cells.len(), columns.columns.len(), "{}", kind.kind);
        }
    }
}
