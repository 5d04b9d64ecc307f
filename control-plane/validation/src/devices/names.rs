//! Validation of the names of pools, attributes and capacities.

use api_machinery::{FieldError, FieldPath};
use features::{Features, KubernetesVersion};

use crate::checks::Errors;
use crate::names;

const POOL_BYTES: usize = 253;
const IDENTIFIER_BYTES: usize = 32;
/// The maximum length of an attribute's name, including its domain.
pub(super) const ATTRIBUTE_BYTES: usize = 63 + 1 + IDENTIFIER_BYTES;

/// Validates the name of a pool, which is DNS subdomains separated by slashes.
pub(super) fn pool(name: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    if name.is_empty() {
        errors.push(FieldError::required(path, ""));
        return;
    }
    if name.len() > POOL_BYTES {
        errors.push(FieldError::too_long(path, POOL_BYTES));
    }
    for part in name.split('/') {
        names::subdomain(part, path, errors);
    }
}

/// Validates the name of an attribute or a capacity: an identifier, optionally prefixed with the domain that defines it.
pub(super) fn attribute(name: &str, features: Features, path: &FieldPath<'_>, errors: &mut Errors) {
    let parts: Vec<&str> = name.split('/').collect();
    match parts[..] {
        [name] => identifier(name, path, errors),
        [domain, name] => {
            match domain {
                "" => errors.push(FieldError::invalid(path, "", "the domain must not be empty")),
                domain => names::driver(domain, path, errors),
            }
            match name {
                "" => errors.push(FieldError::invalid(path, "", "the name must not be empty")),
                name => identifier(name, path, errors),
            }
        }
        _ if features.since(KubernetesVersion::V1_37) => {
            errors.push(FieldError::invalid(path, name, "must not contain more than one slash"));
        }
        _ => {}
    }
}

/// Like [`attribute`], but the domain is required.
pub(super) fn full_attribute(name: &str, features: Features, path: &FieldPath<'_>, errors: &mut Errors) {
    attribute(name, features, path, errors);
    if !name.contains('/') {
        let detail = "a fully qualified name must be a domain and a name separated by a slash";
        errors.push(FieldError::invalid(path, name, detail));
    }
}

fn identifier(name: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    if name.len() > IDENTIFIER_BYTES {
        errors.push(FieldError::too_long(path, IDENTIFIER_BYTES));
    }
    let is_inner = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    let starts_well = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
    if !starts_well || !name.bytes().all(is_inner) {
        let detail = "a valid C identifier must start with alphabetic character or '_', followed by a string of \
                      alphanumeric characters or '_' (e.g. 'my_name',  or 'MY_NAME',  or 'MyName', regex used for \
                      validation is '[A-Za-z_][A-Za-z0-9_]*')";
        errors.push(FieldError::invalid(path, name, detail));
    }
}

/// Shortens a long map key for a field path by leaving out its middle.
pub(super) fn shortened(key: &str, most: usize) -> String {
    if key.len() <= most {
        return key.to_owned();
    }
    let left = most - 3;
    let cut = |mut at: usize| {
        while !key.is_char_boundary(at) {
            at -= 1;
        }
        at
    };
    let (head, tail) = (cut(left.div_ceil(2)), cut(key.len() - left / 2));
    format!("{}...{}", &key[..head], &key[tail..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_device_pools_and_device_attributes_are_validated() {
        type Check = fn(&str, &FieldPath<'_>, &mut Errors);
        let attribute: Check = |name, path, errors| super::attribute(name, Features::NEWEST, path, errors);
        let full_attribute: Check = |name, path, errors| super::full_attribute(name, Features::NEWEST, path, errors);
        for (check, name, count) in [
            (pool as Check, "node-1/gpus", 0),
            (pool, "node-1//gpus", 1),
            (attribute, "model", 0),
            (attribute, "gpu.example.com/model", 0),
            (attribute, "gpu.example.com/", 1),
            (attribute, "/model", 1),
            (attribute, "4k", 1),
            (full_attribute, "model", 1),
            (full_attribute, "a/b/c", 1),
        ] {
            let mut errors = Errors::new();
            check(name, &FieldPath::root("x"), &mut errors);
            assert_eq!(errors.len(), count, "{name}");
        }
        assert_eq!(shortened("abcdefghijklmnopqrstuvwxyz", 16), "abcdefg...uvwxyz");
    }
}
