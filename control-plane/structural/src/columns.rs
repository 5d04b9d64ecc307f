//! The columns that `kubectl get` prints for a custom resource, as its CRD declares them.
//!
//! Upstream: `staging/src/k8s.io/apiextensions-apiserver/pkg/registry/customresource/tableconvertor`.

use std::sync::LazyLock;

use api_machinery::{ObjectExt, Timestamp, field_description, human_duration, parse_time};
use serde::Serialize;
use serde_json::Value;

use crate::go::printed;
use crate::json_path::JsonPath;
use crate::props::Props;

/// The definition of one column, as it appears in the `columnDefinitions` of a `Table`.
#[derive(Debug, Clone, Serialize)]
pub struct PrinterColumn {
    pub name: Box<str>,
    #[serde(rename = "type")]
    pub column_type: Box<str>,
    pub format: Box<str>,
    pub description: Box<str>,
    /// The column's priority: 0 is always shown, and others only with `-o wide`.
    pub priority: i32,
}

/// The Table columns of one version of a CRD. The first column is the object's name. It is followed by the CRD's `additionalPrinterColumns`
/// or, if there are none, by the object's age.
#[derive(Debug, Clone)]
pub struct Columns {
    headings: Box<[PrinterColumn]>,
    /// The JSONPath that selects the cell of each table column. The first column, which shows the object's name, has none.
    paths: Box<[JsonPath]>,
}

/// Returns the published OpenAPI description of a field of `ObjectMeta`.
fn metadata_description(field: &str) -> Box<str> {
    let known = field_description("io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta", field);
    known.unwrap_or_default().into()
}

fn name_heading() -> PrinterColumn {
    static DESCRIPTION: LazyLock<Box<str>> = LazyLock::new(|| metadata_description("name"));
    PrinterColumn {
        name: "Name".into(),
        column_type: "string".into(),
        format: "name".into(),
        description: DESCRIPTION.clone(),
        priority: 0,
    }
}

fn age_heading() -> PrinterColumn {
    static DESCRIPTION: LazyLock<Box<str>> = LazyLock::new(|| metadata_description("creationTimestamp"));
    PrinterColumn {
        name: "Age".into(),
        column_type: "date".into(),
        format: "".into(),
        description: DESCRIPTION.clone(),
        priority: 0,
    }
}

impl Columns {
    /// Builds the columns from `additionalPrinterColumns`. As upstream, the first malformed column and all after it are left out.
    pub(crate) fn new(columns: &[Value]) -> Columns {
        let mut headings = vec![name_heading()];
        let mut paths = Vec::new();
        if columns.is_empty() {
            headings.push(age_heading());
            paths.extend(JsonPath::parse(".metadata.creationTimestamp"));
        }
        for column in columns.iter().map(Props) {
            let text = column.text("jsonPath");
            let Some(path) = JsonPath::parse(text) else {
                break;
            };
            let description = match column.text("description") {
                "" => format!("Custom resource definition column (in JSONPath format): {text}"),
                given => given.to_owned(),
            };
            headings.push(PrinterColumn {
                name: column.text("name").into(),
                column_type: column.text("type").into(),
                format: column.text("format").into(),
                description: description.into(),
                priority: column.integer("priority").unwrap_or_default() as i32,
            });
            paths.push(path);
        }
        Columns { headings: headings.into(), paths: paths.into() }
    }

    pub fn headings(&self) -> &[PrinterColumn] {
        &self.headings
    }

    /// Returns the table cells of an object for this CRD version, one for each column. A cell is null if the object has no value for its
    /// column.
    pub fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let mut cells = Vec::with_capacity(self.headings.len());
        cells.push(object.name().into());
        for (heading, path) in self.headings.iter().skip(1).zip(&self.paths) {
            let found = path.find(object).unwrap_or_default();
            let cell = found.first().map(|value| cell(&heading.column_type, value, now));
            cells.push(cell.unwrap_or_default());
        }
        cells
    }
}

fn cell(column_type: &str, value: &Value, now: Timestamp) -> Value {
    match (column_type, value) {
        ("string", value) => printed(value).into(),
        ("integer", Value::Number(number)) => match number.as_i64() {
            Some(integer) => integer.into(),
            None => (number.as_f64().unwrap_or_default() as i64).into(),
        },
        ("number", Value::Number(_)) | ("boolean", Value::Bool(_)) => value.clone(),
        ("date", Value::String(text)) if matches!(text.as_str(), "" | "null") => "<unknown>".into(),
        ("date", Value::String(text)) => match parse_time(text) {
            Ok(time) => human_duration(time, now).into(),
            Err(_) => "<invalid>".into(),
        },
        _ => Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn crd_printer_column_cells_have_the_type_that_their_column_declares() {
        let column = |name: &str, ty: &str, path: &str| json!({"name": name, "type": ty, "jsonPath": path});
        let columns = Columns::new(&[
            column("Text", "string", ".spec.o"),
            column("Whole", "integer", ".spec.f"),
            column("Flag", "boolean", ".spec.o"),
            column("When", "date", ".spec.when"),
            column("Never", "date", ".spec.f"),
            column("Bad", "date", ".spec.text"),
        ]);
        let object = json!({
            "metadata": {"name": "one"},
            "spec": {"o": {"b": 1, "a": "<"}, "f": 2.7, "when": "1970-01-01T00:00:00Z", "text": "x"},
        });
        let now = Timestamp::from_second(90).expect("in range");
        assert_eq!(
            columns.cells(&object, now),
            [
                json!("one"),
                json!("{\"a\":\"\\u003c\",\"b\":1}"),
                json!(2),
                Value::Null,
                json!("90s"),
                Value::Null,
                json!("<invalid>"),
            ]
        );
        let headings = columns.headings();
        assert_eq!(&*headings[1].description, "Custom resource definition column (in JSONPath format): .spec.o");
    }

    #[test]
    fn crd_without_printer_columns_shows_the_age_column() {
        let columns = Columns::new(&[]);
        let names: Vec<&str> = columns.headings().iter().map(|h| &*h.name).collect();
        assert_eq!(names, ["Name", "Age"]);
        assert!(columns.headings().iter().all(|h| !h.description.is_empty()));
    }
}
