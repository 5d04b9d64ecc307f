//! Limits on the work of a JSON patch, whose ten thousand short operations could otherwise copy, shift or nest values without bound.
//!
//! Each operation is checked before it is applied. The limits are far above what patches of real objects need.

use json_patch::PatchOperation;
use json_patch::jsonptr::Pointer;
use serde_json::Value;

use super::PatchError;
use crate::nesting::{MAX_DEPTH, depth};

/// Bytes of JSON that the `copy` operations of one patch may add, upstream's `JSONPatchMaxCopyBytes`.
const MAX_COPY_BYTES: usize = 3 * 1024 * 1024;
/// The maximum number of values that one patch may move, including list elements shifted by an insertion or removal.
const MAX_MOVED_VALUES: usize = 10_000_000;

/// The bytes copied and values moved so far by the operations of a patch.
#[derive(Default)]
pub(super) struct Usage {
    copied_bytes: usize,
    moved_values: usize,
}

impl Usage {
    /// Adds the cost of a JSON patch operation, in bytes copied and values moved, to the patch's totals. Call it before the operation is
    /// applied to `object`. An operation on a path that does not exist costs nothing.
    ///
    /// # Errors
    ///
    /// Fails if the patch exceeds a limit.
    pub(super) fn count(&mut self, object: &Value, operation: &PatchOperation) -> Result<(), PatchError> {
        let path = operation.path();
        match operation {
            PatchOperation::Test(_) => return Ok(()),
            PatchOperation::Remove(_) => {}
            PatchOperation::Add(add) => self.nest(path, &add.value)?,
            PatchOperation::Replace(replace) => self.nest(path, &replace.value)?,
            PatchOperation::Move(from) => {
                self.count_shifted(object, &from.from);
                if let Some(value) = object.pointer(from.from.as_str()) {
                    self.nest(path, value)?;
                }
            }
            PatchOperation::Copy(from) => {
                if let Some(value) = object.pointer(from.from.as_str()) {
                    self.copy(value)?;
                    self.nest(path, value)?;
                }
            }
        }
        self.count_shifted(object, path);
        if self.moved_values > MAX_MOVED_VALUES {
            return Err(PatchError::Limit(format!(
                "Unable to complete the patch, its operations move more than {MAX_MOVED_VALUES} values"
            )));
        }
        Ok(())
    }

    fn copy(&mut self, value: &Value) -> Result<(), PatchError> {
        let mut size = Size(self.copied_bytes);
        serde_json::to_writer(&mut size, value).map_err(|error| PatchError::Limit(error.to_string()))?;
        self.copied_bytes = size.0;
        if size.0 <= MAX_COPY_BYTES {
            return Ok(());
        }
        Err(PatchError::Limit(format!(
            "Unable to complete the copy, the accumulated size increase of copy is {}, exceeding the limit {MAX_COPY_BYTES}",
            size.0
        )))
    }

    fn nest(&mut self, path: &Pointer, value: &Value) -> Result<(), PatchError> {
        let above = path.as_str().bytes().filter(|byte| *byte == b'/').count();
        if above + depth(value, &mut self.moved_values) > MAX_DEPTH {
            return Err(PatchError::Limit("exceeded max depth".to_owned()));
        }
        Ok(())
    }

    /// Counts the list elements that shift when an element is inserted or removed at `path`.
    fn count_shifted(&mut self, object: &Value, path: &Pointer) {
        let parent = path.split_back().and_then(|(parent, _)| object.pointer(parent.as_str()));
        if let Some(Value::Array(items)) = parent {
            self.moved_values += items.len();
        }
    }
}

/// A writer that only counts the bytes written to it.
struct Size(usize);

impl std::io::Write for Size {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
