//! Reads the metadata of objects, from parsed values and from raw bytes.
//!
//! The caches and the store see an object as bytes and need only its metadata; the request pipeline has it as a `Value`. This module is
//! independent of any particular kind.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/apis/meta/v1`.

mod deployer;
mod object;
mod partial;
mod validation;

use crate::status::{FieldError, FieldPath};

pub use deployer::deployer_of;
pub use object::{ObjectExt, ObjectMutExt, controller_of};
pub use partial::{OwnerReference, PartialMeta, PartialObject, Str};
pub use validation::{
    NameOf, TOTAL_ANNOTATION_SIZE_LIMIT, validate_known_finalizers, validate_meta_create, validate_meta_update,
};

/// Parses a resourceVersion.
///
/// # Errors
///
/// Returns upstream's field error for `resourceVersion` if the text is not a valid number.
pub fn parse_resource_version(text: &str) -> Result<u64, Box<FieldError>> {
    text.parse().map_err(|_| {
        let too_large = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
        let problem = if too_large { "value out of range" } else { "invalid syntax" };
        let detail = format!("strconv.ParseUint: parsing {}: {problem}", crate::status::go_quote(text));
        Box::new(FieldError::invalid(&FieldPath::root("resourceVersion"), text, detail))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resource_versions_parse_as_integers_and_other_values_are_rejected() {
        assert_eq!(parse_resource_version("42"), Ok(42));
        assert_eq!(
            parse_resource_version("abc").expect_err("text").to_string(),
            r#"resourceVersion: Invalid value: "abc": strconv.ParseUint: parsing "abc": invalid syntax"#
        );
        assert!(parse_resource_version("99999999999999999999").expect_err("large").detail.ends_with("out of range"));
    }
}
