//! Validation of opaque driver parameters. Only the driver understands them, so any JSON object within the size limit is accepted.

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use crate::checks::Errors;
use crate::names;

/// The maximum number of driver configuration entries in a ResourceClaim or a DeviceClass.
pub(super) const CONFIGURATIONS_LIMIT: usize = 32;
/// The maximum size in bytes of the opaque JSON that is exchanged with a device driver, such as configuration parameters.
const DATA_BYTES: usize = 10 << 10;

pub(super) fn configuration(config: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let path = path.child("opaque");
    let Some(opaque) = config.field(&["opaque"]) else {
        errors.push(FieldError::required(&path, ""));
        return;
    };
    names::driver(opaque.text(&["driver"]), &path.child("driver"), errors);
    let parameters = opaque.field(&["parameters"]);
    opaque_data(parameters, &path.child("parameters"), errors);
}

/// Checks that opaque data is present and is a JSON object.
pub(super) fn opaque_data(data: Option<&Value>, path: &FieldPath<'_>, errors: &mut Errors) {
    match data {
        None | Some(Value::Null) => errors.push(FieldError::required(path, "")),
        Some(data) if data.to_string().len() > DATA_BYTES => {
            errors.push(FieldError::too_long(path, DATA_BYTES));
        }
        Some(Value::Object(_)) => {}
        Some(_) => errors.push(FieldError::invalid(path, "<value omitted>", "must be a valid JSON object")),
    }
}
