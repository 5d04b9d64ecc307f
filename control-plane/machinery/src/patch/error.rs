//! The errors of applying a JSON patch. Their messages are those of the JSON patch library that upstream uses.

use std::fmt::Display;

use json_patch::PatchOperation;
use json_patch::jsonptr::Pointer;
use serde_json::Value;

use super::lenient::is_free;

/// The reason why a JSON patch could not be applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatchError {
    /// A `test` operation of the JSON patch failed.
    #[error("{0}")]
    Test(String),
    /// An operation refers to a path that does not exist.
    #[error("{0}")]
    Missing(String),
    /// The patch exceeds a limit on copying, moving or nesting.
    #[error("{0}")]
    Limit(String),
}

impl PatchError {
    /// Builds the error for an operation that could not be applied to `object`.
    pub(super) fn of(object: &Value, operation: &PatchOperation) -> Self {
        let path = operation.path();
        match operation {
            PatchOperation::Test(_) if has(object, path) || is_free(object, path) => {
                Self::Test(format!("testing value {path} failed: test failed"))
            }
            PatchOperation::Test(_) => {
                missing(format!("test operation does not apply: is missing path: {path}"), VALUE)
            }
            PatchOperation::Add(_) => not_added("add", object, path),
            PatchOperation::Remove(_) => not_removed("remove", object, path),
            PatchOperation::Replace(_) => {
                missing(format!("replace operation does not apply: doc is missing key: {path}"), VALUE)
            }
            PatchOperation::Move(step) if !has(object, &step.from) => not_removed("move", object, &step.from),
            PatchOperation::Copy(step) if !has(object, &step.from) => not_removed("copy", object, &step.from),
            PatchOperation::Move(_) => not_added("move", object, path),
            PatchOperation::Copy(_) => not_added("copy", object, path),
        }
    }
}

const VALUE: &str = "missing value";
const INDEX: &str = "invalid index referenced";

fn missing(what: impl Display, cause: &str) -> PatchError {
    PatchError::Missing(format!("{what}: {cause}"))
}

fn has(object: &Value, path: &Pointer) -> bool {
    object.pointer(path.as_str()).is_some()
}

/// Returns the map or list that is the parent of `path`, and the path's last segment.
fn end<'v>(object: &'v Value, path: &Pointer) -> Option<(&'v Value, String)> {
    let last = path.last()?.decoded().into_owned();
    let within = object.pointer(path.parent()?.as_str())?;
    (within.is_object() || within.is_array()).then_some((within, last))
}

fn missing_path(operation: &str, path: &Pointer) -> PatchError {
    let what = format!("{operation} operation does not apply: doc is missing path: \"{path}\"");
    missing(what, VALUE)
}

fn not_added(operation: &str, object: &Value, path: &Pointer) -> PatchError {
    match end(object, path) {
        Some((_, last)) => {
            missing(format!("error in {operation} for path: '{path}': Unable to access invalid index: {last}"), INDEX)
        }
        None => missing_path(operation, path),
    }
}

fn not_removed(operation: &str, object: &Value, path: &Pointer) -> PatchError {
    let head = format!("error in {operation} for path: '{path}'");
    match end(object, path) {
        Some((Value::Array(_), last)) => missing(format!("{head}: Unable to access invalid index: {last}"), INDEX),
        Some((_, last)) => missing(format!("{head}: Unable to remove nonexistent key: {last}"), VALUE),
        None => missing_path(operation, path),
    }
}
