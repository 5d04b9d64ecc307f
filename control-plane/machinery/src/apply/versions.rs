//! The interface through which field ownership handles the other API versions of a kind.
//!
//! A manager's fields are paths in the version that it wrote. Another version may have other names for them, so objects are converted to
//! the manager's version before they are compared or pruned.

use serde_json::Value;

/// The relation between two API versions of a kind: the one that a field manager used for its write, and the one that the current request
/// uses.
#[derive(Clone, Copy, Debug)]
pub enum OtherVersion<T> {
    /// Objects have the same fields in the field manager's API version as in the request's API version, so they need no conversion.
    Same,
    /// The field manager's entry is for another API version than the request, so objects must be converted to that version. The value is
    /// the schema type that they have in that version.
    Converted(T),
    /// The kind no longer has the API version that a field manager wrote in, so that manager owns no fields.
    Removed,
}

/// Looks up the API versions of a kind, and converts objects between them.
pub trait Versions<T> {
    /// Returns whether objects in `api_version` have the same fields as in the request's API version, must be converted, or cannot exist
    /// because the kind no longer has that version.
    fn find(&self, api_version: &str) -> OtherVersion<T>;

    /// Converts an object, which may lack any field, from one API version to another.
    ///
    /// # Errors
    ///
    /// Returns the reason why the conversion failed.
    fn convert(&self, object: &Value, from: &str, to: &str) -> Result<Value, String>;
}
