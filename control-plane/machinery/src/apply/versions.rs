//! The interface through which field ownership handles the other API versions of a kind.
//!
//! A manager's fields are paths in the version that it wrote. Another version may have other names for them, so objects are converted to
//! the manager's version before they are compared or pruned.

use serde_json::Value;

/// How the API version that a field manager wrote in relates to the API version of the request.
#[derive(Clone, Copy, Debug)]
pub enum OtherVersion<T> {
    /// Objects have the same fields in this version as in the request's.
    Same,
    /// Objects must be converted to this version, in which they have the given type.
    Converted(T),
    /// The kind no longer has this version, so its managers own nothing.
    Removed,
}

/// Looks up the API versions of a kind, and converts objects between them.
pub trait Versions<T> {
    /// Looks up how an API version other than the request's relates to it.
    fn find(&self, api_version: &str) -> OtherVersion<T>;

    /// Converts an object, which may lack any field, from one API version to another.
    ///
    /// # Errors
    ///
    /// Returns the reason why the conversion failed.
    fn convert(&self, object: &Value, from: &str, to: &str) -> Result<Value, String>;
}
