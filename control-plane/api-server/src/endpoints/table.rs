//! Renders objects, in their served version, as the Tables that `kubectl get` prints.
//!
//! Upstream: `pkg/printers/storage`.

use std::sync::Arc;

use api_machinery::{ColumnSet, IncludeObject, ListMeta, Status, Table, TableRow, Timestamp, columns_of, go_quote};
use serde_json::Value;
use structural::Version;

use crate::endpoints::Context;
use crate::endpoints::negotiation::Shape;
use crate::registry::Resource;
use crate::registry::types::Types;

/// The columns of the Table response for a resource, which `kubectl get` prints.
#[derive(Clone)]
pub(crate) enum Columns {
    BuiltIn(&'static ColumnSet),
    /// The columns that a CRD declares.
    Custom(&'static ColumnSet, Arc<Version>),
}

impl Columns {
    pub fn of(resource: &Resource) -> Self {
        let built_in = columns_of(&resource.kind, resource.features);
        match &resource.types {
            Types::BuiltIn(..) => Self::BuiltIn(built_in),
            Types::Custom(version) => Self::Custom(built_in, version.clone()),
        }
    }

    fn built_in(&self) -> &'static ColumnSet {
        match self {
            Self::BuiltIn(set) | Self::Custom(set, _) => set,
        }
    }
}

/// The input of one Table row: an object in both its stored and its served version.
pub(crate) struct Row {
    pub stored: Value,
    pub served: Value,
}

/// Renders objects as a Table of `meta.k8s.io/VERSION`.
///
/// # Errors
///
/// Returns 400 for an unknown `includeObject`.
pub(crate) fn render(
    resource: &Resource,
    rows: &[Row],
    meta: ListMeta,
    version: &str,
    include_object: &str,
) -> Result<Value, Status> {
    let columns = Columns::of(resource);
    with_columns(&columns, rows, meta, version, include_object)
}

/// Renders objects that do not come from the store as a Table with `columns`. Returns `None` if the client did not ask for a Table.
///
/// # Errors
///
/// Returns 400 for an unknown `includeObject`.
pub(crate) fn of_unstored(cx: &Context, columns: &'static ColumnSet, items: &[Value]) -> Result<Option<Value>, Status> {
    let Shape::Table(version) = cx.accepted.shape else {
        return Ok(None);
    };
    let row = |item: &Value| Row { stored: item.clone(), served: item.clone() };
    let rows: Vec<Row> = items.iter().map(row).collect();
    let include = &cx.query.include_object;
    let columns = Columns::BuiltIn(columns);
    with_columns(&columns, &rows, ListMeta::default(), version, include).map(Some)
}

fn with_columns(
    columns: &Columns,
    rows: &[Row],
    meta: ListMeta,
    version: &str,
    include_object: &str,
) -> Result<Value, Status> {
    let include = include(include_object)?;
    let now = Timestamp::now();
    let mut document = empty(columns, meta, version)?;
    let rows = rows.iter().map(|r| row(columns, [&r.stored, &r.served], version, include, now));
    document["rows"] = rows.collect::<Result<Vec<_>, _>>()?.into();
    Ok(document)
}

/// Returns a Table with the column definitions of `columns` and no rows. The empty list `rows` is the last field of its JSON.
pub(crate) fn empty(columns: &Columns, meta: ListMeta, version: &str) -> Result<Value, Status> {
    let table = Table::new(columns.built_in(), meta);
    let mut document = serde_json::to_value(table).map_err(Status::internal_error)?;
    if let Columns::Custom(_, version) = columns {
        let headings = serde_json::to_value(version.columns.headings());
        document["columnDefinitions"] = headings.map_err(Status::internal_error)?;
    }
    if version != "v1" {
        document["apiVersion"] = format!("meta.k8s.io/{version}").into();
    }
    Ok(document)
}

/// Builds the Table row for one object. `stored` is the object in its storage version, and `served` is the object in the requested version.
/// `version` is that of the Table.
pub(crate) fn row(
    columns: &Columns,
    [stored, served]: [&Value; 2],
    version: &str,
    include: IncludeObject,
    now: Timestamp,
) -> Result<Value, Status> {
    let mut row = TableRow::new(columns.built_in(), stored, served, include, now);
    if let Columns::Custom(_, version) = columns {
        row.cells = version.columns.cells(served, now);
    }
    let mut row = serde_json::to_value(row).map_err(Status::internal_error)?;
    if version != "v1" && matches!(include, IncludeObject::Metadata) {
        row["object"]["apiVersion"] = format!("meta.k8s.io/{version}").into();
    }
    Ok(row)
}

/// Parses `includeObject`, which says how much of its object each row includes.
///
/// # Errors
///
/// Returns 400 for an unknown value.
pub(crate) fn include(include_object: &str) -> Result<IncludeObject, Status> {
    IncludeObject::parse(include_object).ok_or_else(|| {
        let given = go_quote(include_object);
        Status::bad_request(format!(
            "Unable to convert to Table as requested: includeObject: Invalid value: {given}: must be 'Metadata', 'Object', \
             'None', or empty"
        ))
    })
}
