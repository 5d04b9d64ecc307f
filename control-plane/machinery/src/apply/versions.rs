//! The other API versions of a kind, as field ownership needs them.
//!
//! A manager's fields are paths in the version that it wrote. Another version may have other names for them, so objects are
//! converted to the manager's version before they are compared or pruned.

use serde_json::Value;

/// How a version relates to that of the request.
#[derive(Clone, Copy, Debug)]
pub enum OtherVersion<T> {
    /// Objects have the same fields in both.
    Same,
    /// Objects are converted, and have this type then.
    Converted(T),
    /// The kind no longer has it: its managers own nothing.
    Removed,
}

/// The versions of a kind.
pub trait Versions<T> {
    /// A version other than the request's.
    fn find(&self, api_version: &str) -> OtherVersion<T>;

    /// An object, which may lack any field, in another version.
    ///
    /// # Errors
    /// The cause.
    fn convert(&self, object: &Value, from: &str, to: &str) -> Result<Value, String>;
}
